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

`Moves.assign` is how a slot gets another owner when redis-cli has moved its keys one by one
(router/control/topology/open_slots); such a slot is left alone here until then. What a shard does
is in shards/migration/moving.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from array import array
from bisect import bisect_right
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import accumulate, cycle
from pathlib import Path
from typing import Any, Final

from actors.ipc.control import ControlClosed, ControlFailure, Message
from actors.ipc.passage import PLACES
from cluster.slot_map import Slots, owners_of, ranges_of
from persistence.files import layout
from protocol.slots import SLOTS, mask_of
from router.config import Config
from router.control.durability.log_place import LogPlace
from router.control.durability.saving import Saver
from router.control.supervisor.supervisor import Child, Supervisor
from sessions.core.dispatcher import SHARD_AWAY, WRITES_HELD

SLOTS_AT_ONCE: Final = 512
"""They wait together, so that many small ones do not take a pause each;"""
KEYS_AT_ONCE: Final = 100_000
"""and more of them with fewer keys than that,"""
SMALL_SHARD_BYTES: Final = 64 << 20
"""if the shard has no more: until the flip, both shards hold all that moves."""
PACED_SECONDS: Final = 5.0
"""So long about fewer slots are copied at a job's rate, if one is enough: others have to save."""
HELD_SECONDS_MAX: Final = 0.2
"""How long what had begun may take to end, or a shard to answer; then commands go on."""
LATE_SECONDS: Final = 0.01
"""After that a shard that has not begun does not begin any more."""
SYNC_SECONDS_MAX: Final = 2.0
"""For logs that were synced just before to be synced again, while commands wait."""
REST_BYTES_MAX: Final = 256 << 10
"""With less to be sent again, the slots are held."""
COPY_SECONDS_MAX: Final = 10.0
"""After so long of copying what changes again and again, they are held with more."""
IDLE_COMMANDS_MAX: Final = 10
"""With more of them from one step of copying to the next, it rests,"""
REST_FACTOR: Final = 3.0
"""so many times as long as it works."""
REST_SECONDS_MAX: Final = 0.2
"""Between two looks whether a job that copies slowly is cancelled."""
LOCKED_SECONDS: Final = 0.001
"""Before it is asked again for keys that are locked."""
PAUSE_BYTES_MAX: Final = 16 << 20
"""With more than that, the writes are held first, while it is copied once more."""
WRITES_HELD_SECONDS_MAX: Final = 60.0
"""After so long everything waits until the rest is copied: transactions may have changed it."""
WRITES_HELD_STEP_SECONDS: Final = 1.0
"""So often it is asked which slots' writes have to wait."""
SEALS_MAX: Final = 10
"""Before writes go on, and what they change is copied anew."""
ATTEMPTS_MAX: Final = 20
FLIPS_MAX: Final = 8
"""Before others may save, and all is copied anew."""
RETRY_SECONDS: Final = 0.05
RETRY_SECONDS_MAX: Final = 1.0
ASK_SECONDS_MAX: Final = 5.0
EMPTIED: Final = "a database was emptied or swapped"
JOBS_KEPT: Final = 100
"""Finished ones that can still be asked about: so many, less those that are not."""
WAITING_MAX: Final = 1000
"""Of jobs. Who wants to open a slot looks through them."""

_log = logging.getLogger("shardis")


class MoveError(Exception):
    """The slots stay where they are; the text says why."""


class Again(Exception):
    """Not now, but maybe in a moment."""


class Lost(Exception):
    """What was copied is of no use: begin anew."""


@dataclass(slots=True)
class Job:
    """One wish to have slots in a shard, and how far it is."""

    id: int
    slots: list[int]  # those that are still elsewhere
    target: int
    total: int
    state: str = "waiting"  # "moving", "done", "cancelled", "failed"
    error: str = ""
    bytes_per_second: int = 0  # the most that is copied; 0: as fast as it goes
    keys_at_once: int = 0  # about so many are copied in one step; 0: what fits
    copied_until: float = 0.0  # by the loop's clock: when, at that rate, all is copied that is
    keys: int = 0  # copied
    bytes: int = 0
    pauses: list[float] = field(default_factory=list)  # seconds for which commands had to wait
    started: float = 0.0  # monotonic
    ended: float = 0.0
    has_ended: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def is_under_way(self) -> bool:
        """Whether it may still be cancelled."""
        return self.state in ("waiting", "moving")

    def figures(self) -> dict[str, Any]:
        """For shardctl."""
        until = self.ended or time.monotonic()
        return {
            "id": self.id,
            "state": self.state,
            "error": self.error,
            "target": self.target,
            "slots": self.total,
            "slots_moved": self.total - len(self.slots),
            "keys": self.keys,
            "bytes": self.bytes,
            "seconds": round(until - self.started, 3) if self.started else 0.0,
            "pause_ms_max": round(max(self.pauses, default=0.0) * 1000, 1),
        }


class Moves:
    """What moves in one server, one batch of slots after the other."""

    def __init__(
        self, config: Config, supervisor: Supervisor, saver: Saver, place: LogPlace
    ) -> None:
        self._config = config
        self._place = place
        self._supervisor = supervisor
        self._saver = saver
        self._waiting: deque[Job] = deque()
        self._task: asyncio.Task[None] | None = None
        self.jobs: list[Job] = []  # in the order of their ids
        self.held: bytes | None = None  # slots whose commands wait, a byte for each
        self.is_open: Callable[[int], bool] = lambda slot: (
            False
        )  # see router/control/topology/open_slots
        self.on_owners: Callable[[], Awaitable[None]] | None = None  # slots have other ones
        self._changing = asyncio.Lock()  # the map
        self._map_is_kept = False
        self._count = 0

    @property
    def owners(self) -> list[int]:
        """The shard of each slot."""
        return owners_of(self._supervisor.plan.slots)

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

    # Wishes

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
            raise MoveError(f"shard {target} is to go")
        wanted = sorted(set(slots))
        if not wanted or wanted[0] < 0 or wanted[-1] >= SLOTS:
            raise MoveError(f"slots are 0 to {SLOTS - 1}")
        for slot in wanted:
            if self.is_open(slot):
                raise MoveError(
                    f"slot {slot} is open: its keys move one by one. End that first, by MIGRATE of "
                    "the others and CLUSTER SETSLOT NODE"
                )
        if len(self._waiting) >= WAITING_MAX:
            raise MoveError(f"{WAITING_MAX} moves wait already: let them end, or cancel some")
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
                    _log.warning("Slots could not be moved to shard %d: %s", job.target, error)
                except Exception:
                    job.state, job.error = "failed", "internal error, see the log"
                    _log.exception("Slots could not be moved to shard %d", job.target)
                job.ended = time.monotonic()
                job.slots = self._left(job)  # the last ones may have moved while it was cancelled
            job.has_ended.set()
            if job.state == "done":
                _log.info(
                    "%d slots with %d keys moved to shard %d in %.1f seconds; commands waited for "
                    "%.1f ms at most",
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
            source = owners[job.slots[0]]
            slots = [slot for slot in job.slots if owners[slot] == source]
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
        """Move slots of one shard; they stay if the job is cancelled. Raises MoveError."""

        async def attempt() -> None:
            if job.state == "moving":
                async with self._saver.busy:
                    await self._try(job, source, slots)

        await _insist(attempt)

    async def _try(self, job: Job, source: int, slots: list[int]) -> None:
        giver, taker = (self._supervisor.shards[index] for index in (source, job.target))
        epochs = giver.epoch, taker.epoch
        why = ""
        if not self._map_is_kept:
            await self.keep_map()
        try:
            if await self._ask(taker, {"op": "slots-await", "slots": slots}):
                raise MoveError(f"{taker.name} has keys of them already")
            await self._ask(giver, {"op": "slots-leave", "slots": slots, "keys": job.keys_at_once})
            left = await self._copy(job, giver, taker, COPY_SECONDS_MAX)
            delay = RETRY_SECONDS
            for _ in range(FLIPS_MAX):
                if job.state != "moving":
                    break
                if epochs != (giver.epoch, taker.epoch):
                    raise Lost("a shard has died")
                try:
                    await self._flip(job, giver, taker, slots, left)
                except Again as reason:
                    why = str(reason)
                else:
                    return
                left = await self._copy(job, giver, taker, delay)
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
        if taker.link is not None and self.owners[slots[0]] != taker.index:
            taker.link.notify({"op": "slots-drop", "slots": slots})

    async def _ask(self, shard: Child, message: Message) -> Any:
        if shard.link is None or not shard.ready:
            raise Lost(f"{shard.name} is down")
        try:
            return await shard.link.start_request(message)
        except ControlClosed:
            raise Lost(f"{shard.name} is down") from None
        except ControlFailure as error:
            raise MoveError(f"{shard.name} failed: {error}") from None

    async def _ask_in_time(self, shard: Child, message: Message) -> Any:
        """The same while commands wait. Raises Lost if it takes too long."""
        until = asyncio.get_running_loop().time() + HELD_SECONDS_MAX
        try:
            async with asyncio.timeout_at(until + LATE_SECONDS):
                answer = await self._ask(shard, {**message, "until": until})
        except TimeoutError:
            answer = None
        if answer is None:
            raise Lost(f"{shard.name} is busy")
        return answer

    # Keys

    async def _copy(
        self, job: Job, giver: Child, taker: Child, seconds: float, *, rests: bool = True
    ) -> int:
        """Copy keys until little is left that has changed; how many bytes about.

        It rests now and then while there are other commands. Raises MoveError, Lost.
        """
        deadline = time.monotonic() + seconds
        left = 0
        kept: asyncio.Task[bool] | None = None
        places = cycle(range(PLACES))
        commands = -1
        try:
            while job.state == "moving":
                await self._pace(job)  # not after the last keys: what is left would grow meanwhile
                began = time.monotonic()
                found = await self._ask(giver, {"op": "slots-read", "place": next(places)})
                if kept is not None and not await kept:
                    found["void"] = True
                kept = None
                if found["void"]:
                    raise Lost(EMPTIED)
                if found["bytes"]:
                    self._charge(job, found["bytes"])
                    kept = asyncio.ensure_future(self._keep(job, taker, found))
                left = found["left"]
                if found["done"] or (
                    found["listed"] and (left <= REST_BYTES_MAX or time.monotonic() > deadline)
                ):
                    break
                if found["listed"] and not found["bytes"]:  # what is left is locked
                    await asyncio.sleep(LOCKED_SECONDS)
                elif (
                    rests
                    and not found["hurries"]
                    and 0 <= commands < found["commands"] - IDLE_COMMANDS_MAX
                ):
                    await asyncio.sleep(REST_FACTOR * (time.monotonic() - began))
                commands = found["commands"]
            if kept is not None and not await kept:
                raise Lost(EMPTIED)
            return left
        finally:
            if kept is not None:
                with contextlib.suppress(Lost, MoveError):
                    await kept

    async def _keep(
        self, job: Job, taker: Child, found: dict[str, Any], *, in_time: bool = False
    ) -> bool:
        job.keys += found["keys"]
        job.bytes += found["bytes"]
        part = {name: found[name] for name in ("place", "bytes", "cut", "sealed")}
        ask = self._ask_in_time if in_time else self._ask
        return bool(await ask(taker, {"op": "slots-put", **part}))

    def _charge(self, job: Job, copied: int) -> None:
        """Count bytes towards the job's rate, unless commands wait for them."""
        if job.bytes_per_second and self.held is None:
            now = asyncio.get_running_loop().time()
            job.copied_until = max(job.copied_until, now) + copied / job.bytes_per_second

    async def _pace(self, job: Job) -> None:
        """Rest until what was copied is not too much, unless the job is cancelled."""
        clock = asyncio.get_running_loop().time
        left = job.copied_until - clock()
        while job.state == "moving" and self.held is None and left > 0:
            await asyncio.sleep(min(left, REST_SECONDS_MAX))
            left = job.copied_until - clock()

    # The flip

    async def _flip(
        self, job: Job, giver: Child, taker: Child, slots: list[int], left: int
    ) -> None:
        """Hold these slots' commands, copy the rest, and give them their new owner.

        left: about how many bytes that is. Raises MoveError, Again, Lost.
        """
        logged = bool(self._config["appendonly"])
        if logged:
            await self._sync(self._supervisor.shards)  # so that little is left for later
        for shard in (giver, taker):
            await self._ask(shard, {"op": "heartbeat"})  # nobody has to wait yet if it is busy
        async with self._changing:
            change = self._change_of(slots, taker.index)
            change.prepare()
            await self._hold_and_apply(job, giver, taker, slots, change, left, logged=logged)
            change.finish()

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
        try:
            if left > PAUSE_BYTES_MAX:
                await self._seal_after_writes(job, giver, taker, slots, logged=logged)
            else:
                await self._seal(job, giver, taker, slots, logged=logged)
            if logged:
                await self.sync_logs()
            if processes != self._incarnations():
                raise Again("a process has died")
            await self._apply(change)
        except BaseException:
            await self._unseal(giver, taker)  # before anybody goes on
            raise
        finally:
            await self._release()
            job.pauses.append(time.monotonic() - began)
        await self._supervisor.informed((giver, taker))

    def _incarnations(self) -> list[tuple[int, bool]]:
        everyone = [*self._supervisor.workers, *self._supervisor.shards]
        return [(process.epoch, process.ready) for process in everyone]

    async def _hold(
        self, slots: Iterable[int], shard: int = -1, how: int = 1, *, idle: Sequence[Child] = ()
    ) -> None:
        self.held = mask_of(slots, how)  # whoever starts meanwhile holds them, too
        await self._settle({"op": "hold-slots", "slots": self.held, "shard": shard}, idle)

    async def _hold_writes(self, slots: set[int]) -> None:
        """Have commands wait that name keys of these slots and may change them, and no others."""
        if slots:
            await self._hold(slots, how=WRITES_HELD)
        else:
            await self._release()

    async def _seal(
        self, job: Job, giver: Child, taker: Child, slots: list[int], *, logged: bool
    ) -> None:
        """Have the target hold all there is of these slots, while nobody uses them."""
        await self._hold(slots, giver.index, idle=(giver, taker))
        await self._copy_rest(job, giver, taker, time.monotonic() + HELD_SECONDS_MAX)
        if logged:
            # What is logged after a transaction that others lack is lost with it in a power
            # failure (persistence/aof/recovery): so none is under way when all sync.
            await self._settle({"op": "settle"})

    async def _seal_after_writes(
        self, job: Job, giver: Child, taker: Child, slots: list[int], *, logged: bool
    ) -> None:
        """The same, after what always changes there was copied while its writes waited.

        If something that runs takes too long for that, the writes wait on: else all would have to
        be copied again. Raises MoveError, Again, Lost.
        """
        held: set[int] = set()
        deadline = time.monotonic() + WRITES_HELD_SECONDS_MAX
        delay = RETRY_SECONDS
        for seals_left in reversed(range(SEALS_MAX)):
            await self._copy_held(job, giver, taker, held, deadline)
            try:
                await self._seal(job, giver, taker, slots, logged=logged)
            except Again:
                if not seals_left:
                    raise
            else:
                return
            await self._unseal(giver, taker)
            await self._hold_writes(held)
            await asyncio.sleep(delay)
            delay = min(delay * 1.5, RETRY_SECONDS_MAX)

    async def _unseal(self, giver: Child, taker: Child) -> None:
        for shard in (giver, taker):
            if self._supervisor.plan.passage.is_sealed(shard.index):
                with contextlib.suppress(Lost, MoveError):
                    await self._ask(shard, {"op": "slots-unseal"})

    async def _copy_held(
        self, job: Job, giver: Child, taker: Child, held: set[int], deadline: float
    ) -> None:
        """Copy until little is left. Writes to the slots where that is wait, and are in `held`."""
        left = REST_BYTES_MAX + 1
        while left > REST_BYTES_MAX and time.monotonic() < deadline:
            held.update(await self._ask(giver, {"op": "slots-left"}))
            await self._hold_writes(held)
            left = await self._copy(job, giver, taker, WRITES_HELD_STEP_SECONDS, rests=False)
            if job.state != "moving":
                raise Again("cancelled")

    @contextlib.asynccontextmanager
    async def shard_held(self, shard: Child) -> AsyncIterator[None]:
        """Commands that may need this shard wait meanwhile, and nothing is open there.

        Raises MoveError if something takes too long.
        """
        mask = bytes(SHARD_AWAY * (owner == shard.index) for owner in self.owners)
        async with self._changing:
            try:
                await _insist(partial(self._empty, shard, mask))
                yield
            finally:
                await self._release()

    async def _empty(self, shard: Child, mask: bytes) -> None:
        try:
            self.held = mask
            await self._settle({"op": "hold-slots", "slots": mask, "shard": -1})
            # Who waits for keys there gets the command back, and waits with the others.
            async with in_time(HELD_SECONDS_MAX):
                await self._ask(shard, {"op": "hand-back"})
            await self._settle({"op": "leave-shard", "shard": shard.index})
        except (Again, Lost):
            await self._release()  # until the next attempt
            raise

    async def _settle(self, message: Message, idle: Sequence[Child] = ()) -> None:
        """Return when all that runs in the processes with clients has ended. Raises Again.

        idle: shards that have to answer, too.
        """
        links = [process.link for process in self._supervisor.client_holders]
        asked = [link.start_request(message) for link in links if link is not None]
        if not asked:
            raise Again("there is no process with clients")
        for link in (shard.link for shard in idle):
            links.append(link)
            if link is not None:
                asked.append(link.start_request({"op": "heartbeat"}))
        done, late = await asyncio.wait(asked, timeout=HELD_SECONDS_MAX)
        for answer in late:
            answer.cancel()
        if late:
            raise Again("a command takes too long")
        if len(asked) < len(links) or any(answer.exception() for answer in done):
            raise Again("a process has died")

    async def _release(self) -> None:
        self.held = None
        holders = self._supervisor.client_holders
        await self._supervisor.ask(holders, {"op": "hold-slots", "slots": None, "shard": -1})

    async def _copy_rest(self, job: Job, giver: Child, taker: Child, deadline: float) -> None:
        while True:
            found = await self._ask_in_time(giver, {"op": "slots-read", "place": 0, "seals": True})
            # The last time even without keys: what came earlier must still be there.
            if found["void"] or (
                (found["bytes"] or found["sealed"])
                and not await self._keep(job, taker, found, in_time=True)
            ):
                raise Lost(EMPTIED)
            if found["sealed"]:
                return
            if (found["done"] or not found["bytes"]) and time.monotonic() > deadline:
                raise Again("keys are locked for too long")

    async def _sync(self, shards: Sequence[Child]) -> None:
        outcomes = await asyncio.gather(*(self._ask(shard, {"op": "sync-log"}) for shard in shards))
        if not all(outcomes):
            raise Again("the append-only files are not in use yet, or can't be synced")

    async def sync_logs(self) -> None:
        """Have all that is logged on the disk, if there are logs. Raises MoveError, Again, Lost.

        Who decides where the keys of an open slot are does it first, while the slot is held: no
        transaction is under way then. Otherwise a power failure might take back the last ones that
        moved keys, after the decision was written.
        """
        if self._config["appendonly"]:
            async with in_time(SYNC_SECONDS_MAX):
                await self._sync(self._supervisor.shards)

    # The map

    @property
    def map_stays(self) -> asyncio.Lock:
        """To be held by who needs all slots to keep their owners."""
        return self._changing

    def _change_of(self, slots: Iterable[int], shard: int, count: int = 0) -> Change:
        logged = bool(self._config["appendonly"])
        return Change(self._place.path, self._supervisor, slots, shard, count, logged=logged)

    async def keep_map(self) -> None:
        """Have the present map on the disk: from now on logs may have keys of others' slots.

        Raises MoveError.
        """
        async with self._changing:
            change = self._change_of((), 0)
            change.prepare()
            change.commit()
            self._map_is_kept = bool(self._config["appendonly"])

    async def assign(
        self, slots: list[int], shard: int, require: Callable[[], Awaitable[None]]
    ) -> None:
        """From now on these slots belong to that shard, which has their keys.

        `require` raises what speaks against that, while nobody uses them. Returns when all
        processes know. Raises MoveError: then nothing has changed.
        """
        await self._change(partial(self._try_to_assign, slots, shard, require))

    async def undisturbed(self, slots: list[int], action: Callable[[], Awaitable[None]]) -> None:
        """Do something while no client uses these slots. Raises MoveError: it was not done."""

        async def attempt() -> None:
            await self.sync_logs()  # so that little is left for later
            try:
                await self._hold(slots)
                await action()
            finally:
                await self._release()

        await self._change(attempt)

    async def resize(
        self,
        count: int,
        prepare: Callable[[], Awaitable[None]],
        tell: Callable[[], Awaitable[None]],
    ) -> None:
        """From now on there are so many shards: what is more or less has no slots.

        Nothing that concerns several shards runs while `prepare` does what comes before that, and
        `tell` lets all processes know. `prepare` may be called again. Raises MoveError.
        """
        await self._change(partial(self._try_to_resize, count, prepare, tell))

    async def _change(self, attempt: Callable[[], Awaitable[None]]) -> None:
        """Try a change of the map again and again. Raises MoveError."""

        async def attempt_alone() -> None:
            async with self._changing:
                await attempt()

        await _insist(attempt_alone)

    async def _try_to_assign(
        self, slots: list[int], shard: int, require: Callable[[], Awaitable[None]]
    ) -> None:
        await self.sync_logs()  # so that little is left for later
        change = self._change_of(slots, shard)
        change.prepare()
        try:
            await self._hold(slots)
            async with in_time(HELD_SECONDS_MAX):
                await require()
            await self.sync_logs()
            await self._apply(change)
            await self._supervisor.informed(self._supervisor.shards)
        finally:
            await self._release()
        change.finish()

    async def _try_to_resize(
        self,
        count: int,
        prepare: Callable[[], Awaitable[None]],
        tell: Callable[[], Awaitable[None]],
    ) -> None:
        if any(owner >= count for owner in self.owners):
            raise MoveError(f"more than {count} shards own slots")
        # None will be opened while a shard is to go, but one may have been just before.
        if count < len(self._supervisor.shards) and any(map(self.is_open, range(SLOTS))):
            raise Again("a slot is open: its keys move one by one")
        change = self._change_of((), 0, count)
        change.prepare()
        try:
            await self._hold(())
            await prepare()
            change.commit()
            await tell()
        finally:
            await self._release()
        change.finish()

    async def _apply(self, change: Change) -> None:
        """Make it so. Each process hears of it before it is told to go on."""
        change.commit()
        self._supervisor.broadcast_topology()
        await asyncio.sleep(0)  # it is sent at the end of this turn of the loop
        if self.on_owners is not None:
            await self.on_owners()


def _few_keys(counts: Sequence[int]) -> int:
    """How many of the slots with so many keys are enough for one time."""
    for number, keys in enumerate(accumulate(counts), 1):
        if number >= SLOTS_AT_ONCE and keys >= KEYS_AT_ONCE:
            return number
    return len(counts)


@contextlib.asynccontextmanager
async def in_time(seconds: float) -> AsyncIterator[None]:
    """Raises Again if what is inside takes longer than that; it must not matter how far it is."""
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError:
        raise Again("a shard is busy") from None


async def _insist(attempt: Callable[[], Awaitable[None]]) -> None:
    """Make an attempt again and again while it raises Again or Lost. Raises MoveError."""
    delay, why = RETRY_SECONDS, ""
    for _ in range(ATTEMPTS_MAX):
        try:
            await attempt()
        except (Again, Lost) as reason:
            why = str(reason)
        else:
            return
        await asyncio.sleep(delay)
        delay = min(delay * 1.5, RETRY_SECONDS_MAX)
    raise MoveError(why)


class Change:
    """Another map of the slots, in steps: what takes long comes before commands are held, or after.

    With a log the file must be there before anybody acts on it: each shard's log has what was its
    at the time. Without, it only says how the slots were dealt out last.
    """

    def __init__(
        self,
        directory: Path,
        supervisor: Supervisor,
        slots: Iterable[int],
        shard: int,
        count: int,
        *,
        logged: bool,
    ) -> None:
        """`count`: how many shards there will be; 0: as many as there are."""
        plan = self._plan = supervisor.plan
        self._shards = count or len(supervisor.shards)
        self._logged = logged
        self._path = directory / layout.SLOT_MAP
        self._beside: Path | None = None
        owners = owners_of(plan.slots)
        before = [-1] * SLOTS
        for slot in slots:
            before[slot], owners[slot] = owners[slot], shard
        self.slots = ranges_of(owners)
        self._moved = [slots for slots in ranges_of(before) if slots[2] >= 0]  # whose they were

    def _text(self, slots: Slots) -> str:
        began = self._plan.shards if self._logged and self._plan.shards != self._shards else 0
        return layout.slot_map(layout.ranges_of(slots, self._shards), began)

    def prepare(self) -> None:
        """Raises MoveError."""
        if self._logged:
            try:
                self._beside = layout.write_beside(self._path, self._text(self.slots))
            except OSError as error:
                raise self._failure(error) from None

    def commit(self) -> None:
        """From here on it is so. Raises MoveError: it is not."""
        if self._beside is not None:
            try:
                # First, and it does no harm if the change fails: the slots were theirs until now.
                if self._moved:
                    layout.note_moved(self._path.parent, int(time.time()), self._moved)
                layout.put_in_place(self._beside, self._path)
            except OSError as error:
                with contextlib.suppress(OSError):  # it may have its name already
                    layout.replace_file(self._path, self._text(self._plan.slots))
                raise self._failure(error) from None
        self._plan.slots = self.slots

    def finish(self) -> None:
        """Write what need not be there earlier."""
        try:
            if self._beside is None:
                layout.replace_file(self._path, self._text(self.slots))
            elif self._moved:
                layout.sync_moved(self._path.parent)
        except OSError as error:
            _log.warning("%s", self._failure(error))

    def _failure(self, error: OSError) -> MoveError:
        return MoveError(f"{self._path} can't be written: {error.strerror}")
