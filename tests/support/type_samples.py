"""Commands that create and modify a value of each data type, for tests that cover all types."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from tests.support.shard import Word

SMALL, LARGE = 5, 3000
"""Numbers of elements. A large value is over 64 KiB, so it is saved and moved in parts."""

Command = list[Word]


@dataclass(frozen=True)
class Sample:
    create: Callable[[str, int], list[Command]]
    writes: str
    """Command templates, separated by "; " or newlines. All keep the key; the first changes it."""
    event_class: str
    """The type's letter in notify-keyspace-events; empty if its commands raise no events."""
    untested: tuple[str, ...] = ()
    """A module type's write commands that cannot be written as a template."""

    @property
    def templates(self) -> list[str]:
        return [
            one for line in self.writes.strip().splitlines() for one in line.strip().split("; ")
        ]

    def change(self, key: str, rng: Random) -> Command:
        return expand(self.templates[0], key, rng)

    def write(self, key: str, rng: Random) -> Command:
        return expand(rng.choice(self.templates), key, rng)


def expand(template: str, key: str, rng: Random) -> Command:
    """Turn a template into a command.

    {k} is the key, {n} the index of an element of a large value, and {u} a unique random number.
    """
    values = {"k": key, "n": rng.randrange(LARGE), "u": rng.getrandbits(60)}
    return [*template.format(**values).split()]


def item(number: int) -> str:
    return f"item{number:036}"


def document(size: int) -> str:
    items = [{"name": item(n), "n": n} for n in range(size)]
    return json.dumps({"items": items, "n": 1, "x": 0.5, "on": True, "text": "é", "list": []})


def stream(key: str, size: int) -> list[Command]:
    commands: list[Command] = [["XADD", key, n + 1, "f", item(n) * 10] for n in range(size // 10)]
    commands.append(["XADD", key, size, "g", "last"])
    commands.append(["XGROUP", "CREATE", key, "group", 0])
    commands.append(["XREADGROUP", "GROUP", "group", "c", "COUNT", 2, "STREAMS", key, ">"])
    return commands


SAMPLES = {
    "string": Sample(
        lambda key, size: [["SET", key, "".join(map(item, range(size)))], ["APPEND", key, "x"]],
        "SETRANGE {k} {n} {u}; SETBIT {k} {n}1 1; BITFIELD {k} INCRBY u16 {n} 7",
        "$",
    ),
    "list": Sample(
        lambda key, size: [["RPUSH", key, *map(item, range(size))]],
        "LPUSH {k} {u}; RPUSH {k} a b; LSET {k} 2 {u}; LREM {k} 1 a; LINSERT {k} AFTER b {u}",
        "l",
    ),
    "set": Sample(
        lambda key, size: [["SADD", key, *map(item, range(size))]],
        "SADD {k} {u}; SREM {k} item{n:036}",
        "s",
    ),
    "zset": Sample(
        lambda key, size: [["ZADD", key, *(word for n in range(size) for word in (n, item(n)))]],
        "ZADD {k} {n} {u}; ZREM {k} item{n:036}; ZINCRBY {k} -7.5 item{n:036}",
        "z",
    ),
    "hash": Sample(
        lambda key, size: [["HSET", key, *(word for n in range(size) for word in (item(n), n))]],
        "HSET {k} {u} x; HDEL {k} item{n:036}; HPEXPIREAT {k} 9000000000000 FIELDS 1 item{n:036}",
        "h",
    ),
    "stream": Sample(stream, "XADD {k} * f {u}; XDEL {k} {n}; XACK {k} group 1", "t"),
    "vectorset": Sample(
        lambda key, size: [
            ["VADD", key, "VALUES", 3, n % 7 - 3, n % 11, n // 77 + 1, item(n), "EF", 16]
            for n in range(min(size, 400))
        ],
        """
        VADD {k} VALUES 3 {n} -999 1500 {u} SETATTR {{"n":{n}}}; VREM {k} x; VSETATTR {k} x {u}
        VADD {k} VALUES 3 1 {n} 999 x; VREM {k} item{n:036}; VADD {k} VALUES 3 {n} 9 9 item{n:036}
        """,
        "",
    ),
    "ReJSON-RL": Sample(
        lambda key, size: [["JSON.SET", key, "$", document(size)]],
        """
        JSON.SET {k} $.n {u}; JSON.MSET {k} $.m{n} [{u}]; JSON.MERGE {k} $.items[1] {{"a":{n}}}
        JSON.DEL {k} $.items[{n}].name; JSON.FORGET {k} $.items[{n}]; JSON.CLEAR {k} $.list
        JSON.NUMINCRBY {k} $.items[{n}].n 2; JSON.NUMMULTBY {k} $.x -1; JSON.NUMPOWBY {k} $.x 1
        JSON.TOGGLE {k} $.on; JSON.STRAPPEND {k} $.text "{n}"; JSON.ARRAPPEND {k} $.list {n} null
        JSON.ARRINSERT {k} $.items 1 {{}}; JSON.ARRPOP {k} $.list; JSON.ARRTRIM {k} $.list 1 9
        """,
        "d",
    ),
    "MBbloom--": Sample(
        # A small filter is full, so that writes add layers.
        lambda key, size: [
            ["BF.RESERVE", key, "0.001", size if size == SMALL else size * 30],
            ["BF.MADD", key, *map(item, range(size))],
        ],
        "BF.ADD {k} {u}; BF.MADD {k} {u} {n} x; BF.INSERT {k} NOCREATE ITEMS {u} {n}",
        "",
        untested=("BF.RESERVE", "BF.LOADCHUNK"),
    ),
    "MBbloomCF": Sample(
        lambda key, size: [
            ["CF.RESERVE", key, size if size == SMALL else size * 20, "EXPANSION", 2],
            ["CF.INSERT", key, "ITEMS", *map(item, range(size))],
        ],
        """
        CF.ADD {k} {u}; CF.ADDNX {k} {n}; CF.INSERT {k} NOCREATE ITEMS {u} {n}
        CF.INSERTNX {k} ITEMS x {u}; CF.DEL {k} item{n:036}; CF.DEL {k} x; CF.COMPACT {k}
        """,
        "",
        untested=("CF.RESERVE", "CF.LOADCHUNK"),
    ),
    "CMSk-TYPE": Sample(
        lambda key, size: [
            ["CMS.INITBYDIM", key, 2 * size, 3],
            ["CMS.INCRBY", key, *(word for n in range(size) for word in (n, n))],
        ],
        "CMS.INCRBY {k} {u} 1 x {n}",
        "",
        untested=("CMS.INITBYDIM", "CMS.INITBYPROB", "CMS.MERGE"),
    ),
    "TopK-TYPE": Sample(
        lambda key, size: [
            ["TOPK.RESERVE", key, 3 + size // 10, size, 2, "0.9"],
            ["TOPK.ADD", key, *map(item, range(size))],
        ],
        "TOPK.INCRBY {k} {u} 1{n} x 3; TOPK.ADD {k} {u} item{n:036} x",
        "",
        untested=("TOPK.RESERVE",),
    ),
    "TDIS-TYPE": Sample(
        lambda key, size: [
            ["TDIGEST.CREATE", key, "COMPRESSION", size],
            ["TDIGEST.ADD", key, *(n * n / 7 for n in range(size))],
            ["TDIGEST.MERGE", key, 1, key],
        ],
        "TDIGEST.ADD {k} {u}; TDIGEST.ADD {k} {n} -0.{n} 7",
        "",
        untested=("TDIGEST.CREATE", "TDIGEST.RESET", "TDIGEST.MERGE"),
    ),
    "TSDB-TYPE": Sample(
        lambda key, size: [
            ["TS.CREATE", key, "DUPLICATE_POLICY", "SUM", "CHUNK_SIZE", 512, "LABELS", "a", "b"],
            ["TS.MADD", *(word for n in range(3 * size) for word in (key, n * n, n / 7))],
        ],
        """
        TS.ADD {k} {n} {u}; TS.ADD {k} {n}00000 0.{n}; TS.MADD {k} {n}0 1 {k} {n}000 {n}
        TS.INCRBY {k} {n} TIMESTAMP 999999999; TS.DECRBY {k} 1 TIMESTAMP 999999999
        TS.DEL {k} {n}0 {n}9; TS.ALTER {k} CHUNK_SIZE 256 LABELS a {n}
        """,
        "d",
        untested=("TS.CREATE", "TS.CREATERULE", "TS.DELETERULE"),
    ),
    "trietype0": Sample(
        lambda key, size: [
            ["FT.SUGADD", key, item(n), n, "PAYLOAD", "p" * n] for n in range(min(size, 300))
        ],
        """
        FT.SUGADD {k} {u} {n}; FT.SUGADD {k} x 0.5 INCR PAYLOAD {u}; FT.SUGDEL {k} x
        FT.SUGADD {k} item{n:036} -1; FT.SUGDEL {k} item{n:036}
        """,
        "",
    ),
}
