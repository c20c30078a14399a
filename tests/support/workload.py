"""Random writes of every command family, for tests that compare a replica with its primary."""

from __future__ import annotations

from tests.differential.grammar import Args, Draw
from tests.differential.machine import FAMILIES

DATA_FAMILIES = [family for family in FAMILIES if family.name not in ("connection", "server")]
LEFT_OUT = {b"CONFIG", b"DEBUG", b"CLIENT", b"MEMORY", b"WAIT", b"WAITAOF"}
LIBRARY = (
    b"#!lua name=lib%d\n"
    b"redis.register_function('f%d', function(k) return redis.call('INCRBY', k[1], %d) end)"
)
SCRIPTS = [
    b"redis.call('INCR', KEYS[1]) return redis.call('APPEND', KEYS[2], 1)",
    # An undeclared key on another shard rolls the first attempt back.
    b"local n = redis.call('GET', KEYS[1]) return redis.call('SET', ARGV[1], n or 0, 'PX', 3)",
    b"redis.call('SADD', 'drawn', 1, 2, 3) redis.call('SET', KEYS[1], redis.call('SPOP', 'drawn'))",
    b"redis.call('INCR', KEYS[1]) redis.call('SELECT', 1) redis.call('INCR', KEYS[2]) error('x')",
    b"redis.call('PUBLISH', 'news', 1) redis.call('SET', KEYS[1], redis.call('TIME')[2])",
]


def next_commands(draw: Draw) -> list[Args]:
    """Return a few random commands that leave no MULTI open and block for at most a millisecond."""
    if draw.chance(0.15):
        queued = [args for _ in range(draw.randint(1, 4)) for args in _idea(draw)]
        return [[b"MULTI"], *queued, [b"EXEC"]]
    return _idea(draw)


def _idea(draw: Draw) -> list[Args]:
    if draw.chance(0.25):
        return [_special(draw)]
    commands = draw.choice(DATA_FAMILIES).draw(draw)
    # Frequent flushes would hide a divergence.
    left_out = LEFT_OUT if draw.chance(0.1) else {*LEFT_OUT, b"FLUSHALL", b"FLUSHDB"}
    return [args for args in commands if args[0].upper() not in left_out]


def _special(draw: Draw) -> Args:
    """Return a command of a kind that the differential tests avoid, such as a short expiry.

    They avoid commands whose results depend on timing or randomness.
    """
    a, b, c = (b"n:%d" % draw.randrange(20) for _ in range(3))
    number = draw.randrange(3)
    return draw.choice(
        [
            [b"INCR", a],
            [b"INCR", b"total:%d" % draw.randrange(50)],
            [b"SET", a, b"5", b"PX", b"%d" % draw.randint(1, 5)],
            [b"PEXPIRE", draw.key(), b"%d" % draw.randint(1, 5)],
            [b"RENAME", a, b],
            [b"COPY", a, b, b"REPLACE"],
            [b"XADD", b"events", b"MAXLEN", b"~", b"20", b"*", b"f", a],
            [b"EVAL", draw.choice(SCRIPTS), b"2", a, b, c],
            [b"EVAL", draw.choice(SCRIPTS), b"2", a, b, c],
            [b"FUNCTION", b"LOAD", LIBRARY % (number, number, draw.randrange(9))],
            [b"FUNCTION", b"DELETE", b"lib%d" % number],
            [b"FCALL", b"f%d" % number, b"1", a],
            [b"PUBLISH", b"news", a],
            [b"SELECT", b"%d" % (number // 2)],
            [b"SWAPDB", b"0", b"1"] if draw.chance(0.2) else [b"MOVE", a, b"1"],
        ]
    )
