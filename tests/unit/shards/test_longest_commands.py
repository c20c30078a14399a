"""Tests that commands that should be cheap cannot stall a shard.

- An O(1) or O(log n) command should take at most 1 ms, even if it triggers a resize or an encoding
  conversion.
- A huge numeric argument should neither keep a shard busy for seconds nor exhaust its memory.
"""

from __future__ import annotations

import os
import resource
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import timings
from tests.support.envelopes import read_replies
from tests.support.longest import LIVES, Driver, measure, message
from tests.support.soak import scaled

MEMORY_BYTES_MAX = 3 << 30
INT64_MAX = 2**63 - 1

pytestmark = [
    pytest.mark.extended,
    pytest.mark.skipif(
        "asan" in os.environ.get("LD_PRELOAD", ""),
        reason="sanitizers take their own time and memory",
    ),
]


def grow_and_shrink(names: list[str], count: int) -> None:
    """Grow and shrink each named kind of collection, and report commands that take over 1 ms.

    `count` is the peak number of elements. Slow commands do not fail the test, but are counted for
    `make limits` to check. An error reply or a crash does fail it.
    """
    slow = measure(names, count)
    print(*slow, sep="\n")
    timings.record("O(1) and O(log n) commands over 1 ms", len(slow))


@pytest.mark.timed
def test_no_small_command_stalls_a_collection() -> None:
    """Report how many O(1) and O(log n) commands take over 1 ms as collections grow and shrink."""
    # This size is enough for every encoding conversion and many resizes.
    grow_and_shrink(list(LIVES), scaled(1_500, 5_000))


@pytest.mark.slow
@pytest.mark.parametrize("name", LIVES)
@pytest.mark.timed
def test_no_small_command_stalls_a_collection_of_a_million(name: str) -> None:
    grow_and_shrink([name], 1_000_000)


HUGE = [
    *("HRANDFIELD hash -2147483648", f"HRANDFIELD hash -{INT64_MAX}"),
    *("HRANDFIELD big -2097152", "HRANDFIELD hash -2097152 WITHVALUES"),
    *(f"HRANDFIELD hash {INT64_MAX}", "HRANDFIELD long -2097152", "HRANDFIELD long -1000"),
    *("SRANDMEMBER set -2147483648", f"SRANDMEMBER set -{INT64_MAX}", "SRANDMEMBER set -2097152"),
    *("SRANDMEMBER small -2097152", f"SRANDMEMBER set {INT64_MAX}"),
    *("SRANDMEMBER longset -2097152", "SRANDMEMBER longset -1000", f"SPOP none {INT64_MAX}"),
    *("ZRANDMEMBER zset -2147483648", f"ZRANDMEMBER zset -{INT64_MAX // 2} WITHSCORES"),
    *("ZRANDMEMBER zset -2097152 WITHSCORES", f"ZRANDMEMBER zset {INT64_MAX}"),
    *("LRANGE list 0 -1", f"LRANGE list -{INT64_MAX} {INT64_MAX}", f"LINDEX list -{INT64_MAX}"),
    *(f"LPOS list none COUNT 0 MAXLEN {INT64_MAX}", f"LPOS list 1 RANK -{INT64_MAX} COUNT 0"),
    *(f"LREM list -{INT64_MAX} none", f"LTRIM list 0 {INT64_MAX}", f"LPOP none {INT64_MAX}"),
    *("LSET list 2147483648 x", f"LMPOP 1 list LEFT COUNT {INT64_MAX}"),
    *("SETRANGE string 536870911 x", "SETRANGE string 536870912 x", f"SETRANGE s {INT64_MAX} x"),
    *("SETBIT bits 4294967295 1", "SETBIT bits 4294967296 1", "GETBIT bits 4294967295"),
    *("APPEND string x", "GETRANGE string 0 9", f"GETRANGE string -{INT64_MAX} 9", "STRLEN string"),
    *("BITFIELD grown SET u8 4294967288 1", "BITFIELD bits GET i64 4294967232"),
    *(f"BITFIELD bits SET u8 #{INT64_MAX} 1", "BITPOS bits 0 0 -1 BIT", "BITCOUNT bits 0 -1"),
    *("SETRANGE grown 536870900 xxxxxxxxxx", "LCS string bits", "BITOP NOT target string"),
    *(f"SCAN 0 COUNT {INT64_MAX}", f"SSCAN set 0 COUNT {INT64_MAX}", f"HSCAN big {INT64_MAX}"),
    *(f"ZSCAN zset 0 COUNT {INT64_MAX}", f"ZRANGE zset 0 -1 BYSCORE LIMIT {INT64_MAX} -1"),
    *(f"ZRANGE zset 0 {INT64_MAX}", f"ZRANGE zset -inf +inf BYSCORE LIMIT 0 {INT64_MAX}"),
    *(f"ZPOPMIN none {INT64_MAX}", f"ZMPOP 1 none MIN COUNT {INT64_MAX}"),
    *(f"ZINTERCARD 1 zset LIMIT {INT64_MAX}", f"SINTERCARD 1 set LIMIT {INT64_MAX}"),
    *(f"XRANGE stream - + COUNT {INT64_MAX}", f"XREAD COUNT {INT64_MAX} STREAMS stream 0"),
    *(f"XAUTOCLAIM stream group c 0 0 COUNT {INT64_MAX // 16}", f"XTRIM stream MAXLEN {INT64_MAX}"),
    *(f"XPENDING stream group - + {INT64_MAX}", "XSETID stream 18446744073709551615-0"),
    *(f"SORT list LIMIT 0 {INT64_MAX}", f"SORT list LIMIT -{INT64_MAX} {INT64_MAX} BY none"),
    *(f"GEOSEARCH zset FROMLONLAT 0 0 BYRADIUS 1e308 m COUNT {INT64_MAX}", "PFADD log x"),
    *("OBJECT ENCODING string", f"MEMORY USAGE big SAMPLES {INT64_MAX}", "COPY string copied"),
    *("DEL string", "UNLINK bits", "DEL grown target copied"),
]


@pytest.fixture
def shard() -> Iterator[Driver]:
    """Yield a shard with collections of every type, under an address space limit."""
    driver = Driver()
    numbers = range(20_000)
    for words in (
        ["HSET", "hash", "f", "v"],
        ["HSET", "big", *(word for n in numbers for word in (f"field:{n}", n))],
        ["HSET", "long", "f", "x" * (1 << 20)],
        ["SADD", "small", "m", "n"],
        ["SADD", "set", *(f"member:{n}" for n in numbers)],
        ["SADD", "longset", "x" * (1 << 20), "y"],
        ["ZADD", "zset", *(word for n in numbers for word in (n, f"member:{n}"))],
        ["RPUSH", "list", *numbers],
        ["SET", "grown", "x" * 100_000],
        ["XADD", "stream", "1-1", "field", "value"],
        ["XGROUP", "CREATE", "stream", "group", "0"],
        ["XREADGROUP", "GROUP", "group", "c", "STREAMS", "stream", ">"],
    ):
        driver.execute(message(*words))
    before = resource.getrlimit(resource.RLIMIT_AS)
    pages = int(Path("/proc/self/statm").read_text().split()[0])
    used = pages * resource.getpagesize()
    resource.setrlimit(resource.RLIMIT_AS, (used + MEMORY_BYTES_MAX, before[1]))
    yield driver
    resource.setrlimit(resource.RLIMIT_AS, before)


@pytest.mark.timed
def test_no_number_in_a_command_stalls_or_kills_a_shard(shard: Driver) -> None:
    """Commands with huge counts or indexes do not crash a shard, and their CPU time is recorded.

    They may reply with an error. They must not exhaust memory, which would kill the process.
    """
    for text in HUGE:
        spent, reply = shard.execute(message(*text.split()), refused=True)
        timings.record("command with a huge count, CPU s", spent / 1e9)
        assert b"internal error" not in reply, text


def test_draws_that_are_too_many_or_too_large_are_refused(shard: Driver) -> None:
    for text, error in {
        "HRANDFIELD hash -67108865": b"-ERR value is out of range, value must between -67108864",
        "SRANDMEMBER set -67108865": b"-ERR value is out of range, value must between -67108864",
        "ZRANDMEMBER zset -67108865": b"-ERR value is out of range, value must between -67108864",
        "HRANDFIELD long -1000 WITHVALUES": b"-ERR count is too large: the reply would exceed",
        "SRANDMEMBER longset -2000": b"-ERR count is too large: the reply would exceed",
    }.items():
        (part,) = read_replies(shard.execute(message(*text.split()), refused=True)[1])[1]
        assert part.data.startswith(error), text
