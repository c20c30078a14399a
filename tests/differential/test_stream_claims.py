"""XREADGROUP CLAIM, against Redis 8."""

from __future__ import annotations

import re
import time
from random import Random
from typing import Any

import pytest

from tests.support.datasets import ask
from tests.support.patience import until
from tests.support.resp_client import encode
from tests.support.servers import Oracle, Shardis

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]

IDLE_AND_DELIVERIES = re.compile(rb":\d+\r\n(:\d+\r\n)")
HOUR = 3_600_000


@pytest.mark.parametrize("resp", [2, 3])
def test_replies_match_redis_8(resp: int, shardis: Shardis, redis8: Oracle) -> None:
    rng = Random(resp)
    calls: list[list[Any]] = [["XGROUP", "CREATE", key, "g", 0, "MKSTREAM"] for key in "ab"]
    for step in range(400):
        key, id = rng.choice("ab"), f"1-{rng.randrange(1 + step // 6)}"
        read = ["XREADGROUP", "GROUP", "g", rng.choice("cd"), *rng.choice(([], [], ["NOACK"]))]
        read += ["COUNT", rng.randrange(4), "CLAIM", rng.choice((HOUR,) * 9 + (-1, "x"))]
        choices = [
            *[["XADD", key, "1-*", "f", "v"]] * 3,
            *[["XCLAIM", key, "g", "e", 0, id, "TIME", 1000 - step, "JUSTID"]] * 3,
            [*read, "STREAMS", key, rng.choice(">>>>0+")],
            [*read, "STREAMS", "a", "b", ">", ">"],
            ["XDEL", key, id] if rng.random() < 0.3 else ["XPENDING", key, "g"],
        ]
        calls.append(rng.choice(choices))
    calls.append(["XREAD", "CLAIM", 1, "STREAMS", "a", 0])
    with shardis.client(resp=resp) as ours, redis8.client(resp=resp) as theirs:
        for call, *both in zip(calls, ours.pipeline(calls), theirs.pipeline(calls), strict=True):
            one, other = (IDLE_AND_DELIVERIES.sub(rb"\1", reply) for reply in both)
            assert one == other, call


@pytest.mark.parametrize("keys", [["a"], ["a", "b"]], ids=["one shard", "two shards"])
@pytest.mark.parametrize("cause", ["time", "XNACK"])
def test_a_blocked_client_gets_an_entry_that_becomes_idle(
    cause: str, keys: list[str], shardis: Shardis
) -> None:
    with shardis.client(60) as client, shardis.client(60) as plain, shardis.client(60) as blocked:
        for key in keys:
            ask(client, "XGROUP", "CREATE", key, "g", 0, "MKSTREAM")
        streams = ["STREAMS", *keys, *">" * len(keys)]
        ask(client, "XADD", "a", "1-1", "f", "v")
        ask(client, "XREADGROUP", "GROUP", "g", "first", *streams)
        plain.send(encode("XREADGROUP", "GROUP", "g", "plain", "BLOCK", 0, *streams))
        until(lambda: "blocked_clients:1" in shardis.info("clients"), 10)
        idle_ms = 300 if cause == "time" else HOUR
        blocked.send(
            encode("XREADGROUP", "GROUP", "g", "second", "CLAIM", idle_ms, "BLOCK", 0, *streams)
        )
        if cause == "XNACK":
            until(lambda: "blocked_clients:2" in shardis.info("clients"), 10)
            ask(client, "XNACK", "a", "g", "FAIL", "IDS", 1, "1-1")
        assert b"1-1" in blocked.read_reply()
        assert ask(client, "XPENDING", "a", "g", "-", "+", 1)[0][1] == b"second"
        ask(client, "XADD", "a", "1-2", "f", "v")
        assert b"1-2" in plain.read_reply()


def release_three(client) -> None:
    ask(client, "XGROUP", "CREATE", "x", "g", 0, "MKSTREAM")
    for number in 1, 2, 3:
        ask(client, "XADD", "x", number, "f", "v")
    ask(client, "XREADGROUP", "GROUP", "g", "worker", "STREAMS", "x", ">")
    assert ask(client, "XNACK", "x", "g", "FAIL", "IDS", 3, 1, 2, 3) == b"3"


def test_released_entries_outlast_the_deletion_of_all_consumers(shardis: Shardis) -> None:
    with shardis.client() as client:
        release_three(client)
        for name in "worker", "":
            assert ask(client, "XGROUP", "DELCONSUMER", "x", "g", name) == b"0"
        assert ask(client, "XAUTOCLAIM", "x", "g", "new", HOUR, 0, "JUSTID")[1] == [
            b"1-0",
            b"2-0",
            b"3-0",
        ]
        ask(client, "XCLAIM", "x", "g", "", 0, 1)  # a real consumer may have that name too
        assert ask(client, "XGROUP", "DELCONSUMER", "x", "g", "") == b"1"
        assert ask(client, "XGROUP", "DELCONSUMER", "x", "g", "") == b"0"


def test_an_entry_that_is_released_again_waits_for_the_others(shardis: Shardis) -> None:
    def claim() -> bytes:
        words = "GROUP", "g", "worker", "COUNT", 1, "CLAIM", HOUR, "STREAMS", "x", ">"
        return ask(client, "XREADGROUP", *words)[0][1][0][0]

    with shardis.client() as client:
        release_three(client)
        assert claim() == b"1-0"
        time.sleep(0.005)  # the order has a resolution of a millisecond
        ask(client, "XNACK", "x", "g", "FAIL", "IDS", 1, 1)
        assert [claim() for _ in range(3)] == [b"2-0", b"3-0", b"1-0"]
