"""Decides what a slot move may copy without exceeding a memory limit or stalling a shard.

Before each batch, the source measures its slots, and the batch is cut to fit:

- The free memory of the container or machine, since the keys and their index entries exist twice
  until the cutover.
- transit-memory-budget, plus the unused part of maxmemory.
- With search indexes, the unused part of maxmemory alone. Each shard has its own vocabulary, so
  the indexes grow for good. So does each database that is new to the target.

A slot that does not fit by itself, or has a value that cannot be copied in short steps, stays where
it is (Immovable). The memory that the moved keys leave behind on the source is *slack*. The source
compacts its heap whenever that has grown, and if it cannot, the move ends (Refused).
"""

from __future__ import annotations

import asyncio
import sys
import time
from dataclasses import dataclass
from functools import reduce
from typing import Final, NamedTuple

from actors.ipc.messages import Compact, MeasureSlots, ShardMemory
from actors.system.container import free_memory_bytes, reserved_memory, spare_memory
from protocol.knobs import knob
from protocol.settings.transit import DEFAULT_BYTES_MIN, DEFAULT_PERCENT, transit_budget
from router.config import Config
from router.control.maintenance.scheduler import Operation, Scheduler
from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.retry import Immovable, Refused, ask
from router.control.topology.slot_migration.move_job import Job

NO_LIMIT: Final = sys.maxsize
NEW_SHARD_BYTES: Final = 24 << 20
"""The free memory that a new shard needs before it gets data."""
COPY_FACTOR: Final = 1.25
"""The resident memory that a copy may need, per byte of data."""
PIECE_FACTOR: Final = 8
"""What it needs in addition, per byte that is copied in one step: both shards and the AOF buffer
such a piece whole, several times over."""
WAIT_SECONDS_MAX: Final = 5.0
WAIT_SECONDS: Final = 0.1
"""How long to wait for memory to become free, and how often to check."""
MEMORY_CHECK_SECONDS: Final = 0.05
"""How often a running batch checks the free memory."""
SMALL_SHARD_BYTES: Final = knob("move-small-shard-bytes", 64 << 20, lowest=0)
"""A shard is small up to this size. Until the cutover, a batch's keys use memory on both shards."""
BATCH_BYTES_MIN: Final = 4 << 20
BATCH_SHARE: Final = 1 / 32
"""On a larger server, a batch has at most this share of the data, or a single slot."""
SLACK_SHARE: Final = 1 / 24
SLACK_BYTES_MIN: Final = knob("move-slack-bytes", 8 << 20, lowest=0)
"""The source compacts once its slack has grown by both this and SLACK_SHARE of the data."""
NEGLIGIBLE_BYTES: Final = SLACK_BYTES_MIN // 8
"""Until this much has left a shard, a move does not wait for it to be freed."""
BASELINE_SECONDS: Final = 60.0
"""Moves that follow each other within this time share one allowance for slack."""
ELEMENT_BYTES_MAX: Final = 16 << 20
WHOLE_BYTES_MAX: Final = 2 << 20
"""The largest collection element, and the largest value that is encoded and decoded in one step."""
OPTIONAL_STEP_BYTES_MAX: Final = 2 << 20
"""The largest JSON document or element that `auto-unite` moves."""
INDEX_FACTOR: Final = 32
"""How much the indexes may grow per byte of documents, if all their words are new to the target."""
INDEX_SHARE_MIN: Final = 0.001
"""Indexes below this share of maxmemory are within the precision of the limit, and are ignored."""
HEADROOM_SHARE: Final = 0.01
"""The share of maxmemory that growing indexes must leave free."""
DATABASES_BYTES_MIN: Final = 2 << 20
"""New databases are ignored up to the larger of this and HEADROOM_SHARE of maxmemory."""

NO_FREE_MEMORY: Final = (
    "there is not enough free memory to move slots; raise the container's memory limit, or lower "
    "maxmemory"
)
NO_ROOM_TO_RESTART: Final = (
    "a restart could run out of memory, because moved keys stay in their old AOF and automatic "
    "rewrites are off or failing; run BGREWRITEAOF, and try again"
)
NO_ROOM_FOR_INDEXES: Final = (
    "the search indexes could outgrow maxmemory, because each shard has its own vocabulary; raise "
    "maxmemory"
)
NO_ROOM_FOR_DATABASES: Final = (
    "the databases would outgrow maxmemory, because each takes up to 0.4 MB on every shard; raise "
    "maxmemory"
)


class SlotSize(NamedTuple):
    """The memory of a slot's keys, in bytes."""

    total: int = 0
    documents: int = 0  # of the keys that a search index could cover
    element: int = 0  # the largest piece of a collection: a few elements, or a stream's groups
    whole: int = 0  # the largest value that cannot be copied in pieces

    def plus(self, other: SlotSize) -> SlotSize:
        return SlotSize(
            self.total + other.total,
            self.documents + other.documents,
            max(self.element, other.element),
            max(self.whole, other.whole),
        )

    def resident(self, indexes: int) -> int:
        """Return the free memory that a copy may need, given the size of the source's indexes."""
        copied = self.total + min(self.documents * INDEX_FACTOR, indexes)
        return int(copied * COPY_FACTOR) + max(self.element, self.whole) * PIECE_FACTOR


EMPTY: Final = SlotSize()


@dataclass(slots=True)
class Baseline:
    """A shard's slack before slots moved, and what has changed since.

    A target's slack shrinks if it fills its gaps, or receives a filter that is mostly untouched.
    """

    slack: int
    moved: int = 0  # bytes of data that have left
    growth: int = 0  # of the slack; at most `moved`, since clients cause the rest
    stubborn: int = 0  # the growth that survived the last compaction


async def watch_memory(job: Job) -> None:
    """Tell `job` to abort its copy whenever half of the reserve is gone too. Runs forever."""
    await asyncio.sleep(MEMORY_CHECK_SECONDS)
    critical = reserved_memory() // 2
    while True:
        job.is_short_of_memory = free_memory_bytes() < critical
        await asyncio.sleep(MEMORY_CHECK_SECONDS)


def too_slow(slot: int, size: int) -> str:
    """Return why `slot` stays, given the size of a value in it that cannot be divided."""
    return (
        f"slot {slot} has {_megabytes(size)} that must be copied in one step, which would stall "
        f"clients; to accept that, move it by itself with 'shardctl move {slot} --to SHARD'"
    )


def _megabytes(size: int) -> str:
    return f"{size / (1 << 20):.1f} MB"


class Limits:
    """Applies the limits on memory and on pauses to the batches of slot moves."""

    def __init__(self, config: Config, supervisor: Supervisor, scheduler: Scheduler) -> None:
        self._config = config
        self._scheduler = scheduler
        self._supervisor = supervisor
        self._baselines: dict[tuple[int, int], Baseline] = {}  # by shard index and epoch
        self._expires_at = 0.0

    def begin(self) -> None:
        """Call this before a series of moves."""
        if time.monotonic() > self._expires_at:
            self._baselines.clear()

    def end(self, *, was_refused: bool) -> None:
        """Call this after a series of moves. The attempt after a refusal gets a new allowance."""
        self._expires_at = 0.0 if was_refused else time.monotonic() + BASELINE_SECONDS

    @property
    def _used(self) -> int:
        page = self._supervisor.plan.page
        return sum(page.shard(shard.index, "used_memory") for shard in self._supervisor.shards)

    @property
    def _allowance(self) -> int:
        """How much resident memory the moves may add."""
        share = self._used * DEFAULT_PERCENT // 100
        return max(share, DEFAULT_BYTES_MIN, int(self._config["transit-memory-budget"]))

    def _is_over_allowance(self, giver: Child) -> bool:
        """Whether one more batch would add too much resident memory.

        A departing shard is exempt, because its exit frees everything.
        """
        growth = sum(baseline.growth for baseline in self._baselines.values())
        return growth + self._used * BATCH_SHARE > self._allowance and not giver.leaving

    def _transit_room(self, *, is_automatic: bool) -> int:
        """Return how many bytes the copies of migrating keys may use."""
        room = self._allowance if is_automatic else NO_LIMIT
        if budget := transit_budget(self._config.values):
            used = self._supervisor.plan.page.total("limited_memory")
            room = min(room, budget + max(int(self._config["maxmemory"]) - used, 0))
        return room

    async def _measure(
        self, giver: Child, slots: list[int], total: int, *, is_optional: bool = False
    ) -> list[SlotSize]:
        request = MeasureSlots(
            op="slots-measure",
            slots=slots,
            bytes=total,
            largest=total if is_optional else NO_LIMIT,
            streams=not is_optional,
            pieces=True,
        )
        return [SlotSize(*sizes) if sizes else EMPTY for sizes in await ask(giver, request)]

    def _obstacle(
        self, slot: int, size: SlotSize, room: int, spare: int, indexes: int, *, is_forced: bool
    ) -> str:
        """Return why a slot cannot move even by itself, or ""."""
        if size.total > room:
            return (
                f"not enough memory to copy slot {slot}, which has {_megabytes(size.total)}; raise "
                "transit-memory-budget or maxmemory"
            )
        if (needed := size.resident(indexes)) > spare:
            return (
                f"not enough free memory to copy slot {slot}, which needs {_megabytes(needed)}; "
                "raise the container's memory limit, or delete keys"
            )
        if not is_forced and (size.element > ELEMENT_BYTES_MAX or size.whole > WHOLE_BYTES_MAX):
            return too_slow(slot, max(size.element, size.whole))
        return ""

    async def shortage(self, added: int) -> str | None:
        """Return why an automatic resize that adds this many shards should not begin, or None.

        It would probably be refused halfway, after using up the memory that clients need.
        """
        shards = self._supervisor.shards if added else []
        found = list(filter(None, await self._supervisor.ask(shards, {"op": "slots-memory"})))
        databases = added * max((memory["databases"] for memory in found), default=0)
        moving = self._used * (BATCH_SHARE + SLACK_SHARE)
        if spare_memory() < added * NEW_SHARD_BYTES + databases + moving:
            return "there is not enough free memory"
        for memory in found:
            if _index_room(memory) < memory["indexes"]:
                return NO_ROOM_FOR_INDEXES
            if not _has_room_for_databases(memory, databases):
                return NO_ROOM_FOR_DATABASES
        return None

    async def require_all(self, giver: Child, slots: list[int], *, is_automatic: bool) -> None:
        """Raise Refused unless each of these slots of `giver` can move. O(their keys)"""
        indexes = (await ask(giver, {"op": "slots-memory"}))["indexes"]
        sizes = await self._measure(giver, slots, NO_LIMIT)
        room, spare = self._transit_room(is_automatic=is_automatic), spare_memory()
        if spare <= 0:
            raise Refused(NO_FREE_MEMORY)
        for slot, size in zip(slots, sizes, strict=True):
            if size.total and (
                why := self._obstacle(slot, size, room, spare, indexes, is_forced=False)
            ):
                raise Refused(why)

    async def fit_optional(self, job: Job, giver: Child, taker: Child, slots: list[int]) -> bool:
        """Whether all `slots` of an `auto-unite` job can move at once."""
        memory: ShardMemory = await ask(giver, {"op": "slots-memory"})
        databases = _new_databases(memory, await ask(taker, {"op": "slots-memory"}))
        room = min(self._transit_room(is_automatic=False), job.bytes_max or NO_LIMIT)
        room = max(min(room, int(spare_memory() / COPY_FACTOR)), 0)
        sizes = await self._measure(giver, slots, room, is_optional=True)
        batch = reduce(SlotSize.plus, sizes)
        return (
            batch.total <= room
            and batch.resident(memory["indexes"]) <= max(spare_memory() - databases, 0)
            and batch.documents <= _documents_max(memory)
            and max(batch.element, batch.whole) <= OPTIONAL_STEP_BYTES_MAX
        )

    async def fit(self, job: Job, giver: Child, taker: Child, slots: list[int]) -> tuple[int, int]:
        """Return how many leading `slots` of shard `giver` form the next batch, and their bytes.

        Raises Immovable for the first slot, Refused and Lost.
        """
        present = await self._memory(taker)
        memory = await self._memory(giver)
        databases, indexes = _new_databases(memory, present), memory["indexes"]
        # A departing shard's exit frees as much as the target needs.
        if not (
            giver.leaving
            or _has_room_for_databases(memory, memory["databases"] - present["databases"])
        ):
            raise Refused(NO_ROOM_FOR_DATABASES)
        if self._is_over_allowance(giver):
            raise Refused(
                f"{giver.name} cannot release the memory of the keys that have moved; run "
                f"'shardctl restart' for it, or raise transit-memory-budget, and try again"
            )
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while (spare := spare_memory() - databases) <= 0:
            if time.monotonic() > deadline or job.state != "moving":
                raise Refused(NO_FREE_MEMORY)
            await asyncio.sleep(WAIT_SECONDS)
        room = self._transit_room(is_automatic=job.is_automatic)
        bytes_max, documents_max = min(room, spare // 2), _documents_max(memory)
        if self._used > SMALL_SHARD_BYTES:
            bytes_max = min(bytes_max, max(int(self._used * BATCH_SHARE), BATCH_BYTES_MIN))
        sizes = await self._measure(giver, slots, bytes_max)
        count, batch = 0, EMPTY
        for slot, size in zip(slots, sizes, strict=False):
            if size is EMPTY:
                count += 1
                continue
            why = self._obstacle(slot, size, room, spare, indexes, is_forced=job.is_forced)
            grown = batch.plus(size)
            is_full = grown.total > bytes_max or grown.resident(indexes) > spare
            if count and (why or is_full or grown.documents > documents_max):
                break
            if why:
                raise Immovable([slot], why)
            if grown.documents > documents_max:
                raise Refused(NO_ROOM_FOR_INDEXES)
            count, batch = count + 1, grown
        return count, batch.total

    def moved(self, giver: Child, size: int) -> bool:
        """Record that `size` bytes have left shard `giver`. Return whether to `reclaim` now."""
        if baseline := self._baselines.get((giver.index, giver.epoch)):
            baseline.moved += size
        return baseline is not None and baseline.moved > NEGLIGIBLE_BYTES

    async def _memory(self, shard: Child) -> ShardMemory:
        """Ask `shard` for its memory, and update its baseline. Raises Lost."""
        memory: ShardMemory = await ask(shard, {"op": "slots-memory"})
        alive = {(one.index, one.epoch) for one in self._supervisor.shards}
        self._baselines = {key: one for key, one in self._baselines.items() if key in alive}
        baseline = self._baselines.setdefault((shard.index, shard.epoch), Baseline(memory["slack"]))
        baseline.growth = min(memory["slack"] - baseline.slack, baseline.moved)
        return memory

    async def reclaim(self, job: Job, giver: Child) -> None:
        """Have shard `giver` compact its heap if moves have left enough slack. Raises Lost."""
        memory = await self._memory(giver)
        baseline, spare = self._baselines[giver.index, giver.epoch], max(spare_memory(), 0)
        tolerated = min(max(int(self._used * SLACK_SHARE), SLACK_BYTES_MIN), spare // 2)
        # After a failure, wait for more slack, unless the move is about to be refused for it.
        is_last_chance = self._is_over_allowance(giver)
        if baseline.growth - baseline.stubborn <= tolerated and not is_last_chance:
            return
        goal = memory["slack"] - baseline.growth + tolerated // 4
        async with self._scheduler.run(Operation.COMPACT):
            request = Compact(op="slots-compact", slack=goal, spare=spare // 2)
            reply = asyncio.ensure_future(ask(giver, request))
            try:
                while not reply.done():
                    if job.state != "moving":
                        return
                    await asyncio.wait([reply], timeout=WAIT_SECONDS)
                reply.result()
            finally:
                reply.cancel()
            await self._memory(giver)
        baseline.stubborn = baseline.growth if baseline.growth > tolerated else 0


def _new_databases(source: ShardMemory, target: ShardMemory) -> int:
    """Return the bytes of the source's databases that the target would have to allocate."""
    missing = set(source["arrays"]).difference(target["arrays"])
    return source["databases"] * len(missing) // max(len(source["arrays"]), 1)


def _has_room_for_databases(memory: ShardMemory, size: int) -> bool:
    """Whether databases that are new to their shards may take `size` bytes of maxmemory."""
    ignored = max(DATABASES_BYTES_MIN, memory["maximum"] * HEADROOM_SHARE)
    return not memory["maximum"] or size <= max(memory["room"], ignored)


def _index_room(memory: ShardMemory) -> int:
    """Return how much the search indexes may grow when a shard's documents move."""
    if memory["indexes"] <= memory["maximum"] * INDEX_SHARE_MIN or not memory["maximum"]:
        return NO_LIMIT
    return max(memory["room"] - int(memory["maximum"] * HEADROOM_SHARE), 0)


def _documents_max(memory: ShardMemory) -> int:
    """Return how many bytes of documents a batch may have. At worst, the indexes double."""
    room = _index_room(memory)
    return NO_LIMIT if room >= memory["indexes"] else room // INDEX_FACTOR
