"""Moves keys to their new slots when the key groups change on a running one-shard server.

A key group is a rule that gives keys with a given prefix an implied hash tag, fixed or taken from
the key. Changing the rules therefore changes the slots of existing keys.

The router (router/control/topology/key_groups) sends the shard the new rules, and then asks it to
move its keys. That is background work (shards/lane/pace). Whenever the shard has to wait, as for a
snapshot, it replies, and the router asks again.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from actors.ipc import messages
from protocol.regrouping import begin_relinking, end_relinking
from protocol.settings.key_groups import KeyGroups
from shards.keyspace.relinking import Relinker
from shards.lane.pace import Pace

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

    from shards.execution.batch.executor import Executor

STEP_US: Final = 40
DOCUMENTS_PER_STEP: Final = 500


class Regrouping:
    """Moves a shard's keys to new slots when the rules that group keys by prefix change.

    `record_groups` is called first, to save the new rules in the AOF manifest.
    """

    def __init__(
        self, executor: Executor, record_groups: Callable[[KeyGroups], Awaitable[None]]
    ) -> None:
        self._locks = executor.locks
        self._context = executor.runner.context
        self._record_groups = record_groups
        # A shard that starts during a change has no steps: it loads its keys under the new rules.
        self._steps: Iterator[bool] = iter(())
        self._moved: int | None = 0  # None until all keys have moved

    def answer(self, message: messages.Regrouping) -> Any:
        if message["op"] == "regroup-begin":
            return self._begin(KeyGroups.decode(message["groups"]), message["generation"])
        return self._advance()

    async def _advance(self) -> int | None:
        await Pace().finish(lambda: next(self._steps, False))
        return self._moved

    async def _begin(self, groups: KeyGroups, generation: int) -> str:
        try:
            await self._record_groups(groups)
        except OSError as error:
            return f"can't update the AOF manifest: {error.strerror}"
        begin_relinking(groups, generation)
        self._locks.distrust_slots(True)
        self._steps, self._moved = self._relink(), None
        return ""

    def _relink(self) -> Iterator[bool]:
        """Move keys and search index entries to the slots that the new key group rules assign.

        Yield True after each short step, and False while the work has to wait.
        """
        replica = self._context.replica
        # Wait for the commands that were routed with the old rules, and for any full sync. Their
        # locks and staged keys may have the old slots.
        while self._locks.tickets or (replica is not None and replica.is_staging):
            yield False
        relinker = Relinker(self._context.keyspace)
        while (waits := relinker.is_blocked or self._must_wait()) or not relinker.step(STEP_US):
            yield not waits
        end_relinking()
        self._locks.distrust_slots(False)
        search = self._context.search
        for index in [] if search is None else list(search.indexes.values()):
            first = 0
            while index.update_slots(first, DOCUMENTS_PER_STEP):
                first += DOCUMENTS_PER_STEP
                yield True
            yield True
        self._moved = relinker.moved

    def _must_wait(self) -> bool:
        search = self._context.search
        return self._locks.has_whole or (search is not None and search.follower.is_scanning)
