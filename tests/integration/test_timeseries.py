"""Time series on several shards, with compaction rules that link keys on different shards."""

from __future__ import annotations

import ast
import re
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path
from random import Random

import pytest

from tests.support.datasets import ask
from tests.support.patience import until
from tests.support.replicas import await_sync, follow
from tests.support.servers import Configuration

pytestmark = pytest.mark.long

RECORDING = Path(__file__).parents[1] / "data" / "timeseries-replies.txt"
SOURCE, NEAR, FAR = "{b}raw", "{b}near", "{a}far"  # with two shards, only FAR is on the second
WAYS = ("pipeline", "madd", "exec", "script")
RUN_ALL = "for _, line in ipairs(cjson.decode(ARGV[1])) do redis.call(unpack(line)) end"


@pytest.fixture
def server(server_pool):
    return server_pool.get(Configuration(shards=2, workers=2))


@pytest.fixture
def client(server):
    with server.client() as client:
        client.call("FLUSHALL")
        yield client


def run(client, lines):
    return [ask(client, *line.split()) for line in lines.split("; ")][-1]


def link(client, aggregator="sum"):
    ask(client, "TS.CREATE", SOURCE, "DUPLICATE_POLICY", "LAST", "LABELS", "kind", "raw")
    for key in (NEAR, FAR):
        ask(client, "TS.CREATE", key, "LABELS", "kind", "sum")
        ask(client, "TS.CREATERULE", SOURCE, key, "AGGREGATION", aggregator, 10)


def samples(client, key, *options):
    found = ask(client, "TS.RANGE", key, "-", "+", *options)
    return [(int(time), float(value)) for time, value in found]


def info(client, key):
    words = ask(client, "TS.INFO", key)
    return {name.decode(): value for name, value in zip(words[::2], words[1::2], strict=True)}


@pytest.mark.parametrize("shards", [1, 2])
def test_replies_equal_those_recorded_from_redistimeseries(server_pool, shards):
    lines = [ast.literal_eval(line) for line in RECORDING.read_text().splitlines()]
    with server_pool.get(Configuration(shards=shards, workers=shards)).client() as client:
        replies = client.pipeline([command.split(" ") for command, _ in lines])
    for (command, expected), reply in zip(lines, replies, strict=True):
        assert expected is None or reply == expected, command


@pytest.mark.parametrize("how", WAYS)
def test_a_read_right_behind_a_write_sees_its_buckets(client, how):
    link(client)
    writes = write_as(how, [(SOURCE, time, 1) for time in (1, 2, 11, 21, 3)])
    replies = client.pipeline([*writes, ["TS.RANGE", FAR, "-", "+"], ["TS.RANGE", NEAR, "-", "+"]])
    assert replies[-2:] == [b"*2\r\n*2\r\n:0\r\n+3\r\n*2\r\n:10\r\n+1\r\n"] * 2
    latest = ask(client, "TS.MGET", "LATEST", "FILTER", "kind=sum")
    assert [found[2] for found in latest] == [[b"20", b"1"]] * 2


def test_no_reader_sees_a_source_ahead_of_its_destination(server, client):
    link(client)

    def write():
        with server.client() as writer:
            for time in range(0, 3000, 10):
                ask(writer, "TS.ADD", SOURCE, time, 1)

    with ThreadPoolExecutor() as pool:
        writing = pool.submit(write)
        while not writing.done():
            found = ask(client, "TS.MRANGE", "-", "+", "FILTER", "kind=(raw,sum)")
            far, near, raw = (len(series[2]) for series in found)
            assert far == near == max(raw - 1, 0)
        writing.result()


def write_as(how, samples):
    adds = [["TS.ADD", *map(str, sample)] for sample in samples]
    return {
        "pipeline": adds,
        "madd": [["TS.MADD", *(word for add in adds for word in add[1:])]],
        "exec": [["MULTI"], *adds, ["EXEC"]],
        "script": [["EVAL", RUN_ALL, 0, str(adds).replace("'", '"')]],
    }[how]


def write_concurrently(server, keys, meanwhile):
    """Add samples to the time series `keys` from several clients at once.

    Call `meanwhile()` repeatedly until the clients finish. Samples may arrive out of order.
    """
    # The clients share this counter, so one may start a new compaction bucket while the others
    # still add to the previous one.
    clock = count()

    def write(how):
        with server.client() as writer:
            for _ in range(60):
                replies = writer.pipeline(write_as(how, [(key, next(clock), 1) for key in keys]))
                assert b"\n-" not in b"".join([b"\n", *replies])

    with ThreadPoolExecutor() as pool:
        writing = [pool.submit(write, how) for how in ("pipeline", "pipeline", *WAYS)]
        while not all(one.done() for one in writing):
            meanwhile()
        for one in writing:
            one.result()


def test_concurrent_writers_neither_fail_nor_lose_a_bucket(server, client):
    run(client, f"TS.CREATE {SOURCE}; TS.CREATE {FAR}")
    run(client, f"TS.CREATERULE {SOURCE} {FAR} AGGREGATION sum 50")
    reads = [["TS.RANGE", SOURCE, "-", "+", "AGGREGATION", "sum", 50], ["TS.RANGE", FAR, "-", "+"]]

    def compare():
        ask(client, "MULTI")
        client.pipeline(reads)
        buckets, stored = ask(client, "EXEC")
        assert buckets[:-1] == stored

    write_concurrently(server, [SOURCE] * 2, compare)
    compare()


def test_no_write_fails_while_its_key_gets_a_rule(server, client):
    keys, turns = [f"{{b}}new{n}" for n in range(4)], count()
    run(client, "; ".join(f"TS.CREATE {key}" for key in keys))

    def relink():
        key, far = keys[(turn := next(turns)) % 4], f"{{a}}{turn}"
        rule = ["TS.CREATERULE", key, far, "AGGREGATION", "sum", 1]
        client.pipeline(
            [["TS.CREATE", far], *([["MULTI"], rule, ["EXEC"]] if turn % 3 else [rule])]
        )
        assert ask(client, "TS.DELETERULE", key, far) == b"OK"

    write_concurrently(server, keys, relink)


def test_pipelined_expires_and_reads_equal_those_of_one_shard(server_pool):
    draw, keys = Random(0), [f"raw{n}" for n in range(4)]
    commands = [["FLUSHALL"], ["CONFIG", "RESETSTAT"]]
    for key in keys:
        commands += [["TS.CREATE", key], ["TS.CREATE", f"{key}:sum"]]
        commands.append(["TS.CREATERULE", key, f"{key}:sum", "AGGREGATION", "sum", 10])
    for time in range(0, 2100, 7):
        key = draw.choice([*keys, f"new{time // 70}"])
        commands.append(["TS.ADD", key, time, draw.choice([1, 1, 1, 2, "invalid"])])
        ttl = draw.choice(
            [[5000], [5000], [6000, "NX"], ["9x"], [2**63], [0] if time > 1900 else [7000]]
        )
        commands += [["EXPIRE", key, *ttl]] * draw.randrange(3)
        if draw.random() < 0.1:
            commands += [["TS.GET", f"{key}:sum", "LATEST"] for key in (*keys, "missing")]
            commands.append(["TS.GET", key])
    commands += [["TS.RANGE", f"{key}:sum", "-", "+", "LATEST"] for key in keys]
    results = []
    for shards in (1, 2):
        with server_pool.get(Configuration(shards=shards, workers=shards)).client() as client:
            replies = client.pipeline(commands)
            calls = re.findall(
                rb"_(?:expire|ts.get):calls=\d+", ask(client, "INFO", "commandstats")
            )
            results.append((replies, sorted(calls)))
    assert results[0] == results[1]


@pytest.mark.parametrize("seed", range(3))
def test_pipelined_rule_changes_and_ranges_equal_those_of_one_shard(server_pool, seed):
    draw, keys = Random(seed), [f"series{n}" for n in range(12)]
    commands = [["FLUSHALL"], ["SET", "text", 1], *(["TS.CREATE", key] for key in keys)]
    for time in range(0, 70, 7):
        pairs = [draw.choices([*keys, "text", "missing"], k=2) for _ in range(12)]
        commands += [["TS.CREATERULE", *pair, "AGGREGATION", "sum", 10] for pair in pairs]
        commands += [["TS.ADD", key, time, 1, "ON_DUPLICATE", "SUM"] for key in keys]
        commands += [
            [draw.choice(["TS.RANGE", "TS.REVRANGE"]), key, 0, 99, "LATEST"] for key in keys
        ]
        commands += [["TS.DELETERULE", *pair] for pair in draw.choices(pairs, k=8)]
        commands += [["DEL", key := draw.choice(keys)], ["TS.CREATE", key]]
    results = []
    for shards in (1, 2):
        with server_pool.get(Configuration(shards=shards, workers=shards)).client() as client:
            results.append((client.pipeline(commands), ask(client, "DEBUG", "DIGEST")))
    assert results[0] == results[1]


@pytest.mark.parametrize("resp", [2, 3])
def test_pipelined_label_queries_with_latest_equal_those_of_one_shard(server_pool, resp):
    lines = ["FLUSHALL", "ACL SETUSER few reset on nopass +@all ~raw* ~sum0 ~sum1"]
    for n in range(6):
        lines += [f"TS.CREATE {kind}{n} LABELS kind {kind} id {n}" for kind in ("raw", "sum")]
        lines += [f"TS.CREATERULE raw{n} sum{n} AGGREGATION sum 10"]
    queries = [
        *(f"TS.MGET LATEST FILTER kind=sum id={n}" for n in range(7)),
        "TS.MGET LATEST FILTER id!=1",
        "TS.MRANGE x y LATEST FILTER id=1",
        "TS.MREVRANGE - + LATEST WITHLABELS FILTER id=1",
        "TS.MRANGE - + LATEST FILTER kind=sum GROUPBY kind REDUCE max",
        "TS.MGET FILTER kind=sum",
    ]
    for time in (3, 7, 12):
        lines += [*(f"TS.ADD raw{n} {time} {n + time}" for n in range(6)), *queries]
    lines += ["AUTH few any", *queries, "AUTH default any", "ACL DELUSER few"]
    results = []
    for shards in (1, 2):
        with server_pool.get(Configuration(shards=shards, workers=shards)).client() as client:
            client.call("HELLO", resp)
            results.append(client.pipeline([line.split() for line in lines]))
    assert results[0] == results[1]
    assert sum(reply.startswith(b"-NOPERM") for reply in results[1]) == 6


def test_a_large_madd_in_the_open_bucket_is_applied(client):
    run(client, f"TS.ADD {SOURCE} 0 1; TS.CREATE {FAR}")
    run(client, f"TS.CREATERULE {SOURCE} {FAR} AGGREGATION count 9000")
    (madd,) = write_as("madd", [(SOURCE, time, 1) for time in range(1, 4000)])
    client.pipeline([madd, ["TS.ADD", SOURCE, 4000, 1], ["TS.ADD", SOURCE, 9000, 1]])
    assert samples(client, FAR) == [(0, 4000)]


def test_a_write_to_a_destination_keeps_its_place_among_those_to_its_source(client):
    link(client)
    reply = client.call("TS.MADD", SOURCE, 1, 5, SOURCE, 11, 1, FAR, 0, 99)
    assert b"BLOCK" in reply
    assert samples(client, FAR) == [(0, 5)]


@pytest.mark.parametrize("new", ["{a}new", "{b}new"])
def test_renaming_either_end_keeps_the_rule(client, new):
    link(client)
    run(
        client,
        f"TS.ADD {SOURCE} 1 5; RENAME {SOURCE} {new}; RENAME {FAR} {new}2; TS.ADD {new} 11 1",
    )
    assert samples(client, f"{new}2") == samples(client, NEAR) == [(0, 5)]
    assert info(client, NEAR)["sourceKey"] == new.encode()
    assert ask(client, "RENAMENX", new, NEAR) == b"0"
    assert len(info(client, new)["rules"]) == 2
    assert ask(client, "TS.QUERYINDEX", "kind=raw") == [new.encode()]


@pytest.mark.parametrize(
    "removal", ["DEL {0}", "PEXPIREAT {0} 1", "MOVE {0} 1", "COPY {0} other; DEL {0}"]
)
def test_a_rule_ends_with_either_key_even_if_that_is_created_again(client, removal):
    link(client)
    run(client, f"TS.ADD {SOURCE} 1 1; {removal.format(FAR)}; TS.ADD {FAR} 500 1")
    ask(client, "TS.ADD", SOURCE, 11, 1)
    assert samples(client, FAR) == [(500, 1)]
    assert [rule[0] for rule in info(client, SOURCE)["rules"]] == [NEAR.encode()]
    run(client, f"{removal.format(SOURCE).replace('other', 'third')}; TS.ADD {SOURCE} 30 1")
    assert samples(client, NEAR, "LATEST", "AGGREGATION", "sum", 10) == [(0, 1)]
    assert info(client, NEAR)["sourceKey"] is None


def test_copies_and_dumps_have_labels_but_no_rules(client):
    link(client)
    ask(client, "COPY", SOURCE, "{a}copy")
    ask(client, "RESTORE", SOURCE, 0, ask(client, "DUMP", SOURCE), "REPLACE")
    assert info(client, SOURCE)["rules"] == info(client, "{a}copy")["rules"] == []
    assert ask(client, "TS.QUERYINDEX", "kind=raw") == [b"{a}copy", SOURCE.encode()]


def test_rules_and_labels_stay_in_their_database(client):
    ask(client, "SELECT", 3)
    link(client)
    ask(client, "TS.MADD", SOURCE, 1, 1, SOURCE, 11, 1)
    assert samples(client, FAR) == [(0, 1)]
    ask(client, "SWAPDB", 3, 0)
    assert ask(client, "TS.QUERYINDEX", "kind=sum") == []
    ask(client, "SELECT", 0)
    assert len(ask(client, "TS.QUERYINDEX", "kind=sum")) == 2


def test_labels_are_listed_once_and_empty_series_can_be_left_out(client):
    link(client)
    run(client, f"TS.ADD {SOURCE} 1 1; TS.CREATE other LABELS room hall")
    assert run(client, "TS.QUERYLABELS LABELS") == [b"kind", b"room"]
    assert run(client, "TS.QUERYLABELS VALUES kind") == [b"raw", b"sum"]
    assert run(client, "TS.QUERYLABELS VALUES kind FILTER kind=(sum,x)") == [b"sum"]
    found = run(client, "TS.MRANGE - + EXCLUDEEMPTY FILTER kind=(raw,sum)")
    assert [series[0] for series in found] == [SOURCE.encode()]


def test_deleting_the_open_bucket_reopens_the_previous_one(client):
    link(client, "avg")
    run(client, f"TS.MADD {SOURCE} 1 1 {SOURCE} 11 11; TS.DEL {SOURCE} 10 13")
    assert samples(client, FAR) == []
    ask(client, "TS.MADD", SOURCE, 2, 3, SOURCE, 22, 22)
    assert samples(client, FAR) == [(0, 2)]


def test_a_late_sample_opens_the_first_bucket_of_a_new_rule(client):
    """A new compaction rule aggregates correctly even if its first sample is out of order.

    RedisTimeSeries 1.12.2 differs here: it merges the buckets at times 10 and 20 into one.
    """
    ask(client, "TS.ADD", SOURCE, 15, 1)
    run(client, f"TS.CREATE {FAR}; TS.CREATERULE {SOURCE} {FAR} AGGREGATION sum 10")
    ask(client, "TS.MADD", SOURCE, 12, 2, SOURCE, 25, 4, SOURCE, 35, 8)
    assert samples(client, FAR) == [(10, 3), (20, 4)]


@pytest.mark.parametrize(("late", "expected"), [(102, [(100, 4)]), (112, [(100, 4), (110, 2)])])
def test_a_wider_rule_keeps_its_destination_sorted_and_unique(client, late, expected):
    """Replacing a compaction rule by one with wider buckets keeps its output sorted and unique.

    The new rule writes a bucket at time 100, after the old rule has written one at 100 or 110. It
    must replace or precede that bucket. RedisTimeSeries 1.12.2 appends it instead.
    """
    rule = f"TS.CREATERULE {SOURCE} {FAR} AGGREGATION sum"
    run(client, f"TS.ADD {FAR} 0 1; TS.ADD {SOURCE} 125 1; {rule} 10; TS.ADD {SOURCE} {late} 2")
    run(client, f"TS.DELETERULE {SOURCE} {FAR}; {rule} 100; TS.MADD {SOURCE} 130 4 {SOURCE} 205 8")
    assert samples(client, FAR) == [(0, 1), *expected]


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("120 100 AGGREGATION twa 10 EMPTY", []),
        ("- + FILTER_BY_TS 16 AGGREGATION twa 10", [[b"10", b"16"]]),
        ("- + FILTER_BY_VALUE 15.5 16.5 AGGREGATION twa 10", [[b"10", b"16"]]),
        ("- + AGGREGATION min,countNaN,countAll 10", [[b"10", b"15", b"1", b"4"]]),
        (f"- + ALIGN 16 AGGREGATION count {2**63 - 1}", [[b"0", b"1"], [b"16", b"2"]]),
    ],
)
def test_unusual_ranges(client, query, expected):
    run(client, "TS.ADD key 15 15; TS.MADD key 16 16 key 17 17 key 18 nan")
    assert run(client, f"TS.RANGE key {query}") == expected


def test_bad_input_is_refused_at_once_and_changes_nothing(client):
    run(client, f"TS.ADD key 0 1; TS.ADD key {2**62} 1")
    reply = client.call("TS.RANGE", "key", "-", "+", "AGGREGATION", "sum", 1, "EMPTY")
    assert b"empty buckets" in reply
    assert len(run(client, "TS.REVRANGE key - + COUNT 3 AGGREGATION sum 1 EMPTY")) == 3
    for line in ("INCRBY new x", "INCRBY new 1 TIMESTAMP -5", "ADD new 1 1 CHUNK_SIZE 999999992"):
        assert client.call(*f"TS.{line}".split()).startswith(b"-ERR TSDB")
    assert ask(client, "EXISTS", "new") == b"0"


def test_a_filter_needs_read_permission_for_its_matches(server, client):
    link(client)
    ask(client, "ACL", "SETUSER", "near", "reset", "on", "nopass", "+@timeseries", "~{b}*")
    with server.client() as user:
        ask(user, "AUTH", "near", "any")
        assert ask(user, "TS.QUERYINDEX", "kind=sum") == [NEAR.encode()]
        assert len(ask(user, "TS.MGET", "FILTER", "kind=raw")) == 1
        for line in ("MGET", "MGET LATEST", "MRANGE - +", "MREVRANGE - +"):
            assert user.call(*f"TS.{line} FILTER kind=sum".split()).startswith(b"-NOPERM")
        assert user.call("TS.DELETERULE", SOURCE, FAR).startswith(b"-NOPERM")
    ask(client, "ACL", "DELUSER", "near")


def test_a_destination_has_keyspace_events(server, client):
    ask(client, "CONFIG", "SET", "notify-keyspace-events", "Kd")
    with server.client() as listener:
        ask(listener, "SUBSCRIBE", f"__keyspace@0__:{FAR}")
        link(client)
        run(client, f"TS.MADD {SOURCE} 1 1 {SOURCE} 11 1; TS.DELETERULE {SOURCE} {FAR}")
        events = [message.split()[-1] for message in listener.read_replies(4)]
    ask(client, "CONFIG", "SET", "notify-keyspace-events", "")
    assert events == [b"ts.create", b"ts.createrule:dest", b"ts.add:dest", b"ts.deleterule:dest"]


@pytest.mark.parametrize("how", ["pipeline", "madd", "exec", "script"])
def test_the_event_of_a_destination_precedes_that_of_its_source(server, client, how):
    link(client)
    ask(client, "CONFIG", "SET", "notify-keyspace-events", "Ed")
    with server.client() as listener:
        ask(listener, "PSUBSCRIBE", "__keyevent@0__:ts.*")
        client.pipeline(write_as(how, [(SOURCE, time, 1) for time in (1, 11, 12, 21)]))
        ask(client, "TS.INCRBY", SOURCE, 1, "TIMESTAMP", 31)
        keys = [message.split()[-1].decode() for message in listener.read_replies(11)]
    ask(client, "CONFIG", "SET", "notify-keyspace-events", "")
    closing = [NEAR, FAR, SOURCE]
    assert keys == [SOURCE, *closing, SOURCE, *closing, *closing]


def test_eviction_spares_the_destinations_of_busy_series_on_other_shards(own_server):
    options = ("--maxmemory-policy", "allkeys-lfu", "--lfu-log-factor", "0")
    with own_server(shards=2, extra=options).client() as client:
        for n in range(20):
            run(client, f"TS.CREATE {SOURCE}{n}; TS.CREATE {FAR}{n}")
            run(client, f"TS.CREATERULE {SOURCE}{n} {FAR}{n} AGGREGATION sum 1000")
        client.pipeline([["TS.ADD", f"{SOURCE}{n}", at, 1] for at in range(99) for n in range(20)])
        client.pipeline([["SET", key, "x" * 10_000] for key in range(1000)])
        client.pipeline([["STRLEN", key] for key in range(1000)] * 30)
        used = ask(client, "INFO", "memory").partition(b"used_memory:")[2].split()[0]
        ask(client, "CONFIG", "SET", "maxmemory", int(used) - 5_000_000)
        until(lambda: int(ask(client, "DBSIZE")) < 700)
        assert len(ask(client, "KEYS", f"{FAR}*")) == 20


def test_rules_survive_replication_the_aof_its_rewrite_and_a_resize(own_server, tmp_path):
    options = ("--appendonly", "yes", "--aof-use-rdb-preamble", "no", "--dir", str(tmp_path))
    policy = ("--ts-compaction-policy", "max:10m:0m;count:1s:1h", "--repl-diskless-sync-delay", "0")
    primary = own_server(shards=2, extra=options + policy)
    replica = own_server(shards=3, extra=policy)
    with primary.client() as client:
        link(client, "twa")
        follow(replica, primary)
        for turn in range(3):
            times = range(100 * turn, 100 * turn + 60, 7)
            adds = [["TS.ADD", key, at, at] for at in times for key in (SOURCE, "auto")]
            client.pipeline([one for add in adds for one in (add, ["EXPIRE", add[1], 5000])])
            run(client, f"TS.DEL {SOURCE} {100 * turn + 5} {100 * turn + 25}; TS.ADD {SOURCE} 1 9")
            run(client, "TS.ADD now * 1 RETENTION 5000 ON_DUPLICATE SUM; TS.INCRBY n 1 LABELS a b")
            client.pipeline([["MULTI"], ["RENAME", FAR, "x"], ["RENAME", "x", FAR], ["EXEC"]])
            await_sync(primary, replica)
            if turn < 2:
                ask(client, *(["BGREWRITEAOF"], ["CONFIG", "SET", "shards", 3])[turn])
        assert samples(client, "auto_MAX_10")[:2] == [(0, 7), (10, 14)]
        before = ask(client, "DEBUG", "DIGEST")
    primary.stop()
    with own_server(shards=2, extra=options).client() as client:
        assert ask(client, "DEBUG", "DIGEST") == before
        ask(client, "TS.ADD", SOURCE, 999, 1)
        assert samples(client, FAR)[-1][0] == 250


@pytest.mark.parametrize("shards", [1, 2])
def test_a_replica_learns_that_a_peer_has_expired_before_the_rules_change(own_server, shards):
    primary = own_server(shards=shards, extra=("--repl-diskless-sync-delay", "0"))
    replica = own_server(shards=1)
    with primary.client() as client, replica.client() as reader:
        link(client)
        run(client, "TS.CREATE new; DEBUG SET-ACTIVE-EXPIRE 0")
        follow(replica, primary)
        run(client, f"PEXPIRE {SOURCE} 1")
        # A query does not delete the key.
        until(lambda: run(client, "TS.QUERYINDEX kind=raw") == [])
        run(client, f"TS.CREATERULE new {FAR} AGGREGATION max 10; TS.MADD new 1 7 new 11 1")
        await_sync(primary, replica)
        assert samples(reader, FAR) == [(0, 7)]


def test_a_replica_batches_pipelined_reads_and_still_refuses_writes(own_server):
    primary = own_server(shards=1, extra=("--repl-diskless-sync-delay", "0"))
    replica = own_server(shards=2)
    reads = [["TS.INFO", SOURCE], ["TS.GET", FAR, "LATEST"]] * 100

    def messages():
        return int(re.search(rb"link_messages:(\d+)", ask(reader, "INFO", "batching"))[1])

    with primary.client() as client, replica.client() as reader:
        link(client)
        ask(client, "TS.ADD", SOURCE, 1, 5)
        follow(replica, primary)
        before = messages()
        *replies, refusal, last = reader.pipeline([*reads, ["TS.ADD", SOURCE, 11, 1], reads[1]])
        assert messages() - before < len(reads)
        assert refusal.startswith(b"-READONLY")
        assert {*replies[1::2], last} == {client.call(*reads[1])}


def test_deleting_an_ended_rule_frees_its_source_for_the_shard_port(own_server):
    options = ("--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0")
    primary, replica = own_server(shards=2, extra=options), own_server(shards=1)
    with primary.client() as client, primary.node().client() as direct:
        link(client)
        follow(replica, primary)
        run(client, f"TS.ADD {SOURCE} 1 1; DEL {FAR}; TS.CREATE {FAR}; TS.CREATE new")
        run(client, f"TS.CREATERULE new {FAR} AGGREGATION max 10; TS.DELETERULE {SOURCE} {FAR}")
        assert b"does not exist" in client.call("TS.DELETERULE", SOURCE, FAR)
        ask(direct, "TS.ADD", SOURCE, 11, 1)
        run(client, "TS.MADD new 1 7 new 11 1")
        assert (samples(client, NEAR), samples(client, FAR)) == ([(0, 1)], [(0, 7)])
        await_sync(primary, replica)
