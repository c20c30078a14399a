"""Parses the options that create a cuckoo filter, with RedisBloom's error messages."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from protocol.errors import CommandError, wrong_count
from shards.arguments.options import int64

if TYPE_CHECKING:
    from shards.lane.context import Settings

CAPACITY_MAX: Final = 1 << 30
RANGES: Final = {b"MAXITERATIONS": (1, 65535), b"BUCKETSIZE": (1, 255), b"EXPANSION": (0, 32768)}


class Options(NamedTuple):
    """The capacity, MAXITERATIONS, BUCKETSIZE and EXPANSION of a new cuckoo filter.

    The fields after `capacity` must be in the same order as the keys of RANGES.
    """

    capacity: int
    kicks_max: int
    bucket_size: int
    expansion: int

    @property
    def buckets(self) -> int:
        return _power_of_two(self.capacity // self.bucket_size)

    @property
    def growth(self) -> int:
        return self.expansion and _power_of_two(self.expansion)

    def as_command(self, key: bytes) -> list[bytes]:
        """Build a CF.RESERVE with explicit options, which does not depend on the configuration."""
        words = [b"CF.RESERVE", key, b"%d" % self.capacity]
        for name, value in zip(RANGES, self[1:], strict=True):
            words += name, b"%d" % value
        return words


def _power_of_two(least: int) -> int:
    return 1 << (least - 1).bit_length()


def defaults(settings: Settings, capacity: int = 0) -> Options:
    return Options(
        max(capacity or settings.cf_initial_size, 2 * settings.cf_bucket_size),
        settings.cf_max_iterations,
        settings.cf_bucket_size,
        settings.cf_expansion_factor,
    )


def parse_reserve(settings: Settings, args: list[bytes]) -> Options:
    """Parse the arguments of CF.RESERVE.

    Unknown arguments are ignored, as in RedisBloom. A RedisBloom primary passes them on to its
    replicas, so rejecting them would break replication.
    """
    if len(args) % 2 == 0:
        raise wrong_count(b"cf.reserve")
    capacity = int64(args[2], b"Bad capacity")
    words = [*map(bytes.upper, args[3:]), b""]
    values = dict(zip(RANGES, defaults(settings)[1:], strict=True))
    for name, (low, high) in RANGES.items():
        if name in words:
            values[name] = int64(words[words.index(name) + 1], b"Couldn't parse " + name)
            if not low <= values[name] <= high:
                raise CommandError(b"%b: value must be in the range [%d, %d]" % (name, low, high))
    options = Options(capacity, *values.values())
    if not 2 * options.bucket_size <= capacity <= CAPACITY_MAX:
        raise CommandError(b"Capacity must be in the range [2 * BUCKETSIZE, %d]" % CAPACITY_MAX)
    return options
