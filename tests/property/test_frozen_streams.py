"""A snapshot writes a large stream in pieces, as it was, whatever happens to it meanwhile."""

import socket
from random import Random

import pytest

from persistence.snapshot.snapshot import Snapshot
from persistence.snapshot.snapshot_file import SnapshotFile
from shards.execution.undo.undo import Undo
from tests.support.shard import Shard
from tests.support.snapshots import digest, load

ENTRIES = 3000


def filled(rng):
    shard = Shard()
    for number in range(1, ENTRIES):
        shard.call("XADD", "s", number, "f", "v" * 50)
    for group in "ab":
        shard.call("XGROUP", "CREATE", "s", group, 0)
        for _ in range(50):
            shard.call(
                "XREADGROUP", "GROUP", group, rng.randrange(4), "COUNT", 55, "STREAMS", "s", ">"
            )
        shard.call("XACK", "s", group, *rng.sample(range(ENTRIES), 500))
    return shard


def change(rng):
    group, consumer, entry = rng.choice("ab"), rng.randrange(5), rng.randrange(1, ENTRIES)
    common = [
        ("XADD", "s", "*", "f", "w" * rng.randrange(3000)),
        ("XDEL", "s", *range(entry, entry + rng.choice([1, 200]))),
        ("XTRIM", "s", "MINID", entry // 4),
        ("XACK", "s", group, *range(entry, entry + rng.choice([1, 100]))),
        ("XCLAIM", "s", group, consumer, 0, entry, "FORCE"),
        ("XAUTOCLAIM", "s", group, consumer, 0, entry, "COUNT", 3),
        ("XREADGROUP", "GROUP", group, consumer, "COUNT", 3, "STREAMS", "s", ">"),
        ("XREADGROUP", "GROUP", group, consumer, "COUNT", 3, "STREAMS", "s", entry),
        ("XGROUP", "SETID", "s", group, entry),
        ("XGROUP", "CREATE", "s", group, entry),
        ("XACKDEL", "s", group, "DELREF", "IDS", 1, entry),
        ("XNACK", "s", group, "FAIL", "IDS", 1, entry),
    ]
    rare = [
        ("XGROUP", "DELCONSUMER", "s", group, consumer),
        ("XGROUP", "DESTROY", "s", group),
        rng.choice(
            [("DEL", "s"), ("FLUSHALL",), ("RENAME", "s", "t"), ("XTRIM", "s", "MAXLEN", 0)]
        ),
    ]
    return rng.choice(rare if rng.random() < 0.03 else common)


@pytest.mark.parametrize("seed", range(25))
def test_entries_and_groups_are_saved_as_they_were(seed):
    rng, pieces = Random(seed), []
    shard = filled(rng)
    if seed % 5 == 0:
        shard.call("XTRIM", "s", "MAXLEN", 0)
    wanted, steps = shard.call("DUMP", "s"), 0
    snapshot = Snapshot(shard.keyspace, pieces.append)
    while not (steps and snapshot.step(1)):
        steps += 1
        shard.now_ms += 1
        undo = Undo(shard.keyspace)
        undo.begin()
        for _ in range(rng.randrange(12)):
            shard.call(*change(rng))
        undo.end()
        rng.choice([undo.forget, undo.put_back])()
        snapshot.check()
    assert steps > 5
    assert load(b"".join(pieces)).call("DUMP", "s") == wanted
    shard.keyspace.check()


def test_a_write_copies_only_what_it_changes():
    shard = filled(Random(0))
    snapshot = Snapshot(shard.keyspace, [].append)
    shard.call("XADD", "s", "*", "f", "v")
    shard.call("XCLAIM", "s", "a", 0, 0, 1000, "FORCE")
    assert 0 < snapshot.copied_bytes < 10_000
    snapshot.close()


@pytest.mark.parametrize("huge", ["stream", "element"])
def test_a_stalled_sync_fails_for_many_changes_but_not_for_one_huge_value(
    tmp_path, monkeypatch, huge
):
    shard, rng, limit = Shard(), Random(0), 2 << 20
    for _ in range(100 if huge == "stream" else 1):
        shard.call("XADD", "s", "*", "f", rng.randbytes(60_000 if huge == "stream" else 3 * limit))
    for key in range(400):
        shard.call("SET", key, rng.randbytes(20_000), database=1)
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX) as replica:
        replica.bind("sync")
        replica.listen()
        file = SnapshotFile("sync", False, False, limit)
        snapshot = Snapshot(shard.keyspace, file, pending_bytes_max=limit // 8)
        shard.call("XADD", "s", "*", "f", "v")
        snapshot.step(1)
        for key in range(400):
            shard.call("SET", key, "new", database=1)
            if key == 40:
                file.raise_if_failed()
        with pytest.raises(OSError, match="No buffer space"):
            snapshot.step(1)
        snapshot.close()


@pytest.mark.parametrize("seed", range(4))
def test_keys_that_change_beside_a_large_value_are_written_in_pieces_too(seed):
    rng, pieces = Random(seed), []
    shard = filled(rng)
    shard.call("COPY", "s", "t")
    keys = [(number, rng.randrange(3)) for number in range(400)]
    for key, database in keys:
        shard.call("SET", key, rng.randbytes(rng.randrange(20_000)), database=database)
    wanted = digest(shard)
    snapshot, abandoned = (Snapshot(shard.keyspace, write) for write in (pieces.append, len))
    for name in "st":
        shard.call("XADD", name, "*", "f", "v")
    assert not any([snapshot.step(1), abandoned.step(1)])
    for key, database in keys[50:]:
        shard.call("DEL", key, database=database)
    assert snapshot.pending_bytes > 3 << 20
    abandoned.close()
    while not snapshot.step(1):
        key, database = rng.choice(keys)
        shard.call("SET", key, "new", database=database)
        snapshot.check()
    assert max(map(len, pieces)) < 512 << 10
    assert digest(load(b"".join(pieces))) == wanted
