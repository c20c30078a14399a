"""Random calls of the commands and options that came after Redis 7.2. All times are absolute."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from tests.support.shard import TABLE, Word

Call = list[Word]
FUTURE = 40_000_000_000  # in Unix seconds
KEYS = ("a", "b", "c")
FIELDS = ("f", "g", "h", "", 7, -300)
DIGEST_OF_1 = "65cd25028f98f158"
JUNK = ("x", 0, -1, 2, 1 << 63, "FIELDS", "IDS", "GT", "FNX", "KEEPTTL", "PERSIST", "ACKED", "pxat")


def expiry(rng: Random, *others: Call) -> Call:
    at = FUTURE + rng.randrange(4)
    return rng.choice([[], ["EXAT", at], ["PXAT", at * 1000 + 1], *others])


def maybe(rng: Random, *words: Word) -> Call:
    return [rng.choice(words)] if rng.random() < 0.5 else []


def damaged(rng: Random, call: Call) -> Call:
    """Return the call, sometimes with an arg added, replaced or dropped, but with a valid arity."""
    arity = TABLE.table[str(call[0])].arity
    at = rng.randrange(2, len(call) + 1)
    changed = [*call[:at], *maybe(rng, *JUNK), *call[at + rng.randrange(2) :]]
    return changed if rng.random() < 0.2 and 0 < -arity <= len(changed) else call


def hashes(rng: Random) -> Call:
    key, names = rng.choice(KEYS), rng.choices(FIELDS, k=rng.randrange(1, 4))
    fields = ["FIELDS", len(names), *names]
    pairs = [word for name in names for word in (name, rng.choice((1, 20, "v")))]
    condition, at = maybe(rng, "NX", "xx", "GT", "LT"), FUTURE + rng.randrange(4)
    options = [*maybe(rng, "FNX", "FXX"), *expiry(rng, ["KEEPTTL"], ["PXAT", 1])]
    calls: list[Call] = [
        ["HSET", key, *pairs],
        ["HSETEX", key, *options, "FIELDS", len(names), *pairs],
        ["HSETEX", key, "FIELDS", len(names), *pairs, *options],
        ["HEXPIREAT", key, rng.choice((at, at, at, 0, 1 << 62)), *condition, *fields],
        ["HPEXPIREAT", key, at * 1000 + rng.randrange(2), *fields, *condition],
        ["HGETEX", key, *expiry(rng, ["PERSIST"], ["EXAT", 1]), *fields],
        [rng.choice(("HPERSIST", "HGETDEL")), key, *fields],
        [rng.choice(("HEXPIRETIME", "HPEXPIRETIME")), key, *fields],
        [rng.choice(("HINCRBY", "HINCRBYFLOAT", "HSETNX")), key, names[0], 2],
    ]
    if rng.random() < 0.8:
        changed = damaged(rng, call := rng.choice(calls))
        words = {str(word).upper() for word in changed}
        return call if "XX" in words and words & {"GT", "LT"} else changed  # only Valkey takes both
    other = rng.choice([one for one in KEYS if one != key])
    calls = [["HGETALL", key], ["HSCAN", key, 0, "NOVALUES"], ["HDEL", key, *names]]
    return rng.choice([*calls, ["RENAME", key, other], ["COPY", key, other, "REPLACE"]])


def strings(rng: Random) -> Call:
    key, keys = rng.choice(KEYS), rng.choices(KEYS, k=rng.randrange(1, 4))
    value = rng.choice((1, 1, 2, "", rng.randbytes(rng.randrange(300))))
    comparison: Call = [rng.choice(("IFEQ", "ifne")), rng.choice((1, 2))]
    if rng.random() < 0.5:
        digest = rng.choice((DIGEST_OF_1, DIGEST_OF_1.upper(), "0" * 16))
        comparison = [rng.choice(("IFDEQ", "IFDNE")), digest]
    pairs = [word for one in keys for word in (one, value)]
    ttl = expiry(rng, ["KEEPTTL"])
    calls: list[Call] = [
        ["SET", key, value, *comparison, *maybe(rng, "GET", "GET", "NX", "XX"), *ttl],
        ["SET", key, value, *maybe(rng, "GET", "NX"), *comparison],
        damaged(rng, ["DELEX", key, *rng.choice(([], comparison, comparison))]),
        ["MSETEX", len(keys), *pairs, *maybe(rng, "NX", "XX"), *ttl],
        ["MSETEX", rng.choice((len(keys), 0, 9, "x")), *pairs, *maybe(rng, "EX", "GET")],
        ["BITOP", rng.choice(("DIFF", "diff1", "ANDOR", "ONE")), key, *keys],
        [rng.choice(("DIGEST", "PEXPIRETIME", "GET")), key],
        ["HSET", key, "f", 1] if rng.random() < 0.3 else ["GET", key],
    ]
    return rng.choice(calls)


def counters(rng: Random) -> Call:
    key, is_float = rng.choice(KEYS), rng.random() < 0.3
    numbers: Call = [0, 1, -3, 7, 20, *((0.1, "1e20", "inf") if is_float else (-(1 << 63),))]
    options: list[Call] = [
        ["BYFLOAT" if is_float else "byint", rng.choice(numbers)],
        *([name, rng.choice(numbers)] for name in ("LBOUND", "UBOUND")),
        ["SATURATE"],
        expiry(rng, ["PERSIST"], ["PXAT", 1]),
        maybe(rng, "ENX"),
    ]
    words = [word for option in rng.sample(options, rng.randrange(6)) for word in option]
    if rng.random() < 0.8:
        return damaged(rng, ["INCREX", key, *words])
    return rng.choice([["DEL", key], ["PEXPIRETIME", key], ["GET", key]])


def streams(rng: Random) -> Call:
    key, group = rng.choice(KEYS[:2]), rng.choice("gh")
    ids = [f"1-{rng.randrange(12)}" for _ in range(rng.randrange(1, 4))]
    policy = maybe(rng, "KEEPREF", "DELREF") or maybe(rng, "ACKED", "acked")
    trim = rng.choice((["MAXLEN", rng.randrange(8)], ["MINID", ids[0]]))
    if rng.random() < 0.3:
        trim = [trim[0], "~", trim[1], "LIMIT", rng.randrange(8)]
    calls: list[Call] = [
        *[["XADD", key, "1-*", "f", "v"]] * 4,
        ["XADD", key, *policy, *trim, "1-*", "f", "v"],
        ["XTRIM", key, *trim, *policy],
        ["XGROUP", "CREATE", key, group, 0, "MKSTREAM"],
        *[["XREADGROUP", "GROUP", group, "c", "COUNT", 3, "STREAMS", key, ">"]] * 2,
        ["XACK", key, group, *ids],
        damaged(rng, ["XDELEX", key, *policy, "IDS", len(ids), *ids]),
        damaged(rng, ["XACKDEL", key, group, "IDS", len(ids), *ids, *policy]),
        ["XREAD", "STREAMS", *KEYS, "+", rng.choice(("+", 0)), "+"],
        ["XPENDING", key, group] if rng.random() < 0.8 else ["DEL", key],
    ]
    return rng.choice(calls)


FAMILIES: tuple[Callable[[Random], Call], ...] = (hashes, strings, counters, streams)
STATE: list[Call] = [
    call
    for key in KEYS
    for call in (
        ["DEBUG", "DIGEST-VALUE", key],
        ["PEXPIRETIME", key],
        ["HPEXPIRETIME", key, "FIELDS", len(FIELDS), *FIELDS],
        ["XPENDING", key, "g"],
        ["XPENDING", key, "h"],
    )
]
"""Reads that together show everything that these calls can change."""
