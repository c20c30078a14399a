"""SLOWLOG, LATENCY, MEMORY and INFO, whose data is gathered from all processes."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.resp_client import Node, parse
from tests.support.servers import Configuration, Oracle, ServerPool

pytestmark = pytest.mark.usefixtures("ours_only")


class Values:
    """A connection that returns replies as Python values, and errors as strings."""

    def __init__(self, client: Values) -> None:
        self.client = client

    def call(self, *args: bytes | str | int) -> Any:
        return value_of(parse(self.client.call(*args)))

    def close(self) -> None:
        self.client.close()


def value_of(node: Node) -> Any:
    """Convert a parsed reply to lists, ints and bytes. An error becomes a str."""
    if isinstance(node.value, list):
        return [value_of(child) for child in node.value]
    if node.kind == ":":
        return int(node.value)
    return node.value.decode() if node.kind == "-" else node.value


@pytest.fixture
def client(server_pool: ServerPool) -> Iterator[Values]:
    """A connection to a server whose slow log, latency samples and stats have been reset."""
    server = server_pool.get(Configuration(shards=2))
    client = Values(server.client())
    client.call("CONFIG", "SET", "slowlog-log-slower-than", "-1", "slowlog-max-len", "128")
    client.call("CONFIG", "SET", "latency-monitor-threshold", "0")
    client.call("SLOWLOG", "RESET")
    client.call("LATENCY", "RESET")
    client.call("CONFIG", "RESETSTAT")
    client.call("CONFIG", "SET", "slowlog-log-slower-than", "10000")
    client.call("SLOWLOG", "RESET")  # under load, CONFIG SET itself is slow
    yield client
    client.call("CONFIG", "SET", "slowlog-log-slower-than", "10000", "slowlog-max-len", "128")
    client.call("CONFIG", "SET", "latency-monitor-threshold", "0")
    client.close()


def fields(text: bytes) -> dict[str, str]:
    """Parse an INFO reply into a dict of its fields."""
    lines = text.decode().split("\r\n")
    return dict(line.split(":", 1) for line in lines if ":" in line)


def slow_sleeps(client: Values) -> list[Any]:
    """Return the slow log's DEBUG entries."""
    # On a busy machine, other commands can be slow enough to be logged too.
    return [entry for entry in client.call("SLOWLOG", "GET", "-1") if entry[3][0] == b"DEBUG"]


def test_resetstat_counts_itself(client: Values) -> None:
    client.call("CONFIG", "RESETSTAT")
    found = fields(client.call("INFO", "commandstats"))
    assert found["cmdstat_config|resetstat"].startswith("calls=1,")


def test_a_slow_command_is_logged_with_its_client(client: Values) -> None:
    client.call("CLIENT", "SETNAME", "bob")
    client.call("DEBUG", "SLEEP", "0.02")
    [entry] = slow_sleeps(client)
    number, second, microseconds, arguments, address, name = entry
    assert arguments == [b"DEBUG", b"SLEEP", b"0.02"]
    assert 20_000 <= microseconds < 20_000_000  # not nanoseconds
    assert abs(second - time.time()) < 60
    assert re.fullmatch(rb"127\.0\.0\.1:\d+", address)
    assert name == b"bob"
    client.call("DEBUG", "SLEEP", "0.02")
    newest, oldest = slow_sleeps(client)
    assert newest[0] > oldest[0] == number
    client.call("CONFIG", "SET", "slowlog-log-slower-than", "-1")
    assert client.call("SLOWLOG", "LEN") >= 2
    client.call("SLOWLOG", "RESET")
    assert client.call("SLOWLOG", "LEN") == 0


def test_memory_is_purged_without_a_word(server_pool: ServerPool, client: Values) -> None:
    """MEMORY PURGE succeeds without logging a complaint.

    Regression: the workers did not recognize the purge request, and logged it.
    """
    assert client.call("MEMORY", "PURGE") == b"OK"
    assert "'purge'" not in server_pool.get(Configuration(shards=2)).log()


@pytest.mark.parametrize("count", ["+5", "05", "1_0", " 1", "-2", "x", "9223372036854775808"])
def test_a_count_is_a_number_as_redis_writes_it(client: Values, count: str) -> None:
    error = "ERR count should be greater than or equal to -1"
    assert client.call("SLOWLOG", "GET", count) == error


def test_commands_of_every_process_are_logged_in_order(client: Values) -> None:
    client.call("CONFIG", "SET", "slowlog-log-slower-than", "0")
    client.call("SET", "a", "1")  # one shard
    client.call("SET", "b", "1")  # the other
    client.call("MGET", "a", "b")  # split in the worker
    client.call("CLIENT", "ID")  # the worker itself
    client.call("CONFIG", "SET", "slowlog-log-slower-than", "-1")  # the router
    names = [entry[3][0] for entry in client.call("SLOWLOG", "GET", "-1")]
    assert names[:5] == [b"CLIENT", b"MGET", b"SET", b"SET", b"CONFIG"]
    assert names[5:] in ([], [b"SLOWLOG"])  # the fixture's reset, if it was slow


@pytest.mark.parametrize("keys", [["a"], ["a", "b"]], ids=["one shard", "two shards"])
def test_the_time_for_which_a_client_is_blocked_does_not_count(
    client: Values, keys: list[str]
) -> None:
    client.call("CONFIG", "SET", "slowlog-log-slower-than", "200000")
    assert client.call("BLPOP", *keys, "0.5") is None
    assert b"BLPOP" not in [entry[3][0] for entry in client.call("SLOWLOG", "GET", "-1")]
    calls = fields(client.call("INFO", "commandstats"))["cmdstat_blpop"]
    assert int(calls.split("usec=")[1].split(",")[0]) < 200_000


def test_long_arguments_and_passwords_are_cut_out(client: Values) -> None:
    client.call("CONFIG", "SET", "slowlog-log-slower-than", "0")
    client.call("SET", "key", "x" * 1000)
    client.call("DEL", *(f"{{t}}{number}" for number in range(40)))
    client.call("CONFIG", "SET", "masteruser", "secret")
    client.call("CONFIG", "SET", "slowlog-log-slower-than", "-1")
    by_name = {entry[3][0]: entry[3] for entry in client.call("SLOWLOG", "GET", "-1")}
    assert by_name[b"SET"][2] == b"x" * 128 + b"... (872 more bytes)"
    assert len(by_name[b"DEL"]) == 32
    assert by_name[b"DEL"][-1] == b"... (10 more arguments)"
    shown = [entry[3] for entry in client.call("SLOWLOG", "GET", "-1")]
    assert not any(b"secret" in arguments for arguments in shown)


def test_the_log_is_as_long_as_it_may_be(client: Values) -> None:
    client.call("CONFIG", "SET", "slowlog-max-len", "3")
    client.call("CONFIG", "SET", "slowlog-log-slower-than", "0")
    for number in range(20):
        client.call("SET", f"key{number}", "1")
    assert client.call("SLOWLOG", "LEN") == 3
    assert len(client.call("SLOWLOG", "GET", "2")) == 2


def test_a_threshold_of_zero_logs_the_fastest_command_too(client: Values) -> None:
    # Regression: PING was not timed, but Redis's test suite expects it in the slow log.
    client.call("CONFIG", "SET", "slowlog-log-slower-than", "0")
    client.call("SLOWLOG", "RESET")
    for _ in range(3):
        client.call("PING")
    names = [entry[3][0] for entry in client.call("SLOWLOG", "GET", "-1")]
    assert names == [b"PING", b"PING", b"PING", b"SLOWLOG"]


@pytest.mark.parametrize("count", ["-2", "x"])
def test_a_bad_count_is_refused(client: Values, count: str) -> None:
    answer = client.call("SLOWLOG", "GET", count)
    assert str(answer) == "ERR count should be greater than or equal to -1"


def test_latency_events_are_sampled_and_drawn(client: Values) -> None:
    assert client.call("LATENCY", "LATEST") == []
    assert client.call("LATENCY", "HISTORY", "command") == []
    assert str(client.call("LATENCY", "GRAPH", "command")) == (
        "ERR No samples available for event 'command'"
    )
    # Use a threshold far above a normal command's time, even on a busy machine. Raise it
    # afterwards, so that only the sleep is sampled.
    client.call("CONFIG", "SET", "latency-monitor-threshold", "150")
    client.call("DEBUG", "SLEEP", "0.2")
    client.call("CONFIG", "SET", "latency-monitor-threshold", "60000")
    [[event, second, latest, highest]] = client.call("LATENCY", "LATEST")
    assert event == b"command"
    assert 200 <= latest == highest < 5000
    assert client.call("LATENCY", "HISTORY", "command") == [[second, latest]]
    drawn = client.call("LATENCY", "GRAPH", "command").decode().split("\n")
    assert drawn[0] == (f"command - high {latest} ms, low {latest} ms (all time high {latest} ms)")
    assert drawn[1] == "-" * 80
    assert drawn[-1] == ""
    assert "command" in client.call("LATENCY", "DOCTOR").decode()
    assert client.call("LATENCY", "RESET", "fork") == 0
    # Stop sampling, because any command can be slow on a busy machine.
    client.call("CONFIG", "SET", "latency-monitor-threshold", "0")
    assert client.call("LATENCY", "RESET") == 1
    assert client.call("LATENCY", "LATEST") == []


def test_the_histogram_of_a_command(client: Values) -> None:
    for number in range(10):
        client.call("SET", f"key{number}", "1")
    client.call("DEBUG", "SLEEP", "0.02")
    name, figures = client.call("LATENCY", "HISTOGRAM", "set")
    assert name == b"set"
    assert figures[:3] == [b"calls", 10, b"histogram_usec"]
    assert figures[3][-1] == 10
    _, (_, calls, _, steps) = client.call("LATENCY", "HISTOGRAM", "debug")
    assert calls == 1
    assert steps[0] >= 33816
    assert steps[1:] == [1]
    assert client.call("LATENCY", "HISTOGRAM", "nothing") == []
    stats = fields(client.call("INFO", "latencystats"))
    assert re.fullmatch(
        r"p50=[\d.]+,p99=[\d.]+,p99\.9=[\d.]+", stats["latency_percentiles_usec_set"]
    )
    client.call("CONFIG", "SET", "latency-tracking", "no")
    client.call("CONFIG", "RESETSTAT")
    client.call("SET", "key", "1")
    assert client.call("LATENCY", "HISTOGRAM", "set") == []
    client.call("CONFIG", "SET", "latency-tracking", "yes")


def test_memory_subcommands(client: Values) -> None:
    client.call("SET", "key", "x" * 100)
    figures = paired(client.call("MEMORY", "STATS"))
    assert figures[b"keys.count"] == 1
    assert figures[b"total.allocated"] > 100
    assert client.call("MEMORY", "PURGE") == b"OK"
    assert b"arena" in client.call("MEMORY", "MALLOC-STATS")
    assert client.call("MEMORY", "DOCTOR").endswith(b"\n")


def paired(flat: list[Any]) -> dict[bytes, Any]:
    return dict(zip(flat[::2], flat[1::2], strict=True))


def test_memory_stats_shows_each_database_where_redis_does(client: Values, oracle: Oracle) -> None:
    """MEMORY STATS lists the non-empty databases in order, right after `functions.caches`."""
    theirs = Values(oracle.client())
    for values in (client, theirs):
        values.call("SET", "key", "x", "EX", "1000")
        values.call("SELECT", "3")
        values.call("MSET", *(word for n in range(1000) for word in (f"key:{n}", "x")))
    own, reference = (paired(values.call("MEMORY", "STATS")) for values in (client, theirs))
    # Compare only the fields that both have: Redis's depend on its version and allocator.
    assert [name for name in own if name in reference] == [n for n in reference if n in own]
    assert [name for name in own if name.startswith(b"db.")] == [
        *(b"db.0", b"db.3", b"db.dict.rehashing.count")
    ]
    databases = [
        [paired(figures[name]) for name in (b"db.0", b"db.3")] for figures in (own, reference)
    ]
    for ours, redis in zip(*databases, strict=True):
        assert list(ours) == list(redis)
        assert all(isinstance(value, int) for value in ours.values())
        assert [value > 0 for value in ours.values()] == [value > 0 for value in redis.values()]
    assert own[b"overhead.total"] + own[b"dataset.bytes"] == own[b"total.allocated"]
    assert own[b"overhead.total"] > sum(sum(one.values()) for one in databases[0])
    theirs.close()


def test_memory_is_counted_up_to_the_last_command(client: Values) -> None:
    for i in range(20):
        before = int(fields(client.call("INFO", "memory"))["used_memory"])
        client.call("SET", f"memory:{i}", b"x" * 100_000)
        after = int(fields(client.call("INFO", "memory"))["used_memory"])
        assert 100_000 <= after - before < 500_000  # the first SET also creates the database


def test_info_has_the_fields_of_redis_server(client: Values, oracle: Oracle) -> None:
    theirs = Values(oracle.client())
    for section in ("default", "everything"):
        expected = {
            name
            for name in fields(theirs.call("INFO", section))
            if not name.startswith(("cmdstat_", "errorstat_", "latency_percentiles_", "db"))
        }
        missing = expected - fields(client.call("INFO", section)).keys()
        assert not missing, missing
    theirs.close()


def test_event_loops_are_counted(client: Values) -> None:
    before = fields(client.call("INFO", "stats"))
    for number in range(20):
        client.call("SET", f"key{number}", "1")
    after = fields(client.call("INFO", "stats"))
    for name in ("eventloop_cycles", "eventloop_duration_sum", "eventloop_duration_cmd_sum"):
        assert int(after[name]) > int(before[name]), name
    assert "instantaneous_eventloop_cycles_per_sec" in after
    assert "instantaneous_eventloop_duration_usec" in after


def test_figures_for_developers_are_shown_by_name_only(client: Values) -> None:
    client.call("SET", "key", "1")
    for words in ((), ("all",), ("everything",), ("default",)):
        assert "eventloop_duration_max" not in fields(client.call("INFO", *words))
    figures = fields(client.call("INFO", "debug"))
    assert figures["eventloop_duration_aof_sum"] == "0"
    assert int(figures["eventloop_duration_max"]) > 0
    assert int(figures["eventloop_cmd_per_cycle_max"]) > 0
    assert "eventloop_duration_cron_sum" in figures


def test_slots_and_keys_are_shown_by_name_only(client: Values) -> None:
    client.call("SET", "large", "x" * 5000)
    for _ in range(3):
        client.call("SET", "b\\usy\n", "1")
        figures = fields(client.call("INFO", "slotstats", "topkeys"))
    slot = next(name for name in figures if "memory=5" in figures[name] and name.startswith("slot"))
    assert figures[slot].startswith("keys=1,memory=5")
    assert len([name for name in figures if name.startswith("slot_")]) == 2
    assert figures["largest_key0"].endswith(",key=large")
    assert "length=5000,type=string,db=0" in figures["largest_key0"]
    assert figures["largest_key1"].endswith(",key=b\\x5cusy\\x0a")
    assert "slot_0" not in client.call("INFO", "everything").decode()


def test_the_hot_and_the_big_keys_are_known(client: Values) -> None:
    client.call("SET", "large", "x" * 5000)
    client.call("RPUSH", "long", *range(300))
    client.call("OBJECT", "HOTKEYS")  # starts the sampling
    hot: list[Any] = []
    while not hot:
        for _ in range(20):
            client.call("GET", "large")
        hot = client.call("OBJECT", "HOTKEYS", "COUNT", 1)[3]
    assert hot[0][:4] == [b"key", b"large", b"db", 0]
    names: set[bytes] = set()
    while names != {b"large", b"long"}:  # earlier scans miss these, or show another test's keys
        names = {key[1] for key in client.call("MEMORY", "BIGKEYS")[3]}
    longest = client.call("MEMORY", "BIGKEYS", "BY", "LENGTH")[3]
    assert (longest[0][1], longest[0][7], longest[0][-1]) == (b"long", b"list", 300)
    name, checked, _, keys = client.call("MEMORY", "BIGKEYS", "COUNT", 1)
    assert (name, checked) == (b"checked.percentage", b"100")
    assert (keys[0][1], keys[0][-1]) == (b"large", 5000)


def test_info_names_no_keys_to_who_may_not_scan(client: Values) -> None:
    client.call("SET", "large", "x" * 5000)
    assert client.call("ACL", "SETUSER", "monitor", "on", "nopass", "+info") == b"OK"
    assert client.call("AUTH", "monitor", "") == b"OK"
    figures = fields(client.call("INFO", "slotstats", "topkeys"))
    assert client.call("AUTH", "default", "") == b"OK"
    client.call("ACL", "DELUSER", "monitor")
    assert figures
    assert all(name.startswith("slot_") for name in figures)


def test_execution_times_are_shown_by_shard(client: Values) -> None:
    for number in range(100):
        client.call("SET", f"key{number}", "1")
    figures = fields(client.call("INFO", "shardlatency"))
    calls = [
        sum(int(pair.partition("=")[2]) for pair in text.split(",")) for text in figures.values()
    ]
    assert list(figures) == ["shard0_latency_usec", "shard1_latency_usec"]
    assert sum(calls) >= 100
