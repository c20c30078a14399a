"""Parses the options that create a Bloom filter, with RedisBloom's error messages."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from protocol.errors import CommandError, wrong_count
from protocol.numbers import parse_double, parse_int64

if TYPE_CHECKING:
    from shards.lane.context import Settings

CAPACITY_MAX: Final = 1 << 30
EXPANSION_MAX: Final = 32768
ERROR_RATE_CAP: Final = 0.25


@dataclass(slots=True)
class Options:
    """The parameters for creating a filter if its key does not exist."""

    capacity: int
    error: float
    expansion: int
    nonscaling: bool = False
    creates: bool = True

    @property
    def scales(self) -> bool:
        return not self.nonscaling and self.expansion > 0

    def as_arguments(self) -> list[bytes]:
        """Return these options as BF.INSERT arguments, for replicas and the AOF.

        Defaults are spelled out too, because a replica may be configured with different ones.
        """
        words = f"CAPACITY {self.capacity} ERROR {self.error!r} EXPANSION {self.expansion}"
        return words.encode().split() + [b"NONSCALING"] * self.nonscaling


def defaults(settings: Settings) -> Options:
    return Options(settings.bf_initial_size, settings.bf_error_rate, settings.bf_expansion_factor)


def _integer(text: bytes, low: int, high: int, invalid: bytes, name: bytes = b"") -> int:
    """Parse an integer from `low` to `high`, or raise CommandError with the message `invalid`.

    If `name` is given, an out-of-range value instead gets an error with that name and the range.
    """
    value = parse_int64(text)
    if value is not None and low <= value <= high:
        return value
    if value is None or not name:
        raise CommandError(invalid)
    raise CommandError(b"ERR %s must be in the range [%d, %d]" % (name, low, high))


def _error_rate(text: bytes, invalid: bytes, out_of_range: bytes) -> float:
    value = parse_double(text)
    if value is None:
        raise CommandError(invalid)
    if not 0 < value < 1:
        raise CommandError(out_of_range)
    return min(value, ERROR_RATE_CAP)


def parse_reserve(settings: Settings, args: list[bytes]) -> Options:
    """Parse the arguments of BF.RESERVE.

    Unknown arguments are ignored, because RedisBloom skips them and may replicate them.
    """
    if len(args) > 7:
        raise wrong_count(b"bf.reserve")
    out_of_range = b"ERR error rate must be in the range (0.000000, 1.000000)"
    options = defaults(settings)
    options.error = _error_rate(args[2], b"ERR bad error rate", out_of_range)
    options.capacity = _integer(args[3], 1, CAPACITY_MAX, b"ERR bad capacity", b"capacity")
    words = [argument.upper() for argument in args[4:]]
    options.nonscaling = b"NONSCALING" in words
    if b"EXPANSION" in words:
        rest = words[words.index(b"EXPANSION") + 1 :]
        if not rest:
            raise CommandError(b"ERR no expansion")
        if options.nonscaling and parse_int64(rest[0]):
            raise CommandError(b"Nonscaling filters cannot expand")
        options.expansion = _integer(rest[0], 0, EXPANSION_MAX, b"ERR bad expansion", b"expansion")
    return options


def parse_insert(settings: Settings, args: list[bytes]) -> tuple[Options, list[bytes]]:
    """Parse BF.INSERT's arguments into the options and the items.

    As in RedisBloom, an option's first letters identify it.
    """
    options = defaults(settings)
    rest = iter(args[2:])

    def value() -> bytes:
        found = next(rest, None)
        if found is None:
            raise wrong_count(b"bf.insert")
        return found

    while not (word := value().upper()).startswith(b"I"):
        if word.startswith(b"ER"):
            options.error = _error_rate(value(), b"Bad error rate", b"Bad error rate")
        elif word.startswith(b"E"):
            options.expansion = _integer(value(), 0, EXPANSION_MAX, b"Bad expansion")
        elif word.startswith(b"C"):
            options.capacity = _integer(value(), 1, CAPACITY_MAX, b"Bad capacity")
        elif word.startswith(b"NOC"):
            options.creates = False
        elif word.startswith(b"N"):
            options.nonscaling = True
        else:
            raise CommandError(b"Unknown argument received")
    return options, [value(), *rest]
