"""Tests the decisions of `shards auto` on a real server under load.

The policy is the real one, except that its thresholds are lowered.
"""

import time
from itertools import count

import pytest

from persistence.files.mode_file import Mode, ModeRecord, remember_mode, use_mode
from router.common.info import SECTIONS
from router.shape.trial import History
from shardctl.common.client import Client, Target
from shardctl.diagnosis.doctor import examine
from tests.support.moving import die_at_once
from tests.support.patience import attempts, until
from tests.support.shapes import reshape, restart, shape_of

pytestmark = [pytest.mark.extended, pytest.mark.safety]

KEYS = 3000
EAGER = "shape-tick-ms=50,shape-saturated-percent=1,shape-light-percent=1"
ADD = """local id = redis.call('incr', KEYS[1])
redis.call('hset', 'jobs.mail.' .. id, 'data', 1) return redis.call('lpush', KEYS[2], id)"""
TAKE = "return redis.call('del', 'jobs.mail.' .. redis.call('rpop', KEYS[1]))"
WITHOUT_KEYS = "redis.call('get', '{'..ARGV[1]..'}a') return redis.call('incr', '{'..ARGV[2]..'}b')"
TRANSFER = "redis.call('decr', KEYS[1]) return redis.call('incr', KEYS[2])"


def info(client, section):
    lines = client.call("INFO", section).decode().splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


def cache_and_queue(client):
    replies = client.pipeline(
        [
            *(("GET", f"k:{number}") for number in range(100)),
            *[("EVAL", ADD, 2, "jobs.mail.id", "jobs.mail.wait")] * 3,
            *[("EVAL", TAKE, 1, "jobs.mail.wait")] * 3,
        ]
    )
    assert replies[-6:] == [b":1\r\n", b":2\r\n", b":3\r\n", *[b":1\r\n"] * 3]


def transfers(client, numbers):
    pairs = [(f"k:{next(numbers) % KEYS}", f"k:{next(numbers) * 7 % KEYS}") for _ in range(500)]
    replies = client.pipeline(("EVAL", TRANSFER, 2, *pair) for pair in pairs)
    assert all(reply.startswith(b":") for reply in replies)


def run_until(server, traffic, condition):
    for _ in attempts(what=lambda: shape_of(server), pause_seconds=0):
        traffic()
        if condition(found := shape_of(server)) and not found["obstacle"]:
            return found
    raise AssertionError


def test_it_measures_during_a_save_and_splits_after_it(own_server, monkeypatch):
    monkeypatch.setenv("SHARDIS_KNOBS", EAGER + ",shape-gain-percent=0")
    server = own_server(shards=1, workers=1, extra=("--rdb-key-save-delay", "1000000"))
    with server.client(60) as client:
        client.call("MSET", *(word for n in range(KEYS) for word in (f"k:{n}", 0)))
        client.call("BGSAVE")
        client.call("CONFIG", "SET", "shards", "auto")
        for _ in attempts(what=lambda: shape_of(server), pause_seconds=0):
            cache_and_queue(client)
            if (found := shape_of(server))["ticks"] >= 10:
                break
        assert (found["shards"], found["obstacle"]) == (1, "a save is in progress")
        client.call("CONFIG", "SET", "rdb-key-save-delay", 0)
        run_until(server, lambda: cache_and_queue(client), lambda found: found["shards"] > 1)


def test_it_learns_a_queue_splits_and_merges_for_dependent_work(own_server, monkeypatch):
    monkeypatch.setenv("SHARDIS_KNOBS", EAGER + ",shape-gain-percent=0")
    server = own_server(shards=0, workers=1, extra=("--appendonly", "yes"))
    numbers = count()
    with server.client(60) as client:
        client.call("MSET", *(word for n in range(KEYS) for word in (f"k:{n}", 0)))
        found = run_until(
            server, lambda: cache_and_queue(client), lambda found: found["shards"] > 1
        )
        assert "saturated one shard" in found["reason"]
        assert "," not in info(client, "shards")["shape_reason"]  # redis-py splits at commas
        assert b"jobs.mail. 2x." in client.call("CONFIG", "GET", "key-group")
        check_that_learned_rules_are_private(server)
        client.call("CONFIG", "RESETSTAT")
        cache_and_queue(client)
        assert info(client, "batching")["cross_shard_commands"] == "0"

        run_until(server, lambda: transfers(client, numbers), lambda found: found["shards"] == 1)
        run_until(
            server,
            lambda: transfers(client, numbers),
            lambda found: "not split" in found["outlook"],
        )
        assert (shape_of(server)["splits"], shape_of(server)["merges"]) == (0, 1)
        balances = client.pipeline(("INCRBY", f"k:{n}", 0) for n in range(KEYS))
        assert sum(int(reply[1:]) for reply in balances) == 0
        digest = client.call("DEBUG", "DIGEST")
    restart(server)
    with server.client() as client:
        assert b"jobs.mail. 2x." in client.call("CONFIG", "GET", "key-group")
        assert client.call("DEBUG", "DIGEST") == digest
        run_until(
            server, lambda: cache_and_queue(client), lambda one: "not split" in one["outlook"]
        )


def check_that_learned_rules_are_private(server):
    questions = [("INFO",), ("CONFIG", "GET", "*"), ("SHARDIS", "KEY-GROUPS")]
    with server.client() as client:
        assert all(b"jobs.mail" in client.call(*question) for question in questions)
        client.call("ACL", "SETUSER", "exporter", "on", "nopass", "+@all", "-psync")
        client.call("AUTH", "exporter", "any")
        replies = client.pipeline([*questions, ("REPLCONF", "shape", "?")])
        replies += client.pipeline([("INFO", name) for name in SECTIONS])
        replies += client.pipeline([("MULTI",), *questions[:2], ("EXEC",)])
        assert not any(b"jobs.mail" in reply for reply in replies)
        assert b"groups:bull:=2\r\nshardis_key_groups_hidden:1\r\n" in replies[0]


def test_a_script_without_keys_that_uses_one_slot_allows_a_split(own_server, monkeypatch):
    monkeypatch.setenv("SHARDIS_KNOBS", EAGER + ",shape-gain-percent=0")
    server, numbers = own_server(shards=0, workers=1), count()
    with server.client(60) as client:

        def traffic():
            reads, number = [("GET", f"k:{n}") for n in range(100)], next(numbers)
            replies = client.pipeline([*reads, ("EVAL", WITHOUT_KEYS, 0, number, number)])
            assert replies[-1] == b":1\r\n"

        assert run_until(server, traffic, lambda found: found["splits"])["shards"] > 1


@pytest.mark.parametrize("warm_up", [0, 30], ids=["new-script", "shard-is-learned"])
def test_undeclared_keys_in_two_slots_prevent_a_split_and_undo_one(
    own_server, monkeypatch, warm_up
):
    monkeypatch.setenv("SHARDIS_KNOBS", EAGER)
    server = own_server(shards=0, workers=1)
    with server.client(60) as client:

        def publish():
            replies = client.pipeline(("EVAL", WITHOUT_KEYS, 0, n, n + 1) for n in range(200))
            assert all(reply.startswith(b":") for reply in replies)

        found = run_until(server, publish, lambda found: "would depend" in found["reason"])
        assert (found["shards"], found["splits"]) == (1, 0)
        reshape(server, 3)
        for _ in range(warm_up):
            publish()
        client.call("CONFIG", "SET", "shards", "auto")
        found = run_until(server, publish, lambda found: found["shards"] == 1)
        assert "depend on several shards" in found["reason"]


@pytest.mark.parametrize(
    ("commands", "reason"),
    [
        ([(name, f"q:{n}", 1) for n in range(100) for name in ("LPUSH", "BLPOP")], "depend on"),
        ([("SET", "k", 1), ("DBSIZE",)] * 100, "span shards"),
        ([("GET", "a"), ("GET", "b"), ("EVAL", "return 1", 0)] * 50, "depend on"),
    ],
    ids=["blocking", "fan-out", "keyless"],
)
def test_shards_merge_for_costs_without_multi_key_commands(
    own_server, monkeypatch, commands, reason
):
    monkeypatch.setenv("SHARDIS_KNOBS", EAGER)
    server = own_server(shards=0, workers=1)
    with server.client(60) as client:
        reshape(server, 2)
        client.call("CONFIG", "SET", "shards", "auto")
        found = run_until(server, lambda: client.pipeline(commands), lambda x: x["shards"] == 1)
        assert reason in found["reason"]


def test_turning_auto_on_again_forgets_the_reason_for_the_old_count(own_server):
    server = own_server(shards=0, workers=1)
    first = "a new server starts with one shard"
    until(lambda: shape_of(server)["reason"] != first)
    with server.client(60) as client:
        assert client.call("CONFIG", "SET", "shards", 2) == b"+OK\r\n"
        until(lambda: shape_of(server)["shards"] == 2)
        assert client.call("CONFIG", "SET", "shards", "auto") == b"+OK\r\n"
    assert shape_of(server)["reason"] == "the data has this count"


def restart_with(server, record):
    die_at_once(server)
    use_mode(record)
    try:
        remember_mode(server.directory)
    finally:
        use_mode(None)
    server.start()
    server.wait_until_loaded()


def test_doctor_reports_the_wait_after_a_merge_and_shards_auto_ends_it(own_server):
    server = own_server(shards=0, workers=1)
    restart_with(server, ModeRecord(Mode.AUTO, history=History().merging(2, time.time()).text()))
    with Client(Target("127.0.0.1", server.port)) as admin:
        assert any("holds back a split" in finding.what for finding in examine(admin)[1].findings)
        admin.call("CONFIG", "SET", "shards", "auto")
    ticks = shape_of(server)["ticks"]
    until(lambda: shape_of(server)["ticks"] > ticks + 1)
    assert shape_of(server)["hold_seconds"] == 0


def test_a_resize_that_keeps_failing_is_abandoned_and_reported(own_server):
    server = own_server(shards=0, workers=1, extra=("--transit-memory-budget", "1mb"))
    reshape(server, 2)
    with server.client(60) as client:
        for key in "abcdefgh":
            client.call("SETRANGE", key, 4 << 20, "x")
        client.call("CONFIG", "SET", "maxmemory", info(client, "memory")["used_memory"])
        assert client.call("DEBUG", "RESHAPE", 1).startswith(b"-ERR")
        assert (shape_of(server)["resizing"], shape_of(server)["stuck"]) == (0, 1)
        client.call("SAVE")
    restart_with(server, ModeRecord(Mode.AUTO, 1))  # as if the merge had begun earlier
    with server.client(60) as client:
        until(lambda: shape_of(server)["failure"], what=server.log)
        found = shape_of(server)
        assert (found["shards"], found["resizing"], found["stuck"]) == (2, 0, 1)
        with Client(Target("127.0.0.1", server.port)) as admin:
            assert any("was abandoned" in finding.what for finding in examine(admin)[1].findings)
        client.call("CONFIG", "SET", "maxmemory", "1gb")
        reshape(server, 1)
        assert (shape_of(server)["failure"], shape_of(server)["stuck"]) == ("", 0)
        assert client.call("DBSIZE") == b":8\r\n"
