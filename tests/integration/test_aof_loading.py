"""Tests loading AOFs that end in zero bytes, or were written with a different shard count.

In the second case, the keys of one logged command may now be on different shards.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.durable import LOGGED, KeptOracle, digest, ours, started
from tests.support.replicas import call
from tests.support.resp_client import encode
from tests.support.servers import ServerError
from tests.support.shardctl import shardctl

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]
CROSS_KEY = """
    RPUSH l 1 2 3 4; MSET w_1 4 w_2 3 w_3 2 w_4 1; HSET h_1 f a; HSET h_3 f c
    SORT l BY w_* STORE sorted; SORT l BY w_* GET h_*->f GET # STORE fetched
    SADD a 1 2; SADD b 2 3; SUNIONSTORE union a b; SMOVE a b 1; ZUNIONSTORE z 2 a b
    ZRANGESTORE range z 0 1; BITOP OR bits w_1 w_2; PFADD p x; PFMERGE merged p
    COPY l copy; RENAME copy renamed; LMOVE renamed other LEFT LEFT; MSETNX x 1 y 2
    GEOADD g 1 1 m; GEOSEARCHSTORE near g FROMMEMBER m BYRADIUS 1 km; MOVE x 1; SWAPDB 1 2
"""
SCRIPT = "redis.call('SORT', 'l', 'BY', 'w_*', 'STORE', 'scripted') redis.call('INCR', 'w_1')"
LIBRARY = "#!lua name=kept\nredis.register_function('one', function() return 1 end)"


def write_aof(directory: Path, data: bytes) -> Path:
    log = directory / "appendonlydir"
    log.mkdir()
    (log / "appendonly.aof.manifest").write_text("file appendonly.aof.1.incr.aof seq 1 type i\n")
    (log / "appendonly.aof.1.incr.aof").write_bytes(data)
    return log / "appendonly.aof.1.incr.aof"


def test_a_conversion_replays_commands_across_the_new_shards(tmp_path: Path) -> None:
    commands = (one.split() for line in CROSS_KEY.strip().split("\n") for one in line.split(";"))
    write_aof(tmp_path, b"".join(encode(*one) for one in (*commands, ["EVAL", SCRIPT, 0])))
    with started(KeptOracle(tmp_path, *LOGGED)) as redis:
        expected = digest(redis)
    with started(ours(tmp_path, *LOGGED, shards=3)) as server:
        assert digest(server) == expected
        call(server, "FUNCTION", "LOAD", LIBRARY)
        call(server, "FT.CREATE", "index", "PREFIX", 1, "h_", "SCHEMA", "f", "TAG")
    # Each old shard's AOF has the function and the index, so one new shard replays them twice.
    with started(ours(tmp_path, *LOGGED, shards=2)) as server:
        assert digest(server) == expected
        assert call(server, "FCALL", "one", 0) == b":1\r\n"
        assert call(server, "FT.SEARCH", "index", "*", "LIMIT", 0, 0) == b"*1\r\n:2\r\n"


def test_a_command_is_replayed_after_its_keys_have_moved_apart(tmp_path: Path) -> None:
    with started(ours(tmp_path, *LOGGED)) as server:
        call(server, "RPUSH", "l", 1, 2, 3, 4)
        call(server, "MSET", "w_1", 4, "w_2", 3, "w_3", 2, "w_4", 1)
        for number in range(8):
            call(server, "SORT", "l", "BY", "w_*", "STORE", f"sorted{number}")
        assert call(server, "CONFIG", "SET", "shards", 2) == b"+OK\r\n"
        assert shardctl(server, "rebalance", "--yes").returncode == 0
        expected = digest(server)
    with started(ours(tmp_path, *LOGGED, shards=2)) as server:
        assert digest(server) == expected


def test_a_command_that_fails_stops_the_conversion(tmp_path: Path) -> None:
    data = encode("SET", "key", "text") + encode("LPUSH", "key", 1)
    path = write_aof(tmp_path, data)
    with (
        pytest.raises(ServerError, match=r"(?s)WRONGTYPE.*--shards 1"),
        started(ours(tmp_path, *LOGGED, shards=2)),
    ):
        pass
    assert path.read_bytes() == data
    with started(ours(tmp_path, *LOGGED)) as server:
        assert call(server, "GET", "key") == b"$4\r\ntext\r\n"


@pytest.mark.parametrize(("before", "after"), [(1, 1), (2, 2), (1, 2), (2, 1)])
def test_a_tail_of_zeros_loads(tmp_path: Path, before: int, after: int) -> None:
    """An AOF still loads if its last command is cut off inside a value and followed by zeros.

    The AOF is written with `before` shards, and loaded with `after` shards.
    """
    with started(ours(tmp_path, *LOGGED, shards=before)) as server:
        call(server, "MSET", *(word for key in "abcd" for word in (key, b"ends with\0\0")))
        expected = digest(server)
    for path in tmp_path.rglob("*.incr.aof"):
        with path.open("ab") as file:
            file.write(encode("SET", "a", "v" * 100)[:-50] + bytes(200_000))
    with started(ours(tmp_path, *LOGGED, shards=after)) as server:
        assert digest(server) == expected
        call(server, "MSET", "a", 1, "b", 2)
        expected = digest(server)
    with started(ours(tmp_path, *LOGGED, shards=after)) as server:
        assert digest(server) == expected


@pytest.mark.parametrize(
    ("tail", "options"),
    [(bytes(99) + encode("DEL", "key"), ()), (bytes(99), ("--aof-load-truncated", "no"))],
    ids=["data follows", "strict"],
)
def test_other_zeros_are_refused(tmp_path: Path, tail: bytes, options: tuple[str, ...]) -> None:
    path = write_aof(tmp_path, encode("SET", "key", 1) + tail)
    with pytest.raises(ServerError, match="code 1"), started(ours(tmp_path, *LOGGED, *options)):
        pass
    assert path.read_bytes().endswith(tail)
