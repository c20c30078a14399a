"""Shards that come and go while the server runs: CONFIG SET shards, `Growth`.

    one more    it starts, empty -> hold -> it begins its log -> the map of the slots has it, which
                decides -> all processes know -> go on -> slots move there
                (router/control/topology/moves)
    one less    its slots move to the others -> hold -> the map of the slots lacks it, which
                decides -> all processes know -> go on -> it ends

Shards are numbered from 0 without gaps, so it is always the last one that ends, and its slots are
dealt out to the others. If another one was to go, its process takes over the last one's node in
cluster mode, with that node's ID and ports.

"Hold" is as for a slot that moves: what concerns several shards waits until all know how many there
are. Then the logs begin a new era as well (persistence/aof/recovery): no transaction of the present
one lacks the part of a shard that has gone.

Whoever dies, the map of the slots has as many shards as own slots. A shard that has started, and is
not in it, has nothing; one that has ended, and is in it, had nothing.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import shutil
from functools import partial
from typing import Any, Final

from actors.system.disk_queue import DATA_DISK
from cluster.balance import make_plan, mixed_loads
from persistence.aof.log_layout import log_directory
from protocol.cluster_mode import has_shard_ports, is_cluster_node
from router.common.listeners import ListenError
from router.config import Config, set_failed
from router.config.sizing import default_shards
from router.control.durability.errors import SaveError
from router.control.durability.recovery import Recovery
from router.control.durability.rewriting import Rewriter
from router.control.durability.saving import Saver
from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import StartError, Supervisor
from router.control.topology.job import Job
from router.control.topology.members import Members
from router.control.topology.moves import Moves
from router.control.topology.retry import Again, MoveError

LOOK_SECONDS: Final = 0.05
"""How often it looks whether the slots have arrived."""
RETRY_SECONDS: Final = 5.0
"""After slots of a shard that is to go could not be moved."""

_log = logging.getLogger("shardis")


class GrowthError(Exception):
    """There are fewer shards than wanted; the text says why."""


class GivenUp(Exception):
    """Somebody wants another number, or has cancelled a move."""


class Growth:
    """The number of shards of one server."""

    def __init__(
        self,
        config: Config,
        supervisor: Supervisor,
        saver: Saver,
        rewriter: Rewriter,
        recovery: Recovery,
        moves: Moves,
        members: Members,
    ) -> None:
        self._config = config
        self._supervisor = supervisor
        self._saver = saver
        self._rewriter = rewriter
        self._recovery = recovery
        self._moves = moves
        self._members = members
        self._task: asyncio.Task[None] | None = None
        self._ended = asyncio.Event()  # the task is no longer wanted
        self._jobs: list[Job] = []
        self._chosen: list[int] = []  # those that are to go, and are not the last one then
        self._wanted = 0
        self._error = ""

    def check(self, changes: dict[str, Any], in_exec: bool) -> None:
        """Whether CONFIG SET may change the number now. Raises SetError.

        0 means the default for this machine. An EXEC would wait for itself.
        """
        if "shards" not in changes:
            return
        if not changes["shards"]:
            changes["shards"] = default_shards(cluster=has_shard_ports(self._config.values))
        if changes["shards"] == self._config["shards"]:
            return
        if in_exec:
            raise set_failed("shards", "can't be changed inside a transaction")
        if self._supervisor.is_loading:
            raise set_failed("shards", "the dataset is still loading")
        if self._members.has_open_slots():
            raise set_failed(
                "shards", "a slot is migrating or importing; finish that migration first"
            )

    def has_to_wait(self, changes: dict[str, Any]) -> bool:
        """Whether CONFIG SET can begin no shard before others have saved, which may take long."""
        return self._saver.is_busy and changes.get("shards", 0) > len(self._supervisor.shards)

    def choose(self, number: int) -> int:
        """Let the next shard that goes be this one; how many there will be. Raises GrowthError."""
        count = self._wanted or len(self._supervisor.shards)
        if not 0 <= number < count:
            raise GrowthError(f"there is no shard {number}")
        if count == 1:
            raise GrowthError("can't remove the only shard")
        self._chosen.append(number)
        return count - 1

    def forget_choice(self) -> None:
        """The one that was chosen last stays."""
        del self._chosen[-1:]

    def figures(self) -> dict[str, Any]:
        """For shardctl: how many shards there are, and what is being done about it."""
        return {
            "shards": len(self._supervisor.shards),
            "wanted": self._wanted or len(self._supervisor.shards),
            "changing": self._task is not None and not self._task.done(),
            "error": self._error,  # of the last change
            "moves": [job.id for job in self._jobs],
        }

    async def resize(self, count: int) -> None:
        """Return when there are at least so many; slots move, and shards go, in the background.

        Raises GrowthError.
        """
        await self.stop()
        self._jobs, self._error = [], ""
        shards = self._supervisor.shards
        del self._chosen[: max(0, len(self._chosen) - max(0, len(shards) - count))]
        for shard in shards:
            shard.leaving = shard.index >= count
        try:
            while len(shards) < count:
                await self._add()
        except (ListenError, MoveError, OSError, StartError) as error:
            self._wanted = len(shards)
            is_port = isinstance(error, ListenError)
            reason = (
                "can't listen on the new shard's port. Check server logs."
                if is_port
                else str(error)
            )
            raise GrowthError(reason) from None
        self._config.commit({"shards": count})
        self._wanted = count
        self._ended.clear()
        self._task = asyncio.get_running_loop().create_task(self._deal_out(count))

    async def stop(self) -> None:
        """What has not moved stays, and so do the shards that have it."""
        task, self._task = self._task, None
        if task is not None:
            self._ended.set()
            for job in self._jobs:
                self._moves.cancel(job.id)
            await asyncio.wait([task])

    # One more

    async def _add(self) -> None:
        """Raises ListenError, MoveError, OSError, StartError."""
        supervisor = self._supervisor
        async with self._saver.busy:
            number = len(supervisor.shards)
            await self._members.add(self._config, supervisor.plan)
            try:
                shard = await supervisor.begin_shard()
            except BaseException:
                await self._members.remove(supervisor.plan)
                raise
            try:
                join = partial(supervisor.join, shard)
                await self._moves.ownership.resize(number + 1, partial(self._prepare, shard), join)
            finally:
                if shard.joined:
                    self._recovery.shards = number + 1
                else:
                    await supervisor.end_shard()
                    await self._members.remove(supervisor.plan)
        _log.info("Started %s (pid %d)", shard.name, shard.pid)

    async def _prepare(self, shard: Child) -> None:
        """While nothing runs that concerns several shards. Raises Again, StartError."""
        begins = await self._supervisor.ask([shard], {"op": "join"}) == [True]
        if begins:
            await self._begin_era()
        if not shard.ready:  # it is not started again before it has joined
            raise StartError(f"{shard.name} exited during startup")
        if not begins:
            raise Again(f"{shard.name} failed to join")

    async def _begin_era(self) -> None:
        try:
            await self._rewriter.begin_era()
        except SaveError as error:
            raise Again(str(error)) from None

    # One less

    async def _deal_out(self, count: int) -> None:
        """Give each of the first `count` shards its share of the slots, and let the others end."""
        shards = self._supervisor.shards
        try:
            while not await self._move(count):
                await self._rest(RETRY_SECONDS)
            while len(shards) > count:
                await self._rest(0)
                await self._remove()
        except GivenUp:
            self._error = "cancelled; the remaining slots were not moved"
        except (MoveError, OSError) as error:
            self._error = str(error)
            _log.warning("Resharding stopped at %d shards: %s", len(shards), error)
        if self._error and not self._ended.is_set():  # else others may have been chosen meanwhile
            self._chosen.clear()
        for shard in shards:
            shard.leaving = False
        self._wanted = len(shards)
        self._config.commit({"shards": len(shards)})

    async def _rest(self, seconds: float) -> None:
        """Let time pass. Raises GivenUp."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._ended.wait()
        if self._ended.is_set():
            raise GivenUp

    async def _move(self, count: int) -> bool:
        """Whether no other shard has slots now. Raises GivenUp, MoveError."""
        shards = len(self._supervisor.shards)
        loads = mixed_loads(await self._moves.keys())
        weights = [float(shard < count) for shard in range(shards)]
        plan = make_plan(
            self._moves.owners, loads, weights, striped=is_cluster_node(self._config.values)
        )
        self._jobs = [self._moves.begin(slots, to) for slots, _, to in plan.moves]
        while any(job.is_under_way for job in self._jobs):
            await self._rest(LOOK_SECONDS)
        if any(job.state == "cancelled" for job in self._jobs):
            raise GivenUp
        for job in self._jobs:
            if job.too_large:
                raise MoveError(job.error)
        return all(owner < count for owner in self._moves.owners)

    async def _remove(self) -> None:
        """Let the last shard end, which has no slots. Raises MoveError, OSError."""
        supervisor = self._supervisor
        async with self._saver.busy:
            shard = supervisor.shards[-1]
            number = shard.index
            chosen = self._chosen[0] if self._chosen else number
            await self._members.let_go(supervisor.plan, chosen)
            try:
                await self._moves.ownership.resize(
                    number, self._begin_era, partial(supervisor.join, shard, joined=False)
                )
            except BaseException:
                await self._members.let_go(supervisor.plan, None)
                raise
            self._recovery.shards = number
            self._saver.unsaved.forget(shard)
            await supervisor.end_shard()
            await self._members.remove(supervisor.plan)
            del self._chosen[:1]
            supervisor.broadcast_topology()
            if chosen < number and supervisor.plan.nodes:
                await supervisor.hand_listeners([supervisor.shards[chosen]])
            # An AOF that is not in use has missed the moves, and still needs this shard's part.
            if self._rewriter.is_on and self._rewriter.has_base:
                folder = str(self._config["appenddirname"])
                log = log_directory(self._rewriter.place.path, folder, number, number + 1)
                await DATA_DISK.run(shutil.rmtree, log, ignore_errors=True)
        _log.info("Removed %s; its slots were moved to the other shards", shard.name)
