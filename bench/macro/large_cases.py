"""Defines the datasets and commands for large_sweep.py, the benchmark of large requests.

The commands are templates, in which `{0}` repeats an argument with the numbers 0, 1, 2 and so on.
A comma joins arguments that repeat together. For a dataset whose `count` is 2:

    DEL k{0}      becomes   DEL k0 k1
    MSET k{0},v   becomes   MSET k0 v k1 v
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass

from bench.macro.every_command import COMMANDS, SERVER_CASES, R

MEMBERS = 20_000
KEYS = 2_000
DAYS = 30


@dataclass(frozen=True, slots=True)
class Dataset:
    name: str
    count: int
    fills: tuple[tuple[str, int, int], ...]
    """Tuples of a command, how many times it runs, and how many numbers `{0}` expands to.

    In the command, `#` is replaced by the number of the run.
    """

    def commands(self) -> Iterator[list[bytes]]:
        for text, runs, count in self.fills:
            for run in range(runs):
                yield expand(text.replace("#", str(run)), count)


@dataclass(frozen=True, slots=True)
class LargeCase:
    name: str
    command: str
    dataset: Dataset


def expand(text: str, count: int) -> list[bytes]:
    args: list[str] = []
    for word in text.split(" "):
        args += ",".join(map(word.format, range(count))).split(",") if "{0" in word else [word]
    return [arg.encode("latin-1") for arg in args]


VALUES = Dataset(
    "large values",
    KEYS,
    (
        *((f"SETRANGE {key} 1000000 x", 1, 0) for key in ("key", "bits")),
        ("HSET hash field:{0},{0}", 1, MEMBERS),
        ("RPUSH list item{0}", 1, MEMBERS),
        *((f"SADD {key} member:{{0}}", 1, MEMBERS) for key in ("set", "other", "a", "b")),
        ("SADD small member:{0}", 1, 10),
        ("ZADD zset {0},member:{0}", 1, MEMBERS),
        ("ZADD lex 0,member:{0}", 1, MEMBERS),
        ("GEOADD geo 4#.{0},4#.{0},place#:{0:012}", 4, MEMBERS // 4),
        ("PFADD hll {0}", 1, MEMBERS),
        ("XADD stream #-1 field value", MEMBERS, 0),
        ("XGROUP CREATE stream group 0", 1, 0),
        ("XREADGROUP GROUP group consumer COUNT 5000 STREAMS stream >", 1, 0),
    ),
)
MONTH = Dataset(
    f"{DAYS} large keys",
    DAYS,
    (
        ("PFADD dh# #:{0}", DAYS, 5000),
        ("SETBIT b# 4000000 1", DAYS, 0),
        ("SADD ds# own# m{0}", DAYS, 3000),
        ("ZADD dz# {0},m{0}", DAYS, 3000),
        ("SADD small m{0}", 1, 10),
    ),
)
MANY = Dataset(
    f"{KEYS} keys",
    KEYS,
    (
        ("SET k# #", KEYS, 0),
        ("SETRANGE page# 5000 x", KEYS, 0),
        ("HSET row# field{0},#", KEYS, 100),
        ("PFADD h# #:{0}", KEYS, 10),
        ("SADD s# own# m{0}", KEYS, 10),
        ("ZADD z# {0},m{0}", KEYS, 10),
        ("XADD x# 1-1 field value", KEYS, 0),
        ("XGROUP CREATE x# group 0", KEYS, 0),
        ("RPUSH ids {0}", 1, KEYS),
    ),
)

_ALGEBRA = {
    "PFCOUNT": "h{0}",
    "PFMERGE": "all h{0}",
    **dict.fromkeys(("SUNION", "SINTER", "SDIFF"), "s{0}"),
    **dict.fromkeys(("SUNIONSTORE", "SINTERSTORE", "SDIFFSTORE"), "all s{0}"),
    **dict.fromkeys(("ZUNION", "ZINTER", "ZDIFF", "ZINTERCARD"), "# z{0}"),
    **dict.fromkeys(("ZUNIONSTORE", "ZINTERSTORE", "ZDIFFSTORE"), "all # z{0}"),
    "ZUNIONSTORE WEIGHTS": "all # z{0} WEIGHTS 1.{0}",
    "SINTERCARD": "# s{0}",
    "SINTERCARD LIMIT": "# s{0} LIMIT 5",
}
_ARGUMENTS = {
    VALUES: {
        "RENAME set": "a b",
        "COPY set": "a b REPLACE",
        "SINTER two": "a b",
        "SINTER small": "a b small",
        "SDIFF two": "a b",
        "SINTERCARD LIMIT": "2 a b LIMIT 10",
        "ZRANGESTORE all": "b zset 0 -1",
        "SORT STORE": "list ALPHA STORE b",
        "SORT GET page": "list BY nosort LIMIT 0 10 GET k* STORE a",
        "HMGET many": "hash field:{0}",
        "HDEL many": "hash field:{0}",
        "SREM many": "set member:{0}",
        "ZADD many": "zset {0}.5,member:{0}",
        "RPUSH many": "list {0}",
        "SPOP many": "set 2000",
        "LRANGE all": "list 0 -1",
        "ZRANGE all": "zset 0 -1 WITHSCORES",
        "ZREMRANGEBYRANK half": "zset 0 9999",
    },
    MONTH: {
        # Use different key names than MANY, because workers remember the first key of a request
        # that could not be batched.
        **{name: re.sub(r"\b([hsz]\{|all )", r"d\1", text) for name, text in _ALGEBRA.items()},
        **{f"BITOP {name}": f"{name} dto b{{0}}" for name in ("OR", "DIFF", "ONE")},
        **dict.fromkeys(("SINTER small", "SDIFF small"), "small ds{0}"),
        "MGET": "b{0}",
        "UNLINK": "ds{0}",
    },
    MANY: {
        **_ALGEBRA,
        **dict.fromkeys(("MGET", "EXISTS", "TOUCH", "DEL", "UNLINK"), "k{0}"),
        "MGET pages": "page{0}",
        "MSET": "k{0},{0}",
        "MSETNX": "new{0},v",
        "MSETEX": "# k{0},{0} EX 1000",
        "BITOP": "OR to page{0}",
        "BLPOP": "none{0} ids 1",
        "LMPOP": "# none{0} LEFT",
        "BZPOPMIN": "z{0} 1",
        "ZMPOP": "# z{0} MIN",
        "XREAD": "STREAMS x{0} 0-{0}",
        "XREAD BLOCK": "BLOCK 1 STREAMS x{0} 0-{0}",
        "XREADGROUP": "GROUP group consumer STREAMS x{0} 0-{0}",
        "SORT BY": "ids BY k*",
        "SORT BY field": "ids BY row*->field7 LIMIT 0 10",
        "SORT BY GET": "ids BY k* GET page*",
    },
}
# Matches the numbered keys in every_command.py, to replace them with the large keys of VALUES.
_NUMBERED_KEY = re.compile(rf" (key|bits|hash|list|set|zset|other|hll|to):{R}")

LARGE_CASES = (
    *(
        LargeCase(
            f"{case.name}: {VALUES.name}",
            _NUMBERED_KEY.sub(r" \1", case.command).replace(R, "77"),
            VALUES,
        )
        for case in COMMANDS
        if case not in SERVER_CASES
    ),
    *(
        LargeCase(
            f"{name}: {dataset.name}",
            f"{name.split()[0]} {arguments.replace('#', str(dataset.count))}",
            dataset,
        )
        for dataset, cases in _ARGUMENTS.items()
        for name, arguments in cases.items()
    ),
)
