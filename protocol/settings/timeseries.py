"""Parses ts-compaction-policy, both for the router to validate and for the shards to apply."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

AGGREGATORS: Final = (
    *(b"", b"min", b"max", b"sum", b"avg", b"count", b"first", b"last", b"range"),
    *(b"std.p", b"std.s", b"var.p", b"var.s", b"twa", b"countnan", b"countall"),
)
"""The aggregator names, indexed by their numbers in RDB data."""
UNITS_MS: Final = {"m": 1, "s": 1000, "M": 60_000, "h": 3_600_000, "d": 86_400_000}
DURATION: Final = re.compile(r"([0-9]{1,18})([msMhd])")
MILLISECONDS_MAX: Final = (1 << 63) - 1
COMPACTION: Final = b"SHARDIS.COMPACTION"
"""The first option of a replicated write that creates a series. Other servers ignore it.

Its value is the primary's ts-compaction-policy, followed by the destinations' options, as one word.
"""


class DefaultRule(NamedTuple):
    kind: int
    duration: int
    retention: int
    alignment: int = 0

    def destination(self, key: bytes) -> bytes:
        name = b"%b_%b_%d" % (key, AGGREGATORS[self.kind].upper(), self.duration)
        return name + b"_%d" % self.alignment if self.alignment else name


def _milliseconds(text: str) -> int:
    found = DURATION.fullmatch("0m" if text == "0" else text)
    if found is None or (value := int(found[1]) * UNITS_MS[found[2]]) > MILLISECONDS_MAX:
        raise ValueError(f"'{text}' is not a number followed by m, s, M, h or d")
    return value


def default_rules(policy: str) -> list[DefaultRule]:
    """Parse a ts-compaction-policy value into the compaction rules for new time series.

    Each rule is aggregator:bucket:retention[:alignment], as in `avg:1M:30d;max:1h:0d:5M`. Raises
    ValueError.
    """
    rules = []
    for text in filter(None, policy.split(";")):
        name, *times = text.split(":")
        kind = name.lower().encode(errors="replace")
        if not kind or kind not in AGGREGATORS or len(times) not in (2, 3):
            raise ValueError(f"'{text}' is not aggregator:bucket:retention[:alignment]")
        rules.append(DefaultRule(AGGREGATORS.index(kind), *map(_milliseconds, times)))
        if rules[-1].duration == 0:
            raise ValueError(f"the bucket of '{text}' is empty")
    return rules


def stated_compaction(args: list[bytes]) -> tuple[str, list[bytes]] | None:
    """Return the policy and the destinations' options that a replicated write states, if any."""
    for at in 4, 5:  # after the sample of TS.ADD, or of TS.INCRBY
        if len(args) > at + 1 and args[at] == COMPACTION:
            policy, *options = args[at + 1].split(b" ")
            return policy.decode(errors="replace"), options
    return None
