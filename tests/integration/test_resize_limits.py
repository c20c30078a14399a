"""A resize keeps within the memory limits, and clients see no difference in their data."""

from __future__ import annotations

import json
from random import Random

import pytest

from actors.system.process_stats import resident_bytes
from tests.integration.test_growing import resized, state
from tests.integration.test_memory_limit import MIB, counted, info, limit
from tests.integration.test_resident_memory import without_asan
from tests.support.durable import LOGGED, ours, started
from tests.support.moving import PATIENCE_SECONDS, move
from tests.support.patience import until
from tests.support.shardctl import as_json, shardctl
from tests.support.slots import slot
from tests.unit.shards.migration.test_large_module_values import VALUES

pytestmark = pytest.mark.extended

OK = b"+OK\r\n"


def resize(client, count):
    assert client.call("CONFIG", "SET", "shards", count) == OK
    until(lambda: not state(client)["changing"], PATIENCE_SECONDS)
    return state(client)


def refusal(client, count):
    """Return the error of a resize, which must have changed nothing."""
    before = state(client)
    reply, after = client.call("CONFIG", "SET", "shards", count), state(client)
    assert all(before[name] == after[name] for name in ("shards", "wanted", "changing", "moves"))
    return reply.decode()


def found(client, query):
    return int(client.call("FT.SEARCH", "i", query, "LIMIT", 0, 0).split(b"\r\n")[1][1:])


@without_asan
@pytest.mark.fresh_interpreter
def test_the_source_returns_the_memory_of_the_keys_that_leave(own_server):
    server = own_server(shards=1, workers=1)
    with server.client(PATIENCE_SECONDS) as client:
        client.call("DEBUG", "POPULATE", 250_000, "key", 400)
        text = client.call("INFO", "everything").split(b"shard0:")[1]
        pid = int(text.split(b"pid=")[1].split(b",")[0])
        before, used = resident_bytes(pid), counted(client)
        limit(client, "allkeys-lru", MIB // 4)
        resized(server, 2)
        assert before - resident_bytes(pid) > used * 0.35
        assert info(client, "evicted_keys") == 0


def test_a_text_index_is_not_split_beyond_maxmemory(own_server):
    server, random = own_server(shards=1, workers=1), Random(1)
    words = [random.randbytes(4).hex() for _ in range(10_000)]
    with server.client(PATIENCE_SECONDS) as client:
        client.call("FT.CREATE", "i", "SCHEMA", "t", "TEXT")
        client.pipeline(
            ("HSET", f"d{number}", "t", " ".join(random.choices(words, k=30)))
            for number in range(2000)
        )
        assert found(client, "*") == 2000
        limit(client, "allkeys-lru", counted(client) // 20)
        assert "raise maxmemory" in refusal(client, 2)
        assert b"shape_move_problem:not enough unused maxmemory" in client.call(
            "INFO", "everything"
        )
        limit(client, "allkeys-lru", counted(client) * 2)
        assert resize(client, 3)["error"] == state(client)["problem"] == ""
        assert (found(client, "*"), info(client, "evicted_keys")) == (2000, 0)


def test_what_skipinitialscan_left_out_stays_out(own_server):
    server = own_server(shards=1, workers=1)
    with server.client(PATIENCE_SECONDS) as client:
        client.pipeline(("HSET", f"old{n}", "t", "old", "u", "old") for n in range(300))
        client.call("FT.CREATE", "i", "SKIPINITIALSCAN", "SCHEMA", "t", "TEXT")
        client.pipeline(("HSET", f"mid{n}", "t", "mid", "u", "mid") for n in range(200))
        client.call("FT.ALTER", "i", "SKIPINITIALSCAN", "SCHEMA", "ADD", "u", "TEXT")
        client.pipeline(("HSET", f"new{n}", "t", "new", "u", "new") for n in range(100))
        queries = "*", "@t:old", "@t:mid", "@u:mid", "@u:new"
        for count in (1, 2, 3, 1, 2):
            resized(server, count)
            assert [found(client, query) for query in queries] == [300, 0, 200, 0, 100]
        client.pipeline(("HSET", f"old{n}", "u", "again") for n in range(300))
        assert found(client, "@t:old") == 300


def test_a_slot_that_would_stall_stays_until_it_is_moved_by_itself(own_server):
    server = own_server(shards=2, workers=1)
    with server.client(PATIENCE_SECONDS) as client:
        client.call("RPUSH", "a", "x" * (17 * MIB))  # on shard 1
        advice = f"shardctl move {slot(b'a')} --to"
        assert advice in refusal(client, 1)
        assert move(server, str(slot(b"a")), 0)["state"] == "done"
        assert resize(client, 1)["shards"] == 1
        grown = resize(client, 2)
        assert (grown["shards"], grown["error"], grown["problem"]) == (2, "", "")
        assert resize(client, 1)["shards"] == 1  # so the slot has stayed on shard 0
        assert client.call("LLEN", "a") == b":1\r\n"


@without_asan
@pytest.mark.fresh_interpreter
@pytest.mark.parametrize(("size_mb", "fits"), [(80, True), (130, False)])
def test_a_tight_split_leaves_a_large_key_unless_it_is_most_data(own_server, size_mb, fits):
    server = own_server(shards="auto", workers=1, extra=("--memory-limit", f"{310 + size_mb}mb"))
    with server.client(PATIENCE_SECONDS) as client:
        client.call("DEBUG", "POPULATE", 10_000, "key", 10_000)
        for _ in range(size_mb):
            client.call("RPUSH", "a", *["x" * 4096] * 256)  # in the half that would move
        reply = client.call("SHARDIS", "MOVE", 1, "8192-16383", "DRYRUN")
        assert b"not enough free memory" in reply
        if fits:
            assert resize(client, 2)["error"] == ""
            kept, added = as_json(server, "shards")
            assert kept["used_memory"] - added["used_memory"] > 0.9 * size_mb * MIB
            assert added["keys"] > 4000
        else:
            assert "not enough free memory" in refusal(client, 2)


def test_shardctl_neither_forces_a_planned_move_nor_hides_its_refusal(own_server):
    server = own_server(shards=1, workers=1)
    last = next(key for n in range(1 << 20) if slot(key := b"%d" % n) == 16383)
    with server.client(PATIENCE_SECONDS) as client:
        client.call("RPUSH", last, *range(1000), "x" * (17 * MIB))
        client.call("SETRANGE", "b", 17 * MIB, "x")
        added = shardctl(server, "shards", "add")
        assert added.returncode == 0, added.stderr
        assert move(server, str(slot(b"b")), 0)["state"] == "done"
        around = as_json(server, "rebalance", "--by", "memory", "--dry-run")
        assert [one["slots"] for one in around["moves"]] == [str(slot(b"b"))]
        done = shardctl(server, "rebalance", "--weight", "0=0", "--yes")
        assert (done.returncode, "shardctl move 16383" in done.stderr) == (1, True)
        assert shardctl(server, "move", 16383, "--to", 1).returncode == 0
        plan = json.loads(shardctl(server, "rebalance", "--by", "memory", "--json").stdout)
        assert plan["before"] == pytest.approx([17 * MIB] * 2, rel=0.1)
        assert "shardctl move 16383" in refusal(client, 1)


def test_module_values_that_moved_in_pieces_are_in_the_aof(own_server):
    server = own_server(shards=2, workers=1, extra=("--appendonly", "yes"))
    with server.client(PATIENCE_SECONDS) as client:
        for name, commands in VALUES.items():
            for command, _, *rest in commands:
                client.call(command, "{a}" + name, *rest)
        client.call("JSON.SET", "{a}scalar", "$", json.dumps('"\n' * MIB))
        client.call("EXPIRE", "{a}json", 10_000)
        digest = client.call("DEBUG", "DIGEST")
        resized(server, 1)
        assert client.call("DEBUG", "LOADAOF") == OK
        assert client.call("DEBUG", "DIGEST") == digest


def test_keys_of_many_databases_move(own_server):
    server = own_server(shards=1, workers=1, extra=("--databases", "100"))
    with server.client(PATIENCE_SECONDS) as client:
        for database in range(100):
            client.pipeline([("SELECT", database), ("MSET", *range(20))])
        digest = client.call("DEBUG", "DIGEST")
        limit(client, "allkeys-lru", 10 * MIB)  # the new shard needs 19 MiB for its databases
        assert "raise maxmemory" in refusal(client, 2)
        assert resize(client, 1)["shards"] == 1
        limit(client, "allkeys-lru", 21 * MIB)
        resized(server, 2)
        assert client.call("DEBUG", "DIGEST") == digest
        assert sum(json.loads(client.call("SHARDIS", "SLOT-KEYS").split(b"\r\n")[1])) == 1000


@without_asan
@pytest.mark.usefixtures("ours_only")
def test_converting_the_aof_returns_the_memory_of_other_shards_keys(tmp_path):
    with started(ours(tmp_path, *LOGGED, workers=1)) as server, server.client() as client:
        client.pipeline(("SETRANGE", f"key:{n}", 8000, "x") for n in range(8000))
    with started(ours(tmp_path, *LOGGED, shards=2, workers=1)) as server, server.client() as client:
        lines = (client.call("INFO", "everything").split(b"shard%d:" % n)[1] for n in range(2))
        first, second = (resident_bytes(int(one.split(b"pid=")[1].split(b",")[0])) for one in lines)
        assert first - second < counted(client) / 4


def add_hashes(client, megabytes):
    for field in range(megabytes):
        client.pipeline(("HSET", f"h{n}", field, "x" * 4096) for n in range(256))


@pytest.mark.sample
@without_asan
def test_a_plan_that_does_not_fit_changes_nothing(own_server):
    server = own_server(shards=0, workers=1, extra=("--memory-limit", "200mb"))
    with server.client(PATIENCE_SECONDS) as client:
        add_hashes(client, 120)
        words = "rebalance", "--weight", "1=1"
        plan = as_json(server, *words, "--dry-run", code=1)
        assert plan["memory_needed"] > max(plan["memory_available"], 60 * MIB)
        for command in (*words, "--yes"), ("shards", "add"), ("move", "0-9000", "--to", 1):
            done = shardctl(server, *command)
            assert (done.returncode, "MB missing" in done.stderr) == (1, True)
        assert b"MB missing" in client.call("DEBUG", "RESHAPE", 2)
        assert (state(client)["shards"], state(client)["shape"]["mode"]) == (1, "auto")


@pytest.mark.parametrize("words", [("shards", "add"), ("rebalance", "--weight", "0=0", "--yes")])
def test_a_plan_ends_with_one_aof_rewrite(own_server, words):
    options = "--appendonly", "yes", "--auto-aof-rewrite-min-size", "1gb"
    server = own_server(shards=3, workers=1, extra=options)
    with server.client(PATIENCE_SECONDS) as client:
        add_hashes(client, 80)
        before = info(client, "aof_rewrites")
        assert shardctl(server, *words).returncode == 0
        assert info(client, "aof_rewrites") == before + 1
        assert info(client, "aof_rewrite_in_progress") == 0


def test_a_new_shards_port_knows_the_loaded_scripts(own_server):
    server = own_server(shards=2, workers=1, extra=("--cluster-enabled", "yes"))
    resized(server, 1)  # so that the next port is one of those reserved
    with server.client(PATIENCE_SECONDS) as client:
        sha = client.call("SCRIPT", "LOAD", "return 7").split()[1]
    resized(server, 2)
    with server.node(1).client() as client:
        assert client.call("EVALSHA", sha, 0) == b":7\r\n"


def test_a_slots_operations_are_counted_up_to_the_request(own_server):
    with own_server(shards=2, workers=1).client() as client:
        client.call("INFO", "slotstats")
        client.pipeline([("INCR", "a")] * 100)
        assert b",ops=100.0\r\n" in client.call("INFO", "slotstats")
