"""Slots that change their shard while the server runs: `Moves`.

    copy    the source sends the keys of some slots, then what has changed of them, until that is
            little; the target keeps them where nobody sees them
    hold    commands that need these slots wait, at the endpoint and at the shards' ports; all that
            had begun ends
    flip    the rest is copied: from now on the source refuses these slots, and the target serves
            them. The logs are synced, and the map of the slots is replaced: that decides
    go on   all processes learn the map, and the commands that waited run in the target

Whoever dies before the map is replaced, the slots are the source's, and what the target has is
deleted; afterwards they are the target's. If something that runs takes long, commands are let go on
and the flip is tried again later. A shard that comes to a request too late does nothing of it, and
the passage says whether it has: so nobody waits for a busy shard to undo what it has not done.
Nothing is saved or rewritten meanwhile: a file would have the keys twice, or not at all.

This module queues the jobs and cuts them into batches. The steps are in `copier`, `holds`,
`cutover` and `ownership`; the shards' side is shards/migration/moving.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from array import array
from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Sequence
from itertools import accumulate
from typing import Final

from protocol.knobs import knob
from protocol.slots import SLOTS
from protocol.transit import transit_budget
from router.config import Config
from router.control.durability.log_place import LogPlace
from router.control.durability.saving import Saver
from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.copier import Copier
from router.control.topology.cutover import Cutover
from router.control.topology.holds import Holds
from router.control.topology.job import Job
from router.control.topology.ownership import Ownership
from router.control.topology.retry import (
    RETRY_SECONDS,
    RETRY_SECONDS_MAX,
    Again,
    Lost,
    MoveError,
    ask,
    insist,
)

SLOTS_AT_ONCE: Final = 512
"""They wait together, so that many small ones do not take a pause each;"""
KEYS_AT_ONCE: Final = knob("move-batch-keys", 100_000, lowest=1)
"""and more of them with fewer keys than that,"""
SMALL_SHARD_BYTES: Final = knob("move-small-shard-bytes", 64 << 20, lowest=0)
"""if the shard has no more: until the flip, both shards hold all that moves."""
PACED_SECONDS: Final = 5.0
"""So long about fewer slots are copied at a job's rate, if one is enough: others have to save."""
COPY_SECONDS_MAX: Final = 10.0
"""After so long of copying what changes again and again, they are held with more."""
FLIPS_MAX: Final = 8
"""Before others may save, and all is copied anew."""
OPTIONAL_FLIPS_MAX: Final = 3
OPTIONAL_RETRY_SECONDS: Final = 0.25
OPTIONAL_STEP_BYTES_MAX: Final = 2 << 20
"""An optional move copies no larger JSON document or element, which would occupy a shard."""
ASK_SECONDS_MAX: Final = 5.0
JOBS_KEPT: Final = 100
"""Finished ones that can still be asked about: so many, less those that are not."""
WAITING_MAX: Final = 1000
"""Of jobs. Who wants to open a slot looks through them."""

_log = logging.getLogger("shardis")


class Moves:
    """What moves in one server, one batch of slots after the other."""

    def __init__(
        self, config: Config, supervisor: Supervisor, saver: Saver, place: LogPlace
    ) -> None:
        self._config = config
        self._supervisor = supervisor
        self._saver = saver
        self._waiting: deque[Job] = deque()
        self._task: asyncio.Task[None] | None = None
        self.jobs: list[Job] = []  # in the order of their ids
        self.holds = Holds(supervisor)
        self.ownership = Ownership(config, supervisor, place, self.holds)
        self._copier = Copier(self.holds)
        self._cutover = Cutover(config, supervisor, self.holds, self._copier, self.ownership)
        self._count = 0

    @property
    def owners(self) -> list[int]:
        """The shard of each slot."""
        return self.ownership.owners

    async def keys(self, database: int | None = None, node: int | None = None) -> list[int]:
        """How many keys each slot has, in all databases and shards, or in one. O(slots)"""
        shards = self._supervisor.shards if node is None else [self._supervisor.shards[node]]
        found = await self._counts(shards, database)
        return [sum(counts) for counts in zip(*found, strict=True)] or [0] * SLOTS

    async def _counts(self, shards: Sequence[Child], database: int | None) -> list[array[int]]:
        """How many keys each slot has, in each shard that answers."""
        request = {"op": "slots-count", "database": database}
        answers = await self._supervisor.ask(shards, request, ASK_SECONDS_MAX)
        return [array("I", answer) for answer in answers if answer is not None]

    def begin(
        self,
        slots: Iterable[int],
        target: int,
        *,
        bytes_per_second: int = 0,
        keys_at_once: int = 0,
    ) -> Job:
        """Have these slots in a shard, after all that was wished before. Raises MoveError."""
        shards = self._supervisor.shards
        if not (0 <= target < len(shards) and shards[target].joined):
            raise MoveError(f"there is no shard {target}")
        if shards[target].leaving:
            raise MoveError(f"shard {target} is being removed")
        wanted = sorted(set(slots))
        if not wanted or wanted[0] < 0 or wanted[-1] >= SLOTS:
            raise MoveError(f"slots must be between 0 and {SLOTS - 1}")
        for slot in wanted:
            if self.ownership.is_open(slot):
                raise MoveError(
                    f"slot {slot} is being migrated manually. Finish with MIGRATE and CLUSTER "
                    "SETSLOT NODE first"
                )
        if len(self._waiting) >= WAITING_MAX:
            raise MoveError(f"{WAITING_MAX} moves are already queued; wait for them or cancel some")
        owners = self.owners
        wanted = [slot for slot in wanted if owners[slot] != target]
        self._count += 1
        job = Job(
            self._count,
            wanted,
            target,
            len(wanted),
            bytes_per_second=bytes_per_second,
            keys_at_once=keys_at_once,
        )
        ended = [job for job in self.jobs if job.has_ended.is_set()]
        for old in ended[: max(len(self.jobs) + 1 - JOBS_KEPT, 0)]:
            self.jobs.remove(old)
        self.jobs.append(job)
        self._waiting.append(job)
        if self._task is None or self._task.done():
            self._task = asyncio.get_running_loop().create_task(self._run())
        return job

    async def bring(self, slots: Iterable[int], target: int) -> None:
        """Return when these slots are in a shard. Raises MoveError."""
        job = self.begin(slots, target)
        await job.has_ended.wait()
        if job.state != "done":
            raise MoveError(job.error or job.state)

    @property
    def is_busy(self) -> bool:
        """Whether slots are on their way, or about to be."""
        return self._task is not None and not self._task.done()

    def target_of(self, slot: int) -> int | None:
        """Where a slot is on its way to, or will be; None: it stays."""
        jobs = (job for job in self.jobs if job.is_under_way)
        return next((job.target for job in jobs if slot in job.slots), None)

    def moving_slots(self) -> set[int]:
        """The slots that are on their way, or will be. O(slots)"""
        jobs = (job for job in self.jobs if job.is_under_way)
        return {slot for job in jobs for slot in job.slots}

    def cancel(self, id: int) -> bool:
        """Leave the slots that have not moved where they are; False: there is no such job."""
        for job in self.jobs:
            if job.id == id and job.is_under_way:
                job.state = "cancelled"
                return True
        return False

    async def stop(self) -> None:
        """The server ends: what has not moved stays."""
        for job in self.jobs:
            self.cancel(job.id)
        if self._task is not None:
            await asyncio.wait([self._task])

    async def _run(self) -> None:
        while self._waiting:
            job = self._waiting.popleft()
            if job.state == "waiting":
                job.state = "moving"
                job.started = time.monotonic()
                try:
                    await self._move(job)
                except MoveError as error:
                    job.state, job.error = "failed", str(error)
                    if job.is_optional:
                        _log.info("auto-unite: postponed: %s", error)
                    else:
                        _log.warning("Failed to move slots to shard %d: %s", job.target, error)
                except Exception:
                    job.state, job.error = "failed", "internal error, see the log"
                    _log.exception("Failed to move slots to shard %d", job.target)
                job.ended = time.monotonic()
                job.slots = self._left(job)  # the last ones may have moved while it was cancelled
            job.has_ended.set()
            if job.state == "done":
                _log.info(
                    "%d slots with %d keys moved to shard %d in %.1f seconds; longest pause %.1f "
                    "ms",
                    *(job.total, job.keys, job.target, job.ended - job.started),
                    max(job.pauses, default=0.0) * 1000,
                )

    def _left(self, job: Job) -> list[int]:
        """Its slots that are still elsewhere."""
        owners = self.owners
        return [slot for slot in job.slots if owners[slot] != job.target]

    async def _move(self, job: Job) -> None:
        while job.state == "moving":
            owners = self.owners
            job.slots = self._left(job)
            if not job.slots:
                job.state = "done"
                return
            movable = [slot for slot in job.slots if slot not in job.too_large]
            if not movable:
                raise MoveError(
                    f"not enough memory to copy slot {job.slots[0]}; raise transit-memory-budget "
                    "or maxmemory"
                )
            source = owners[movable[0]]
            slots = [slot for slot in movable if owners[slot] == source]
            await self._move_batch(job, source, slots[: await self._batch(job, source, slots)])

    async def _batch(self, job: Job, source: int, slots: list[int]) -> int:
        """How many of these slots, all in one shard, move together."""
        used = self._supervisor.plan.page.shard(source, "used_memory")
        is_small, rate = used <= SMALL_SHARD_BYTES, job.bytes_per_second
        if not (is_small or rate):
            return SLOTS_AT_ONCE
        for counts in await self._counts([self._supervisor.shards[source]], None):
            keys = [counts[slot] for slot in slots]
            batch = _few_keys(keys) if is_small else SLOTS_AT_ONCE
            if rate:
                keys_max = PACED_SECONDS * rate * sum(counts) / max(used, 1)
                batch = min(batch, max(bisect_right(list(accumulate(keys)), keys_max), 1))
            return batch
        return 1 if rate else SLOTS_AT_ONCE

    async def _move_batch(self, job: Job, source: int, slots: list[int]) -> None:
        """Move as many of one shard's slots as fit in memory. Raises MoveError."""
        giver = self._supervisor.shards[source]

        async def attempt() -> None:
            if job.state != "moving" or not (batch := await self._fitting(job, giver, slots)):
                return
            if job.is_optional:
                await self.holds.require_short_handover(batch, giver)
            async with self._saver.busy:
                await self._try(job, source, batch)
            if self._room():  # the next batch needs the memory of the source's old keys
                with contextlib.suppress(Lost):
                    await ask(giver, {"op": "slots-size", "slots": batch})

        try:
            await (attempt() if job.is_optional else insist(attempt))
        except (Again, Lost) as reason:
            raise MoveError(str(reason)) from None

    def _room(self) -> int:
        """How many bytes may exist twice: the budget, and what is left of maxmemory. 0: any."""
        budget = transit_budget(self._config.values)
        if not budget:
            return 0
        used = self._supervisor.plan.page.total("limited_memory")
        return budget + max(int(self._config["maxmemory"]) - used, 0)

    async def _fitting(self, job: Job, giver: Child, slots: list[int]) -> list[int]:
        """The first of these slots, as many as there is memory to copy. Raises Lost."""
        room = min(filter(None, (self._room(), job.bytes_max)), default=0)
        if not room:
            return slots
        step = OPTIONAL_STEP_BYTES_MAX if job.is_optional else room
        request = {"op": "slots-fit", "slots": slots, "bytes": room, "indivisible": step}
        count = await ask(giver, request)
        if job.is_optional and count < len(slots):
            job.state = "cancelled"
            return []
        if not count:
            job.too_large.add(slots[0])
        return slots[:count]

    async def _transfer_usage(self, giver: Child, taker: Child) -> None:
        """Count the moved keys at the target, but only once the source no longer does."""
        with contextlib.suppress(Lost):
            size = await ask(taker, {"op": "slots-received"})
            await ask(giver, {"op": "slots-credit", "bytes": size})
        with contextlib.suppress(Lost):
            await ask(taker, {"op": "slots-charge"})

    async def _try(self, job: Job, source: int, slots: list[int]) -> None:
        giver, taker = (self._supervisor.shards[index] for index in (source, job.target))
        epochs = giver.epoch, taker.epoch
        why = ""
        if not self.ownership.map_is_kept:
            await self.ownership.keep_map()
        try:
            if await ask(taker, {"op": "slots-await", "slots": slots}):
                raise MoveError(f"{taker.name} already has keys in these slots")
            await ask(giver, {"op": "slots-leave", "slots": slots, "keys": job.keys_at_once})
            left = await self._copier.copy(job, giver, taker, COPY_SECONDS_MAX)
            delay = OPTIONAL_RETRY_SECONDS if job.is_optional else RETRY_SECONDS
            for _ in range(OPTIONAL_FLIPS_MAX if job.is_optional else FLIPS_MAX):
                if job.state != "moving":
                    break
                if epochs != (giver.epoch, taker.epoch):
                    raise Lost("a shard exited")
                try:
                    await self._cutover.flip(job, giver, taker, slots, left)
                except Again as reason:
                    why = str(reason)
                else:
                    await self._transfer_usage(giver, taker)
                    return
                left = await self._copier.copy(job, giver, taker, delay)
                await asyncio.sleep(delay)
                delay = min(delay * 1.5, RETRY_SECONDS_MAX)
            else:
                raise Again(why)
        except BaseException:
            self._give_up(giver, taker, slots)
            raise
        self._give_up(giver, taker, slots)

    def _give_up(self, giver: Child, taker: Child, slots: list[int]) -> None:
        """The slots stay where they are, unless the map says something else already."""
        if giver.link is not None:
            giver.link.notify({"op": "slots-stay"})
        if taker.link is not None:
            has_moved = self.owners[slots[0]] == taker.index
            taker.link.notify({"op": "slots-charge" if has_moved else "slots-drop", "slots": slots})


def _few_keys(counts: Sequence[int]) -> int:
    """How many of the slots with so many keys are enough for one time."""
    for number, keys in enumerate(accumulate(counts), 1):
        if number >= SLOTS_AT_ONCE and keys >= KEYS_AT_ONCE:
            return number
    return len(counts)
