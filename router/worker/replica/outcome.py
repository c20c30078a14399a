"""Parses a shard's reply to SHARDIS.APPLY."""

from __future__ import annotations

from typing import NamedTuple

from protocol.replies import elements
from router.worker.transactions.merge import bulk
from router.worker.transactions.shard_client import ShardLost

Failures = list[tuple[bytes, bytes]]
"""The name and error of each command that failed."""


class Outcome(NamedTuple):
    exported: bytes
    """The concatenated raw replies of the commands that were marked with the annotation `#>`."""
    announcements: list[tuple[int, bytes]]
    """With ORDERED: (a command's position in the batch, commands that publish its events)."""
    failures: Failures


def outcome_of(reply: bytes) -> Outcome:
    """Parse a shard's reply to SHARDIS.APPLY, which runs a batch of the primary's commands.

    Raises ShardLost if the reply is not an array.
    """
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
