"""Finishes a slot migration: pauses the slots, copies the remaining keys, switches the owner."""

from __future__ import annotations

import asyncio
import contextlib
import time
from dataclasses import dataclass
from typing import Final

from protocol.knobs import knob
from router.config import Config
from router.control.maintenance.scheduler import Operation, Scheduler
from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.ownership import Change, Ownership
from router.control.topology.retry import Again, Lost, MoveError, ask, delays
from router.control.topology.slot_migration.copier import (
    LOCKED_BYTES_MAX,
    REMAINING_BYTES_MAX,
    Copier,
)
from router.control.topology.slot_migration.move_job import Job
from router.control.topology.slot_pauses import HELD_SECONDS_MAX, SlotPauses

PAUSE_BYTES_MAX: Final = knob("move-pause-bytes", LOCKED_BYTES_MAX, lowest=0)
"""If more than this remains to be copied, pause only writes first, and copy again."""
WRITES_HELD_SECONDS_MAX: Final = 60.0
"""How long to copy with only writes paused, before pausing all commands.

A limit is needed because transactions can still change the keys.
"""
WRITES_HELD_STEP_SECONDS: Final = 1.0
"""How often to refresh the set of slots whose writes are paused."""
OPTIONAL_ABORT_SECONDS: Final = 0.045
"""An optional (`auto-unite`) move aborts its pause if it is not ready to commit in this time."""
OPTIONAL_REQUEUE_SECONDS: Final = 0.035
"""After its commit, an optional move waits at most this long to requeue blocked clients."""
OPTIONAL_FSYNC_SECONDS_MAX: Final = 0.02
"""An optional move is postponed if writing the new slot map's temporary file takes longer.

That predicts a slow fsync in the commit, which cannot be aborted.
"""
SEALS_MAX: Final = 10
"""The number of attempts to finish the copy while writes stay paused. Then writes resume."""


@dataclass(eq=False, repr=False)
class Cutover:
    """Runs the last step of a slot migration, in which the target shard becomes the owner.

    The source shard owns the slots until the new slot map is committed.
    """

    _config: Config
    _supervisor: Supervisor
    _scheduler: Scheduler
    _holds: SlotPauses
    _copier: Copier
    _ownership: Ownership

    async def flip(self, job: Job, giver: Child, taker: Child, slots: list[int], left: int) -> None:
        """Pause `slots`, copy their last keys from shard `giver`, and make `taker` the owner.

        `left` estimates the bytes still to copy. Raises Again if this call can be retried, Lost if
        the whole migration must start over, and MoveError if it has failed.
        """
        logged = bool(self._config["appendonly"])
        if logged:
            # Fsync now, so that the fsync during the pause is short.
            await self._ownership.sync(self._supervisor.shards)
        for shard in (giver, taker):
            await ask(shard, {"op": "heartbeat"})  # wait for a busy shard before pausing any client
        async with self._scheduler.run(Operation.CHANGE_SLOTS):
            change = self._ownership.change_of(slots, taker.index)
            began = time.monotonic()
            await change.prepare()
            if job.is_optional:
                if time.monotonic() - began > OPTIONAL_FSYNC_SECONDS_MAX:
                    raise Again("the disk is slow")
                if left > LOCKED_BYTES_MAX:
                    raise MoveError("the keys change faster than they can be copied")
                await self._holds.require_short_handover(slots, giver)
                self._holds.limit_pause(OPTIONAL_ABORT_SECONDS)
            await self._hold_and_apply(job, giver, taker, slots, change, left, logged=logged)
            await change.finish()

    async def _hold_and_apply(
        self,
        job: Job,
        giver: Child,
        taker: Child,
        slots: list[int],
        change: Change,
        left: int,
        *,
        logged: bool,
    ) -> None:
        processes = self._incarnations()
        began = time.monotonic()
        is_large = left > PAUSE_BYTES_MAX and not job.is_optional
        seal = self._seal_after_writes if is_large else self._seal
        try:
            with self._holds.budgeted(None if is_large else job.budget):
                await seal(job, giver, taker, slots)
                with change.proposed():
                    if logged:
                        await self._ownership.sync_logs()
                    if processes != self._incarnations():
                        raise Again("a worker or shard exited")
                    await self._ownership.apply(change)
        except BaseException:
            await self._unseal(giver, taker)  # before commands resume
            raise
        else:
            if job.is_optional:
                self._holds.limit_pause(OPTIONAL_REQUEUE_SECONDS)
            await self._holds.requeue([giver])
        finally:
            await self._holds.release()
            job.pauses.append(time.monotonic() - began)
        await self._supervisor.informed((giver, taker))

    def _incarnations(self) -> list[tuple[int, bool]]:
        everyone = [*self._supervisor.coordinators, *self._supervisor.shards]
        return [(process.epoch, process.ready) for process in everyone]

    async def _seal(self, job: Job, giver: Child, taker: Child, slots: list[int]) -> None:
        """Pause the commands on `slots`, and copy the remaining keys from `giver` to `taker`.

        Afterwards the slots are "sealed": `giver` refuses commands on them, and `taker` accepts
        them. The slot map has not changed yet.
        """
        await self._holds.hold_for_move(slots, giver, taker)
        await self._copier.copy_rest(job, giver, taker, time.monotonic() + HELD_SECONDS_MAX)

    async def _seal_after_writes(
        self, job: Job, giver: Child, taker: Child, slots: list[int]
    ) -> None:
        """Copy the last keys of `slots` from shard `giver` to `taker`, when much data remains.

        Most of it is copied with only writes paused, so that reads can go on. All commands on the
        slots are then paused for the rest. Raises MoveError, Again, Lost.
        """
        held: set[int] = set()
        deadline = time.monotonic() + WRITES_HELD_SECONDS_MAX
        for attempt, delay in enumerate(delays(SEALS_MAX), 1):
            await self._copy_held(job, giver, taker, held, deadline)
            try:
                return await self._seal(job, giver, taker, slots)
            except Again:
                if attempt == SEALS_MAX:
                    raise
            await self._unseal(giver, taker)
            # Keep writes paused until the next attempt, so that the keys need not be copied again.
            await self._holds.hold_writes(held)
            await asyncio.sleep(delay)

    async def _unseal(self, giver: Child, taker: Child) -> None:
        # Roll back only a shard that has cut over, as shared memory shows, to avoid waiting for a
        # busy one that has not. It cannot cut over late, because it ignores an expired request.
        for shard in (giver, taker):
            if self._supervisor.plan.passage.is_sealed(shard.index):
                with contextlib.suppress(Lost, MoveError):
                    await ask(shard, {"op": "slots-unseal"})

    async def _copy_held(
        self, job: Job, giver: Child, taker: Child, held: set[int], deadline: float
    ) -> None:
        """Copy changed keys from shard `giver` to `taker`, with writes to their slots paused.

        The paused slots are added to `held`. Stop when little is left, or at the monotonic
        `deadline`.
        """
        left = REMAINING_BYTES_MAX + 1
        while left > REMAINING_BYTES_MAX and time.monotonic() < deadline:
            held.update(await ask(giver, {"op": "slots-left"}))
            await self._holds.hold_writes(held)
            left = await self._copier.copy(job, giver, taker, WRITES_HELD_STEP_SECONDS, rests=False)
            if job.state != "moving":
                raise Again("cancelled")
