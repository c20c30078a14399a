"""Sends the examples in the table of docs/internals/transactions.md, and checks their counters.

With two shards, the keys `a` and `b` are on different ones.
"""

import re
import shlex

import pytest

from router.common.paths import PATH_FIELDS
from tests.meta.sources import ROOT
from tests.support.replicas import await_info
from tests.support.servers import Configuration

pytestmark = pytest.mark.usefixtures("ours_only")

COUNTERS = (*PATH_FIELDS, "batched_requests")
SERIES = ["TS.CREATE a", "TS.CREATE b"]
SETUPS = {
    "path_series_batch": SERIES,
    "path_series_plan": [*SERIES, "TS.CREATERULE a b AGGREGATION sum 10"],
}
OTHER_COUNTS = {
    "path_delegated_wait": {"path_wait": 1},
    "path_series_plan": {"path_series_plan": 2},  # the first attempt finds the rule's destination
}


def documented_paths():
    """Return the table's rows as {counter: (example commands, source files)}."""
    page = (ROOT / "docs/internals/transactions.md").read_text()
    section = page.partition("\n## Paths\n")[2].partition("\n## ")[0]
    rows = [line.split(" | ") for line in section.splitlines() if line.startswith("| ")][2:]
    quoted = re.compile(r"`([^`]+)`").findall
    return {
        counter.strip("`"): (quoted(example), quoted(source))
        for _, _, example, counter, source in rows
    }


PATHS = documented_paths()


def counted(client):
    """Return the counters that are not 0. INFO always includes its own client's commands."""
    fields = dict(re.findall(r"(\w+):(\d+)", client.call("INFO", "batching").decode()))
    return {name: int(fields[name]) for name in COUNTERS if fields[name] != "0"}


def send(client, lines):
    for line in lines:
        assert not client.call(*shlex.split(line)).startswith(b"-"), line


def test_the_table_has_every_counter_and_names_existing_files():
    assert sorted(PATHS) == sorted(COUNTERS)
    for _, sources in PATHS.values():
        assert sources
        assert all((ROOT / "router/worker" / name).is_file() for name in sources)


@pytest.mark.parametrize("counter", PATHS)
def test_an_example_raises_only_its_counter_until_resetstat(server_pool, counter):
    extra = ("--appendonly", "yes") if counter == "path_bundle" else ()
    server = server_pool.get(Configuration(shards=2, extra=extra))
    example, _ = PATHS[counter]
    with server.client() as client, server.client() as other:
        send(client, [*SETUPS.get(counter, []), "CONFIG RESETSTAT"])
        if counter == "path_delegated_wait":
            pop, push = example
            client.send(pop.encode() + b"\r\n")
            await_info(server, "clients", blocked_clients=1)
            send(other, [push])
            assert client.read_reply() == b"*2\r\n$1\r\nb\r\n$1\r\nx\r\n"
        elif counter == "path_bundle":
            assert client.pipeline(map(shlex.split, example)) == [b"+OK\r\n", b"+PONG\r\n"]
        else:
            send(client, example)
        assert counted(client) == {counter: 1} | OTHER_COUNTS.get(counter, {})
        send(client, ["CONFIG RESETSTAT"])
        assert counted(client) == {}


def test_requests_within_one_shard_count_nowhere(connect):
    client = connect()
    send(client, ["CONFIG RESETSTAT", "SET a 1", "MSET {a}1 1 {a}2 2", "BLPOP {a}3 {a}4 0.01"])
    send(client, ["MULTI", "INCR a", "RENAME {a}1 {a}2", "EXEC", "EVAL 'return 1' 1 a"])
    assert counted(client) == {}
