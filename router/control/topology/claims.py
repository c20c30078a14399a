"""What nodes say of slots when they are told so: CLUSTER ADDSLOTS, DELSLOTS and their kin.

There is one map of the slots (router/control/topology/moves), by which the endpoint finds all keys.
A node that is told to *drop* a slot no longer serves it at its own port, and lists it as nobody's;
that is all. If the slot is another node's, it hears so again soon after, as in a cluster whose
nodes tell each other; and so it does of a slot that gets another owner. A node can *claim* what it
has dropped: a slot of its own is served again, any other one moves there as a whole, with its keys.

What nodes have dropped of their own slots is in the nodes file, and holds after a restart, too.

A shard is told by {"op": "dropped-slots", "slots"}: a byte for each slot, DROPPED if it has dropped
one of its own, DROPPED_ANOTHERS if another node's, and 0 if neither; None: it has dropped none.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Coroutine, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final

from protocol.errors import CommandError
from protocol.slots import SLOTS
from router.control.topology.open_slots import NOT_SAVED
from sessions.cluster.cluster import DROPPED, DROPPED_ANOTHERS

if TYPE_CHECKING:
    from cluster.nodes import NodesFile
    from router.control.supervisor.supervisor import Supervisor
    from router.control.topology.open_slots import OpenSlots

_log = logging.getLogger("shardis")

OPERATION: Final = "dropped-slots"
HEARD_SECONDS: Final = 1.0
"""After so long a node knows again whose the slots of others are."""


class Claims:
    """The slots that each node has dropped, as the router has them."""

    def __init__(self, supervisor: Supervisor, open_slots: OpenSlots) -> None:
        self._supervisor = supervisor
        self._open_slots = open_slots
        open_slots.dropped = self._own
        self._dropped: dict[int, dict[int, int]] = {}  # by node: slots, and their owners then
        self._tasks: set[asyncio.Task[None]] = set()

    def keep_in(self, file: NodesFile) -> None:
        """Go on with what this file has, and let `open_slots` keep both there."""
        for slot, node in file.dropped.items():
            self._dropped.setdefault(node, {})[slot] = node
        self._open_slots.keep_in(file)

    def _own(self) -> dict[int, int]:
        """The slots that are dropped by their owners, with these. O(slots)"""
        return {
            slot: node
            for node in list(self._dropped)
            for slot, owner in self._unknown(node).items()
            if owner == node
        }

    @property
    def state(self) -> dict[int, bytes | None]:
        """What each node is told that has dropped some."""
        return {node: self.mask(node) for node in list(self._dropped)}

    def slots_of(self, node: int) -> list[int]:
        """The slots that a node says it owns, ascending. O(slots)"""
        unknown = self._unknown(node)
        owners = self._open_slots.owners
        return [slot for slot in range(SLOTS) if owners[slot] == node and slot not in unknown]

    def mask(self, node: int) -> bytes | None:
        """What a node is told."""
        dropped = self._unknown(node)
        if not dropped:
            return None
        found = bytearray(SLOTS)
        for slot, owner in dropped.items():
            found[slot] = DROPPED if owner == node else DROPPED_ANOTHERS
        return bytes(found)

    def _unknown(self, node: int) -> dict[int, int]:
        """What a node has dropped, but for what has another owner by now. O(slots)"""
        dropped = self._dropped.get(node)
        if not dropped:
            return {}
        owners = self._open_slots.owners
        left = {slot: owner for slot, owner in dropped.items() if owners[slot] == owner}
        self._dropped[node] = left
        return left

    def require(self, node: int, ranges: Iterable[Sequence[int]], *, dropped: bool) -> list[int]:
        """The slots of these ranges, which the node has dropped, or not. Raises CommandError."""
        known = self._unknown(node)
        found: dict[int, None] = {}
        for first, last in ranges:
            if first > last:
                raise CommandError(
                    b"ERR start slot number %d is greater than end slot number %d" % (first, last)
                )
            for slot in range(first, last + 1):
                if (slot in known) is not dropped:
                    state = b"busy" if dropped else b"unassigned"
                    raise CommandError(b"ERR Slot %d is already %b" % (slot, state))
                if slot in found:
                    raise CommandError(b"ERR Slot %d specified multiple times" % slot)
                found[slot] = None
        return list(found)

    async def drop(self, node: int, slots: Iterable[int]) -> None:
        """Let a node serve these slots no longer, nor know whose they are. Raises CommandError."""
        owners = self._open_slots.owners
        dropped = {slot: owners[slot] for slot in slots}
        before = self._unknown(node)
        self._dropped[node] = before | dropped
        if not await self._open_slots.save():
            for slot in dropped.keys() - before.keys():
                self._dropped[node].pop(slot, None)
            await self._tell(node)
            raise CommandError(NOT_SAVED)
        await self._tell(node)
        others = [slot for slot, owner in dropped.items() if owner != node]
        if others:
            asyncio.get_running_loop().call_later(HEARD_SECONDS, self._hear_later, node, others)

    async def claim(self, node: int, slots: Sequence[int], *, later: bool) -> None:
        """Make a node the owner of slots that it has dropped; `later`: return before it is.

        Raises CommandError.
        """
        await self.hear(node, slots)
        taking = self._open_slots.take_over(node, slots)
        if not later:
            await taking
            return
        self._begin(self._take_later(taking))

    def _begin(self, coroutine: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _take_later(self, taking: Coroutine[Any, Any, None]) -> None:
        try:
            await taking
        except CommandError as error:
            _log.warning("Deferred CLUSTER ADDSLOTS failed: %s", error.message.decode())

    async def hear(self, node: int, slots: Iterable[int]) -> None:
        """Let a node know again whose these slots are."""
        dropped = self._dropped.get(node, {})
        if any([dropped.pop(slot, None) is not None for slot in slots]):
            await self._open_slots.save()
            await self._tell(node)

    async def heed_owners(self) -> None:
        """Slots have other owners: who had dropped them knows them, also if they come back."""
        heard = [node for node, known in self._dropped.items() if self._unknown(node) != known]
        if heard:
            await self._open_slots.save()
        for node in heard:
            await self._tell(node)

    def _hear_later(self, node: int, slots: Sequence[int]) -> None:
        """A slot that is its own by now, and was dropped again, stays dropped."""
        dropped = self._dropped.get(node, {})
        others = [slot for slot in slots if dropped.get(slot, node) != node]
        self._begin(self.hear(node, others))

    async def _tell(self, node: int) -> None:
        message = {"op": OPERATION, "slots": self.mask(node)}
        await self._supervisor.ask([self._supervisor.shards[node]], message)
