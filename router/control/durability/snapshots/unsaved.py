"""Counts the changes since the last snapshot, across shard restarts and removals."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor


class UnsavedChanges:
    """Counts unsaved changes: each shard's change counter minus its value at the last snapshot."""

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._saved: dict[int, tuple[int, int]] = {}  # shard -> (epoch, counter at last save)
        self._of_removed = 0

    def of(self, shard: Child, counter: int) -> int:
        """Return a shard's number of unsaved changes, given its current change counter."""
        epoch, saved = self._saved.get(shard.index, (0, 0))
        return counter - (saved if epoch == shard.epoch else 0)

    def now(self) -> int:
        """Return the number of unsaved changes in all shards, read from shared memory."""
        return self._total([self._counter(shard) for shard in self._supervisor.shards])

    def from_stats(self, stats: Sequence[Any]) -> int:
        """Return the number of unsaved changes in all shards, using the counters in `stats`.

        `stats` has one entry per shard, which is None if the shard is down.
        """
        return self._total([shard.get("changes", 0) if shard else 0 for shard in stats])

    def reset(self, saved: dict[int, tuple[int, int]]) -> None:
        """Restart the count of unsaved changes after a snapshot.

        `saved` maps each shard's index to its (restart count, change counter) when the snapshot
        began.
        """
        self._saved = saved
        self._of_removed = 0

    def reset_shard(self, shard: Child, counter: int) -> None:
        """Record that `shard` has been saved up to the value `counter` of its change counter.

        Only later changes count as unsaved.
        """
        self._saved[shard.index] = shard.epoch, counter

    def take_over(self, shard: Child, unsaved: int) -> None:
        """Carry a shard's number of unsaved changes, `unsaved`, over to its new process."""
        self.reset_shard(shard, -unsaved)

    def forget(self, shard: Child) -> None:
        """Stop tracking a removed shard, but keep its unsaved changes in the total.

        Its keys are now in other shards.
        """
        self._of_removed += self.of(shard, self._counter(shard))
        self._saved.pop(shard.index, None)

    def _counter(self, shard: Child) -> int:
        return self._supervisor.plan.page.shard(shard.index, "changes")

    def _total(self, counters: Sequence[int]) -> int:
        return max(
            self._of_removed + sum(map(self.of, self._supervisor.shards, counters, strict=False)), 0
        )
