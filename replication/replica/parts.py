"""The SHARDIS.APPLY command, which runs a batch of replicated commands in a shard.

Also parses its reply.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from protocol.replies import elements
from router.worker.transactions.merge import bulk
from router.worker.transactions.shard_client import ShardLost

APPENDS: Final = -1
"""In place of a step's command ID: its arguments are a list of (ID, arguments) of appends."""
APPLY: Final = b"SHARDIS.APPLY"
ORDERED: Final = b"ORDERED"
"""The SHARDIS.APPLY option that returns keyspace events and messages instead of publishing them."""
APPLIED: Final = b"*3\r\n$0\r\n\r\n*0\r\n*0\r\n"
"""SHARDIS.APPLY's reply when there are no exports, announcements or failures."""

Failures = list[tuple[bytes, bytes]]
"""The name and error of each command that failed."""


class Outcome(NamedTuple):
    exported: bytes
    """Raw replies."""
    announcements: list[tuple[int, bytes]]
    """A place in the stream, and a part that publishes what happened there."""
    failures: Failures


def outcome_of(reply: bytes) -> Outcome:
    """Parse a reply to SHARDIS.APPLY. Raises ShardLost for any other reply."""
    if not reply.startswith(b"*"):
        raise ShardLost
    exported, announcements, failures = elements(reply) or []
    return Outcome(
        bulk(exported),
        [(int(place), text) for place, text in _pairs(announcements)],
        _pairs(failures),
    )


def strings(array: bytes) -> list[bytes]:
    return [bulk(element) for element in elements(array) or ()]


def _pairs(array: bytes) -> list[tuple[bytes, bytes]]:
    words = strings(array)
    return list(zip(words[::2], words[1::2], strict=True))
