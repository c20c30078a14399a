"""Decides whether slots may move, given the free memory and disk space.

`Limits.assess` decides for a whole plan before anything changes, from the estimate in needs.py.

The watchdog covers what no plan can foresee, such as a neighbour that fills the disk. `Limits.fit`
repeats the same test for each batch, so a move stops while there is still room to move back.
`Limits.watch` aborts a batch that is already running.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from typing import TYPE_CHECKING, Final

from actors.ipc.memory_account import MemoryAccount
from actors.ipc.messages import Compact, MeasureSlots, OnSlots, ShardMemory
from actors.ipc.pressure import PRESSURE, Holder, Level
from actors.system import footprint
from actors.system.container import memory_bytes, spare_memory
from actors.system.disk_queue import DATA_DISK
from actors.system.disk_space import free_bytes
from protocol.knobs import knob
from router.config import Config
from router.config.auto_memory import is_automatic, lent_bytes
from router.control.durability.aof.location import AofLocation
from router.control.durability.aof.rewriting import Rewriter
from router.control.maintenance.scheduler import Operation, Scheduler
from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.retry import Immovable, Refused, ask
from router.control.topology.slot_migration import needs
from router.control.topology.slot_migration.move_job import Job
from router.control.topology.slot_migration.needs import EMPTY, SlotSize, Transfer, combined

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

NO_LIMIT: Final = sys.maxsize
WAIT_SECONDS_MAX: Final = 5.0
CHECK_SECONDS: Final = 0.05
"""How long the watchdog waits for a shortage to end, and how often it checks."""
SMALL_SHARD_BYTES: Final = knob("move-small-shard-bytes", 64 << 20, lowest=0)
BATCH_SHARE: Final = 1 / 32
"""Above SMALL_SHARD_BYTES, a batch has at most this share of the data, or a single slot."""
SLACK_BYTES_MIN: Final = knob("move-slack-bytes", 8 << 20, lowest=0)
"""The source compacts once its holes have grown by both this and BATCH_SHARE of the data."""
ELEMENT_BYTES_MAX: Final = 16 << 20
WHOLE_BYTES_MAX: Final = 2 << 20
"""The largest collection element, and the largest value that is encoded and decoded in one step."""

Moves = Sequence[tuple[Sequence[int], int]]
"""Slots, and the shard that they go to."""


@dataclass(slots=True)
class Verdict:
    """What a plan needs and what there is, in bytes. SHARDIS MOVE DRYRUN returns these fields."""

    memory_needed: int
    memory_available: int
    disk_needed: int
    maxmemory_needed: int = 0  # for larger search indexes and more databases
    refusal: str = ""
    immovable: dict[int, str] = field(default_factory=dict)  # slots that must stay, and why
    bulky: list[int] = field(default_factory=list)  # slots that a split may leave, to need less


@dataclass(slots=True)
class Vacated:
    """The memory that moved keys have left behind in one shard process."""

    slack: int  # before they left
    moved: int = 0  # bytes that have left, less those that have arrived since
    holes: int = 0  # the growth of the slack; at most `moved`, since clients cause the rest
    stubborn: int = 0  # the holes that survived the last compaction


def too_slow(slot: int, size: int) -> str:
    """Return why `slot` stays, given the size of a value in it that cannot be divided."""
    return (
        f"slot {slot} has {_megabytes(size)} that must be copied in one step, which would stall "
        f"clients; to accept that, move it by itself with 'shardctl move {slot} --to SHARD'"
    )


def _megabytes(size: int) -> str:
    return f"{math.ceil(size / (1 << 20))} MB"


def _lacks(what: str, needed: int, available: int) -> str:
    return (
        f"not enough {what}: {_megabytes(needed)} needed, {_megabytes(needed - available)} missing"
    )


async def measure(
    shard: Child,
    slots: list[int],
    total: int = NO_LIMIT,
    *,
    pieces: bool = True,
    is_optional: bool = False,
) -> list[SlotSize]:
    """Measure the leading `slots`, until they exceed `total` bytes. Raises Lost. O(their keys)"""
    request = MeasureSlots(
        op="slots-measure",
        slots=slots,
        bytes=total,
        largest=total if is_optional else NO_LIMIT,
        streams=not is_optional,
        pieces=pieces,
    )
    return [SlotSize(*sizes) if sizes else EMPTY for sizes in await ask(shard, request)]


async def _stranded_share(shard: Child, sizes: dict[int, SlotSize], leaving: list[int]) -> float:
    """Have `shard` count its pinned pages, for `needs.stranded_share`. Raises Lost."""
    content, gone = combined(sizes.values()), set(leaving)
    if not (content.pinned and leaving):
        return 0
    order = [*(slot for slot in sizes if slot not in gone), *reversed(leaving)]
    asked = [slot for slot in order if sizes[slot].pinned]
    added = dict(zip(asked, await ask(shard, OnSlots(op="slots-pinned", slots=asked)), strict=True))
    pages = list(accumulate(added.get(slot, 0) for slot in order))[::-1]
    return needs.stranded_share(content, [sizes[slot] for slot in leaving], pages[: len(leaving)])


@dataclass(eq=False, repr=False)
class Limits:
    """Applies the limits on memory, disk space and pauses to slot moves."""

    _config: Config
    _supervisor: Supervisor
    _scheduler: Scheduler
    _place: AofLocation
    _rewriter: Rewriter | None = None
    _vacated: dict[tuple[int, int], Vacated] = field(default_factory=dict)  # by index and epoch
    _batch_bytes: int = 0  # of the batch that is being copied

    async def assess(self, owners: Sequence[int], moves: Moves, count: int) -> Verdict:
        """Decide on a plan that ends with `count` shards. Raises Lost. O(keys of the sources)"""
        running = list(self._supervisor.shards)
        routes: dict[tuple[int, int], list[int]] = {}
        for slots, target in moves:
            for slot in slots:
                if owners[slot] != target:
                    routes.setdefault((owners[slot], target), []).append(slot)
        sizes: dict[int, SlotSize] = {}
        shards: dict[int, needs.Shard] = {}
        bulky: list[int] = []
        budget = self._budget()

        async def survey(shard: Child) -> None:
            is_source = any(source == shard.index for source, _ in routes)
            slots = [s for s, owner in enumerate(owners) if owner == shard.index and is_source]
            pairs = zip(slots, await measure(shard, slots), strict=True)
            sizes.update(found := {slot: size for slot, size in pairs if size is not EMPTY})
            if count > len(running):
                bulky.extend(needs.bulky_slots(found, len(running) / count))
            state = await self._state(shard)
            moving = (s for route, some in routes.items() if route[0] == shard.index for s in some)
            leaving = [s for s in moving if s in found and not _obstacle(s, found[s], budget)]
            share = await _stranded_share(shard, found, leaving)
            content = combined(found.values())
            shards[shard.index] = state._replace(content=content, stranded_share=share)

        involved = {number for route in routes for number in route}
        await asyncio.gather(*(survey(shard) for shard in running if shard.index in involved))
        stay = {s: why for s, size in sizes.items() if (why := _obstacle(s, size, budget))}
        movable = sizes.keys() - stay.keys()
        moving = {key: [sizes[s] for s in slots if s in movable] for key, slots in routes.items()}
        transfers = [Transfer(*key, combined(found)) for key, found in moving.items()]
        largest = max((size.in_transit for found in moving.values() for size in found), default=0)
        loose = sum(size.total - size.pinned for _, _, size in transfers)
        pinned = min(sum(size.pinned for _, _, size in transfers), SLACK_BYTES_MIN // 2)
        in_transit = largest + min(loose + pinned, self._tolerated)
        verdict = await self._judge(shards, transfers, count, in_transit)
        verdict.immovable, verdict.bulky = stay, bulky
        blocking = (why for slot, why in stay.items() if owners[slot] >= count)
        verdict.refusal = next(blocking, verdict.refusal)
        return verdict

    async def _judge(
        self,
        shards: dict[int, needs.Shard],
        transfers: list[Transfer],
        count: int,
        in_transit: int,
        job: Job | None = None,
    ) -> Verdict:
        """Compare the needs of a plan, or of one batch of `job`, with what is available."""
        running = len(self._supervisor.shards)
        spare = spare_memory() + lent_bytes(self._config, self._used)
        stubborn = sum(one.stubborn for one in self._vacated.values())
        earlier = min(job.pinned, stubborn) if job else 0
        returning = sum(one.holes for one in self._vacated.values()) - stubborn if job else 0
        server = needs.Server(
            shards, running, self._used, self._config["maxmemory"], spare, earlier, returning
        )
        memory, counted = needs.estimate(server, transfers, count, in_transit)
        moved = sum(size.total for _, _, size in transfers)
        disk, disk_remedy = self._disk_needed(sum(size.plain for _, _, size in transfers), count)
        stale = self._rewriter.stale_after(moved) if self._rewriter and moved else 0
        limited = (one.memory["room"] for one in shards.values() if one.memory["maximum"])
        room = max(min(limited, default=NO_LIMIT), 0)
        verdict = Verdict(max(memory, stale), max(spare, 0), disk, counted)
        if memory > max(spare, 0):
            remedy = f"Raise the memory limit{self._alternatives(count, counted)}"
            verdict.refusal = f"{_lacks('free memory', memory, spare)}. {remedy}"
        elif stale > max(spare, 0):
            verdict.refusal = (
                f"{_lacks('memory to load the AOF afterwards', stale, spare)}. Automatic rewrites "
                "are off or failing: run BGREWRITEAOF, and set auto-aof-rewrite-percentage"
            )
        elif counted > room and not (job and job.is_admitted):
            what = "unused maxmemory for each shard's own search vocabulary and databases"
            verdict.refusal = f"{_lacks(what, counted, room)}; raise maxmemory"
        elif disk and disk > (free := await self._free_disk()):
            verdict.refusal = f"{_lacks('disk space', disk, free)}. Free some, or {disk_remedy}"
        return verdict

    def _alternatives(self, count: int, growth: int) -> str:
        """Say how a restart can replace a plan, whose indexes and databases grow by `growth`."""
        running, maxmemory = len(self._supervisor.shards), self._config["maxmemory"]
        if count == running:
            return (
                ", lower maxmemory, or move fewer slots at a time and 'shardctl restart' their old "
                "shard in between"
            )
        restart = f"save and restart the server with 'shards {count}'"
        counts: ConfigValues = {"io-workers": len(self._supervisor.workers), "shards": count}
        advised = footprint.advised_for(memory_bytes(), {**self._config.values, **counts})
        if count < running or self._used + growth <= (maxmemory or advised) <= advised:
            return f", lower maxmemory, or {restart}"
        if advised <= growth:
            return f": it is too low for {count} shards, even after a restart"
        if self._used + growth > advised * (1 + needs.TOLERANCE):
            restart = f"reduce used_memory to {(advised - growth) >> 20} MB, then {restart}"
        if is_automatic(self._config):  # a number would stop it from following the limit
            return f", or {restart}"
        return f", or {restart} and 'maxmemory {advised >> 20}mb'"

    def _disk_needed(self, moved: int, count: int) -> tuple[int, str]:
        """Return the free disk space that a plan needs, and another way to make it fit."""
        config, running, size = self._config, len(self._supervisor.shards), 0
        if config["appendonly"] and (moved or count > running):
            size = footprint.aof_disk_bytes(self._plain, moved, max(count, running))
        if count > running == 1 and config["save"] and config["rdb-merged-copy"]:
            return size + footprint.snapshot_disk_bytes(self._plain), "set rdb-merged-copy no"
        return size, "run BGREWRITEAOF"

    async def _free_disk(self) -> int:
        directory = self._place.base if self._config["appendonly"] else self._config["dir"]
        return await DATA_DISK.run(free_bytes, str(directory))

    @property
    def _used(self) -> int:
        page = self._supervisor.plan.page
        return sum(page.shard(shard.index, "used_memory") for shard in self._supervisor.shards)

    @property
    def _plain(self) -> int:
        """The size of the data in files, where no string is compressed."""
        page = self._supervisor.plan.page
        return sum(page.shard(shard.index, "plain_memory") for shard in self._supervisor.shards)

    @property
    def _tolerated(self) -> int:
        return max(int(self._used * BATCH_SHARE), SLACK_BYTES_MIN)

    def _budget(self) -> int:
        """Return how many bytes a batch may have, if the operator has set a budget."""
        if not (budget := int(self._config["transit-memory-budget"])):
            return NO_LIMIT
        used = self._supervisor.plan.page.total("limited_memory")
        return budget + max(int(self._config["maxmemory"]) - used, 0)

    async def _state(self, shard: Child) -> needs.Shard:
        """Ask `shard` for its memory, without measuring its keys. Raises Lost."""
        used = self._supervisor.plan.page.shard(shard.index, "used_memory")
        memory: ShardMemory = await ask(shard, {"op": "slots-memory"})
        alive = {(one.index, one.epoch) for one in self._supervisor.shards}
        self._vacated = {k: one for k, one in self._vacated.items() if k in alive}
        vacated = self._vacated.setdefault((shard.index, shard.epoch), Vacated(memory["slack"]))
        if not vacated.moved:
            vacated.slack = memory["slack"]
        vacated.holes = min(max(memory["slack"] - vacated.slack, 0), vacated.moved)
        vacated.stubborn = min(vacated.stubborn, vacated.holes)
        return needs.Shard(memory, SlotSize(used, used), vacated.holes, vacated.moved)

    async def fit(
        self, job: Job, giver: Child, taker: Child, slots: list[int]
    ) -> tuple[int, SlotSize]:
        """Return how many leading `slots` of shard `giver` form the next batch, and their size.

        Raises Immovable for the first slot, Refused and Lost.
        """
        while PRESSURE.suspends_work and job.state == "moving":  # noqa: ASYNC110 - shared memory
            await asyncio.sleep(CHECK_SECONDS)
        shards = {one.index: await self._state(one) for one in (giver, taker)}
        budget, sizes = self._budget(), list[SlotSize]()
        left = min(budget, job.bytes_max or NO_LIMIT, _working_room() // 4)
        if self._used > SMALL_SHARD_BYTES and not job.is_optional:
            left = min(left, self._tolerated)
        found = await measure(giver, slots, left, is_optional=job.is_optional)
        for slot, size in zip(slots, found, strict=False):
            if size is EMPTY:
                sizes.append(size)
                continue
            why, left = _obstacle(slot, size, budget, job), left - size.plain
            if (sizes or job.is_optional) and (why or left < 0):
                break
            if why:
                raise Immovable([slot], why)
            sizes.append(size)
        deadline = time.monotonic() + WAIT_SECONDS_MAX * job.is_admitted
        while True:
            batch, count = combined(sizes), len(self._supervisor.shards)
            transfers = [Transfer(giver.index, taker.index, batch)]
            verdict = await self._judge(shards, transfers, count, batch.in_transit, job)
            if not verdict.refusal:
                job.pinned += max(batch.pinned - shards[taker.index].holes, 0)
                self._batch_bytes = batch.total
                return len(sizes), batch
            if len(sizes) > 1:
                del sizes[len(sizes) // 2 :]
            elif time.monotonic() >= deadline or job.state != "moving":
                raise Refused(f"stopped at slot {slots[0]}: " * job.is_admitted + verdict.refusal)
            else:
                await asyncio.sleep(CHECK_SECONDS)

    async def watch(self, job: Job) -> None:
        """Tell `job` to abort its copy whenever the reserves are running out. Runs forever."""
        disk_min = footprint.aof_disk_bytes(self._plain, 0, 1)
        with contextlib.closing(MemoryAccount(Holder.SLOT_MOVES)) as account:
            while True:
                await asyncio.sleep(CHECK_SECONDS)
                if account.report(self._batch_bytes):
                    job.shortage = "the free memory ran out during the copy"
                elif self._config["appendonly"] and await self._free_disk() < disk_min:
                    job.shortage = "the disk space ran out during the copy"

    def moved(self, giver: Child, taker: Child, size: int) -> bool:
        """Record that `size` bytes have changed shards. Return whether to `reclaim` now."""
        self._batch_bytes = 0
        for shard, change in (taker, -size), (giver, footprint.resident(size)):
            if vacated := self._vacated.get((shard.index, shard.epoch)):
                vacated.moved = max(vacated.moved + change, 0)
        return vacated is not None and vacated.moved > SLACK_BYTES_MIN // 8

    async def reclaim(self, job: Job, giver: Child, batch: SlotSize) -> None:
        """Have shard `giver` return what it can of the memory of moved keys. Raises Lost."""
        await self._state(giver)
        vacated, spare = self._vacated[giver.index, giver.epoch], _working_room()
        tolerated = min(self._tolerated, spare // 2)
        if vacated.holes - vacated.stubborn <= tolerated:
            return
        is_futile = not batch.is_compactable  # then only free pages are released
        goal = vacated.slack + tolerated // 4
        async with self._scheduler.run(Operation.COMPACT):
            request = Compact(op="slots-compact", slack=goal, spare=0 if is_futile else spare // 2)
            reply = asyncio.ensure_future(ask(giver, request))
            try:
                while not reply.done():
                    if job.state != "moving":
                        return
                    await asyncio.wait([reply], timeout=CHECK_SECONDS)
                reply.result()
            finally:
                reply.cancel()
            await self._state(giver)
        vacated.stubborn = vacated.holes if vacated.holes > tolerated else 0


def _working_room() -> int:
    """Return the memory that a move can use for a while, without having clients refused."""
    spare = spare_memory()
    return max(min(spare, PRESSURE.room_until(Level.REFUSE)), spare // 4, 0)


def _obstacle(slot: int, size: SlotSize, budget: int, job: Job | None = None) -> str:
    """Return why a slot cannot move however much memory is free, or ""."""
    if size.total > budget:
        return (
            f"not enough memory to copy slot {slot}, which has {_megabytes(size.total)}; raise "
            "transit-memory-budget or maxmemory"
        )
    element_max = WHOLE_BYTES_MAX if job and job.is_optional else ELEMENT_BYTES_MAX
    stalls = size.element > element_max or size.whole > WHOLE_BYTES_MAX
    return too_slow(slot, size.piece) if stalls and not (job and job.is_forced) else ""
