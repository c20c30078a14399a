"""Defines the Python types for a time series' options and compaction rules.

It also has the error replies that several TS.* commands share.
"""

from __future__ import annotations

import struct
import sys
from typing import Final, NamedTuple

from protocol.errors import WRONG_TYPE as PLAIN_WRONG_TYPE
from protocol.errors import CommandError
from protocol.settings.timeseries import AGGREGATORS as AGGREGATORS

NO_KEY: Final = b"ERR TSDB: the key does not exist"
NOT_A_SERIES: Final = b"ERR TSDB: the key is not a TSDB key"
WRONG_TYPE: Final = b"ERR " + PLAIN_WRONG_TYPE

POLICIES: Final = (b"", b"block", b"last", b"first", b"min", b"max", b"sum")
"""The DUPLICATE_POLICY names, indexed by their numbers in RDB data."""

# The layouts of the C structs in series.pxd and aggregate.pxd. They also appear in the AOF.
HEADER: Final = struct.Struct("<II")
AGGREGATE: Final = struct.Struct("<ddQqqqqqII")
RULE: Final = struct.Struct(f"<qqq{AGGREGATE.size}sII")
NO_BUCKET: Final = -1


def error(message: bytes) -> CommandError:
    return CommandError(b"ERR TSDB: " + message)


def policy_in(word: bytes | None) -> int:
    """Return the index in POLICIES of the DUPLICATE_POLICY named `word`. Raises CommandError."""
    if word is None:
        raise error(b"Couldn't parse DUPLICATE_POLICY")
    if not word or word.lower() not in POLICIES:
        raise error(b"Unknown DUPLICATE_POLICY")
    return POLICIES.index(word.lower())


class Options(NamedTuple):
    retention: int
    chunk_size: int
    is_plain: bool
    policy: int
    ignored_interval: int
    ignored_change: float


class Rule(NamedTuple):
    destination: bytes
    duration: int
    alignment: int
    bucket: int
    state: bytes

    @classmethod
    def new(cls, destination: bytes, kind: int, duration: int, alignment: int) -> Rule:
        most = sys.float_info.max
        values = (-most, most) if AGGREGATORS[kind] in (b"min", b"max", b"range") else (0, 0)
        state = AGGREGATE.pack(*values, 0, 0, 0, 0, 0, 0, 0, kind)
        return cls(destination, duration, alignment, NO_BUCKET, state)

    @property
    def kind(self) -> int:
        return int(AGGREGATE.unpack(self.state)[-1])


class Links(NamedTuple):
    """A series' compaction links: the key of its source, and its rules with their destinations.

    A link is valid only while both series name each other, so DEL need not update the other series.
    """

    source: bytes | None = None
    rules: tuple[Rule, ...] = ()

    @classmethod
    def unpack(cls, data: bytes) -> Links:
        """Decode the bytes that `pack` returns. Raises ValueError if they are invalid."""
        if not data:
            return cls()
        try:
            source_bytes, count = HEADER.unpack_from(data)
            end = HEADER.size + count * RULE.size
            rules = tuple(
                Rule(data[at : at + size], duration, alignment, bucket, state)
                for duration, alignment, bucket, state, at, size in RULE.iter_unpack(
                    data[HEADER.size : end]
                )
            )
        except struct.error:
            raise ValueError("truncated links") from None
        for rule in rules:
            if rule.duration <= 0 or rule.alignment < 0 or not 0 < rule.kind < len(AGGREGATORS):
                raise ValueError("invalid rule")
        return cls(data[end : end + source_bytes - 1] if source_bytes else None, rules)

    def pack(self) -> bytes:
        if self.source is None and not self.rules:
            return b""
        source = self.source or b""
        parts = [HEADER.pack(0 if self.source is None else len(source) + 1, len(self.rules))]
        at = HEADER.size + len(self.rules) * RULE.size + len(source)
        for rule in self.rules:
            parts.append(RULE.pack(*rule[1:], at, len(rule.destination)))
            at += len(rule.destination)
        return b"".join([*parts, source, *self.destinations])

    @property
    def destinations(self) -> list[bytes]:
        return [rule.destination for rule in self.rules]

    @property
    def peers(self) -> list[bytes]:
        return self.destinations if self.source is None else [self.source, *self.destinations]
