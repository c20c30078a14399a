"""The slow log lists commands that were slow to execute, not those that only waited."""

from __future__ import annotations

import re
import time

import pytest

from tests.integration.test_one_clock import SPIN, A, B
from tests.support.processes import stopped
from tests.support.random_scripts import UNBATCHABLE
from tests.support.resp_client import encode, parse

pytestmark = pytest.mark.long

TEXT = f"{{{A}}}text"
SLOW = "LCS", TEXT, TEXT, "LEN"


@pytest.fixture
def client(connect):
    client = connect()
    client.pipeline([("SET", TEXT, "ab" * 2500), ("SLOWLOG", "RESET"), ("LATENCY", "RESET")])
    yield client
    client.call("CONFIG", "SET", "slowlog-log-slower-than", 10_000, "latency-monitor-threshold", 0)


def durations(client, *commands):
    """Run `commands`, and return the shortest SLOWLOG duration for each command name, in µs."""
    client.pipeline([("CONFIG", "SET", "slowlog-log-slower-than", 0), ("SLOWLOG", "RESET")])
    replies = client.pipeline(commands)
    assert b"-" not in {reply[:1] for reply in replies}
    found = {}
    for entry in parse(client.call("SLOWLOG", "GET", -1)).value:
        name = entry.value[3].value[0].value.decode().upper()
        found[name] = min(found.get(name, 1 << 62), int(entry.value[2].value))
    return found


every_exec_path = pytest.mark.parametrize(
    "extra",
    [
        [],
        [("SELECT", 1), ("DBSIZE",), ("SELECT", 0), ("TIME",)],
        [("SUNION", A, B)],
        [("EVAL", UNBATCHABLE + "return 1", 1, B)],
    ],
    ids=["split", "planned", "batched", "stepwise"],
)


@every_exec_path
def test_a_slow_command_of_a_cross_shard_exec_keeps_its_time(client, extra):
    block = ("MULTI",), ("INCR", f"{{{A}}}n"), *extra, SLOW, ("DECR", f"{{{B}}}n"), *extra
    found = durations(client, *[*block, ("EXEC",)] * 3)
    assert found["LCS"] > 3 * max(found["INCR"], found["DECR"], found.get("EVAL", 0))


@every_exec_path
def test_an_exec_includes_commands_that_ran_in_parallel(client, extra):
    other = f"{{{B}}}text"
    client.pipeline([("COPY", TEXT, other), ("CONFIG", "RESETSTAT")])
    client.pipeline([("MULTI",), *extra, SLOW, ("LCS", other, other, "LEN"), ("EXEC",)])
    stats = client.call("INFO", "commandstats")
    times = dict(re.findall(rb"cmdstat_(\w+):calls=\d+,usec=(\d+)", stats))
    assert int(times[b"exec"]) + 1 >= int(times[b"lcs"]) > 1000


def test_contended_execs_in_a_batch_keep_their_times(connect, client):
    others = [connect() for _ in range(6)]
    block = ("MULTI",), ("INCR", A), SLOW, ("DECR", B), ("EXEC",)
    client.call("CONFIG", "SET", "appendonly", "yes", "slowlog-log-slower-than", 0)
    try:
        for other in others:
            other.send(b"".join(encode(*command) for command in block) * 2)
        for other in others:
            other.read_replies(2 * len(block))
        entries = [entry.value for entry in parse(client.call("SLOWLOG", "GET", -1)).value]
    finally:
        client.call("CONFIG", "SET", "appendonly", "no")
    times = {
        name: sorted(int(entry[2].value) for entry in entries if entry[3].value[0].value == name)
        for name in (b"LCS", b"DECR")
    }
    assert times[b"LCS"][0] > 3 * times[b"DECR"][-3]


@pytest.mark.parametrize("ending", ["", UNBATCHABLE], ids=["shard", "worker"])
def test_a_call_is_not_charged_with_the_lua_code_before_it(client, ending):
    script = f"{ending}{SPIN} return redis.call('GET', KEYS[1])"
    found = durations(client, *[("EVAL", script, 1, A, 20)] * 3)
    assert found["EVAL"] >= 20_000 > 3 * found["GET"]


@pytest.mark.parametrize(
    "command",
    [
        ("MGET", A, B),
        ("DBSIZE",),
        ("SUNION", A, B),
        ("BLPOP", A, B, "0.01"),
        ("EVAL", UNBATCHABLE + "return 1", 2, A, B),
    ],
    ids=lambda command: command[0],
)
def test_waiting_for_a_shard_is_not_execution(shardis, client, command):
    client.call("CONFIG", "SET", "slowlog-log-slower-than", 250_000)
    client.call("CONFIG", "SET", "latency-monitor-threshold", 250)
    client.pipeline([("SLOWLOG", "RESET"), ("LATENCY", "RESET")])  # CONFIG SET itself may be slow
    with stopped(shardis.shard_pids()[0]):
        client.send(encode(*command))
        time.sleep(0.4)
    assert not client.read_reply().startswith(b"-")
    assert client.call("SLOWLOG", "GET") == b"*0\r\n"
    events = [event.value[0].value for event in parse(client.call("LATENCY", "LATEST")).value]
    assert command[0] == "BLPOP" or events == [b"cross-shard-wait"]
