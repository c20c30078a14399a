"""Replaying an AOF: which errors abort the load, and which are only counted."""

from __future__ import annotations

import pytest

from persistence.aof.search_commands import APPLIED
from shards.execution.batch.replay import Replay, ReplayError
from tests.support.resp_client import encode
from tests.support.shard import Shard


def replay(shard: Shard, *lines: str) -> Replay:
    found = Replay(shard.executor.runner, b"".join(encode(*line.split()) for line in lines))
    assert found.step(0)
    return found


@pytest.mark.parametrize("line", ["RPUSH", "SET k", "GET k x", "XGROUP CREATE"])
def test_a_command_with_too_few_or_many_arguments_is_none(line: str) -> None:
    """AOF replay rejects a command with the wrong number of arguments.

    Otherwise the command's handler could read past the last argument.
    """
    shard = Shard()
    with pytest.raises(ReplayError, match="wrong number of arguments") as failed:
        replay(shard, "SET a 1", line)
    assert failed.value.offset == len(encode("SET", "a", "1"))


@pytest.mark.parametrize(
    "line", ["PING", "CONFIG SET maxmemory 1", "OBJECT HOTKEYS", "DEBUG SLEEP 9", "SHARDIS.USED k"]
)
def test_what_needs_a_client_a_worker_or_the_router_is_passed_over(line: str) -> None:
    shard = Shard()
    found = replay(shard, "SET a 1", line, "SET b 1")
    assert found.errors == 1
    assert b"is not allowed in an AOF" in (found.first_error or b"")
    assert shard.call("EXISTS", "a", "b") == b":2\r\n"


def test_an_approximate_trim_is_logged_as_an_exact_one_with_its_limit() -> None:
    """AOF replay accepts an exact trim (`=`) with LIMIT, although clients may not send one.

    redis-server logs approximate trims that way. Regression: replaying such an XADD failed and lost
    its entry.
    """
    shard = Shard()
    lines = [f"XADD s MAXLEN = 3 LIMIT 100 {number}-1 f v" for number in range(1, 6)]
    assert replay(shard, *lines, "XTRIM s MINID = 4-1 LIMIT 1").errors == 0
    assert shard.call("XLEN", "s") == b":2\r\n"
    assert shard.call("XTRIM", "s", "MAXLEN", "=", 1, "LIMIT", 1).startswith(b"-ERR syntax error")


def test_a_string_may_be_longer_than_what_clients_may_write_now() -> None:
    shard = Shard()
    shard.executor.runner.set_limits(100)
    shard.context.settings.proto_max_bulk_len = 100
    found = replay(
        shard, "SETRANGE a 200 x", "APPEND a y", "SETBIT b 2000 1", "BITFIELD b SET u1 3000 1"
    )
    assert found.errors == 0
    assert (shard.call("STRLEN", "a"), shard.call("STRLEN", "b")) == (b":202\r\n", b":376\r\n")
    assert shard.call("APPEND", "a", "z").startswith(b"-ERR string exceeds maximum")


def test_an_item_that_a_full_bloom_filter_refused_is_no_error() -> None:
    """Replay accepts a BF.ADD that a full filter refused, because RedisBloom propagates it."""
    shard = Shard()
    lines = ["BF.RESERVE k 0.01 1 NONSCALING", "BF.ADD k a", "BF.ADD k b", "BF.MADD k c d"]
    assert replay(shard, *lines).errors == 0
    assert shard.call("BF.CARD", "k") == b":1\r\n"
    assert shard.call("BF.ADD", "k", "b") == b"-ERR non scaling filter is full\r\n"


def test_a_failed_command_of_a_built_in_module_is_reported_with_its_own_error() -> None:
    found = replay(Shard(), "json.set k $.a 1")
    assert found.errors == 1
    assert found.first_error == b"ERR new objects must be created at the root (JSON.SET 'k')"


@pytest.mark.parametrize("path", ["$" + "[0,0,0,0]" * 9, "$..[?($..[?($..[?($..x)])])]"])
def test_a_logged_json_write_is_not_limited_by_the_cost_of_its_path(path: str) -> None:
    shard = Shard()
    shard.call("JSON.SET", "k", "$", "[" * 40 + "]" * 40)
    assert b"evaluation limit" in shard.call("JSON.CLEAR", "k", path)
    assert replay(shard, f"JSON.CLEAR k {path}").errors == 0


def test_the_search_commands_in_an_aof_of_redis_8_are_applied_in_order() -> None:
    shard = Shard()
    assert all(name.decode() in shard.context.table for name in APPLIED)
    lines = ["FT.CREATE old SCHEMA t TEXT", "_FT._DROPINDEXIFX old _FORCEKEEPDOCS"]
    lines += ["_FT.DICTADD words a", "_FT._CREATEIFNX new SCHEMA t TEXT", "SET k v"]
    replay = Replay(shard.executor.runner, b"".join(encode(*line.split()) for line in lines))
    assert replay.step(0)
    assert shard.call("FT._LIST") == encode("new")
    assert shard.call("EXISTS", "k") == b":1\r\n"
