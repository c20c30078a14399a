"""Changes the key groups of a running server that has one shard, without pausing clients.

A key group is a rule that hashes keys with a given prefix as if they had a hash tag. Changing the
rules therefore changes the slots of existing keys. The steps are:

1. The new rules are stored on disk.
2. The shard switches to them. Until step 5 ends, it finds a key under either set of rules
   (protocol/regrouping), so the other processes need not switch at the same moment.
3. The router switches. Processes that it forks later inherit the rules.
4. The workers and the replicator switch.
5. The shard moves its keys to their new slots, a few at a time.

No shard can be added until the last step ends. A crash at any step needs no repair, because the
only shard's files hold all keys, whatever the rules.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from actors.ipc.messages import BeginRegroup, Regroup
from actors.system.disk_queue import DATA_DISK
from persistence.files import group_file
from persistence.files.layout import LayoutError
from protocol.regrouping import change_groups, generation
from protocol.settings.key_groups import KeyGroups
from protocol.slots import active_groups
from router.common.log import logger
from router.config import Config
from router.config.key_groups import DIRECTIVE, IN_CLUSTER_MODE
from router.control.durability.aof.location import AofLocation
from router.control.maintenance.scheduler import Operation, Resource, Scheduler
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.retry import Lost, MoveError, ask, insist

POLL_SECONDS: Final = 0.001
"""The delay before asking again, while a lock, snapshot or index build holds up the shard."""
RETRY_SECONDS: Final = 0.1

Store = Callable[[KeyGroups], Awaitable[None]]


class RegroupError(Exception):
    """A change of the key groups was refused or failed, so the old rules still apply."""


@dataclass(eq=False, repr=False)
class Regrouping:
    """Changes the key groups (rules that put keys with a common prefix in one slot) at run time.

    Only one change runs at a time.
    """

    _config: Config
    _supervisor: Supervisor
    _scheduler: Scheduler
    _place: AofLocation
    _shutdown_begun: asyncio.Event

    def __post_init__(self) -> None:
        self._task: asyncio.Task[None] | None = None
        self.error = ""  # why the last change failed
        self.has_pending = False  # the operator has stored other rules for the next start
        self.storing = asyncio.Lock()  # held while those rules are compared and replaced

    @property
    def is_active(self) -> bool:
        return self._task is not None and not self._task.done()

    @property
    def may_learn(self) -> bool:
        """Whether the server may add key group rules by itself; see `KeyGroups.with_learned`.

        It may not in cluster mode, or if the operator has configured rules.
        """
        config = self._config
        return not (config.requested(DIRECTIVE) or config["cluster-enabled"] or self.has_pending)

    def refusal(self) -> str:
        """Return why the key groups (implied hash tags) cannot change now, or "" if they can."""
        return "the key groups are already being changed" if self.is_active else self._conflict()

    def _conflict(self) -> str:
        if self._config["cluster-enabled"]:
            return IN_CLUSTER_MODE
        if len(self._supervisor.shards) != 1:
            return "key groups can only change at run time while there is one shard"
        if self._supervisor.is_loading:
            return "the dataset is still loading"
        is_ending = self._shutdown_begun.is_set() or self._scheduler.is_ending
        is_stopping = is_ending or self._scheduler.in_use(Resource.PROCESSES)
        return "a restart, upgrade or shutdown is in progress" if is_stopping else ""

    async def regroup(self, groups: KeyGroups) -> None:
        """Switch to automatically chosen key group rules, and wait until all keys are rehashed.

        The change starts after any running save or AOF rewrite, and goes on even if the caller is
        cancelled. Raises RegroupError, for example if it would alter a rule that the operator set.
        """
        self._require_learned(groups)
        task = self.begin(groups)
        await asyncio.wait([task])  # asyncio.shield would log a later refusal as a bug
        task.result()

    def _require_learned(self, groups: KeyGroups) -> None:
        if not self.may_learn or groups.with_learned(()) != active_groups().with_learned(()):
            raise RegroupError("the operator's key groups must stay as they are")

    def begin(self, groups: KeyGroups, store: Store | None = None) -> asyncio.Task[None]:
        """Start rehashing the keys under the rules `groups`, and return the task that does it.

        For a change that the operator requested, pass `store`, a function that saves the rules for
        the next start. Omit it for an automatic change. Both this call and the task can raise
        RegroupError.
        """
        if refusal := self.refusal():
            raise RegroupError(refusal)
        self.error = ""
        self._task = asyncio.get_running_loop().create_task(self._run(groups, store))
        self._task.add_done_callback(self._note_end)
        return self._task

    def _note_end(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and task.exception() is not None:
            self.error = str(task.exception())
            logger.warning("Cannot change the key groups: %s", self.error)

    async def _run(self, groups: KeyGroups, store: Store | None) -> None:
        async with self._scheduler.run(Operation.REGROUP):
            async with self._scheduler.run(Operation.SWITCH_GROUPS):
                if conflict := self._conflict():
                    raise RegroupError(conflict)
                if store is None:
                    self._require_learned(groups)
                    store = self._store_learned
                before, began = active_groups(), time.monotonic()
                await store(groups)
                if groups == before:  # same rules, but which of them are learned may differ
                    change_groups(groups, generation())
                    return
                try:
                    await insist(lambda: self._switch(groups))
                except MoveError as error:
                    await store(before)  # if this fails, the next start applies the change
                    raise RegroupError(str(error)) from None
                await DATA_DISK.run(self._update_copies, groups)
            await self._tell_coordinators(groups)
            moved = await self._relink()
        logger.info(
            "Key groups changed from '%s' to '%s': %d keys changed their slot in %.3f seconds",
            *(before, groups, moved, time.monotonic() - began),
        )

    async def _store_learned(self, groups: KeyGroups) -> None:
        config = self._config
        try:
            await DATA_DISK.run(group_file.write_groups, Path(config["dir"]), groups)
        except OSError as error:
            if config["appendonly"] or config["save"]:  # a cache may have a read-only directory
                raise RegroupError(f"can't store the key groups: {error}") from None

    def _update_copies(self, groups: KeyGroups) -> None:
        """Write the rules `groups` to every existing shards.groups file of this server.

        A later start may read any of these files, for example after the configuration is edited.
        Outdated rules there would make it redistribute the keys.
        """
        for directory in {Path(self._config["dir"]), self._place.base, self._place.path}:
            with contextlib.suppress(OSError, LayoutError):
                if group_file.read_groups(directory) not in (None, groups):
                    group_file.write_groups(directory, groups)

    async def _switch(self, groups: KeyGroups) -> None:
        """Switch the server's only shard, and then the router, to the key group rules `groups`.

        Raises Lost or MoveError, in which case the shard still has the old rules, or has died.
        """
        shard, number = self._supervisor.shards[0], generation() + 1
        epoch = shard.epoch
        message = BeginRegroup(op="regroup-begin", groups=groups.encode(), generation=number)
        if error := await ask(shard, message):
            raise MoveError(error)
        if shard.epoch != epoch:
            raise Lost(f"{shard.name} has restarted")
        change_groups(groups, number)
        self._config.derive(DIRECTIVE, str(groups))

    async def _tell_coordinators(self, groups: KeyGroups) -> None:
        """Send the new key group rules to the workers and the replicator.

        Wait until each process has switched to them and finished the commands that it began under
        the old rules, or has been replaced.
        """
        supervisor = self._supervisor
        message: Regroup = {"op": "regroup", "groups": groups.encode(), "generation": generation()}
        left = list(supervisor.coordinators)
        while left:
            answers = zip(left, await supervisor.ask(left, message), strict=True)
            left = [one for one, done in answers if done is None and one in supervisor.coordinators]
            if left:
                await asyncio.sleep(RETRY_SECONDS)

    async def _relink(self) -> int:
        """Have the only shard rehash its keys under the new rules. Return how many changed slot."""
        while True:
            try:
                moved: int | None = await ask(self._supervisor.shards[0], {"op": "regroup-step"})
            except Lost:  # the restarted shard loads its keys under the new rules, and replies 0
                await asyncio.sleep(RETRY_SECONDS)
                continue
            if moved is not None:
                return moved
            await asyncio.sleep(POLL_SECONDS)
