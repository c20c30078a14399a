"""The user that the guide and the chart give to Prometheus reads no key, value or secret."""

from __future__ import annotations

import asyncio
import re
import shlex

import pytest

from dashboard.connection import Credentials, Target
from dashboard.metrics import scrape
from protocol.commands import F
from router.common.info import SECTIONS
from router.table import full_table
from tests.integration.test_dashboard import samples
from tests.support.patience import until
from tests.support.resp_client import parse
from tests.support.servers import ROOT

SOURCES = {
    "guide": ("docs/guide/monitor.md", r"ACL SETUSER metrics on '>secret' (.*)"),
    "chart": ("deploy/docker/group-member", r"user metrics \S+ '(.*)'"),
}
SECRETS = (
    "SET hidden-key hidden-value",
    "MSET hidden-1 hidden hidden-2 hidden hidden-3 hidden hidden-4 hidden",
    "RPUSH hidden-list hidden",
    "HSET hidden:doc hidden-field hidden",
    "EVAL return(redis.call('mget',unpack(KEYS))) 4 hidden-1 hidden-2 hidden-3 hidden-4",
    "INCR hidden-key",
    "PUBLISH hidden-channel hidden",
    "CLIENT SETNAME hidden-name",
    "CONFIG SET masterauth hidden-1 requirepass hidden-2",
)


@pytest.fixture(params=SOURCES)
def server(request, own_server):
    path, pattern = SOURCES[request.param]
    rules = shlex.split(re.search(pattern, (ROOT / path).read_text())[1])
    server = own_server(extra=("--slowlog-log-slower-than", "0", "--slowlog-max-len", "50"))
    with server.client() as client:
        assert client.call("ACL", "SETUSER", "metrics", "on", ">secret", *rules) == b"+OK\r\n"
    return server


def test_no_command_that_it_may_run_shows_a_key_a_value_or_a_password(server):
    with server.client() as admin, server.client() as client:
        calls = [["INFO", name] for name in SECTIONS]
        for command in full_table():
            if not command.subcommands and not command.flags & (F.INTERNAL | F.NO_AUTH):
                words = command.name.split("|")
                words += ["1"] * (abs(command.arity) - len(words))
                if admin.call("ACL", "DRYRUN", "metrics", *words) == b"+OK\r\n":
                    calls.append(words)

        def has_sampled_keys():
            admin.pipeline([line.split() for line in 50 * SECRETS[:-1]])
            return all(b"hidden" in admin.call("INFO", one) for one in ("topkeys", "crosskeys"))

        until(has_sampled_keys)
        admin.pipeline([line.split() for line in SECRETS])
        assert b"hidden-value" in admin.call("SLOWLOG", "GET", 50)
        assert client.call("AUTH", "metrics", "secret") == b"+OK\r\n"
        assert ["LATENCY", "LATEST"] in calls
        assert [words for words in calls if b"hidden" in client.call(*words)] == []
        assert {words[0] for words in calls} <= {"INFO", "LATENCY", "CLUSTER"}


def test_its_scrapes_have_the_slow_logs_gauges(server):
    def gauges():
        text = asyncio.run(scrape(Target(port=server.port), Credentials("metrics", "secret")))
        names = "slowlog_length", "slowlog_last_id", "last_slow_execution_duration_seconds"
        return [samples(text.decode())[f"redis_{name}"] for name in names]

    with server.client() as admin:
        for number in range(60):  # each process has fewer entries than the limit
            admin.call("SET", number, 1)
        admin.call("CONFIG", "SET", "slowlog-log-slower-than", -1)
        number, _, microseconds, *_ = parse(admin.call("SLOWLOG", "GET", 1)).value[0].value
        assert gauges() == [50, int(number.value), int(microseconds.value) / 1e6]
        admin.call("SLOWLOG", "RESET")
        assert gauges() == [0, 0, 0]
