"""The cases of `--scenario sorted-sets`: the commands on sets of a thousand and a million members.

Member n has the score n, or 0 in the set for ranges by name.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from bench.macro.cases import Case, Fill

R: Final = "__rand_int__"
MEMBER: Final = f"member:{R}"
BY_SCORE: Final = {
    "ZADD": f"ZADD zset {R} {MEMBER}",
    "ZINCRBY": f"ZINCRBY zset 1 {MEMBER}",
    "ZINCRBY a fraction": f"ZINCRBY zset 0.1 {MEMBER}",
    "ZSCORE": f"ZSCORE zset {MEMBER}",
    "ZMSCORE of 10": "ZMSCORE zset" + f" {MEMBER}" * 10,
    "ZRANK": f"ZRANK zset {MEMBER}",
    "ZREVRANK": f"ZREVRANK zset {MEMBER} WITHSCORE",
    "ZCOUNT": f"ZCOUNT zset {R} +inf",
    "ZRANDMEMBER": "ZRANDMEMBER zset",
    "ZRANDMEMBER of 20": "ZRANDMEMBER zset 20 WITHSCORES",
    "ZSCAN": f"ZSCAN zset {R} COUNT 100",
    "ZRANGE of 10": "ZRANGE zset 500 509 WITHSCORES",
    "ZRANGE of 300": "ZRANGE zset 500 799",
    "ZRANGE of 300 with scores": "ZRANGE zset 500 799 WITHSCORES",
    "ZREVRANGE of 300 with scores": "ZREVRANGE zset 500 799 WITHSCORES",
    "ZRANGEBYSCORE of 10": f"ZRANGEBYSCORE zset {R} +inf LIMIT 0 10",
    "ZRANGEBYSCORE of 300 with scores": f"ZRANGEBYSCORE zset {R} +inf WITHSCORES LIMIT 0 300",
    "ZREVRANGEBYSCORE of 300": f"ZREVRANGEBYSCORE zset {R} -inf LIMIT 0 300",
    "ZRANGESTORE of 10": "ZRANGESTORE to zset 500 509",
    "ZRANGESTORE of 100": "ZRANGESTORE to zset 500 599",
    "ZRANGESTORE of 300": "ZRANGESTORE to zset 500 799",
    "ZRANGESTORE of 300 in reverse": "ZRANGESTORE to zset 500 799 REV",
    "ZRANGESTORE of 300 by score": f"ZRANGESTORE to zset {R} +inf BYSCORE LIMIT 0 300",
    "ZINTER": "ZINTER 2 zset few WITHSCORES",
    "ZINTERSTORE": "ZINTERSTORE to 2 zset few",
    "ZINTERCARD": "ZINTERCARD 2 zset few",
    "ZDIFF": "ZDIFF 2 few zset",
}
BY_NAME: Final = {
    "ZLEXCOUNT": f"ZLEXCOUNT zset [{MEMBER} +",
    "ZRANGEBYLEX of 100": f"ZRANGEBYLEX zset [{MEMBER} + LIMIT 0 100",
}
REMOVALS: Final = {
    "ZREM": f"ZREM zset {MEMBER}",
    "ZPOPMIN": "ZPOPMIN zset",
    "ZPOPMAX of 10": "ZPOPMAX zset 10",
    "ZREMRANGEBYRANK of 10": "ZREMRANGEBYRANK zset 100 109",
}
FEW: Final = Fill("ZADD few", 300, f"{R} {MEMBER}")


def cases_of(size: int) -> Iterator[Case]:
    scored, named = (Fill("ZADD zset", size, f"{score} {MEMBER}") for score in (R, 0))
    for commands, fills in (BY_SCORE, (scored, FEW)), (BY_NAME, (named,)):
        for name, command in commands.items():
            yield Case(f"{name} in {size}", command, fills, size)


def removals() -> Iterator[Case]:
    """These would soon empty a small set."""
    scored = Fill("ZADD zset", 1_000_000, f"{R} {MEMBER}")
    for name, command in REMOVALS.items():
        yield Case(f"{name} in {scored.count}", command, (scored,), scored.count)


SORTED_SETS: Final = (*cases_of(1000), *cases_of(1_000_000), *removals())
