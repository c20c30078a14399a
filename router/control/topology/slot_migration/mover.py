"""Moves slots between the shards of a running server.

This module queues the moves and splits them into batches of slots. Each batch goes from the source
shard (`giver`) to the target shard (`taker`) in four steps:

1. Copy (copier.py). The source sends the keys, and then their later changes, until little is left.
   The target stores the keys, but hides them from clients.
2. Pause, or "hold" (../slot_pauses.py). New commands on the slots wait, and those in flight finish.
3. Cut over, or "flip" (cutover.py). The source sends the rest and stops serving the slots. The
   router then fsyncs the AOFs and replaces the slot map, which commits the move (../ownership.py).
4. Resume. All processes receive the new map, and the waiting commands run on the target.

If step 2 or 3 takes too long, clients resume on the source, and both steps are retried later.
If a shard is late with the last keys, the batch starts over from step 1.

After a crash, the slot map decides. Before the commit, the source still owns the slots, and the
target's copies are deleted. No save or AOF rewrite runs during a move, because it would contain the
keys twice or not at all.

limits.py decides whether a plan fits before its first batch, and sizes the batches.

The shards' side is in shards/migration/moving.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from array import array
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import accumulate
from typing import Final

from actors.ipc.messages import CountKeys, LeaveSlots
from protocol.knobs import knob
from protocol.slots import SLOTS
from router.common.log import logger
from router.config import Config
from router.control.durability.aof.location import AofLocation
from router.control.durability.aof.rewriting import Rewriter
from router.control.maintenance.scheduler import Operation, Scheduler
from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.ownership import Ownership, Step
from router.control.topology.retry import (
    Again,
    Immovable,
    Lost,
    MoveError,
    Refused,
    ask,
    delays,
    insist,
)
from router.control.topology.slot_migration.copier import Copier, Outrun
from router.control.topology.slot_migration.cutover import Cutover
from router.control.topology.slot_migration.limits import (
    ELEMENT_BYTES_MAX,
    SMALL_SHARD_BYTES,
    Limits,
    Moves,
    Verdict,
    measure,
)
from router.control.topology.slot_migration.move_job import Job
from router.control.topology.slot_pauses import SlotPauses

SLOTS_AT_ONCE: Final = 512
"""The usual number of slots per batch. All slots of a batch share one client pause."""
KEYS_AT_ONCE: Final = knob("move-batch-keys", 100_000, lowest=1)
"""On a small shard, a batch grows beyond SLOTS_AT_ONCE slots until it has this many keys."""
TABLES_AT_ONCE: Final = 16 * SLOTS
"""The most slots times databases in a batch. The cutover visits each of these tables."""
PACED_SECONDS: Final = 5.0
"""The target duration of a rate-limited batch (at least one slot), since saves must wait for it."""
COPY_SECONDS_MAX: Final = 10.0
"""The time limit for recopying changed keys. The cutover then starts with more data left."""
FLIPS_MAX: Final = 8
"""The number of cutover attempts. If all fail, waiting saves may run, and the copy starts over."""
OPTIONAL_FLIPS_MAX: Final = 3
OPTIONAL_RETRY_SECONDS: Final = 0.25
HOT_BYTES_MAX: Final = 8 << 20
"""An automatic move leaves a slot in which clients keep overwriting more than this."""
PROBE_SECONDS: Final = 0.01
"""How often a job measures its shards' response time."""
ASK_SECONDS_MAX: Final = 5.0
JOBS_KEPT: Final = 100
"""The number of jobs kept for status queries. Unfinished jobs are never dropped."""
WAITING_MAX: Final = 1000
"""The limit on queued jobs, which CLUSTER SETSLOT has to search."""


@dataclass(eq=False, repr=False)
class SlotMover:
    """Queues the server's slot moves, and runs them one batch at a time."""

    _config: Config
    _supervisor: Supervisor
    _scheduler: Scheduler
    _place: AofLocation
    _on_owners: Step | None = None
    _rewriter: Rewriter | None = None

    def __post_init__(self) -> None:
        core = self._config, self._supervisor, self._scheduler
        self._waiting: deque[Job] = deque()
        self._task: asyncio.Task[None] | None = None
        self.jobs: list[Job] = []  # in the order of their ids
        self.holds = SlotPauses(self._supervisor)
        self.ownership = Ownership(*core, self._place, self.holds, self._on_owners)
        self._copier = Copier(self.holds)
        self._cutover = Cutover(*core, self.holds, self._copier, self.ownership)
        self.limits = Limits(*core, self._place, self._rewriter)
        self.problem = ""  # why the latest moves or resize stopped short, for INFO
        self._count = 0

    @property
    def owners(self) -> list[int]:
        """The index of the shard that owns each slot, as a list indexed by slot."""
        return self.ownership.owners

    async def keys(self, database: int | None = None, node: int | None = None) -> list[int]:
        """Return the number of keys in each slot. O(slots)

        If `database` or `node` (a shard index) is given, count only the keys there.
        """
        shards = self._supervisor.shards if node is None else [self._supervisor.shards[node]]
        found = await self._counts(shards, database)
        return [sum(counts) for counts in zip(*found, strict=True)] or [0] * SLOTS

    async def memory(self) -> list[int]:
        """Measure the bytes of each slot's keys, in short steps. Raises MoveError. O(keys)"""
        owners, found = self.owners, [0] * SLOTS

        async def add(shard: Child) -> None:
            slots = [slot for slot, owner in enumerate(owners) if owner == shard.index]
            for slot, size in zip(slots, await measure(shard, slots, pieces=False), strict=True):
                found[slot] = size.total

        try:
            await asyncio.gather(*(add(one) for one in self._supervisor.shards if one.joined))
        except Lost as reason:
            raise MoveError(str(reason)) from None
        return found

    async def _counts(self, shards: Sequence[Child], database: int | None) -> list[array[int]]:
        """Return the key count of every slot, as one array for each shard that answers.

        Count the keys in `database`, or in all databases if it is None.
        """
        request: CountKeys = {"op": "slots-count", "database": database}
        answers = await self._supervisor.ask(shards, request, ASK_SECONDS_MAX)
        return [array("I", answer) for answer in answers if answer is not None]

    async def assess(self, moves: Moves, count: int = 0) -> Verdict:
        """Decide whether `moves` fit, without changing anything. Raises MoveError. O(keys)

        `count` is the number of shards afterwards; by default, as many as the moves need.
        """
        count = count or max([len(self._supervisor.shards), *(to + 1 for _, to in moves)])
        return await insist(lambda: self.limits.assess(list(self.owners), moves, count))

    def refuse(self, slots: Iterable[int], target: int, reason: str) -> Job:
        """Record a move whose plan does not fit, as a job that has failed."""
        job = self._new_job(sorted(set(slots)), target)
        job.state, job.is_refused = "failed", True
        job.error = self.problem = reason
        job.has_ended.set()
        return job

    async def rewrite_aof(self, is_wanted: Callable[[], bool]) -> None:
        """End a plan by dropping the moved keys from their old AOFs. Waits while `is_wanted()`."""
        if self._rewriter is not None:
            await self._rewriter.drop_moved(is_wanted)

    def begin(
        self,
        slots: Iterable[int],
        target: int,
        *,
        bytes_per_second: int = 0,
        keys_at_once: int = 0,
        is_forced: bool = False,
    ) -> Job:
        """Queue a job that moves `slots` to shard `target`, and return it. Raises MoveError.

        `bytes_per_second` limits the copy's rate, and `keys_at_once` roughly limits the keys per
        step. For both, 0 means no limit. `is_forced` lifts the limit on stalls.
        """
        shards = self._supervisor.shards
        if not (0 <= target < len(shards) and shards[target].joined):
            raise MoveError(f"there is no shard {target}")
        if shards[target].leaving:
            raise MoveError(f"shard {target} is being removed")
        wanted = sorted(set(slots))
        self.require_movable(wanted)
        if len(self._waiting) >= WAITING_MAX:
            raise MoveError(f"{WAITING_MAX} moves are already queued; wait for them or cancel some")
        job = self._new_job(wanted, target)
        job.bytes_per_second, job.keys_at_once = bytes_per_second, keys_at_once
        job.is_forced = is_forced
        self._waiting.append(job)
        if self._task is None or self._task.done():
            self._task = asyncio.get_running_loop().create_task(self._run())
        return job

    def _new_job(self, wanted: list[int], target: int) -> Job:
        owners = self.owners
        in_place = [slot for slot in wanted if owners[slot] == target]
        wanted = [slot for slot in wanted if owners[slot] != target]
        self._count += 1
        job = Job(self._count, wanted, target, len(wanted), in_place=in_place)
        ended = [job for job in self.jobs if job.has_ended.is_set()]
        for old in ended[: max(len(self.jobs) + 1 - JOBS_KEPT, 0)]:
            self.jobs.remove(old)
        self.jobs.append(job)
        return job

    def require_movable(self, slots: Sequence[int]) -> None:
        """Raise MoveError if `slots` is empty, or one is invalid or being migrated manually."""
        if not slots or min(slots) < 0 or max(slots) >= SLOTS:
            raise MoveError(f"slots must be between 0 and {SLOTS - 1}")
        for slot in slots:
            if self.ownership.is_open(slot):
                raise MoveError(
                    f"slot {slot} is being migrated manually. Finish with MIGRATE and CLUSTER "
                    "SETSLOT NODE first"
                )

    async def bring(self, slots: Sequence[int], target: int, *, is_automatic: bool = False) -> None:
        """Move these slots to a shard, and wait until they arrive.

        The caller of an automatic move must have assessed its plan.
        Raises MoveError, which is Immovable if all the other slots have moved.
        """
        job = self.begin(slots, target, is_forced=len(slots) == 1 and not is_automatic)
        job.is_automatic = job.is_admitted = is_automatic
        await job.has_ended.wait()
        if job.only_left_slots:
            raise Immovable(job.slots, job.error)
        if job.state != "done":
            raise MoveError(job.error or job.state)

    @property
    def is_busy(self) -> bool:
        """Whether any job is running or queued."""
        return self._task is not None and not self._task.done()

    def target_of(self, slot: int) -> int | None:
        """Return the target of a running or queued move of this slot, or None."""
        jobs = (job for job in self.jobs if job.is_under_way)
        return next((job.target for job in jobs if slot in job.slots), None)

    def moving_slots(self) -> set[int]:
        """Return the slots of all running and queued moves. O(slots)"""
        jobs = (job for job in self.jobs if job.is_under_way)
        return {slot for job in jobs for slot in job.slots}

    def cancel(self, id: int) -> bool:
        """Cancel a job, leaving its unmoved slots in place. Return False if it is not active."""
        for job in self.jobs:
            if job.id == id and job.is_under_way:
                job.state = "cancelled"
                return True
        return False

    async def stop(self) -> None:
        """Cancel all jobs for a shutdown, and wait for the current one to stop."""
        for job in self.jobs:
            self.cancel(job.id)
        if self._task is not None:
            await asyncio.wait([self._task])

    async def _run(self) -> None:
        problem = ""
        while self._waiting:
            job = self._waiting.popleft()
            if job.state == "waiting":
                job.state = "moving"
                job.started = time.monotonic()
                self._add_displaced(job)
                try:
                    await self._move(job)
                except MoveError as error:
                    job.state, job.error = "failed", str(error)
                    job.is_refused = isinstance(error, Refused)
                    if job.is_optional:
                        logger.info("auto-unite: postponed: %s", error)
                    else:
                        logger.warning("Failed to move slots to shard %d: %s", job.target, error)
                except Exception:
                    job.state, job.error = "failed", "internal error, see the log"
                    logger.exception("Failed to move slots to shard %d", job.target)
                job.ended = time.monotonic()
                job.slots = self._left(job)  # a batch may have finished during cancellation
                if not job.is_optional:
                    self.problem = problem = job.error or problem
            job.has_ended.set()
            if job.state == "done":
                logger.info(
                    "%d slots with %d keys moved to shard %d in %.1f seconds; longest pause %.1f "
                    "ms",
                    *(job.total, job.keys, job.target, job.ended - job.started),
                    job.longest_pause * 1000,
                )

    def _add_displaced(self, job: Job) -> None:
        """Add the requested slots that earlier jobs took from the target while `job` was queued."""
        owners, is_open = self.owners, self.ownership.is_open
        taken = [slot for slot in job.in_place if owners[slot] != job.target and not is_open(slot)]
        job.slots, job.in_place = sorted(job.slots + taken), []
        job.total += len(taken)

    def _left(self, job: Job) -> list[int]:
        """Return the job's slots that its target does not own yet."""
        owners = self.owners
        return [slot for slot in job.slots if owners[slot] != job.target]

    async def _move(self, job: Job) -> None:
        slots_max = self._slots_max
        if len(job.slots) > 1 and not (job.is_admitted or job.is_optional):  # else it is one batch
            if refusal := (await self.assess([(job.slots, job.target)])).refusal:
                raise Refused(refusal)
            job.is_admitted = True
        while job.state == "moving":
            owners = self.owners
            job.slots = self._left(job)
            if not job.slots:
                if not (job.is_automatic or job.is_optional):
                    await self.rewrite_aof(lambda: job.is_under_way and not self._waiting)
                job.state = "done"
                return
            movable = [slot for slot in job.slots if slot not in job.immovable]
            if not movable:
                others = len(job.slots) - 1
                more = f" ({others} more slot{'s' * (others != 1)} stayed too)" if others else ""
                raise Refused(job.immovable[job.slots[0]] + more)
            source = owners[movable[0]]
            slots = [slot for slot in movable if owners[slot] == source]
            count = min(await self._batch(job, source, slots), slots_max, len(slots))
            try:
                await self._move_batch(job, source, slots[:count])
            except Immovable as error:
                job.immovable.update(dict.fromkeys(error.slots, str(error)))
            except Outrun:
                slots_max = max(count // 4, 1)
            else:
                slots_max = min(slots_max + slots_max // 8 + 1, self._slots_max)

    @property
    def _slots_max(self) -> int:
        return max(TABLES_AT_ONCE // int(self._config["databases"]), SLOTS_AT_ONCE)

    async def _batch(self, job: Job, source: int, slots: list[int]) -> int:
        """Return how many of the leading `slots`, all on shard `source`, form the next batch."""
        used = self._supervisor.plan.page.shard(source, "plain_memory")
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
        """Move as many of `slots` as memory allows from shard `source` to the job's target.

        Memory is the limit because keys exist on both shards while they move. Raises MoveError.
        """
        giver = self._supervisor.shards[source]
        taker = self._supervisor.shards[job.target]

        async def attempt_optional() -> None:
            count, _ = await self.limits.fit(job, giver, taker, slots)
            if count < len(slots):  # all or nothing
                job.state = "cancelled"
                return
            await self.holds.require_short_handover(slots, giver)
            async with self._scheduler.run(Operation.MOVE_SLOTS):
                await self._try(job, source, slots)

        async def attempt() -> None:
            async with self._scheduler.run(Operation.MOVE_SLOTS):
                if job.state != "moving":
                    return
                count, size = await self.limits.fit(job, giver, taker, slots)
                job.shortage = ""
                await self._try(job, source, slots[:count])
            if self.owners[slots[0]] != source and self.limits.moved(giver, taker, size.total):
                with contextlib.suppress(Lost):  # wait until the source has freed the moved keys
                    await ask(giver, {"op": "slots-size", "slots": slots[:count]})
                    await self.limits.reclaim(job, giver, size)
            if self.owners[slots[0]] != source and self._rewriter is not None:
                await self._rewriter.count_moved(source, size.total)

        probe = asyncio.ensure_future(self._probe(job, (giver, taker)))
        try:
            await (attempt_optional() if job.is_optional else insist(attempt))
        except (Again, Lost) as reason:
            raise MoveError(str(reason)) from None
        finally:
            probe.cancel()

    async def _probe(self, job: Job, shards: Sequence[Child]) -> None:
        """Watch a batch: record how long its shards keep a request waiting, and check its limits.

        Clients wait just as long, whether the cause is a cutover or a slow step of the copy.
        """
        clock = asyncio.get_running_loop().time

        async def time_reply(shard: Child) -> None:
            while True:
                began = clock()
                try:
                    with contextlib.suppress(Lost, MoveError):
                        await ask(shard, {"op": "heartbeat"})
                finally:  # the batch may end with the very step that delays this reply
                    if job.bytes:
                        job.longest_wait = max(job.longest_wait, clock() - began)
                    else:
                        job.early_wait = max(job.early_wait, clock() - began)
                await asyncio.sleep(PROBE_SECONDS)

        await asyncio.gather(self.limits.watch(job), *map(time_reply, shards))

    async def _transfer_usage(self, giver: Child, taker: Child) -> None:
        """Make the moved keys count towards maxmemory on shard `taker` instead of `giver`.

        Their size is subtracted on `giver` before it is added on `taker`, so they never count
        twice.
        """
        with contextlib.suppress(Lost):
            size = await ask(taker, {"op": "slots-received"})
            await ask(giver, {"op": "slots-credit", "bytes": size})
        with contextlib.suppress(Lost):
            await ask(taker, {"op": "slots-charge"})

    async def _try(self, job: Job, source: int, slots: list[int]) -> None:
        giver, taker = (self._supervisor.shards[index] for index in (source, job.target))
        epochs = giver.epoch, taker.epoch
        why, keys = "", job.keys
        if not self.ownership.map_is_kept:
            await self.ownership.keep_map()
        try:
            if await ask(taker, {"op": "slots-await", "slots": slots}):
                raise MoveError(f"{taker.name} already has keys in these slots")
            piece = 0 if job.is_forced else ELEMENT_BYTES_MAX
            await ask(
                giver, LeaveSlots(op="slots-leave", slots=slots, keys=job.keys_at_once, piece=piece)
            )
            left = await self._copier.catch_up(job, giver, taker, slots, COPY_SECONDS_MAX)
            if job.is_automatic and job.state == "moving" and left > HOT_BYTES_MAX:
                raise _too_hot(await ask(giver, {"op": "slots-left"}), slots)
            optional = delays(OPTIONAL_FLIPS_MAX, OPTIONAL_RETRY_SECONDS)
            for delay in optional if job.is_optional else delays(FLIPS_MAX):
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
            else:
                raise Again(why)
        except BaseException:
            self._give_up(giver, taker, slots)
            raise
        finally:
            if self.owners[slots[0]] != taker.index:
                job.keys = keys  # the target discards its copies
        self._give_up(giver, taker, slots)

    def _give_up(self, giver: Child, taker: Child, slots: list[int]) -> None:
        """Abort the move of `slots` from the shard `giver` to the shard `taker`.

        `taker` deletes the keys that it has received, unless the new slot map is already committed.
        """
        if giver.link is not None:
            giver.link.notify({"op": "slots-stay"})
        if taker.link is not None:
            has_moved = self.owners[slots[0]] == taker.index
            taker.link.notify({"op": "slots-charge" if has_moved else "slots-drop", "slots": slots})


def _too_hot(hot: list[int], batch: list[int]) -> Exception:
    """Return the error for a batch in which the slots `hot` change faster than they are copied."""
    if not hot:
        return Again("the keys change faster than they can be copied")
    reason = (
        f"slot {hot[0]} changes faster than it can be copied; to pause its writes meanwhile, move "
        f"it with 'shardctl move {hot[0]} --to SHARD'"
    )
    return Refused(reason) if len(hot) == len(batch) > 1 else Immovable(hot, reason)


def _few_keys(counts: Sequence[int]) -> int:
    """Return how many slots to migrate in the next batch, given each slot's key count.

    Slots are taken in order until the batch has at least SLOTS_AT_ONCE slots and KEYS_AT_ONCE keys,
    or none are left.
    """
    for number, keys in enumerate(accumulate(counts), 1):
        if number >= SLOTS_AT_ONCE and keys >= KEYS_AT_ONCE:
            return number
    return len(counts)
