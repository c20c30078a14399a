"""A replica applies large values correctly, and rejects absurd sizes before the data arrives."""

from __future__ import annotations

from random import Random

import pytest

from persistence.rdb.loader import RdbError
from replication.backlog import BLOCK_BYTES, SHARED_BYTES_MIN, Backlog
from replication.replica.rdb_splitter import RdbSplitter
from shards.memory.assembly import Assembly
from shards.replica.replica import ShardReplica
from tests.property.test_stream_splitter import RANGES, Primary, contents
from tests.sim.replica import CALM, Follower
from tests.sim.sharers import keys_of_all_shards
from tests.sim.world import World
from tests.support.resp_client import encode
from tests.support.rollbacks import enable_scripts
from tests.support.shard import Shard

A, B, C = keys_of_all_shards(3)
LARGE = Random(1).randbytes(SHARED_BYTES_MIN + 12345)
ABSURD = b"\x81" + (1 << 50).to_bytes(8, "big")


def follow(stream: bytes) -> tuple[Follower, dict[tuple[int, bytes], object]]:
    world = World(1, CALM)
    follower = Follower(world, stream, 2 << 20).finish()
    return follower, contents(*(shard.executor.runner.context for shard in world.shards))


@pytest.mark.parametrize(
    "block",
    [
        [(b"SET", A, LARGE), (b"APPEND", A, b"more"), (b"SETRANGE", A, b"9000", b"x")],
        [(b"SET", A, LARGE), (b"DEL", A), (b"SET", A, b"small")],
        [(b"MSET", A, LARGE, B, b"1", C, LARGE[::-1])],
        [(b"RPUSH", A, LARGE), (b"RPOPLPUSH", A, B), (b"SET", C, LARGE)],
        [(b"SET", b"%d" % at, LARGE[at : at + 9000]) for at in range(0, len(LARGE), 3000)],
        [
            call
            for at in range(0, len(LARGE), 30_000)
            for call in ((b"RPUSH", A, LARGE[at : at + 40_000]), (b"RPOPLPUSH", A, B))
        ],
    ],
    ids=["changed", "deleted", "spread", "moved", "many", "many in waves"],
)
def test_a_large_transaction_is_applied(block: list[tuple[bytes, ...]]) -> None:
    calls = [(b"MULTI",), *block, (b"EXEC",), (b"INCR", b"after")]
    stream = b"".join(encode(*call) for call in calls)
    follower, found = follow(stream)
    assert follower.error is None
    assert b"".join(follower.forwarded) == stream
    assert found == contents(Primary([*block, calls[-1]]).shard.context)


def test_a_large_transaction_that_fails_is_rolled_back() -> None:
    calls = [("SET", A, 1), ("MULTI",), ("SET", A, LARGE), ("SET", B, 1, "NEW"), ("EXEC",)]
    follower, found = follow(b"".join(encode(*call) for call in calls))
    assert "syntax error" in str(follower.error)
    assert found == contents(Primary([(b"SET", A, b"1")]).shard.context)


@pytest.mark.parametrize("value", [LARGE, b"abc" * len(LARGE)], ids=["plain", "compressed"])
def test_a_large_value_in_an_rdb_file_reaches_its_shard(value: bytes) -> None:
    primary = Primary([(b"SET", A, value), (b"RPUSH", B, value), (b"SET", C, b"small")])
    shards = [enable_scripts(Shard()) for _ in RANGES]
    replicas = [ShardReplica(shard.executor.runner) for shard in shards]
    for replica in replicas:
        replica.answer({"step": "begin"})
    rdb, file = RdbSplitter(16, RANGES), primary.rdb()
    for at in range(0, len(file) + 100_000, 100_000):
        rdb.feed(file[at : at + 100_000])
        while pieces := rdb.take_pieces():
            for index, piece, is_last in pieces:
                is_paused = replicas[index].stage(piece, is_last=is_last)
                while is_paused:
                    is_paused = replicas[index].stage(b"", is_last=True)
    for replica in replicas:
        replica.answer({"step": "commit", "libraries": []})
    assert contents(*(shard.context for shard in shards)) == contents(primary.shard.context)


CLAIMS = {
    "string": b"\x00\x01k" + ABSURD,
    "key": b"\x00" + ABSURD,
    "aux": b"\xfa\x01a" + ABSURD,
    "library": b"\xf5" + ABSURD,
    "lzf-input": b"\x00\x01k\xc3" + ABSURD + b"\x01",
    "lzf-output": b"\x00\x01k\xc3\x80\x10\x00\x00\x00" + ABSURD,
    "lzf-key": b"\x00\xc3\x80\x10\x00\x00\x00" + ABSURD,
    "element": b"\x02\x01k\x01" + ABSURD,
    "listpack": b"\x10\x01k" + ABSURD,
    **{f"count-{kind}": bytes([kind]) + b"\x01k" + ABSURD for kind in (1, 2, 3, 4, 5, 18, 21)},
    "groups": b"\x15\x01k" + bytes(9) + ABSURD,
}


@pytest.mark.parametrize("ranges", [(), RANGES], ids=["validating", "loading"])
@pytest.mark.parametrize("name", CLAIMS)
def test_an_absurd_size_is_refused_without_waiting_for_the_bytes(name: str, ranges) -> None:
    with pytest.raises(RdbError, match=f"needs at least {1 << 50} bytes"):
        RdbSplitter(16, ranges).feed(b"REDIS0011" + CLAIMS[name])


def test_the_backlog_agrees_with_a_plain_string_when_it_shares_large_data() -> None:
    rng = Random(2)
    backlog, model = Backlog(0), bytearray()
    for _ in range(6):
        for data in (rng.randbytes(rng.randrange(2 * BLOCK_BYTES)), LARGE):
            backlog.append(data)
            model += data
        for left in (len(LARGE), len(LARGE) // 2, rng.randrange(len(LARGE) // 9)):
            backlog.trim(backlog.end - left)
            backlog.check()
            assert backlog.read(backlog.start, len(model)) == model[backlog.start :]


def test_an_assembly_cannot_move_while_it_is_read() -> None:
    assembly = Assembly()
    assembly.append(b"one")
    with memoryview(assembly), pytest.raises(BufferError):
        assembly.append(b"two")
    assembly.append(LARGE)
    assert bytes(assembly) == b"one" + LARGE
