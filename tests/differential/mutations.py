"""Generates slightly malformed commands, to exercise the errors of argument parsers.

Each command starts as a valid template, such as `SET k t NX GET`, whose one-letter placeholders are
filled from POOLS. Arguments are then dropped, repeated or replaced at random.

No template has a reply or keyspace event that depends on the clock, randomness or hash order.
"""

from __future__ import annotations

from collections.abc import Iterator
from random import Random

FAR_MS = 4_102_444_800_000
POOLS = {
    "k": ["a", "b", "c", "d"],
    "n": [*map(str, range(-3, 7)), "100"],
    "t": ["", "1", "2", "-7", "007", "x", "x\0y", "y", "10", "1.5", "z" * 70],
    "i": [*map(str, range(12))],
    "s": ["0", "1", "1.5", "-2", "inf", "-inf", "3"],
    "r": ["0", "(1", "1.5", "-inf", "+inf", "(3"],
    "l": ["[x", "(x", "[1", "(10", "-", "+", "["],
    "e": ["LEFT", "right"],
    "m": ["MIN", "max"],
    "a": [str(FAR_MS + 1000 * n) for n in range(3)],
    "c": ["NX", "xx", "GT", "lt"],
    "o": ["SUM", "min", "MAX"],
    "p": ["*", "x*", "?", "[1-5]", ""],
    "u": ["u8", "i5", "i64", "u63"],
    "g": ["one", "two"],
    "d": [*(f"{n}-1" for n in range(1, 7)), "0", "3"],
}
ODD = ["", "x", "-1", "0", "01", "1.5", "nan", "x\r\n", "+", "-9223372036854775808", "1e5000"]

FAMILIES = {
    "strings": """
        SET k t ; SET k t NX GET ; SET k t XX KEEPTTL GET ; SET k t GET PXAT a ; SET k n ; DEL k k
        GETEX k PXAT a ; GETEX k PERSIST ; GETEX k ; GETEX k EXAT 1 ; GETSET k t ; GETDEL k ; GET k
        INCRBY k n ; DECRBY k n ; INCR k ; INCRBYFLOAT k s ; APPEND k t ; SETRANGE k i t
        GETRANGE k n n ; MSET k t k t ; MSETNX k t k t ; RENAME k k ; RENAMENX k k ; RPUSH k t
        PEXPIREAT k a c ; PEXPIREAT k a c c ; PEXPIRETIME k ; PERSIST k ; OBJECT ENCODING k
    """,
    "bits": """
        SETBIT k i 1 ; GETBIT k n ; BITCOUNT k n n BIT ; BITCOUNT k ; BITPOS k 1 n n BYTE ; DEL k
        BITPOS k 0 n ; BITFIELD k SET u i n OVERFLOW SAT INCRBY u #1 n GET u i ; RPUSH k t
        BITFIELD_RO k GET u i GET u #0 ; PFADD k t t ; PFADD k ; PFCOUNT k ; PFCOUNT k k ; GET k
        PFMERGE k k k ; PFDEBUG TODENSE k ; PFADD k i i i ; DEL k k
    """,
    "hashes": """
        HSET k t t t n ; HSETNX k t t ; HINCRBY k t n ; HINCRBYFLOAT k t s ; HDEL k t t ; DEL k
        HSCAN k 0 MATCH p COUNT 1000 ; HMGET k t t ; RPUSH k t ; OBJECT ENCODING k
    """,
    "lists": """
        RPUSH k t t t t ; LPUSH k t t ; SET k t ; DEL k ; LMOVE k k e e
        LMPOP 2 k k e COUNT n ; LSET k n t ; LRANGE k n n
        LINDEX k n ; RPOP k n ; LINSERT k AFTER t t ; LINSERT k before t t ; LREM k n t
        LTRIM k n n ; LPOS k t ; LPOS k t RANK n COUNT i MAXLEN i ; LRANGE k 0 -1
    """,
    "sets": """
        SADD k i i i ; SREM k i ; SMOVE k k i ; SINTER k k ; SUNION k k ; SDIFF k k k ; DEL k
        SINTERCARD 2 k k LIMIT n ; SUNIONSTORE k k k ; SINTERSTORE k k k ; SDIFFSTORE k k k
        SSCAN k 0 MATCH p COUNT 1000 ; RPUSH k t ; SCARD k
    """,
    "zsets": """
        ZADD k s i s i s i ; ZADD k c CH s t ; ZADD k c INCR s i ; ZINCRBY k s i ; SADD k i i
        ZMSCORE k i t ; ZRANK k i WITHSCORE ; ZREVRANK k i ; ZPOPMAX k n ; ZMPOP 2 k k m COUNT n
        ZRANGE k n n REV WITHSCORES ; ZCOUNT k r r ; DEL k
        ZRANGE k r r BYSCORE LIMIT n n ; ZREVRANGEBYSCORE k r r WITHSCORES ; ZLEXCOUNT none l l
        ZRANGESTORE k k n n REV ; ZRANGESTORE k k r r BYSCORE LIMIT i n ; ZREMRANGEBYRANK k n n
        ZREMRANGEBYSCORE k r r ; ZREMRANGEBYLEX none l l ; ZSCAN k 0 MATCH p COUNT 1000
        ZUNION 2 k k WEIGHTS s s AGGREGATE o WITHSCORES ; ZUNIONSTORE k 3 k k k
        ZINTER 2 k k WEIGHTS s s AGGREGATE o WITHSCORES ; ZINTERSTORE k 2 k k AGGREGATE o
        ZDIFF 3 k k k WITHSCORES ; ZDIFFSTORE k 2 k k ; ZINTERCARD 2 k k LIMIT n
        GEOADD k c n n i ; GEOADD k s 100 i ; GEODIST k i i km
    """,
    "groups": """
        XADD k d f t ; XADD k 7-* f t ; XDEL k d ; XGROUP CREATE k g d MKSTREAM ENTRIESREAD n
        XGROUP CREATE k g $ ; XGROUP SETID k g d ENTRIESREAD n ; XGROUP DESTROY k g ; DEL k
        XGROUP CREATECONSUMER k g g ; XGROUP DELCONSUMER k g g ; XGROUP CREATE k g 0 MKSTREAM
        XCLAIM k g g 0 d d FORCE JUSTID ; XCLAIM k g g 0 d d FORCE RETRYCOUNT n TIME i LASTID d
        XAUTOCLAIM k g g 0 d COUNT n ; XAUTOCLAIM k g g 0 - JUSTID ; XPENDING k g
    """,
    "databases": """
        SET k t ; SET k t PXAT a ; RPUSH k t ; MOVE k 1 ; MOVE k 0 ; MOVE k n ; DBSIZE ; KEYS k
        MEMORY USAGE none SAMPLES n ; MEMORY USAGE none SAMPLES i SAMPLES n
        RESTORE k i t REPLACE ABSTTL IDLETIME n ; RESTORE k n t FREQ n
        RESTORE k 0 t FREQ i IDLETIME i
    """,
}


def mutated(templates: str, seed: str, count: int) -> Iterator[tuple[bytes, ...]]:
    rng = Random(seed)
    calls = [words.split() for line in templates.splitlines() for words in line.split(" ; ")]
    calls = [call for call in calls if call]
    options = sorted({word for call in calls for word in call[2:] if word.isupper()})
    for _ in range(count):
        words = [rng.choice(POOLS.get(word, [word])) for word in rng.choice(calls)]
        while len(words) > 2 and rng.random() < 0.35:
            at = rng.randrange(2, len(words))
            word = rng.choice(ODD if rng.random() < 0.6 or not options else options)
            words[at : at + 1] = rng.choice(
                [[], [word], [words[at], word], [words[at] + "\0x"], [words[at]] * 2]
            )
        if words[0] == "BITCOUNT" and len(words) == 3:  # only Valkey takes a start without an end
            words.append("-1")
        yield tuple(word.encode() for word in words)
