"""Tests cross-shard commands whose keys have already expired, or expire midway through."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.sim.primary import Primary
from tests.sim.sharers import Call, keys_of_all_shards

A, B, C = keys_of_all_shards(3)
SIZES = pytest.mark.parametrize("size", [1, 70_000], ids=["small", "large"])


@pytest.fixture(params=[True, False], ids=["batched", "stepwise"])
def world(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Primary]:
    world = Primary(1, tmp_path)
    for worker in world.workers:
        worker.host.batcher.is_enabled = request.param
    yield world
    world.abandon()


def run_late(world: Primary, call: Call) -> bytes:
    """Run the cross-shard command `call` so that key A expires during it. Return the reply.

    Key A gets a TTL of 50 ms, and the shard that owns key B is suspended for 80 ms.
    """
    world.call(("PEXPIRE", A, 50))
    world.shards[1].stop(world.clock.now_us + 80_000)
    (reply,) = world.call(call)
    world.finish()
    return reply


@SIZES
@pytest.mark.parametrize(
    ("call", "reply"),
    [
        (("LMOVE", A, B, "LEFT", "LEFT"), b"$-1\r\n"),
        (("BLMOVE", A, B, "LEFT", "LEFT", 0.01), b"*-1\r\n"),
        (("RENAME", A, B), b"-ERR no such key\r\n"),
        (("COPY", A, B, "REPLACE"), b":0\r\n"),
        (("LMPOP", 2, A, B, "LEFT"), b"*2\r\n$%d\r\n%b\r\n*1\r\n$1\r\nb\r\n" % (len(B), B)),
    ],
    ids=["LMOVE", "BLMOVE", "RENAME", "COPY", "LMPOP"],
)
def test_a_source_expires_between_the_locks(
    world: Primary, size: int, call: Call, reply: bytes
) -> None:
    world.call(("RPUSH", A, "a" * size, "a"), ("RPUSH", B, "b"))
    assert run_late(world, call) == reply


@pytest.mark.parametrize("options", [(), ("BLOCK", 10)], ids=["at once", "blocking"])
def test_a_failed_group_read_consumes_no_other_stream(world: Primary, options: Call) -> None:
    for key in (A, B):
        world.call(("XADD", key, "1-1", "f", "v"), ("XGROUP", "CREATE", key, "g", 0))
    call = ("XREADGROUP", "GROUP", "g", "c", *options, "STREAMS", A, B, ">", ">")
    assert run_late(world, call).startswith(b"-NOGROUP")
    assert world.call(("XPENDING", B, "g", "-", "+", 1)) == [b"*0\r\n"]


@SIZES
@pytest.mark.parametrize("in_exec", [False, True], ids=["alone", "in EXEC"])
def test_renamenx_replaces_an_expired_key_on_replicas(
    world: Primary, size: int, in_exec: bool
) -> None:
    world.call(("SET", A, "old", "PX", 50), ("SET", B, "b" * size))
    world.wait(100_000)
    call = ("RENAMENX", B, A)
    replies = world.call(("MULTI",), call, ("EXEC",)) if in_exec else world.call(call)
    assert replies[-1].endswith(b":1\r\n")
    world.finish()


def test_copy_replaces_an_expired_key_of_another_database_on_replicas(world: Primary) -> None:
    world.call(("SET", A, "new"), ("SELECT", 1), ("SET", B, "old", "PX", 50))
    world.wait(100_000)
    assert world.call(("COPY", A, B, "DB", 1)) == [b":1\r\n"]
    world.finish()
    assert world.stream[-2][0] == b"COPY"


@pytest.mark.parametrize("tag", [A, B, C], ids=["at the source", "at the target", "elsewhere"])
@pytest.mark.parametrize("field", [b"", b"->f"], ids=["key", "field"])
def test_replicas_do_not_sort_by_what_has_expired(world: Primary, tag: bytes, field: bytes) -> None:
    prefix = b"{%b}" % tag
    key = prefix + b"1"
    if field:
        world.call(("HSET", key, "f", "old", "g", 1), ("HPEXPIRE", key, 50, "FIELDS", 1, "f"))
    else:
        world.call(("SET", key, "old", "PX", 50))
    world.call(("RPUSH", A, 1))
    world.wait(100_000)
    world.call(("MULTI",), ("SORT", A, "GET", prefix + b"*" + field, "STORE", B), ("EXEC",))
    assert world.call(("LINDEX", B, 0)) == [b"$0\r\n\r\n"]
    world.finish()


@pytest.mark.parametrize(
    ("fill", "move", "count"),
    [
        ("RPUSH", ("LMOVE", A, B, "LEFT", "LEFT"), "LLEN"),
        ("RPUSH", ("BLMOVE", A, B, "LEFT", "LEFT", 0), "LLEN"),
        ("SADD", ("SMOVE", A, B, "x"), "SCARD"),
    ],
    ids=["LMOVE", "BLMOVE", "SMOVE"],
)
def test_a_target_of_the_wrong_type_expires_between_its_lock_and_its_read(
    world: Primary, fill: str, move: Call, count: str
) -> None:
    """LMOVE, BLMOVE and SMOVE lose no element if a target of the wrong type expires midway.

    The command must either move the element, or fail with WRONGTYPE and leave the source unchanged.
    """
    world.call((fill, A, "x"), ("SET", B, "wrong", "PX", 50))
    shard = world.shards[1]
    lock = shard.executor.runner.table.table["SHARDIS.LOCK"]
    handler = lock.handler

    def slow_lock(ctx: Any, args: list[bytes], reply: Any) -> None:
        handler(ctx, args, reply)
        if ctx.keyspace is shard.keyspace:
            world.clock.now_us += 80_000

    # B's shard grants its lock last, and then stalls until B has expired.
    shard.stop(world.clock.now_us + 5000)
    object.__setattr__(lock, "handler", slow_lock)
    try:
        (reply,) = world.call(move)
    finally:
        object.__setattr__(lock, "handler", handler)
    found = world.call((count, A), ("EXISTS", B))
    if reply.startswith(b"-WRONGTYPE"):
        assert found[0] == b":1\r\n"
    else:
        assert found == [b":0\r\n", b":1\r\n"]
    world.finish()
