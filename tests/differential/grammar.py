"""Building blocks for generating random commands to send to both shardis and Redis.

1. Each module in families/ registers generator functions in a `Family`, such as the list commands.
2. A generator returns one command, or a few that belong together. It picks their arguments with
   `Draw`, from pools so small that commands often share keys.
3. `finish` corrupts about one command in sixteen, by dropping, adding or replacing an argument.

No reply may depend on timing. So TTLs are long, and a key that is given a past expiry time is
looked up immediately, which deletes it on both servers.
"""

from __future__ import annotations

import random
import re
from collections.abc import Callable
from dataclasses import dataclass, field

Args = list[bytes]
Generator = Callable[["Draw"], list[Args]]

# The keys are spread over the slots, so that multi-key commands cross shards. TAGGED_KEYS share one
# slot.
PLAIN_KEYS = [b"a", b"b", b"c", b"k1", b"k2", b"key:3"]
TAGGED_KEYS = [b"{x}1", b"{x}2", b"{x}3", b"x", b"a{x}b{y}"]
ODD_KEYS = [b"", b"{}", b"{}a", b"{", b"\x00\xff\r\n", b"with space", b"k" * 120, b"*", b"[a]"]
MIXED_KEYS = [b"m1", b"m2", b"m3", b"m4", b"m5", b"m6"]  # of any type
INTEGERS = [
    *(b"0", b"1", b"-1", b"2", b"5", b"10", b"-5", b"100", b"9999", b"10000", b"2147483647"),
    *(b"2147483648", b"4294967296", b"9223372036854775807", b"-9223372036854775808"),
    *(b"9223372036854775806", b"-9223372036854775807"),
]
BAD_INTEGERS = [
    *(b"", b"abc", b"1.5", b" 1", b"1 ", b"+1", b"-0", b"01", b"9223372036854775808", b"0x10"),
    *(b"-9223372036854775809", b"1e3", b"\x001", b"18446744073709551616"),
]
FLOATS = [
    *(b"1.5", b"-1.5", b"0.1", b"3.0e3", b"5e-5", b"1e17", b"-0", b"0", b"1234567890.125", b".5"),
    *(b"1e300", b"3.14159265358979323846", b"-7.", b"1e-10", b"0.30000000000000004"),
]
BAD_FLOATS = [b"", b"abc", b"inf", b"-inf", b"nan", b" 1.5", b"1.5 ", b"1e5000", b"1,5", b"1.5x"]
VALUES = [b"", b"v", b"hello", b"Hello World", b"ohmytext", b"mynewtext", b"\x00\x01\xff", b"\r\n"]
WORDS = [
    *(b"NX", b"XX", b"GT", b"LT", b"GET", b"EX", b"PX", b"EXAT", b"PXAT", b"KEEPTTL", b"PERSIST"),
    *(b"MATCH", b"COUNT", b"TYPE", b"REPLACE", b"DB", b"LEN", b"IDX", b"SYNC", b"ASYNC", b"foo"),
]
# Unix times in 2100 or later, in seconds.
FUTURE_SECONDS = [b"4102444800", b"4102444801", b"5000000000", b"33177117420"]
PAST_SECONDS = [b"1", b"1000", b"1500000000"]
FAR_SECONDS = [b"100000", b"100001", b"5000000"]
# Timeouts for blocking commands, in seconds: very short, or invalid.
TIMEOUTS = [b"0.001"] * 12 + [
    *(b"-1", b"abc", b"", b"inf", b"-inf", b"nan", b"1e5000", b"1e20", b"-0.5", b" 1", b"1x"),
    *(b"9223372036854775807", b"9223372036854776", b"-1e30", b"1e-5000"),
]
# The index of each blocking command's timeout argument.
TIMEOUT_AT = {
    b"BLPOP": -1,
    b"BRPOP": -1,
    b"BLMOVE": 5,
    b"BRPOPLPUSH": 3,
    b"BLMPOP": 1,
    b"BZPOPMIN": -1,
    b"BZPOPMAX": -1,
    b"BZMPOP": 1,
}
MISTAKE_CHANCE = 1 / 16
INLINE_SAFE = re.compile(rb"[A-Za-z0-9_{}:.\-]+")


class Exact(list[bytes]):
    """A command's args, exempt from the random mistakes that `finish` adds to other commands.

    Use it when later replies depend on the command having run as written.
    """


@dataclass(frozen=True, slots=True)
class Command:
    """A generated command. It is sent as a RESP array, or as a line of text if `inline` is set."""

    args: tuple[bytes, ...]
    inline: bool = False
    family: str = field(default="", compare=False)

    @property
    def name(self) -> bytes:
        return self.args[0].upper() if self.args else b""

    def encoded(self) -> bytes:
        if self.inline:
            return b" ".join(self.args) + b"\r\n"
        parts = [b"*%d\r\n" % len(self.args)]
        parts += [b"$%d\r\n%s\r\n" % (len(arg), arg) for arg in self.args]
        return b"".join(parts)


class Draw(random.Random):
    """A seeded RNG with methods that draw keys, values and other args."""

    def chance(self, probability: float) -> bool:
        return self.random() < probability

    def key(self) -> bytes:
        kind = self.random()
        if kind < 0.5:
            return self.choice(PLAIN_KEYS)
        if kind < 0.55:
            return self.choice(MIXED_KEYS)
        return self.choice(TAGGED_KEYS if kind < 0.85 else ODD_KEYS)

    def keys(self, most: int = 5) -> Args:
        """Draw up to `most` keys, sometimes all in one slot. Duplicates are deliberate."""
        count = self.randint(1, most)
        if self.chance(0.3):
            return [self.choice(TAGGED_KEYS) for _ in range(count)]
        return [self.key() for _ in range(count)]

    def value(self) -> bytes:
        kind = self.random()
        if kind < 0.35:
            return self.choice(VALUES)
        if kind < 0.65:
            return self.choice(INTEGERS)
        if kind < 0.75:
            return self.choice(FLOATS)
        if kind < 0.80:
            return self.choice(BAD_INTEGERS)
        if kind < 0.97:
            return self.randbytes(self.choice([1, 12, 43, 44, 45, 60]))
        # Values of about 64 KiB or more take a different code path in the server.
        return bytes([self.randrange(256)]) * self.choice([700, 5000, 32768, 65535, 65536, 70001])

    def integer(self) -> bytes:
        return self.choice(INTEGERS) if self.chance(0.85) else self.choice(BAD_INTEGERS)

    def small(self) -> bytes:
        """Draw an index or count, usually a small one."""
        if self.chance(0.85):
            return b"%d" % self.randint(-8, 12)
        return self.integer()

    def float(self) -> bytes:
        return self.choice(FLOATS) if self.chance(0.85) else self.choice(BAD_FLOATS)

    def database(self) -> bytes:
        if self.chance(0.8):
            return self.choice([b"0", b"0", b"0", b"1"])
        return self.choice([b"2", b"15", b"16", b"-1", b"abc", b"", b"99999999999", b"+1", b"01"])

    def expiry(self, *, milliseconds: bool, absolute: bool) -> bytes:
        """Draw an expiry time. One in five is invalid or extreme."""
        if self.chance(0.2):
            return self.choice(
                [
                    *(
                        b"0",
                        b"-1",
                        b"abc",
                        b"",
                        b"1.5",
                        b"9223372036854775807",
                        b"10000000000000000",
                    ),
                    *(b"-9223372036854775808", b"9223372036854775", b"9223372036854776"),
                ]
            )
        if absolute:
            seconds = self.choice(PAST_SECONDS if self.chance(0.1) else FUTURE_SECONDS)
        else:
            seconds = self.choice(FAR_SECONDS)
        return seconds + b"000" if milliseconds else seconds

    def expiry_option(self) -> Args:
        word = self.choice([b"EX", b"PX", b"EXAT", b"PXAT"])
        when = self.expiry(milliseconds=word[:1] == b"P", absolute=word.endswith(b"AT"))
        return [word, when] if self.chance(0.97) else [word]

    def cased(self, word: bytes) -> bytes:
        """Return the uppercase `word` unchanged, in lowercase, or in mixed case."""
        kind = self.random()
        if kind < 0.6:
            return word
        if kind < 0.8:
            return word.lower()
        return bytes(
            byte ^ 0x20 if chr(byte).isalpha() and self.chance(0.5) else byte for byte in word
        )

    def spoil(self, args: Args) -> Args:
        """Return a copy of `args` with a mistake: too few, too many, or wrong arguments."""
        spoilt = list(args)
        kind = self.randrange(5)
        at = self.randrange(1, len(spoilt) + 1)
        if kind == 0 and len(spoilt) > 1:
            del spoilt[self.randrange(1, len(spoilt)) :]
        elif kind == 1 and at < len(spoilt):
            del spoilt[at]
        elif kind == 2:
            spoilt.insert(at, self.choice(WORDS))
        elif kind == 3 and at < len(spoilt):
            spoilt[at] = self.choice([*INTEGERS, *BAD_INTEGERS, *WORDS])
        else:
            spoilt.append(self.value())
        return spoilt


@dataclass
class Family:
    """A group of functions that generate related random commands, such as list commands.

    `draw` picks one of the functions by its weight, and returns the commands that it generates.
    """

    name: str
    weight: float
    generators: list[tuple[Generator, float]] = field(default_factory=list)

    def command(self, weight: float = 1.0) -> Callable[[Generator], Generator]:
        """Return a decorator that adds a function to this family's random command generators.

        `weight` is how likely the function is to be picked, relative to the others.
        """

        def declare(generator: Generator) -> Generator:
            self.generators.append((generator, weight))
            return generator

        return declare

    def draw(self, draw: Draw) -> list[Args]:
        generators = [generator for generator, _ in self.generators]
        weights = [weight for _, weight in self.generators]
        return draw.choices(generators, weights)[0](draw)


def is_beyond_int(argument: bytes) -> bool:
    """Return whether `argument` is an integer that does not fit in a C int.

    Redis 7.2 truncates such an LSET index to 32 bits, and overwrites the wrong element.
    """
    return re.fullmatch(rb"-?\d{10,19}", argument) is not None and not (
        -(1 << 31) <= int(argument) < 1 << 31
    )


def is_unfit(args: tuple[bytes, ...]) -> bool:
    """Return whether a random command is unsuitable for comparing shardis with Redis.

    That is so if its result depends on timing, chance or a Redis quirk, or if it could stall a
    server or exhaust its memory. For example, `EXPIRE key 1` is unsuitable.
    """
    name = args[0].upper()
    upper = [arg.upper() for arg in args]
    if name in (b"SPOP", b"SRANDMEMBER") and len(args) > 1:
        return _is_unfit_chance(name, args)
    if name == b"XAUTOCLAIM" and b"COUNT" in upper and any(len(arg) > 9 for arg in args[7:]):
        return True  # Redis tries to allocate memory for that many entries
    if name == b"DEBUG" and len(args) > 2 and upper[1] == b"SLEEP":
        return args[2] not in (b"0", b"0.0", b"0.001")
    if name in (b"CLIENT", b"CONFIG", b"HELLO") and any(b"\0" in arg for arg in args):
        return True  # Redis 7.2 accepts a NUL in a client name, and cuts a CONFIG name at it
    if upper == [b"CLIENT", b"LIST"]:
        return True
    if upper[:2] == [b"CLIENT", b"PAUSE"] and any(
        re.fullmatch(rb"[1-9]\d*", arg) for arg in args[2:]
    ):
        return True
    if name in TIMEOUT_AT and -len(args) <= TIMEOUT_AT[name] < len(args):
        return args[TIMEOUT_AT[name]] not in TIMEOUTS
    if name == b"MOVE" and len(args) > 3:
        return True  # it may have REPLACE, so MULTI queues it
    if name == b"LSET" and len(args) > 2 and is_beyond_int(args[2]):
        return True
    if name in (b"EXPIRE", b"PEXPIRE") and len(args) > 2 and {b"GT", b"LT"} & set(upper[3:]):
        seconds = args[2].removesuffix(b"000") if name == b"PEXPIRE" else args[2]
        if args[2] in FAR_SECONDS or seconds in FAR_SECONDS:
            return True  # the key may have nearly the same TTL, so timing would decide
    if name in (b"SORT", b"SORT_RO") and _keeps_order(upper):
        return True
    if name == b"HRANDFIELD" and len(args) > 2 and re.fullmatch(rb"-\d{4,}", args[2]):
        return True  # the reply could exhaust memory
    limits: list[tuple[int, int]] = []  # (index of the TTL argument, smallest TTL allowed)
    if name in (b"PSETEX", b"PEXPIRE"):
        limits.append((2, 30_000))
    elif name in (b"SETEX", b"EXPIRE"):
        limits.append((2, 30))
    limits += [(at + 1, 30_000) for at, word in enumerate(upper) if word == b"PX"]
    limits += [(at + 1, 30) for at, word in enumerate(upper) if word == b"EX"]
    for at, near in limits:
        if at < len(args) and re.fullmatch(rb"\d{1,18}", args[at]) and 0 < int(args[at]) < near:
            return True
    return False


def _keeps_order(words: list[bytes]) -> bool:
    """Return whether SORT has a BY pattern without `*`, and so may reply in hash table order."""
    patterns = [words[at + 1] for at, word in enumerate(words[:-1]) if word == b"BY"]
    return any(b"*" not in pattern for pattern in patterns)


def _is_unfit_chance(name: bytes, args: tuple[bytes, ...]) -> bool:
    """Return whether SRANDMEMBER asks for a huge reply, or SPOP would pop only some members."""
    if name == b"SRANDMEMBER":
        return len(args) > 2 and re.fullmatch(rb"-\d{4,}", args[2]) is not None
    if args[1].startswith(b"pop:"):  # the members of these keys are never compared
        return False
    counted = len(args) == 3 and re.fullmatch(rb"\d{1,19}", args[2]) is not None
    return len(args) == 2 or (counted and 0 < int(args[2]) < 100_000)


def _without_invalid_range(args: Args) -> Args:
    """Strip an invalid range from a BITCOUNT or BITPOS. Return other commands unchanged.

    Redis 7.4 changed the errors for invalid ranges, so test_versions.py compares them separately.
    """
    at = {b"BITCOUNT": 2, b"BITPOS": 3}.get(args[0].upper())
    if at is None or len(args) <= at:
        return args
    is_valid = (
        len(args) > 3
        and [arg.upper() for arg in args[at + 2 :]] in ([], [b"BIT"], [b"BYTE"])
        and all(
            re.fullmatch(rb"0|-?[1-9]\d{0,18}", arg) and -(2**63) <= int(arg) < 2**63
            for arg in args[at : at + 2]
        )
    )
    return args if is_valid else args[:at]


def _without_disputed_number(args: Args) -> Args:
    """Return `args`, replacing any number that Redis 7.2 and 7.4 treat differently with "x".

    This affects some SCAN cursors and one LREM count. Both versions reject "x". test_versions.py
    covers the replaced values.
    """
    name = args[0].upper()
    at = {b"SCAN": 1, b"HSCAN": 2, b"SSCAN": 2, b"ZSCAN": 2, b"LREM": 2}.get(name, len(args))
    disputed = rb"-9223372036854775808" if name == b"LREM" else rb"$|[-\s\0]"
    if at < len(args) and re.match(disputed, args[at]):
        return [*args[:at], b"x", *args[at + 1 :]]
    return args


def finish(draw: Draw, args: Args, family: str = "") -> Command:
    """Build a `Command` from args, randomly adding mistakes, changing case or making it inline."""
    if draw.chance(MISTAKE_CHANCE) and not isinstance(args, Exact):
        spoilt = draw.spoil(args)
        if not is_unfit(tuple(spoilt)):
            args = spoilt
    args = [draw.cased(args[0]), *_without_disputed_number(_without_invalid_range(args))[1:]]
    # Whether a long inline command is a protocol error depends on how it is split into reads.
    short = sum(map(len, args)) < 1000
    inline = short and draw.chance(0.03) and all(map(INLINE_SAFE.fullmatch, args))
    return Command(tuple(args), inline, family)
