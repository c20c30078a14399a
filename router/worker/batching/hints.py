"""Remembers how earlier cross-shard requests fared, to decide how to batch similar ones.

A wrong hint only costs time.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

REMEMBERED_MAX: Final = 10_000
BACKOFF_RUNS: Final = 31
CONTENDED_BATCHES: Final = 64
CONTENDED_BYTES_MAX: Final = 512  # limit on the contended key names kept for one script


def remember[V](notes: OrderedDict[int, V], name: bytes, value: V) -> None:
    """Store `value` under the hash of `name`, evicting the oldest entry beyond REMEMBERED_MAX."""
    notes[hash(name)] = value
    notes.move_to_end(hash(name))
    if len(notes) > REMEMBERED_MAX:
        notes.popitem(last=False)


def count_down(runs: OrderedDict[int, int], name: bytes) -> bool:
    left = runs.pop(hash(name), 0)
    if left > 1:
        runs[hash(name)] = left - 1
    return left > 0


class Hints:
    """Remembers the outcomes of recent cross-shard requests, to decide how to batch similar ones.

    Requests are similar if they run the same script, or otherwise have the same first key. For
    example, if a request could not be batched, the next few similar ones skip batching.
    """

    def __init__(self) -> None:
        # The tables are keyed by the hash of the script or first key.
        self.backoff: OrderedDict[int, int] = OrderedDict()  # requests left that skip batching
        # The same for scripts, but only when they would be alone in their batch.
        self.costly: OrderedDict[int, int] = OrderedDict()
        self.ready: OrderedDict[int, None] = OrderedDict()  # blocking commands that found data
        self.streak = 0  # consecutive blocking commands that found data, on any keys
        # By script: the keys to lock up front, and for how many more batches.
        self.contended: OrderedDict[int, tuple[set[bytes], int]] = OrderedDict()
        self.last_home = -1  # the shard that was last chosen to execute a batch

    def found_data(self, first_key: bytes) -> None:
        """Record that a blocking command, such as BLPOP, found data without having to block.

        The next one with the same first key probably will not block either.
        """
        remember(self.ready, first_key, None)
        self.streak += 1

    def back_off(self, name: bytes) -> None:
        """Record that a request could not be batched, so that similar ones skip batching.

        This applies to the next BACKOFF_RUNS requests with the same `name` (script or first key).
        """
        remember(self.backoff, name, BACKOFF_RUNS)
        self.ready.pop(hash(name), None)
        self.streak = 0

    def skips(self, name: bytes) -> bool:
        """Return whether a request should skip batching, because that failed for a similar one.

        `name` is the request's script or first key. After a `back_off(name)`, the next BACKOFF_RUNS
        calls return True.
        """
        return count_down(self.backoff, name)

    def found_costly(self, script: bytes) -> None:
        """Record that one call of `script` needed too much data copied between shards.

        Its next BACKOFF_RUNS calls may then run in the worker, which avoids the copying. This does
        not apply to concurrent calls, which can share the copies.
        """
        remember(self.costly, script, BACKOFF_RUNS)

    def is_costly(self, script: bytes) -> bool:
        return count_down(self.costly, script)

    def found_contended(self, script: bytes, keys: set[bytes]) -> None:
        """Remember keys that later batches should lock up front when they run `script`.

        The script uses these keys without declaring them in KEYS, and locking them in mid-run has
        failed repeatedly.
        """
        keys = keys | self.contended.get(hash(script), (set(), 0))[0]
        if sum(map(len, keys)) <= CONTENDED_BYTES_MAX:
            remember(self.contended, script, (keys, CONTENDED_BATCHES))

    def take_contended(self, script: bytes) -> set[bytes]:
        """Return the keys to lock before running `script`, in addition to those in its KEYS.

        Earlier runs accessed these keys without declaring them, and kept finding them locked. The
        keys are forgotten after CONTENDED_BATCHES calls of this method.
        """
        keys, left = self.contended.pop(hash(script), (set(), 0))
        if left > 1:
            self.contended[hash(script)] = keys, left - 1
        return keys
