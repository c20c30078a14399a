"""Tests that a command must have exactly one handler, in either Python or Cython.

Also tests some handlers with large inputs, such as SRANDMEMBER with a large count and XDEL with
hundreds of IDs.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from protocol.commands import DeclarationError
from shards.lane.handler import NativeLane
from shards.modules import native
from tests.support.resp_client import parse
from tests.support.shard import LANE, TABLE, Shard, new_executor


def test_a_command_without_a_handler_is_rejected(monkeypatch):
    monkeypatch.setattr("tests.support.shard.LANE", NativeLane())
    with pytest.raises(DeclarationError, match="no native handler"):
        new_executor()


@pytest.mark.parametrize("name", ["GET", "XADD"])
def test_a_python_handler_beside_a_native_one_is_rejected(name):
    with pytest.raises(DeclarationError, match=f"{name}: it has both"):
        LANE.handler_of(replace(TABLE.table[name], handler=lambda ctx, args, reply: reply.ok()))


def test_a_second_native_handler_is_rejected():
    lane = NativeLane()
    native.register(lane)
    with pytest.raises(DeclarationError, match="two native handlers"):
        native.register(lane)


@pytest.mark.parametrize("count", [1, 129, 400, 401, 1199, 1201, -1000, -1001, -2500])
@pytest.mark.parametrize(
    ("add", "draw"), [("HSET", "HRANDFIELD"), ("SADD", "SRANDMEMBER"), ("ZADD", "ZRANDMEMBER")]
)
def test_random_elements_repeat_only_with_a_negative_count(add, draw, count):
    shard, members = Shard(), [b"%d" % number for number in range(1200)]
    shard.call(add, "k", *sorted(members * 2))
    found = [one.value for one in parse(shard.call(draw, "k", count)).value]
    assert set(found) <= set(members)
    assert len(found) == (-count if count < 0 else min(count, len(members)))
    assert (len(set(found)) < len(found)) == (count < 0)


@pytest.mark.parametrize("call", ["XDEL s", "XDELEX s IDS 300", "XACKDEL s g DELREF IDS 300"])
def test_a_bad_id_at_the_end_of_a_long_list_deletes_nothing(call):
    shard, ids = Shard(), range(1, 301)
    for id in ids:
        shard.call("XADD", "s", id, "f", "v")
    shard.call("XGROUP", "CREATE", "s", "g", 0)
    shard.call("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">")
    assert shard.call(*call.split(), *ids[:-1], "x").startswith(b"-ERR Invalid stream ID")
    assert shard.call("XLEN", "s") == b":300\r\n"
    shard.call(*call.split(), *ids)
    assert shard.call("XLEN", "s") == b":0\r\n"
