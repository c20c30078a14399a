"""Adds and removes shards in a running server (CONFIG SET shards).

To add a shard:

1. Start it empty, and let it create its AOF files.
2. Commit a slot map that lists it, and notify all processes.
3. Move slots to it (../slot_migration).

To remove a shard:

1. Move its slots to the other shards.
2. Commit a slot map without it, and notify all processes.
3. Stop it.

Before either, `Resizer.admit` refuses a plan that does not fit (../slot_migration/limits.py).
A slot that would stall its shard stays where it is, so that shard cannot be removed.
The plan spreads the slots evenly, unless `Resizer.favor` has named busy ones.

A crash at any step is safe, because a shard has no keys when it enters or leaves the map.

During step 2, cross-shard commands are paused, and all AOFs get a new header. Recovery starts from
that header (persistence/aof/recovery), so it never meets a transaction with a removed shard.

Shards are numbered from 0 without gaps, so the one that stops is always the last. In cluster mode,
the operator may ask to remove another shard's node. That shard then takes over the last shard's
node ID and ports.
"""

from __future__ import annotations

import asyncio
import contextlib
import shutil
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Literal

from actors.ipc.messages import HandoverStep
from actors.system.disk_queue import DATA_DISK
from cluster.balance import make_plan, mixed_loads
from persistence.aof.log_layout import log_directory
from protocol.settings.cluster_mode import has_shard_ports, is_cluster_node
from router.common.listeners import ListenError
from router.common.log import logger
from router.config import Config, set_failed
from router.config.sizing import asks_for_auto, default_shards, record_shard_count
from router.control.durability.aof.recovery import Recovery
from router.control.durability.aof.rewriting import Rewriter
from router.control.durability.errors import SaveError
from router.control.durability.snapshots.saving import Saver
from router.control.lifecycle.script_cache import collect_scripts, pass_on_scripts, restore_scripts
from router.control.maintenance.scheduler import Operation, Resource, Scheduler
from router.control.supervisor.child import Child
from router.control.supervisor.scheduling import follow_process_count
from router.control.supervisor.supervisor import StartError, Supervisor
from router.control.topology.ownership import Step
from router.control.topology.resizing.load_placement import LoadPlacement
from router.control.topology.retry import Again, MoveError, Refused
from router.control.topology.shard_ports.shard_nodes import ShardNodes
from router.control.topology.slot_migration.limits import Moves
from router.control.topology.slot_migration.move_job import Job
from router.control.topology.slot_migration.mover import SlotMover
from router.control.topology.slot_pauses import PauseBudget
from router.shape.busy_slots import Busy, is_worthwhile, plan_around

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

LOOK_SECONDS: Final = 0.05
"""How often to check whether the slot moves have finished."""
RETRY_SECONDS: Final = 5.0
"""The delay before retrying, if the slots of a departing shard could not be moved."""
ATTEMPTS_MAX: Final = 3

NO_PORT: Final = "can't listen on the new shard's port. Check server logs."


class ResizeError(Exception):
    """The shard count could not be changed. The message says why."""


class ResizeCancelled(Exception):
    """The resize was superseded by another, or one of its moves was cancelled."""


@dataclass(eq=False, repr=False)
class Resizer:
    """Changes the number of shards in a running server."""

    _config: Config
    _supervisor: Supervisor
    _scheduler: Scheduler
    _saver: Saver
    _rewriter: Rewriter
    _recovery: Recovery
    _moves: SlotMover
    _members: ShardNodes
    _before_exit: Callable[[Child], Awaitable[None]]  # called before a removed shard is stopped

    def __post_init__(self) -> None:
        self._task: asyncio.Task[None] | None = None
        self._ended = asyncio.Event()  # asks the task to stop
        self._jobs: list[Job] = []
        self._chosen: list[int] = []  # shards chosen for removal, instead of the last
        self._pinned: set[int] = set()  # slots that `admit` chose to leave where they are
        self._busy: Busy = ()  # what `favor` has accepted for the next resize
        self.placement = LoadPlacement(self._config)
        self._wanted = 0
        self._error = ""
        self._budget: PauseBudget | None = None  # only an automatic resize has one

    def check(self, changes: ConfigValues, in_exec: bool) -> None:
        """Raise SetError if the CONFIG SET `changes` cannot set `shards` now.

        A `shards` of 0 is replaced in `changes` by the count that uses the whole machine. `in_exec`
        says whether the command is inside MULTI/EXEC, where the count cannot change.
        """
        if "shards" not in changes:
            return
        if asks_for_auto(changes):
            if self._config["cluster-enabled"]:
                raise set_failed("shards", "'auto' is not supported in cluster mode")
            return
        if not changes["shards"]:
            changes["shards"] = default_shards(cluster=has_shard_ports(self._config.values))
        if changes["shards"] == self._config["shards"]:
            return
        if in_exec:  # the resize would wait forever for this EXEC to finish
            raise set_failed("shards", "can't be changed inside a transaction")
        if self._supervisor.is_loading:
            raise set_failed("shards", "the dataset is still loading")
        if self._members.has_open_slots():
            raise set_failed(
                "shards", "a slot is migrating or importing; finish that migration first"
            )

    def has_to_wait(self, changes: ConfigValues) -> bool:
        """Return whether a CONFIG SET with `changes` must wait before it can add a shard.

        A shard cannot be added during an operation on the whole dataset, such as a save.
        """
        count = 0 if asks_for_auto(changes) else changes.get("shards", 0)
        adds = count > len(self._supervisor.shards)
        return adds and self._scheduler.in_use(Resource.DATASET)

    def choose(self, number: int) -> int:
        """Mark shard `number` for removal by the next resize, and return the reduced shard count.

        Raises ResizeError.
        """
        count = self._wanted or len(self._supervisor.shards)
        if not 0 <= number < count:
            raise ResizeError(f"there is no shard {number}")
        if count == 1:
            raise ResizeError("can't remove the only shard")
        self._chosen.append(number)
        return count - 1

    def forget_choice(self) -> None:
        """Unmark the shard that `choose` most recently marked for removal."""
        del self._chosen[-1:]

    @property
    def is_changing(self) -> bool:
        return self._task is not None and not self._task.done()

    @property
    def wanted(self) -> int:
        return self._wanted or len(self._supervisor.shards)

    @property
    def error(self) -> str:
        """The reason why the last resize did not finish moving slots or removing shards, or ""."""
        errors = (job.error for job in self._jobs if not job.only_left_slots)
        return self._error or next(filter(None, errors), "")

    @property
    def longest_pause(self) -> float:
        """The longest client pause of the last resize, in seconds."""
        return max([self._moves.holds.longest, *(job.longest_pause for job in self._jobs)])

    def figures(self) -> dict[str, Any]:
        """Return the shard count and the progress of a resize, for shardctl."""
        return {
            "shards": len(self._supervisor.shards),
            "wanted": self.wanted,
            "changing": self.is_changing,
            "error": self._error,  # from the last resize
            "problem": self._moves.problem,  # also names slots that were left where they are
            "moves": [job.id for job in self._jobs],
        }

    async def admit(self, count: int) -> None:
        """Raise ResizeError unless a resize to `count` shards fits. Changes nothing. O(keys)"""
        try:
            refusal, pinned = await self._fit(count, ())
        except MoveError as error:
            raise ResizeError(str(error)) from None
        if refusal:
            self._moves.problem = refusal
            raise ResizeError(refusal)
        self._pinned, self._busy = pinned, ()

    async def favor(self, count: int, busy: Busy) -> bool:
        """After `admit`, plan around the `busy` slots instead, if that pays and fits too."""
        if not is_worthwhile(busy, count):
            return False
        try:
            refusal, pinned = await self._fit(count, busy)
        except MoveError as error:
            refusal = str(error)
        if refusal:
            logger.info("The slots cannot be placed by their load: %s", refusal)
            return False
        self._pinned, self._busy = pinned, busy
        share = 100 * sum(unit.share for unit in busy)
        logger.info("Placing the slots by load: the busiest take %.0f%% of the CPU time", share)
        return True

    async def _fit(self, count: int, busy: Busy) -> tuple[str, set[int]]:
        """Return why a plan does not fit or "", and the slots that it leaves. Raises MoveError."""
        verdict = await self._moves.assess(await self._plan(count, set(), busy), count)
        if pinned := set(verdict.immovable):
            verdict = await self._moves.assess(await self._plan(count, pinned, busy), count)
        # With little to spare, a bulky slot that just fits might never be able to move back.
        if verdict.bulky and 2 * verdict.memory_needed > verdict.memory_available:
            staying = pinned.union(verdict.bulky)
            lighter = await self._moves.assess(await self._plan(count, staying, busy), count)
            if not lighter.refusal:
                return "", staying
        return verdict.refusal, pinned

    async def growth(self, count: int) -> int:
        """Return how much used_memory would grow with `count` shards. Raises MoveError. O(keys)"""
        return (await self._moves.assess(await self._plan(count, set()), count)).maxmemory_needed

    async def _plan(self, count: int, pinned: set[int], busy: Busy = ()) -> Moves:
        loads = mixed_loads(await self._moves.keys())
        weights = [float(one < count) for one in range(max(len(self._supervisor.shards), count))]
        striped = is_cluster_node(self._config.values)
        pinned = {slot for slot in pinned if self._moves.owners[slot] < count}
        if busy:
            return plan_around(busy, self._moves.owners, loads, count, len(weights), pinned)
        plan = make_plan(self._moves.owners, loads, weights, striped=striped, pinned=pinned)
        return [(slots, to) for slots, _, to in plan.moves]

    async def resize(self, count: int, *, is_automatic: bool = False) -> None:
        """Begin changing the number of shards to `count`, after `admit`. Raises ResizeError.

        Return once any new shards have started. Moving slots and removing shards go on in the
        background. `is_automatic` marks a resize that the server chose itself. It keeps client
        pauses shorter, and gives up if a slot move fails.
        """
        await self.stop()
        self._jobs, self._error = [], ""
        self._moves.problem, self._moves.holds.longest = "", 0.0
        shards = self._supervisor.shards
        del self._chosen[: max(0, len(self._chosen) - max(0, len(shards) - count))]
        for shard in shards:
            shard.leaving = shard.index >= count
        self._budget = PauseBudget() if is_automatic else None
        await self._add_shards(count)
        await self.placement.change(count, self._busy)
        # SCHED_BATCH lengthens pauses, so turn it off before slots move, but on only afterwards.
        if count < len(shards):
            follow_process_count(self._config, self._supervisor)
        self._ended.clear()
        self._task = asyncio.get_running_loop().create_task(self._rebalance(count))

    async def start_shards(self, count: int) -> None:
        """Add shards without slots until there are `count`. Raises ResizeError."""
        self._budget = None
        await self._add_shards(count)
        follow_process_count(self._config, self._supervisor)

    async def _add_shards(self, count: int) -> None:
        shards = self._supervisor.shards
        try:
            while len(shards) < count:
                await self._add()
        except (ListenError, MoveError, OSError, SaveError, StartError) as error:
            self._set_count(len(shards))
            raise ResizeError(NO_PORT if isinstance(error, ListenError) else str(error)) from None
        self._set_count(count)

    def _set_count(self, count: int) -> None:
        self._wanted = count
        record_shard_count(self._config, count)

    async def wait(self, seconds: float) -> bool:
        """Wait at most `seconds` for the resize to end, and return whether it has ended."""
        if self._task is not None:
            await asyncio.wait([self._task], timeout=seconds)
        return not self.is_changing

    async def stop(self) -> None:
        """Cancel the resize, and wait for it to end. Unmoved slots stay on their shards."""
        if (task := self._task) is not None:
            self._ended.set()
            for job in self._jobs:
                self._moves.cancel(job.id)
            await asyncio.wait([task])

    # Adding a shard

    async def _add(self) -> None:
        """Start one more shard, which owns no slots yet, and store the new shard count.

        Raises ListenError, MoveError, OSError, SaveError, StartError.
        """
        supervisor = self._supervisor
        async with self._scheduler.run(Operation.ADD_SHARD):
            if self._config["appendonly"]:
                await self._rewriter.nest(is_required=self._budget is not None)
            number = len(supervisor.shards)
            await self._members.add(self._config, supervisor.plan)
            try:
                shard = await supervisor.begin_shard()
            except BaseException:
                await self._members.remove(supervisor.plan)
                raise
            try:
                join = partial(supervisor.join, shard)
                await self._moves.ownership.resize(
                    number + 1, partial(self._prepare, shard), join, self._budget
                )
            finally:
                if shard.joined:
                    self._recovery.shards = number + 1
                else:
                    await supervisor.end_shard()
                    await self._members.remove(supervisor.plan)
            # A shard port cannot fetch a script from other shards. SCRIPT LOAD now includes it.
            if has_shard_ports(self._config.values):
                await restore_scripts(supervisor, await collect_scripts(supervisor), [shard])
        logger.info("Started %s (pid %d)", shard.name, shard.pid)

    async def _prepare(self, shard: Child) -> Step:
        """Have a new shard create its AOF files, and return a function that finishes adding it.

        Call that function while cross-shard commands are paused. It writes a new header to all
        AOFs. Both steps can raise StartError, or Again for a temporary failure.
        """

        async def start_log() -> Step:
            if not await self._ask_new(shard, "join"):
                raise StartError(f"{shard.name} can't create its AOF. Check server logs")
            return await self._prepare_generation()

        begin_generation = await start_log()

        async def join() -> None:
            is_current = await self._ask_new(shard, "has-definitions")
            await (begin_generation if is_current else await start_log())()
            self._require_ready(shard)

        return join

    async def _ask_new(self, shard: Child, operation: Literal["join", "has-definitions"]) -> bool:
        (answer,) = await self._supervisor.ask([shard], {"op": operation})
        self._require_ready(shard)
        if answer is None:
            raise Again(f"{shard.name} failed to join")
        return bool(answer)

    def _require_ready(self, shard: Child) -> None:
        if not shard.ready:  # a shard is not restarted until it has joined
            raise StartError(f"{shard.name} exited during startup")

    async def _prepare_generation(self) -> Step:
        async def retriable[T](step: Callable[[], Awaitable[T]]) -> T:
            try:
                return await step()
            except SaveError as error:
                raise Again(str(error)) from None

        return partial(retriable, await retriable(self._rewriter.prepare_generation))

    # Rebalancing and removing shards

    async def _rebalance(self, count: int) -> None:
        """Spread the slots over the first `count` shards, and remove the others."""
        shards = self._supervisor.shards
        failures = 0
        try:
            while not await self._move(count):
                failures += 1
                if self._budget is not None or failures == ATTEMPTS_MAX:
                    raise MoveError(self.error or "slots were moved to a departing shard")
                await self._rest(RETRY_SECONDS)
            while len(shards) > count:
                await self._rest(0)
                await self._remove()
        except ResizeCancelled:
            self._error = "cancelled; the remaining slots were not moved"
        except (MoveError, OSError) as error:
            self._error = self._moves.problem = str(error)
            logger.warning("Resharding stopped at %d shards: %s", len(shards), error)
        if self._error:
            await self.placement.change(len(shards), ())
        await self.placement.complete(len(shards))
        if self._error and not self._ended.is_set():  # a new resize may have chosen shards
            self._chosen.clear()
        for shard in shards:
            shard.leaving = False
        self._set_count(len(shards))
        follow_process_count(self._config, self._supervisor)
        await self._moves.rewrite_aof(lambda: not self._ended.is_set())

    async def _rest(self, seconds: float) -> None:
        """Sleep for `seconds`. Raise ResizeCancelled as soon as `stop` has been called."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._ended.wait()
        if self._ended.is_set():
            raise ResizeCancelled

    async def _move(self, count: int) -> bool:
        """Spread the slots over the first `count` shards, and wait for the moves to end.

        Return True if all slots are now on those shards. Raises ResizeCancelled, MoveError.
        """
        moves = await self._plan(count, self._pinned, self._busy)
        await self._rest(0)
        self._jobs = [self._moves.begin(slots, to) for slots, to in moves]
        for job in self._jobs:
            job.is_admitted = True
            job.budget, job.is_automatic = self._budget, self._budget is not None
        while any(job.is_under_way for job in self._jobs):
            await self._rest(LOOK_SECONDS)
        if any(job.state == "cancelled" for job in self._jobs):
            raise ResizeCancelled
        owners = self._moves.owners
        for job in self._jobs:
            is_harmless = job.only_left_slots and all(owners[slot] < count for slot in job.slots)
            if job.is_refused and not is_harmless:
                raise Refused(job.error)
        return all(owner < count for owner in owners)

    async def _prepare_exit(self, shard: Child) -> Step:
        """Prepare to remove a shard that has no slots, and return a function that detaches it.

        Call that function while cross-shard commands are paused. Both steps can raise Again for a
        temporary failure.
        """
        begin_generation, supervisor = await self._prepare_generation(), self._supervisor

        async def leave() -> None:
            message: HandoverStep = {"op": "handover", "step": "leave", "shard": shard.index}
            await self._moves.holds.settle(message)  # the workers stop using the shard
            await pass_on_scripts(supervisor, shard)
            await begin_generation()  # write a new header to the AOFs

        return leave

    async def _remove(self) -> None:
        """Remove the last shard, which has no slots. Raises MoveError, OSError."""
        supervisor = self._supervisor
        async with self._scheduler.run(Operation.REMOVE_SHARD):
            shard = supervisor.shards[-1]
            number = shard.index
            chosen = self._chosen[0] if self._chosen else number
            await self._members.let_go(supervisor.plan, chosen)
            try:
                await self._moves.ownership.resize(
                    number,
                    partial(self._prepare_exit, shard),
                    partial(supervisor.join, shard, joined=False),
                    self._budget,
                )
            except BaseException:
                await self._members.let_go(supervisor.plan, None)
                raise
            self._recovery.shards = number
            await self._before_exit(shard)
            self._saver.unsaved.forget(shard)
            self._rewriter.moved_bytes.pop(number, None)
            await supervisor.end_shard()
            await self._members.remove(supervisor.plan)
            del self._chosen[:1]
            supervisor.broadcast_topology()
            if chosen < number and supervisor.plan.nodes:
                await supervisor.hand_listeners([supervisor.shards[chosen]])
            # Keep the shard's files if the AOF is inactive, as it has not recorded the slot moves.
            if self._rewriter.is_on and self._rewriter.has_base:
                folder = str(self._config["appenddirname"])
                log = log_directory(self._rewriter.place.path, folder, number, number + 1)
                await DATA_DISK.run(shutil.rmtree, log, ignore_errors=True)
        logger.info("Removed %s; its slots were moved to the other shards", shard.name)
