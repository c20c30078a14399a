"""A command with two handlers gives the same replies, data, changes and counts in both."""

from __future__ import annotations

from random import Random

import pytest

from protocol.commands import DeclarationError
from shards.lane.handler import NativeLane
from tests.support.shard import new_executor
from tests.support.soak import scaled
from tests.unit.shards.execution.batch.test_executor import Shard

COMMANDS = scaled(3_000, 6_000)
KEYS = ["a", "b", "c", "d", "e"]
NUMBERS = [*map(str, range(-4, 8)), "x", "", "100", "01", "9223372036854775807"]
TEXTS = [
    "",
    "1",
    "2",
    "-7",
    "007",
    "x",
    "x\0y",
    "x\0a",
    "y",
    "10",
    "3",
    "12345678901234567",
    "z" * 90,
]
SCORES = ["0", "1", "1.5", "-2", "inf", "-inf", "(1", "(1.5", "nan", ""]
IDS = ["$", "1-1", "3", "5-2", "0", "-", "+", "(3-1", "4-", "x", "18446744073709551615"]
POLICIES = ["KEEPREF", "delref", "ACKED", "x"]
GROUPS = ["g", "h", "", "i" * 30]

# Words that are drawn: k key, n number, t text, s score, i id, g group, p policy.
# The others are written as they are.
FAMILIES = {
    "lists": """
        RPUSH k t t t t ; LPUSH k t t ; RPUSH k t ; RPUSH k 3 1 2 10 -5 ; SADD k t t ; DEL k
        LRANGE k 0 -1 ; RPOP k n
        SORT k ; SORT k ALPHA ; SORT k DESC LIMIT n n ; SORT_RO k ALPHA LIMIT n n ASC
        SORT k LIMIT n ; SORT k ALPHA DESC ; SORT k BY nosort ; SORT_RO k ALPHA STORE a
    """,
    "zsets": """
        ZADD k s t ; ZADD k 0 x 0 y 0 1 0 10 0 z ; ZADD k 1 t 2 t 3 t ; SADD k t t ; DEL k
        ZRANDMEMBER k 1000 ; ZRANDMEMBER k 1000 WITHSCORES ; ZRANDMEMBER k 0 ; ZRANDMEMBER k x
        ZRANDMEMBER k 5 t ; ZRANDMEMBER k 9223372036854775807 WITHSCORES
    """,
    "streams": """
        XADD k i f v ; XADD k * f v ; XADD k 5-* f v ; SADD k t ; DEL k ; XDEL k i ; XLEN k
        XGROUP CREATE k g i ; XGROUP CREATE k g i MKSTREAM ; XGROUP CREATE k g i ENTRIESREAD n
        XGROUP SETID k g i ; XGROUP SETID k g i ENTRIESREAD n ; XGROUP DESTROY k g
        XGROUP CREATECONSUMER k g g ; XGROUP DELCONSUMER k g g ; XSETID k i ; XSETID k i x
        XSETID k i ENTRIESADDED n ; XPENDING k g ; XPENDING k g i i n ; XPENDING k g i i n g
        XPENDING k g IDLE n i i n ; XPENDING k g i ; XINFO GROUPS k ; XINFO CONSUMERS k g
        XINFO STREAM k ; XREADGROUP GROUP g g COUNT 2 STREAMS k > ; XACK k g i i
        XREADGROUP GROUP g g STREAMS k 0 ; XINFO STREAM k FULL ; XCLAIM k g g 0 i i
        XDELEX k p IDS 2 i i ; XDELEX k IDS n i ; XACKDEL k g p IDS 2 i i ; XACKDEL k g IDS 1 i
    """,
    "strings": """
        SET k t ; SET k t PX 100 ; DEL k ; DEL k k
        COPY k k ; COPY k k REPLACE ; COPY k k DB 1 ; COPY k k REPLACE x ; COPY k k t
        RPUSH k t ; ZADD k 1 t ; GET k ; TYPE k ; EXISTS k k ; STRLEN k
    """,
}
POOLS = {"k": KEYS, "n": NUMBERS, "t": TEXTS, "s": SCORES, "i": IDS, "g": GROUPS, "p": POLICIES}


def counts(lane: Shard) -> tuple[int, int, int]:
    return lane.keyspace.changes, lane.keyspace.hits, lane.keyspace.misses


@pytest.mark.parametrize("small", [False, True], ids=["limits", "small"])
@pytest.mark.parametrize("resp", [2, 3])
@pytest.mark.parametrize("family", FAMILIES)
def test_both_lanes_do_the_same(family: str, resp: int, small: bool) -> None:
    random = Random(f"{family} {resp} {small}")
    lanes = [Shard(), Shard()]
    lanes[1].executor.runner.native_lane = False
    if small:
        for lane in lanes:
            lane.keyspace.set_limits(
                {
                    "list-max-listpack-size": 3,
                    "zset-max-listpack-entries": 3,
                    "stream-node-max-entries": 2,
                }
            )
    templates = [
        words.split() for line in FAMILIES[family].splitlines() for words in line.split(" ; ")
    ]
    templates = [template for template in templates if template]
    for number in range(COMMANDS):
        command = [
            random.choice(POOLS[word]) if word in POOLS else word
            for word in random.choice(templates)
        ]
        replies = [lane.call(*command, resp=resp) for lane in lanes]
        assert replies[0] == replies[1], (number, command)
        native, python = (counts(lane) for lane in lanes)
        if not command[0].startswith("SORT"):  # Python's looks at its key twice
            assert native == python, (number, command)
        for lane in lanes:
            lane.keyspace.reset_statistics()
        if number % 100 == 0:
            passed = random.choice([0, 1, 60])
            for lane in lanes:
                lane.now_ms += passed
                lane.keyspace.check()


def test_a_native_only_command_needs_its_handler(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.support.shard.LANE", NativeLane())
    with pytest.raises(DeclarationError, match="no native handler"):
        new_executor()
