"""Tests converting an RDB file to commands, with large collections.

tests/integration/test_appendonly.py tests the conversion of every data type.
"""

from __future__ import annotations

import pytest

from persistence.aof.commands import commands_of
from shards.execution.batch.replay import Replay
from tests.support.shard import Shard, Word
from tests.support.snapshots import digest, save

SIZE = 5000


@pytest.mark.parametrize(
    ("name", "words"),
    [
        ("RPUSH", [f"value{i}" for i in range(SIZE)]),
        ("SADD", [f"member{i}" for i in range(SIZE)]),
        ("HSET", [word for i in range(SIZE) for word in (f"field{i}", i)]),
        ("ZADD", [word for i in range(SIZE) for word in (i / 3, f"member{i}")]),
    ],
)
def test_a_large_collection_comes_in_short_pieces(name: str, words: list[Word]) -> None:
    """Converting an RDB to AOF commands yields a large collection in small chunks.

    Regression: each collection was converted in one go, which blocked the shard's clients.
    """
    shard, copy = Shard(), Shard()
    shard.call(name, "large", *(str(word) for word in words))
    shard.call("PEXPIREAT", "large", shard.now_ms + 1000)
    shard.call("SET", "small", "value")
    pieces = list(commands_of(save(shard.keyspace), databases=16))
    assert max(piece.count(b"\r\n$") for piece in pieces) < 500
    replay = Replay(copy.executor.runner, b"".join(pieces))
    assert replay.step(0)
    assert replay.errors == 0
    assert digest(copy) == digest(shard)
