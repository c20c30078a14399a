"""Tests `shardctl undo` on a server that is in use. The tests write the backup files by hand."""

from __future__ import annotations

import contextlib
import json
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import click
import pytest
import redis

from protocol.client.requests import encode
from shardctl.backup import values
from shardctl.backup.archive.objects import (
    Branch,
    Mark,
    compress_object,
    segment_stem,
    snapshot_stem,
)
from shardctl.lifecycle.demo import SERVER, Demo
from shardctl.storage.aof_import import aof_files, load
from shardctl.undo import receipts, staging, writer
from tests.support.backups import run
from tests.support.patience import until
from tests.support.replicas import running
from tests.support.servers import Configuration, free_ports

pytestmark = [pytest.mark.extended, pytest.mark.safety]

A, B = "a" * 40, "b" * 40
EMPTY_RDB = b"REDIS0011\xff" + bytes(8)
LATER_MS = 4_000_000_000_000
JOBS = "; ".join(f"HSET job:{n} n {n}; RPUSH queue {n}" for n in range(1500))


def lines(script):
    return [line.split() for line in script.split(";")]


def put(directory, stem, data):
    (directory / "new").rename(directory / compress_object(stem, [data], directory / "new"))


def put_stream(directory, replid, offset, second, script):
    data = b"".join(encode([*map(str.encode, words)]) for words in lines(script))
    mark = Mark(second * 1000, replid, offset + len(data))
    put(directory, segment_stem(replid, offset, mark.offset, mark.time_ms, [mark]), data)
    return mark.offset


class Scene:
    def __init__(self, port, backup):
        self.port, self.backup = port, backup
        self.client = redis.Redis(port=port, protocol=2, decode_responses=True)

    def send(self, script):
        with redis.Redis(port=self.port) as client:
            pipeline = client.pipeline(transaction=False)
            for words in lines(script):
                pipeline.execute_command(*words)
            pipeline.execute()

    def digest(self):
        return self.client.execute_command("DEBUG", "DIGEST")

    def flush_after(self, script):
        """Run the commands in `script`, then FLUSHALL, and write a backup that contains both.

        Return the digest of the data just before the FLUSHALL.
        """
        put(self.backup, snapshot_stem(A, 0, 1000), EMPTY_RDB)
        put_stream(self.backup, A, 0, 1, f"{script}; FLUSHALL")
        self.send(script)
        digest = self.digest()
        self.client.flushall()
        return digest

    def undo(self, *options, code=0, answer="y\n"):
        which = () if "--flush" in options else ("--before-flush",)
        words = "undo", self.backup, *which, "--wait", 0, "-p", self.port, *options
        return run(*words, code=code, answer=answer)

    def databases(self):
        """Return the number of keys in each database, apart from the receipts."""
        counts = {}
        for name, one in self.client.info("keyspace").items():
            with redis.Redis(port=self.port, db=int(name[2:])) as client:
                counts[name] = one["keys"] - client.exists(receipts.KEY)
        return {name: count for name, count in counts.items() if count}


@pytest.fixture
def scene(server_pool, tmp_path):
    scene = Scene(server_pool.get(Configuration(shards=2, workers=1)).port, tmp_path)
    with scene.client:
        yield scene
        scene.client.config_set("maxmemory", 0, "maxmemory-policy", "noeviction")


@pytest.fixture(params=["move", "swap"])
def either_direction(request, monkeypatch):
    monkeypatch.setattr(staging, "SWAP_ABOVE_KEYS", 10_000 if request.param == "move" else 0)


def before(monkeypatch, owner, name, action):
    """Run `action` once, with the same positional args, before the next call of `owner.name`."""
    original = getattr(owner, name)

    def wrapper(*args, **options):
        monkeypatch.setattr(owner, name, original)
        action(*args)
        return original(*args, **options)

    monkeypatch.setattr(owner, name, wrapper)


def test_consumers_see_the_keys_of_all_databases_together(scene, either_direction):
    scene.flush_after(f"{JOBS}; SELECT 15; SET other 1 PXAT {LATER_MS}; SET gone 1 PXAT 5")
    scene.client.set("since", 1, pxat=LATER_MS)
    look = "local n = redis.call('DBSIZE') redis.call('SELECT', 15) return n + redis.call('DBSIZE')"
    seen, done = set(), threading.Event()

    def watch():
        while not done.wait(0.002):
            seen.add(scene.client.eval(look, 0))

    def consume():
        _, number = scene.client.blpop("queue", 60)
        return scene.client.hget(f"job:{number}", "n"), scene.client.exists("job:1499")

    with ThreadPoolExecutor(2) as pool:
        watcher, consumer = pool.submit(watch), pool.submit(consume)
        try:
            until(lambda: seen and scene.client.info("clients")["blocked_clients"])
            assert "Restored 1,502 keys, kept 0," in scene.undo()
            until(lambda: 1503 in seen)
        finally:
            done.set()
        watcher.result()
        assert consumer.result() == ("0", 1)
    assert seen == {1, 1503}
    assert scene.databases() == {"db0": 1502, "db15": 1}
    assert scene.client.pexpiretime("since") == LATER_MS
    assert redis.Redis(port=scene.port, db=15).pexpiretime("other") == LATER_MS


def test_large_values_are_sent_in_pieces(scene, monkeypatch):
    for name in ("SPLIT_BYTES", "SPLIT_STREAM_BYTES", "SPLIT_STRING_BYTES", "PIECE_BYTES"):
        monkeypatch.setattr(values, name, 100)
    many = (
        "RPUSH l {n}; SADD s m{n}; ZADD z {n}.1 m{n}; HSET h f{n} v; APPEND t {n}; XADD x {n}-1 f v"
    )
    script = "; ".join(many.format(n=n) for n in range(200)) + (
        f"; PEXPIREAT l {LATER_MS}; HPEXPIREAT h {LATER_MS} FIELDS 1 f7; BF.ADD bloom a; XDEL x 9-1"
        "; XGROUP CREATE x g 0; XREADGROUP GROUP g c COUNT 3 STREAMS x >; XACK x g 1-1"
    )
    digest = scene.flush_after(script)
    scene.client.config_resetstat()
    scene.undo()
    scene.send(f"SELECT 14; DEL {receipts.KEY}")
    assert scene.digest() == digest
    assert scene.client.info("commandstats")["cmdstat_restore"]["calls"] == 1
    assert scene.client.hpexpiretime("h", "f7", "f8") == [LATER_MS, -1]
    pending = scene.client.xpending_range("x", "g", "-", "+", 9)
    assert [(one["message_id"], one["consumer"]) for one in pending] == [("0-1", "c"), ("2-1", "c")]
    assert scene.client.xinfo_groups("x")[0]["last-delivered-id"] == "2-1"
    assert "Restored 0 keys, kept 7," in scene.undo()


def test_conflicts_are_named_before_the_question_and_fail_the_command(scene):
    scene.flush_after("RPUSH queue a b; SET same 1; SET other 1")
    scene.send("RPUSH queue c; SET same 1")
    plan = scene.undo(answer="n\n", code=1)
    assert "'queue' in database 0" in plan
    assert "'same'" not in plan
    assert scene.databases() == {"db0": 2}
    assert "Restored 1 keys, kept 2," in scene.undo(code=1)
    output = scene.undo("--json", "--yes", code=1)
    result, _ = json.JSONDecoder().raw_decode(output, output.index("{"))
    assert result["conflicts"] == [{"database": 0, "key": "queue"}]
    for again in (), ("--again",):
        assert "renamed 1," in scene.undo("--rename-conflicts", "old:", *again)
    assert [scene.client.lrange(key, 0, -1) for key in ("old:queue", "queue")] == [[*"ab"], ["c"]]
    scene.send("RPUSH old:queue d")
    assert "resolved 2 keys" in scene.undo("--rename-conflicts", "old:")
    assert "'old:queue' is taken" in scene.undo("--rename-conflicts", "old:", "--again", code=1)


@pytest.mark.parametrize(
    ("options", "code", "queue", "aside"),
    [
        ((), 1, "c", ""),
        (("--rename-conflicts", "old:"), 0, "c", "ab"),
        (("--overwrite",), 0, "ab", ""),
        (("--merge",), 0, "abc", ""),
    ],
)
def test_a_key_that_appears_after_the_question_is_a_conflict_too(
    scene, either_direction, monkeypatch, options, code, queue, aside
):
    scene.flush_after("RPUSH queue a b; MSET x 1 y 1 z 1")
    before(monkeypatch, staging.Staging, "commit", lambda *_: scene.send("RPUSH queue c; SET n 1"))
    assert ("'queue'" in scene.undo(*options, code=code)) == bool(code)
    assert scene.client.lrange("queue", 0, -1) == [*queue]
    assert scene.client.lrange("old:queue", 0, -1) == [*aside]
    assert scene.databases() == {"db0": 5 + bool(aside)}


@pytest.mark.parametrize("larger", ["old", "new"])
def test_a_merge_keeps_the_elements_of_both_sides(scene, either_direction, larger):
    extra = "RPUSH l e e; SADD s e f; HSET h e 1 f 1; ZADD z 9 e 9 f"
    old = (
        f"RPUSH l a b; SADD s a; HSET h a 1 c old; HPEXPIREAT h {LATER_MS} FIELDS 1 a; ZADD z 1 a"
        f"; PEXPIREAT l {LATER_MS}; XADD x 1-1 f a; XGROUP CREATE x g 0; MSET id 900 low 3 text old"
        "; SET type 1; MSET p 1 q 1 r 1"
    )
    new = (
        f"RPUSH l c d; SADD s b; HSET h b 2 c new; HPEXPIREAT h {LATER_MS + 1} FIELDS 1 b"
        f"; ZADD z 2 b; PEXPIREAT s {LATER_MS}; XADD x 2-1 f b; XGROUP CREATE x g 0"
        "; XGROUP CREATE x late 0; MSET id 95 low 10 text new; SADD type a"
    )
    scene.flush_after(f"{old}; {extra}" if larger == "old" else old)
    scene.send(f"{new}; {extra}" if larger == "new" else new)
    output, client = scene.undo("--merge", "--rename-conflicts", "old:"), scene.client
    assert "Restored 3 keys, kept 0, merged 5, renamed 5," in output
    assert "".join(client.lrange("l", 0, -1)) == {"old": "abeecd", "new": "abcdee"}[larger]
    assert (client.smembers("s"), client.zrange("z", 0, -1)) == ({*"abef"}, [*"abef"])
    assert client.hgetall("h") == {"a": "1", "b": "2", "c": "new", "e": "1", "f": "1"}
    assert client.hpexpiretime("h", "a", "b", "c") == [LATER_MS, LATER_MS + 1, -1]
    assert (client.pexpiretime("l"), client.pexpiretime("s")) == (-1, LATER_MS)
    for group, ids in {"g": ["1-1", "2-1"], "late": ["2-1"]}.items():
        assert [id for id, _ in client.xreadgroup(group, "c", {"x": ">"})[0][1]] == ids
    assert client.mget("id", "low", "text") == ["95", "10", "new"]
    assert client.mget("old:id", "old:low", "old:text", "old:type") == ["900", "3", "old", "1"]
    assert client.hget("old:h", "c") == "old"
    assert scene.databases() == {"db0": 17}


def test_a_value_too_large_to_copy_is_merged_and_its_differing_fields_are_set_aside(
    scene, either_direction, monkeypatch
):
    monkeypatch.setattr(staging, "MERGED_ELEMENTS_MAX", 4)
    scene.flush_after(
        f"HSET h a 1 b 1 c 1 d 1 e 1; HPEXPIREAT h {LATER_MS} FIELDS 1 a"
        f"; ZADD z 1 a 1 b 1 c 1 d 1 e; PEXPIREAT z {LATER_MS}"
    )
    scene.send("HSET h a 2 f 2; ZADD z 2 a 2 f")
    output, client = scene.undo("--merge", "--rename-conflicts", "old:"), scene.client
    expected = {**dict.fromkeys("bcde", 1), "a": 2, "f": 2}
    assert {name: int(value) for name, value in client.hgetall("h").items()} == expected
    assert dict(client.zrange("z", 0, -1, withscores=True)) == expected
    assert client.hgetall("old:h") == {"a": "1"}
    assert client.zrange("old:z", 0, -1, withscores=True) == [("a", 1)]
    assert [client.hpexpiretime(key, "a") for key in ("h", "old:h")] == [[-1], [LATER_MS]]
    assert [client.pexpiretime(key) for key in ("z", "old:z")] == [-1, LATER_MS]
    assert "merged 2, renamed 2," in output
    assert "'old:h' has only" in output
    assert scene.databases() == {"db0": 4}


def test_a_time_during_an_undo_is_restored_without_the_staged_keys(tmp_path):
    backup = tmp_path / "backup"
    backup.mkdir()
    marker = [b"HSET", staging.MARKER.encode(), b"owner", b"x", b"keys:0"]
    data = b"".join(
        map(
            encode,
            [
                [b"SET", b"a", b"live"],
                [b"SELECT", b"15"],
                [*marker, staging.fingerprint(b"a") + staging.fingerprint(b"b")],
                [b"MSET", b"a", b"staged", b"b", b"staged", b"own", b"live"],
            ],
        )
    )
    put(backup, snapshot_stem(A, 0, 1000), EMPTY_RDB)
    put(backup, segment_stem(A, 0, len(data), 1000, [Mark(1000, A, len(data))]), data)
    assert run("restore", backup, tmp_path / "data").startswith("2 keys")
    keyspace, _ = load(aof_files(tmp_path / "data" / "appendonlydir"))
    assert [list(keyspace.keys(database)) for database in (0, 15)] == [[b"a"], [b"own"]]


def test_what_a_merge_leaves_out_is_named(scene, monkeypatch):
    monkeypatch.setattr(staging, "MERGED_ELEMENTS_MAX", 4)
    scene.flush_after("HSET h a 1 b 1; XADD x 5-1 f a; RPUSH long 1 2 3 4 5; SADD s a")
    scene.send("HSET h a 2; XADD x 4-1 f b; RPUSH long 6 7 8 9 0; SADD s b")
    report = scene.undo("--merge", code=1).partition("incomplete")[2]
    assert [key for key in ("h", "x", "long", "s") if f"'{key}'" in report] == ["h", "x", "long"]
    assert scene.client.hgetall("h") == {"a": "2", "b": "1"}
    assert (scene.client.xlen("x"), scene.client.llen("long")) == (1, 5)


@pytest.mark.parametrize("issued", [0, 2, 5])
def test_ids_that_were_issued_twice_are_renumbered(scene, monkeypatch, issued):
    def add(*_):
        id = scene.client.incr("q:id")
        scene.send(f"HSET q:{id} name new{id}; RPUSH q:wait {id}")

    jobs = "; ".join(f"INCR q:id; HSET q:{n} name old{n}; RPUSH q:wait {n}" for n in (1, 2, 3))
    scene.flush_after(f"{jobs}; RPUSH q:1:log a; ZADD q:done 2 1; RPUSH q:stats 1 70 80; SET r:1 a")
    for _ in range(issued):
        add()
    assert ("'q:id' looks like" in scene.undo(answer="n\n", code=1)) == bool(issued)
    assert int(scene.client.get("q:id") or 0) == issued
    before(monkeypatch, staging.Staging, "commit", add)
    scene.undo("--merge", "--renumber", "q:id")
    add()
    ids = scene.client.lrange("q:wait", 0, -1)
    names = [scene.client.hget(f"q:{id}", "name") for id in ids]
    assert names == ["old1", "old2", "old3", *(f"new{id}" for id in ids[3:])]
    assert len({*ids}) == issued + 5
    assert scene.client.zrange("q:done", 0, -1, withscores=True) == [(ids[0], 2)]
    assert scene.client.exists(f"q:{ids[0]}:log", "r:1") == 2
    assert scene.client.lrange("q:stats", 0, -1) == ["1", "70", "80"]


def test_only_a_key_that_still_holds_a_count_is_called_a_counter(scene):
    scene.flush_after("MSET s:1 5 s:2 5 s:3 5 s:4 5")
    scene.send(f"SET s:1 word; SADD s:2 1; SET s:3 1; SET s:4 {'1' * 30}")
    plan = scene.undo(answer="n\n", code=1)
    assert [n for n in range(1, 5) if f"'s:{n}' looks like" in plan] == [3]


def test_chosen_keys_go_to_another_database(scene):
    scene.flush_after("MSET a:1 old a:2 old b old; SELECT 1; SET a:3 old")
    scene.client.set("a:1", "new")
    assert "[0, 1]" in scene.undo("--into-db", 5, code=1)
    assert "no database 16" in scene.undo("--into-db", "0:16", code=1)
    scene.undo("--into-db", "0:15", "--match", "a:*")
    assert scene.databases() == {"db0": 1, "db15": 2}
    assert scene.client.get("a:1") == "new"


def test_keys_that_cannot_be_evicted_must_fit(scene, monkeypatch):
    def leave(size):
        info = scene.client.info("memory")
        limit = info["used_memory"] - info["mem_not_counted_for_evict"] + size
        scene.client.config_set("maxmemory", limit)

    scene.flush_after("; ".join(f"SETRANGE old:{n} 100000 x" for n in range(100)))
    scene.client.mset({f"new:{n}": n for n in range(100)})
    leave(9 << 20)
    assert "Write them" not in scene.undo(code=1)
    leave(13 << 20)
    before(monkeypatch, click, "confirm", lambda *_: leave(6 << 20))
    assert "reached its maxmemory" in scene.undo(code=1)
    assert scene.databases() == {"db0": 100}
    until(lambda: not scene.client.info("memory")["lazyfree_pending_objects"])
    leave(13 << 20)
    scene.undo()
    assert scene.databases() == {"db0": 200}
    scene.send("; ".join(f"SETRANGE old:{n} 0 y" for n in range(100)))
    assert "no memory for both" in scene.undo("--overwrite", "--again")
    assert scene.client.getrange("old:7", 0, 0) == "\0"
    assert scene.client.info("stats")["evicted_keys"] == 0


@pytest.mark.parametrize("is_killed", [True, False])
@pytest.mark.parametrize("step", ["check", "commit", "release"])
def test_an_interrupted_undo_is_finished_by_the_next(scene, monkeypatch, step, is_killed):
    def interrupt(*_):
        raise ConnectionError

    scene.flush_after("RPUSH queue a b; SET x 1; SELECT 2; SET y 1")
    scene.send("RPUSH queue c")
    before(monkeypatch, staging.Staging, step, interrupt)
    if is_killed:
        monkeypatch.setattr(staging.Staging, "abandon", lambda _: None)
    assert "Repeat it" in scene.undo("--merge", code=3)
    assert scene.client.llen("queue") == (3 if step == "release" else 1)
    assert ("db15" in scene.databases()) == is_killed
    until(lambda: "shardctl-undo" not in str(scene.client.client_list()))
    scene.undo("--merge")
    assert scene.client.lrange("queue", 0, -1) == [*"abc"]
    assert scene.databases() == {"db0": 2, "db2": 1}


@pytest.mark.parametrize(
    ("owner", "step", "key", "code"),
    [
        (writer.Writer, "write", "a", 1),
        (staging.Staging, "commit", "own", 1),
        (staging.Staging, "_run", "own", 1),
        (staging.Staging, "invalidate_caches", "a", 0),
    ],
)
def test_an_application_keeps_what_it_writes_to_the_staging_database(
    scene, either_direction, monkeypatch, owner, step, key, code
):
    scene.flush_after("MSET a 1 b 1")
    before(monkeypatch, owner, step, lambda *_: scene.send(f"SELECT 15; SET {key} app"))
    with redis.Redis(port=scene.port, protocol=2) as tracker:
        tracker.execute_command("CLIENT", "TRACKING", "on")
        assert ("database 15, which" in scene.undo(code=code)) == bool(code)
    if code:
        assert scene.databases() == {"db15": 1}
        scene.undo()
    assert scene.databases() == {"db0": 2, "db15": 1}
    with redis.Redis(port=scene.port, db=15) as application:
        assert application.get(key) == b"app"


def test_an_application_keeps_what_it_writes_beside_the_keys_of_a_killed_undo(scene, monkeypatch):
    def interrupt(*_):
        raise ConnectionError

    scene.flush_after("MSET a 1 b 1 c 1")
    monkeypatch.setattr(staging, "FINGERPRINTS_PER_FIELD", 2, raising=False)
    monkeypatch.setattr(staging.Staging, "abandon", lambda _: None)
    before(monkeypatch, staging.Staging, "commit", interrupt)
    scene.undo(code=3)
    scene.send("SELECT 15; SET own app")
    until(lambda: "shardctl-undo" not in str(scene.client.client_list()))
    scene.undo("--match", "a")
    assert scene.databases() == {"db0": 1, "db15": 1}


def test_a_second_undo_or_flush_meanwhile_commits_nothing(scene, monkeypatch):
    def interfere(*_):
        with ThreadPoolExecutor(1) as pool:
            assert "another undo is running" in pool.submit(scene.undo, code=1).result()
        scene.client.flushall()

    scene.flush_after("MSET a 1 b 1")
    before(monkeypatch, staging.Staging, "commit", interfere)
    assert "staged keys were deleted" in scene.undo(code=4)
    assert scene.databases() == {}


def test_keys_that_were_staged_after_another_flush_are_cleared(scene, monkeypatch):
    scene.flush_after("MSET a 1 b 1")
    before(monkeypatch, writer.Writer, "check_memory", lambda *_: scene.client.flushall())
    assert "staged keys were deleted" in scene.undo(code=4)
    assert scene.databases() == {}


@pytest.mark.parametrize("obstacle", ["planned", "late", "databases", "all"])
def test_queues_come_last_if_the_keys_cannot_appear_together(scene, monkeypatch, obstacle):
    monkeypatch.setattr(staging, "SWAP_ABOVE_KEYS", 0)
    monkeypatch.setattr(staging, "COMMIT_MOVES_MAX", 0 if obstacle == "all" else 2)
    monkeypatch.setattr(writer, "BATCH_KEYS_MAX", 100)
    scene.flush_after(JOBS)
    if obstacle == "late":
        before(monkeypatch, click, "confirm", lambda *_: scene.send("MSET a 1 b 1 c 1"))
    else:
        scene.send("MSET a 1 b 1 c 1")
    if obstacle == "databases":
        scene.send("; ".join(f"SELECT {n}; SET k 1" for n in range(1, 16)))
    with ThreadPoolExecutor(1) as pool:
        consumer = pool.submit(lambda: scene.client.blpop("queue", 60) and scene.client.dbsize())
        assert "cannot appear together" in scene.undo()
        assert consumer.result() == 1504 + (obstacle == "databases")  # with the receipts
    assert sum(scene.databases().values()) == 1504 + 15 * (obstacle == "databases")


def test_every_listed_flush_can_be_undone(scene):
    backup = scene.backup
    put(backup, snapshot_stem(A, 0, 1000), EMPTY_RDB)
    fork = put_stream(backup, A, 0, 1, "SET a 1; FLUSHDB; SET b FLUSHALL; FLUSHALL; FLUSHALL")
    put_stream(backup, A, fork, 2, "SET lost 1; FLUSHALL")
    (backup / Branch(fork, B, A).name).touch()
    end = put_stream(backup, B, fork, 3, "SELECT 2; SET c 1; MULTI; FLUSHDB; SET d 1; EXEC")
    put(backup, snapshot_stem(B, end + 1000, 9000), EMPTY_RDB)  # after a gap
    put_stream(backup, B, end + 1000, 9, "SET e 1; FLUSHALL")
    flushes = json.loads(run("undo", backup, "--list", "--json"))["flushes"]
    assert [one["database"] for one in flushes] == [0, None, None, None, 2, None]
    assert [one["second"] for one in flushes if one["abandoned"]] == [2]
    assert f"--flush {flushes[4]['id']}  FLUSHDB of database 2" in run("undo", backup, "--list")
    for flush, keys in zip(flushes, (["a"], ["b"], [], ["lost"], [b"c"], ["e"]), strict=True):
        scene.undo("--flush", flush["id"])
        assert (scene.client.keys() or redis.Redis(port=scene.port, db=2).keys()) == keys
        scene.client.flushall()
    assert "no flush" in scene.undo("--flush", f"{B[:8]}-99999", code=1)


def test_readers_of_streams_and_indexes_get_the_restored_keys(scene, either_direction):
    index = "FT.CREATE idx PREFIX 1 doc: SCHEMA t TEXT"
    scene.flush_after(f"{index}; HSET doc:1 t shoe; XADD x 1-1 f v; XGROUP CREATE x g 0; SET a 1")
    scene.send(f"{index}; HSET doc:2 t shoe; XGROUP CREATE x g $ MKSTREAM")
    with ThreadPoolExecutor(1) as pool:
        reader = pool.submit(scene.client.xreadgroup, "g", "c", {"x": ">"}, block=60_000)
        until(lambda: scene.client.info("clients")["blocked_clients"])
        scene.undo("--merge")
        assert reader.result() == [["x", [("1-1", {"f": "v"})]]]
    until(lambda: scene.client.ft("idx").search("shoe").total == 2)


def test_a_client_that_has_cached_a_missing_key_is_told(scene, either_direction, monkeypatch):
    scene.flush_after("MSET a 1 b 1")
    connection = redis.Connection(port=scene.port, protocol=3)

    def read(*_):
        for words in lines("CLIENT TRACKING on; GET a"):
            connection.send_command(*words)
            connection.read_response()

    before(monkeypatch, staging.Staging, "commit", read)
    scene.undo()
    assert connection.can_read(10)
    connection.disconnect()


@pytest.mark.parametrize("rule", ["-swapdb", "-move", "-hmget", "resetkeys ~old* ~shardctl:*"])
def test_missing_permissions_lose_no_current_key(scene, monkeypatch, rule):
    monkeypatch.setattr(staging, "SWAP_ABOVE_KEYS", 0)
    scene.flush_after("MSET old1 1 old2 1 old3 1; HSET old f 1")
    scene.send("SET new 1; HSET old g 1; ACL SETUSER limited reset on >x ~* +@all " + rule)
    code = {"-move": 4, "-hmget": 1}.get(rule, 0)
    scene.undo("--merge", "--user", "limited", "-a", "x", code=code)
    scene.send("ACL DELUSER limited")
    assert (scene.client.get("new"), scene.client.hget("old", "g")) == ("1", "1")
    assert scene.databases() == {"db0": 2 if code == 4 else 5}


@pytest.fixture
def node(tmp_path):
    with contextlib.closing(Demo(tmp_path, free_ports(1))) as demo:
        settings = "cluster-enabled yes", "cluster-member server", "enable-debug-command yes"
        yield demo.start(["primary"], *SERVER, *settings)[0]


def test_a_cluster_node_gets_its_keys_in_place(node, tmp_path_factory):
    scene = Scene(node.port, tmp_path_factory.mktemp("backup"))
    scene.send("CLUSTER ADDSLOTSRANGE 0 16383")
    until(lambda: scene.client.cluster("INFO")["cluster_state"] == "ok")
    scene.flush_after("RPUSH queue a; SET a 1; SET b 1")
    scene.send("RPUSH queue b")
    assert "--merge needs" in scene.undo("--merge", code=1)
    assert "Restored 2 keys, kept 0, renamed 1," in scene.undo("--rename-conflicts", "old:")
    assert scene.client.lrange("old:queue", 0, -1) == ["a"]


@pytest.mark.parametrize("is_killed", [True, False])
def test_a_merge_that_stopped_between_batches_is_continued(scene, monkeypatch, is_killed):
    def interrupt(_):
        if scene.client.llen("q:a") + scene.client.llen("q:b") == 3:
            raise ConnectionError

    jobs = "SET q:id 2; HSET q:1 is {0}; HSET q:2 is {0}; RPUSH q:a 1; RPUSH q:b 2"
    scene.flush_after(jobs.format("old") + "; SELECT 2; RPUSH other a")
    scene.send(jobs.format("new"))
    monkeypatch.setattr(staging, "COMMIT_MOVES_MAX", 0)
    monkeypatch.setitem(staging.BATCH_KEYS, "merge", 1)
    options = "--merge", "--renumber", "q:id"
    with monkeypatch.context() as patch:
        patch.setattr(writer.Writer, "await_replicas", interrupt)
        if is_killed:
            patch.setattr(staging.Staging, "abandon", lambda _: None)
        assert "Repeat it" in scene.undo(*options, code=3)
    until(lambda: "shardctl-undo" not in str(scene.client.client_list()))
    scene.undo(*options, answer="n\n", code=1)
    assert "db2" not in scene.databases()
    scene.undo(*options)
    assert [scene.client.lrange(key, 0, -1) for key in ("q:a", "q:b")] == [[*"31"], [*"42"]]
    assert scene.databases() == {"db0": 7, "db2": 1}


@pytest.mark.parametrize("since", ["PING", "LPOP queue", "LPUSH queue e; RPOP queue 3"])
def test_a_list_is_not_merged_twice(scene, since):
    scene.flush_after("RPUSH queue a b c")
    scene.send("RPUSH queue a d")
    scene.undo("--merge")
    assert scene.client.lrange("queue", 0, -1) == [*"abcad"]
    scene.send(since)
    digest = scene.digest()
    assert "Restored 0 keys, kept 1," in scene.undo("--merge")
    assert scene.digest() == digest
    queue = scene.client.lrange("queue", 0, -1)
    assert "'queue'" in scene.undo("--merge", "--again", code=1).partition("incomplete")[2]
    assert scene.client.lrange("queue", 0, -1) == queue


@pytest.mark.parametrize(
    ("mistake", "query"),
    [
        ("XGROUP DESTROY x g", "XINFO GROUPS x"),
        ("XGROUP SETID x g 0", "XINFO GROUPS x"),
        ("XACK x g 1-1", "XPENDING x g"),
        ("HEXPIRE h 900 FIELDS 1 a", "HPEXPIRETIME h FIELDS 1 a"),
        ("TS.DELETERULE t sums", "TS.GET sums LATEST"),
    ],
)
def test_a_key_is_unchanged_only_if_all_of_its_state_is(scene, mistake, query):
    scene.flush_after(
        "XADD x 1-1 f v; XGROUP CREATE x g 0; XREADGROUP GROUP g c STREAMS x >"
        f"; HSET h a 1; HPEXPIREAT h {LATER_MS} FIELDS 1 a"
        "; TS.CREATE t; TS.CREATE sums; TS.CREATERULE t sums AGGREGATION sum 10; TS.ADD t 1 1"
    )
    scene.undo()
    expected = scene.client.execute_command(*query.split())
    scene.send(mistake)
    scene.undo("--overwrite", "--again")
    assert scene.client.execute_command(*query.split()) == expected
    assert "0 keys to write, 4 unchanged" in scene.undo("--overwrite", "--again")


def test_a_rerun_does_not_recreate_an_index_that_was_dropped(scene):
    scene.flush_after("FT.CREATE i SCHEMA t TEXT; FT.ALIASADD live i; HSET doc t word")
    scene.undo()
    scene.send("FT.DROPINDEX i")
    scene.undo()
    assert not scene.client.execute_command("FT._LIST")
    scene.undo("--again")
    assert len(scene.client.execute_command("FT._LIST")) == 1


@pytest.mark.parametrize("present", ["nothing", "index", "keys", "only index", "other database"])
def test_search_indexes_count_towards_the_memory_needed(scene, present):
    def leave(megabytes):
        until(lambda: not scene.client.info("memory")["lazyfree_pending_objects"])
        info = scene.client.info("memory")
        counted = info["used_memory"] - info["mem_not_counted_for_evict"]
        scene.client.config_set("maxmemory", counted + (megabytes << 20))

    index = "FT.CREATE i SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 4096 DISTANCE_METRIC L2"
    keys = "; ".join(f"HSET doc:{n} v {'A' * 16384}" for n in range(256))  # 4 MiB
    first = {"only index": "PING", "other database": "SELECT 3"}.get(present, index)
    options = ("--into-db", 0) * (present == "other database")
    scene.flush_after(f"{first}; {keys}")
    scene.send({"nothing": "PING", "keys": keys}.get(present, index))
    leave(free := 2 if present == "keys" else 6)
    assert "Make room" in scene.undo(*options, code=1)
    leave(free + 6)
    scene.undo(*options)


def test_a_mistyped_id_does_not_select_an_earlier_flush(scene):
    put(scene.backup, snapshot_stem(A, 0, 1000), EMPTY_RDB)
    end = put_stream(scene.backup, A, 0, 1, "SET a 1; FLUSHALL; SET b 1; FLUSHALL")
    assert "no flush" in scene.undo("--flush", f"{A[:8]}-{end - 1}", code=1)


def test_only_one_counter_renumbers_a_prefix(scene):
    scene.flush_after("MSET q:id 3 q:pc 2 q:1 old q:2 old q:3 old")
    scene.send("MSET q:id 1 q:pc 1 q:1 new")
    digest, merge = scene.digest(), ("--merge", "--renumber")
    assert "same keys" in scene.undo(*merge, "q:pc", "--renumber", "q:id", code=1)
    assert "'q:id' looks like" in scene.undo(*merge, "q:pc", answer="n\n", code=1)
    assert scene.digest() == digest
    assert "looks like" not in scene.undo(*merge, "q:id", "--rename-conflicts", "old:")


def test_renumbering_tells_the_ids_of_bullmq_from_its_other_numbers(scene):
    scene.flush_after(
        f"MSET q:id 2 q:pc 1 q:1 old q:2 old q:de:b 2; SET q:de:a 1 PXAT {LATER_MS}"
        "; RPUSH q:1:logs 1; RPUSH q:metrics:failed:data 1; ZADD q:marker 5 1; SADD q:2:needs 1"
    )
    scene.send("MSET q:id 1 q:1 new")
    scene.undo("--merge", "--renumber", "q:id")
    client = scene.client
    assert client.mget("q:3", "q:de:a", "q:de:b", "q:pc") == ["old", "3", "2", "1"]
    assert client.pexpiretime("q:de:a") == LATER_MS
    assert client.lpop("q:3:logs") == client.lpop("q:metrics:failed:data") == "1"
    assert (client.zrange("q:marker", 0, -1), client.smembers("q:2:needs")) == (["1"], {"3"})


@pytest.mark.parametrize(
    ("options", "code", "version"),
    [
        ("--overwrite --match a", 0, 2),
        ("--overwrite --into-db 0:5", 0, 2),
        ("--overwrite", 0, 1),
        ("", 1, 2),
    ],
)
def test_only_a_whole_undo_replaces_or_reports_a_changed_library(scene, options, code, version):
    library = b"#!lua name=l\nredis.register_function('f', function() return %d end)"
    data = encode([b"FUNCTION", b"LOAD", library % 1]) + encode([b"SET", b"a", b"1"])
    put(scene.backup, snapshot_stem(A, 0, 1000), EMPTY_RDB)
    time_ms = 1_700_000_000_000
    put(scene.backup, segment_stem(A, 0, len(data), time_ms, [Mark(time_ms, A, len(data))]), data)
    undo = "undo", scene.backup, "--at", time_ms // 1000, "--yes", "-p", scene.port
    try:
        for _ in ("missing", "equal"):
            run(*undo, *options.split())
            assert scene.client.fcall("f", 0) == 1
        scene.client.function_load(library % 2, replace=True)
        run(*undo, *options.split(), code=code)
        assert scene.client.fcall("f", 0) == version
    finally:
        scene.client.function_flush()


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("", ""),
        ("TEXT", "TAG"),
        ("DIM 2", "DIM 3"),
        ("a:", "b:"),
        ("x y", "x z"),
        ("STOPWORDS 2 x y", ""),
        ("SCHEMA", "NOFREQS SCHEMA"),
    ],
)
def test_an_index_with_another_definition_is_reported(scene, old, new):
    index = (
        "FT.CREATE i PREFIX 1 a: STOPWORDS 2 x y SCHEMA t TEXT "
        "v VECTOR HNSW 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 EF_RUNTIME 7"
    )
    scene.flush_after(f"{index}; HSET a:1 t shoe")
    scene.send(index.replace(old, new))
    assert ("Skipped FT.CREATE i" in scene.undo(code=int(old != new))) == (old != new)
    assert scene.client.exists("a:1")


def test_a_rejected_key_does_not_count_as_renamed(scene, monkeypatch):
    scene.flush_after("SET a old")
    scene.send("SET a new")
    monkeypatch.setattr(values, "dump", lambda *_: b"invalid")
    assert "Restored 0 keys, kept 0, skipped" in scene.undo("--rename-conflicts", "old:", code=1)


@pytest.mark.parametrize("way", ["move", "swap", "batches", "in place"])
@pytest.mark.parametrize("option", ["--merge", "--overwrite"])
def test_a_rerun_touches_only_the_unresolved_keys(scene, monkeypatch, way, option):
    monkeypatch.setattr(staging, "SWAP_ABOVE_KEYS", 0 if way == "swap" else 10_000)
    scene.flush_after("RPUSH done a; MSET job 1 same 1 n 1; RPUSH queue a; RPUSH late a")
    scene.send("RPUSH queue b; SET same 1")
    with monkeypatch.context() as patch:
        if way == "batches":
            patch.setattr(staging, "COMMIT_MOVES_MAX", 0)
        elif way == "in place":
            patch.setattr(staging, "spare_databases", lambda *_: [])
        before(patch, click, "confirm", lambda *_: scene.send("RPUSH late b"))
        scene.undo(code=1)
    scene.send("DEL done job; INCR n")
    assert "resolved 3 keys" in scene.undo(option)
    expected = ["a", "b"] if option == "--merge" else ["a"]
    assert scene.client.lpop("queue", 9) == scene.client.lpop("late", 9) == expected
    assert "Restored 0 keys, kept 6," in scene.undo(option)
    assert (scene.client.mget("n", "same"), scene.databases()) == (["2", "1"], {"db0": 2})
    scene.undo("--again", "--overwrite")
    assert scene.databases() == {"db0": 6}


@pytest.mark.parametrize("way", ["move", "swap", "batches", "in place"])
@pytest.mark.parametrize("options", [(), ("--overwrite",), ("--rename-conflicts", "old:")])
def test_keys_that_a_run_found_unchanged_are_restored_once_they_are_lost(
    scene, monkeypatch, way, options
):
    monkeypatch.setattr(staging, "SWAP_ABOVE_KEYS", 0 if way == "swap" else 10_000)
    if way == "batches":
        monkeypatch.setattr(staging, "COMMIT_MOVES_MAX", 0)
    elif way == "in place":
        monkeypatch.setattr(staging, "spare_databases", lambda *_: [])
    keys = [f"user:{number}" for number in range(100)]
    scene.flush_after("; ".join(f"SET {key} 1" for key in keys))
    scene.client.mset(dict.fromkeys(keys[30:], 1))
    words = "--match", "user:*", *options
    assert "Restored 30 keys, kept 70," in scene.undo(*words)
    scene.client.delete(*keys[29:])
    assert "Restored 70 keys, kept 30," in scene.undo(*words)
    assert [key for key in keys if not scene.client.exists(key)] == [keys[29]]


def test_an_alias_that_a_run_found_unchanged_is_restored_once_it_is_lost(scene):
    definitions = "FT.CREATE i SCHEMA n NUMERIC; FT.ALIASADD current i"
    scene.flush_after(f"{definitions}; SET k 1")
    scene.send(definitions)
    scene.undo()
    scene.send("FT.ALIASDEL current")
    scene.undo()
    assert scene.client.execute_command("FT.ALIASDEL", "current")


def test_a_receipt_holds_after_keys_expire_and_after_a_failover(scene):
    soon = int(time.time() * 1000) + 1000
    put(scene.backup, snapshot_stem(A, 0, 1000), EMPTY_RDB)
    script = f"SET a 1 PXAT {soon}; MSET b 1 c 1; PEXPIREAT b {soon}; FLUSHALL"
    end = put_stream(scene.backup, A, 0, 1, script)
    scene.undo()
    (scene.backup / Branch(end, B, A).name).touch()
    put_stream(scene.backup, B, end, 3, "SET later 1")
    scene.send("DEL c")
    until(lambda: not scene.client.exists("a", "b"))
    for which in (), ("--flush", f"{A[:8]}-{end}"):
        assert "Restored 0 keys" in scene.undo(*which)


def test_a_partly_merged_value_is_not_merged_again(scene):
    scene.flush_after("ZADD due 1 a 1 b")
    scene.send("ZADD due 2 a")
    for consume in "ZREM due b", "DEL due", "PING":
        scene.undo("--merge", code=1)
        scene.send(consume)
        assert scene.client.zscore("due", "b") is None
    scene.undo("--merge", "--rename-conflicts", "old:")
    assert scene.client.keys() == ["old:due"]


@pytest.mark.parametrize("first", [(), ("--merge", "--renumber", "q:id", "--match", "q:[12]")])
def test_jobs_are_renumbered_once(scene, first):
    scene.flush_after("MSET q:id 3 q:1 a q:2 b q:3 c; RPUSH q:wait 1 2 3")
    scene.send("MSET q:id 1 q:1 d; RPUSH q:wait 1")
    scene.undo(*first, code=int(not first))
    id = scene.client.incr("q:id")
    scene.send(f"SET q:{id} e; RPUSH q:wait {id}")
    scene.undo("--merge", "--renumber", "q:id")
    assert [scene.client.getdel(f"q:{x}") for x in scene.client.lpop("q:wait", 9)] == [*"abcde"]
    digest = scene.digest()
    scene.undo("--merge", "--renumber", "q:id")
    assert scene.digest() == digest


@pytest.mark.parametrize("then", ["XACK x g 2-1", "XGROUP SETID x g 0"])
def test_a_merge_does_not_guess_at_positions_or_numbers(scene, then):
    scene.flush_after("XADD x 1-1 f a; XGROUP CREATE x g 0; SET stock 90")
    scene.send(f"XADD x 2-1 f b; XGROUP CREATE x g 0; XREADGROUP GROUP g c STREAMS x >; {then}")
    scene.send("SET stock 5")
    groups = scene.client.xinfo_groups("x")
    assert "2 keys may lack" in scene.undo("--merge", code=1)
    assert (scene.client.xinfo_groups("x"), scene.client.get("stock")) == (groups, "5")


@pytest.mark.parametrize("command", ["KEYS", "MULTI", "EVAL", "MOVE", "CLIENT", "RESTORE", "SCAN"])
def test_undo_works_without_a_disabled_command_or_names_it(tmp_path, command):
    with running("--rename-command", command, "", shards=1) as server:
        scene = Scene(server.port, tmp_path)
        put(tmp_path, snapshot_stem(A, 0, 1000), EMPTY_RDB)
        put_stream(tmp_path, A, 0, 1, "MSET a 1 b 1; FLUSHALL")
        is_needed = command in ("RESTORE", "SCAN")
        output = scene.undo(code=4 * is_needed)
        assert (command in output) == (command not in ("KEYS", "MULTI"))
        assert scene.databases() == ({} if is_needed else {"db0": 2})


@pytest.mark.parametrize("way", ["staged", "in place"])
def test_a_run_with_again_leaves_finished_jobs_finished(scene, monkeypatch, way):
    if way == "in place":
        monkeypatch.setattr(staging, "spare_databases", lambda *_: [])
    scene.flush_after("MSET one 1 done 1 changed 1")
    scene.undo()
    scene.send("DEL one done; INCR changed")
    scene.undo("--again", "--match", "one", "--match", "changed", code=1)
    assert scene.client.delete("one", "changed") == 2
    assert "resolved 3 keys" in scene.undo()
    assert scene.databases() == {}


@pytest.mark.parametrize("was_renumbered", [False, True])
def test_renumbering_one_job_again_leaves_the_others_finished(scene, was_renumbered):
    renumber = "--merge", "--renumber", "q:id"
    scene.flush_after("MSET q:id 3 q:1 a q:2 b q:3 c; RPUSH q:wait 1 2 3")
    if was_renumbered:
        scene.send("SET q:id 3")
    scene.undo(*renumber * was_renumbered)
    scene.client.delete(*(f"q:{id}" for id in scene.client.lpop("q:wait", 9)))
    scene.undo(*renumber, "--again", "--match", "q:1")
    assert scene.databases() == {"db0": 2}
    scene.undo(*renumber)
    assert scene.databases() == {"db0": 2}


@pytest.mark.parametrize("options", [(), ("--match", "other")], ids=["whole", "part"])
def test_the_undo_of_a_second_flush_restores_the_receipts_with_the_data(scene, tmp_path, options):
    scene.flush_after("MSET done 1 conflict 1 late 1")
    scene.send("SET conflict 2")
    scene.undo(code=1)
    with redis.Redis(port=scene.port, db=14) as client:
        receipt = client.get(receipts.KEY)
    script = [[b"MSET", b"conflict", b"2", b"other", b"1"], [b"SELECT", b"14"]]
    data = b"".join(map(encode, [*script, [b"SET", receipts.KEY.encode(), receipt], [b"FLUSHALL"]]))
    second = Scene(scene.port, tmp_path.with_name(f"{tmp_path.name}-second"))
    second.backup.mkdir()
    put(second.backup, snapshot_stem(B, 0, 2000), EMPTY_RDB)
    put(second.backup, segment_stem(B, 0, len(data), 2000, [Mark(2000, B, len(data))]), data)
    scene.client.flushall()
    scene.undo("--match", "late")
    for _ in range(2):
        second.undo(*options)
    with redis.Redis(port=scene.port, db=14) as client:
        assert client.get(receipts.KEY).count(receipt) == (not options)
    scene.undo("--overwrite")
    assert scene.client.mget("done", "conflict", "other") == ["1" if options else None, "1", "1"]


def test_a_conflict_whose_renamed_copy_exists_is_resolved(scene):
    scene.flush_after("SET job 1")
    scene.send("MSET job 2 old:job 1")
    scene.undo("--rename-conflicts", "old:")
    scene.send("DEL job old:job")
    scene.undo()
    assert scene.databases() == {}


USER_OF_0_5 = (
    "+role +info +time +select +eval +client|list +client|setname +wait +memory|usage +@keyspace "
    "+@hash +@list ~app:* ~shardctl:undo:staging"
)


@pytest.mark.parametrize("multi", ["", "+@transaction"])
@pytest.mark.parametrize(
    ("rules", "reads", "writes"),
    [
        ("", False, False),
        ("+@string +ft._list", False, False),
        ("~*", False, False),
        ("~* +get +strlen", True, False),
        ("+@string %R~shardctl:undo:*", True, False),
        ("+@string ~shardctl:undo:*", True, True),
    ],
)
def test_a_user_needs_no_access_to_the_receipts(scene, multi, rules, reads, writes):
    scene.flush_after("HSET app:job n 1; HSET app:done n 1; RPUSH app:queue a")
    scene.undo("--match", "app:done")
    scene.send("DEL app:done; RPUSH app:queue b; FT.CREATE i PREFIX 1 app: SCHEMA n NUMERIC")
    scene.send(f"ACL SETUSER limited reset on >x {USER_OF_0_5} {rules} {multi}")
    output = scene.undo("--merge", "--user", "limited", "-a", "x")
    scene.send("ACL DELUSER limited")
    assert scene.client.lrange("app:queue", 0, -1) == ["a", "b"]
    assert scene.databases() == {"db0": 2 if reads else 3}
    plan, _, report = output.partition("Write them")
    assert ("nor see what earlier runs" in plan) != reads
    assert ("cannot leave a receipt" in plan) == ("left no receipt" in report) != writes


def test_a_full_cache_is_room_and_gets_neither_staged_keys_nor_the_receipt(own_server, tmp_path):
    caches = "allkeys-lru " + " ".join(map(str, range(3, 16)))
    server = own_server(workers=1, extra=("--cache-databases", caches))
    scene, value = Scene(server.port, tmp_path), "x" * 20_000
    with scene.client, redis.Redis(port=server.port, db=3) as cache:
        scene.flush_after("; ".join(f"SET job:{number} {value}" for number in range(200)))
        scene.client.config_set("maxmemory", "12mb")
        for number in range(1000):
            cache.set(number, value)
        scene.undo()
        assert scene.client.dbsize() == 200
        assert {name for name in scene.client.info("keyspace")} == {"db0", "db1", "db3"}


@pytest.mark.parametrize(
    ("setting", "database", "expiry"),
    [
        (("--cache-databases", "allkeys-density 1"), 1, "PERSIST {}"),
        (("--cache-databases", "volatile-lru 0"), 0, f"PEXPIREAT {{}} {LATER_MS}"),
        (("--maxmemory-policy", "volatile-lru"), 0, f"PEXPIREAT {{}} {LATER_MS}"),
    ],
)
def test_a_cache_that_does_not_fit_keeps_no_job_from_coming_back(
    own_server, tmp_path, setting, database, expiry
):
    scene = Scene(own_server(shards=1, workers=1, extra=setting).port, tmp_path)
    pages = [f"SETRANGE page:{n} 20000 x; {expiry.format(f'page:{n}')}" for n in range(600)]
    jobs = [f"SETRANGE job:{n} 20000 x" for n in range(200)]
    with scene.client:
        scene.flush_after("; ".join((*jobs, f"SELECT {database}", *pages)))
        used = scene.client.info("memory")["used_memory"]
        scene.client.config_set("maxmemory", used + (3 << 20))
        assert "Make room" in scene.undo(code=1)
        scene.client.config_set("maxmemory", used + (12 << 20))
        text = scene.undo()
        restored = sum(scene.databases().values()) - len(jobs)
        assert len(scene.client.keys("job:*")) == len(jobs)
        assert 100 < restored < len(pages)
        lost = re.findall(r"(?:Left out|server evicted) (\d+)", text)
        assert sum(map(int, lost)) == len(pages) - restored


@pytest.mark.fresh_interpreter
@pytest.mark.parametrize(
    ("lost", "live", "kept"), [(300, 950, 1250), (1360, 0, 1360), (800, 950, 1300)]
)
def test_a_cache_that_is_larger_than_its_container_evicts_only_what_does_not_fit(
    own_server, tmp_path, lost, live, kept
):
    extra = "--memory-limit", "256mb", "--maxmemory", "200mb", "--maxmemory-policy", "allkeys-lru"
    scene = Scene(own_server(shards=1, workers=1, extra=extra).port, tmp_path)
    with scene.client:
        scene.flush_after("; ".join(f"SETRANGE lost:{n} 100000 x" for n in range(lost)))
        scene.send("; ".join(["PING", *(f"SETRANGE live:{n} 100000 x" for n in range(live))]))
        text = scene.undo()
        assert kept == lost + live or "It will evict about" in text
        assert scene.databases()["db0"] >= kept
        scene.client.config_set("maxmemory-policy", "noeviction")
        assert scene.client.info("memory")["maxmemory_capacity"] == 200 << 20


@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-random"])
@pytest.mark.parametrize("lost", [250, 1500])
def test_a_full_cache_makes_room_after_asking(own_server, tmp_path, policy, lost):
    scene = Scene(own_server(workers=1, extra=("--maxmemory-policy", policy)).port, tmp_path)
    with scene.client:
        scene.flush_after("; ".join(f"SETRANGE lost:{n} 10000 x" for n in range(lost)))
        scene.client.config_set("maxmemory", "12mb")
        scene.send("; ".join(f"SETRANGE live:{n} 10000 x" for n in range(1500)))
        assert "It will evict about" in scene.undo(answer="n\n", code=1)
        full, evicted = scene.client.dbsize(), scene.client.info("stats")["evicted_keys"]
        assert not scene.client.keys("lost:*")
        text = scene.undo()
        evicted = scene.client.info("stats")["evicted_keys"] - evicted
        reported = int(re.search(r"evicted ([\d,]+) keys", text)[1].replace(",", ""))
        assert reported == pytest.approx(evicted, abs=10)
        assert ("Left out" in text) == (lost > full)
        assert len(scene.client.keys("lost:*")) > min(lost, full) * 0.5
        assert scene.databases().keys() == {"db0"}
        assert scene.client.dbsize() > full * 0.9


@pytest.mark.parametrize("is_staged", [True, False])
@pytest.mark.parametrize(("value", "code"), [("old", 0), ("new", 1)])
def test_a_key_that_is_refilled_meanwhile_conflicts_only_if_it_differs(
    scene, monkeypatch, is_staged, value, code
):
    if not is_staged:
        monkeypatch.setattr(staging, "spare_databases", lambda *_: [])
    scene.flush_after("MSET a old b old c old; HSET h f old")
    before(
        monkeypatch, click, "confirm", lambda *_: scene.send(f"MSET a old b {value}; HSET h f old")
    )
    assert ("1 keys may lack" in scene.undo(code=code)) == bool(code)
    assert scene.client.mget("a", "b", "c") == ["old", value, "old"]
