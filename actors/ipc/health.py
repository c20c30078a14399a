"""Detects when a stuck or dead process makes the whole server unhealthy.

A server that uses replication is unhealthy while:

- the router, the replication process or a shard has shown no activity for a grace period,
- a shard keeps failing to load its data, or
- a worker is stuck and has not been replaced in time.

To let another server take over, it then fails PING and writes, stops acknowledging its primary's
stream, and goes silent on the cluster bus.

Without replication, no other server can take over. The working shards keep serving, and writes to
the others wait. Only a hung disk makes such a server unhealthy, which fails PING and shows in the
health reports.

Every process runs the check on its own timer and stores the result in shared memory. The check
therefore keeps working whichever process is stuck.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from actors.ipc.confirmations import Confirmations
from actors.ipc.vitals import (
    BEAT_MS,
    FIRST_SHARD,
    PROCESSES,
    REPLICATOR,
    ROUTER,
    Vitals,
    name_of,
    shared_words,
)
from actors.system.ticks import until_tick

RECOVERY_MS: Final = BEAT_MS
"""How long a fault outlasts its cause, so that a resumed process refuses its queued writes."""
LOOK_MS_MIN: Final = 100
"""The minimum interval between evaluations across all processes, which bounds their total cost."""
SENTINEL_ABSENCE_MS: Final = 60_000
"""Sentinels reconnect to a server that stalls, so they count as present for this much longer."""
CULPRIT_BITS: Final = 16
CULPRIT_MASK: Final = (1 << CULPRIT_BITS) - 1

_GRACE_MS, _SHARDS, _LOOKED_AT, _FAULT_SEEN_AT, _GOOD_REPLICAS, _WORKER = range(6)
_REPLICATED, _CONTESTED, _SENTINEL_SEEN_AT, _HEARD_REPLICAS, _FIELDS = range(6, 11)


class Health:
    """Tracks whether the server as a whole is healthy, in memory that all its processes share.

    Create it before the first fork.
    """

    def __init__(self, vitals: Vitals | None = None) -> None:
        self.vitals = vitals or Vitals()
        # High bits: the fault count. Low bits: 1 + the process causing the current fault, or 0.
        self.state = shared_words(1)
        self._fields = shared_words(_FIELDS)
        self._failing_since = shared_words(PROCESSES)
        self.confirmations = Confirmations()

    @property
    def culprit(self) -> int | None:
        """The process that makes the server unhealthy, or None if the server is healthy.

        The value is a process number as defined in actors/ipc/vitals.py, not a PID.
        """
        culprit = self.state[0] & CULPRIT_MASK
        return culprit - 1 if culprit else None

    @property
    def fault(self) -> str:
        """Why the server is unhealthy, such as "Shard 1 is down", or "" if it is healthy."""
        culprit = self.culprit
        if culprit is None:
            return ""
        is_down = self._failing_since[culprit] or not self.vitals.is_running(culprit)
        cause = "waiting for the disk" if self.vitals.waits_for_disk(culprit) else "not responding"
        return f"{name_of(culprit).capitalize()} is {'down' if is_down else cause}"

    @property
    def faults(self) -> int:
        """How many times the server has given up on its writes in flight.

        That happens when a replicated server becomes unhealthy, and in `abandon_writes`. When the
        count rises, each process disconnects the clients whose writes are in flight.
        """
        return self.state[0] >> CULPRIT_BITS

    @property
    def is_replicated(self) -> bool:
        return bool(self._fields[_REPLICATED])

    # State published by the router and the replicator

    def configure(self, grace_ms: int, shards: int, *, is_replicated: bool = True) -> None:
        """Set up the health check for a server with `shards` shards.

        A process counts as stuck after `grace_ms` without activity; 0 turns the check off. If
        `is_replicated` is false, only a process that is stuck on disk I/O counts.
        """
        fields, wanted = self._fields, (grace_ms, shards, int(is_replicated))
        if wanted != (fields[_GRACE_MS], fields[_SHARDS], fields[_REPLICATED]):
            fields[_GRACE_MS], fields[_SHARDS], fields[_REPLICATED] = wanted
            self._evaluate()

    def set_failing(self, process: int, is_failing: bool) -> None:
        """Record whether the shard with process number `process` is failing to load its data.

        If it keeps failing for longer than the grace period, it counts as down.
        """
        # Heartbeats would not reveal a crash loop, because they resume with each restart.
        since = self._failing_since[process] or self.vitals.clock()
        self._failing_since[process] = since if is_failing else 0

    def set_stuck_worker(self, process: int | None) -> None:
        """Report a hung worker that was not replaced in time, which makes the server unhealthy.

        `process` is the worker's process number, or None if there is no longer such a worker.
        """
        self._fields[_WORKER] = 0 if process is None else process + 1

    def abandon_writes(self) -> None:
        """Tell all processes to disconnect the clients that have a write in flight.

        The same happens automatically when a replicated server becomes unhealthy.
        """
        self.state[0] += 1 << CULPRIT_BITS

    def set_contested(self, is_contested: bool) -> None:
        """Record whether a failover may be replacing this primary.

        While that is so, no replica counts towards min-replicas-to-write.
        """
        self._fields[_CONTESTED] = is_contested

    def note_sentinel(self) -> None:
        self._fields[_SENTINEL_SEEN_AT] = self.vitals.clock()

    def has_sentinels(self) -> bool:
        """Return whether a sentinel has recently been connected, and so could start a failover."""
        seen_at = self._fields[_SENTINEL_SEEN_AT]
        return bool(seen_at) and self.vitals.clock() - seen_at < SENTINEL_ABSENCE_MS

    def set_good_replicas(self, count: int, heard: int = 0) -> None:
        """`heard` also counts the replicas that answer, but are behind."""
        self._fields[_HEARD_REPLICAS], self._fields[_GOOD_REPLICAS] = max(heard, count), count

    def good_replicas(self, lag_ms_max: int) -> int:
        """Return the number of replicas that count for min-replicas-to-write.

        Return 0 if a failover may be in progress, or if the replicator's last heartbeat is older
        than `lag_ms_max`.
        """
        return self._replicas(_GOOD_REPLICAS, lag_ms_max)

    def heard_replicas(self, lag_ms_max: int) -> int:
        """Like `good_replicas`, but with those that still follow this server and are behind."""
        return self._replicas(_HEARD_REPLICAS, lag_ms_max)

    def _replicas(self, field: int, lag_ms_max: int) -> int:
        is_current = self.vitals.silent_ms(REPLICATOR) <= lag_ms_max
        return self._fields[field] if is_current and not self._fields[_CONTESTED] else 0

    # Evaluation

    def keep_beating(
        self,
        process: int,
        loop: asyncio.AbstractEventLoop,
        after: Callable[[], None],
        needs_disk: Callable[[], bool] = bool,  # by default, always False
    ) -> None:
        """Record a heartbeat, check the server's health and call `after`; repeat every BEAT_MS.

        `process` is the caller's index in the heartbeat table. `needs_disk` returns whether
        requests are waiting for the caller's disk I/O.
        """
        pause = until_tick(loop, BEAT_MS / 1000)
        loop.call_later(pause, self.keep_beating, process, loop, after, needs_disk)
        self.vitals.beat(process, needs_disk=needs_disk())
        self.look()
        after()

    def look(self) -> None:
        """Re-evaluate the server's health, unless any process did so within LOOK_MS_MIN.

        O(shards)
        """
        now = self.vitals.clock()
        if self._fields[_GRACE_MS] and now - self._fields[_LOOKED_AT] >= LOOK_MS_MIN:
            self._fields[_LOOKED_AT] = now
            self._evaluate()

    def _evaluate(self) -> None:
        before, grace_ms, now = self.state[0], self._fields[_GRACE_MS], self.vitals.clock()
        faults, had_fault = before >> CULPRIT_BITS, bool(before & CULPRIT_MASK)
        culprit = self._find_culprit(grace_ms) if grace_ms else None
        if culprit is not None:
            self._fields[_FAULT_SEEN_AT] = now
            after = (faults + (self.is_replicated and not had_fault)) << CULPRIT_BITS | culprit + 1
        elif grace_ms and now - self._fields[_FAULT_SEEN_AT] < RECOVERY_MS:
            return
        else:
            after = faults << CULPRIT_BITS
        if after != before == self.state[0]:  # skip if another process has just updated it
            self.state[0] = after

    def _find_culprit(self, grace_ms: int) -> int | None:
        vitals = self.vitals
        needed = [ROUTER, *range(FIRST_SHARD, FIRST_SHARD + self._fields[_SHARDS])]
        if vitals.is_running(REPLICATOR):
            needed.append(REPLICATOR)
        # A stuck worker's clients hang, and its key locks are never released.
        if worker := self._fields[_WORKER]:
            needed.append(worker - 1)
        vitals.observe(needed)
        if not self.is_replicated:
            needed = list(filter(vitals.waits_for_disk, needed))
        for process in needed:
            since = self._failing_since[process]
            failing_ms = vitals.clock() - since if since else 0
            if max(vitals.inactive_ms(process), failing_ms) > grace_ms:
                return process
        return None
