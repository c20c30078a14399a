"""Implements CLUSTER ADDSLOTS, DELSLOTS and related commands for shards that act as nodes.

In Redis Cluster a slot can be unassigned, but here some shard always owns it (../ownership.py). So
DELSLOTS changes only the view of the node that receives it. That node *drops* the slot: on its own
port, it lists the slot as unassigned and stops serving it. The keys can still be reached through
the server's main port.

A node's own slot stays dropped even across a restart. Another node's slot reappears after
HEARD_SECONDS, as if by gossip. Either kind stops being dropped when it changes owner.

ADDSLOTS lets a node *claim* a slot that it has dropped. If the node owns the slot, it serves it
again. Otherwise the slot migrates to that node, with its keys.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterable, Sequence
from typing import Any, Final

from actors.ipc.messages import DropSlots
from cluster.nodes import NodesFile
from protocol.errors import CommandError
from protocol.slots import SLOTS
from router.common.log import logger
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.retry import MoveError
from router.control.topology.shard_ports.open_slots import NOT_SAVED, OpenSlots
from sessions.cluster.cluster import DROPPED, DROPPED_ANOTHERS

HEARD_SECONDS: Final = 1.0
"""The delay after which a node relearns the owner of another node's slot, as if by gossip."""


class SlotAssignment:
    """Tracks the slots that each shard has marked as unassigned, as with CLUSTER DELSLOTS.

    In cluster mode, each shard acts as a cluster node, so a `node` argument is a shard index.
    """

    def __init__(self, supervisor: Supervisor, open_slots: OpenSlots) -> None:
        self._supervisor = supervisor
        self._open_slots = open_slots
        open_slots.dropped = self._own
        self._dropped: dict[int, dict[int, int]] = {}  # node -> slot -> its owner when dropped

    def keep_in(self, file: NodesFile) -> None:
        """Read from `file` which slots DELSLOTS has unassigned, and save later changes there."""
        for slot, node in file.dropped.items():
            self._dropped.setdefault(node, {})[slot] = node
        self._open_slots.keep_in(file)

    def _own(self) -> dict[int, int]:
        """Return {slot: owner} for the slots that their owner has unassigned, as with DELSLOTS.

        The server's slot map still shows the owner, but the owner itself lists the slot as
        unassigned. O(slots)
        """
        return {
            slot: node
            for node in list(self._dropped)
            for slot, owner in self._unknown(node).items()
            if owner == node
        }

    @property
    def state(self) -> dict[int, bytes | None]:
        """The slots that each node has dropped with DELSLOTS, as {node: `self.mask(node)`}."""
        return {node: self.mask(node) for node in list(self._dropped)}

    def slots_of(self, node: int) -> list[int]:
        """Return the slots that `node` owns, in order, except those it dropped with DELSLOTS.

        O(slots)
        """
        unknown = self._unknown(node)
        owners = self._open_slots.owners
        return [slot for slot in range(SLOTS) if owners[slot] == node and slot not in unknown]

    def mask(self, node: int) -> bytes | None:
        """Return which slots `node` has dropped with CLUSTER DELSLOTS, or None if there are none.

        The result has one byte per slot. It is DROPPED for a dropped slot that `node` owns,
        DROPPED_ANOTHERS for a dropped slot that another node owns, and otherwise 0.
        """
        dropped = self._unknown(node)
        if not dropped:
            return None
        found = bytearray(SLOTS)
        for slot, owner in dropped.items():
            found[slot] = DROPPED if owner == node else DROPPED_ANOTHERS
        return bytes(found)

    def _unknown(self, node: int) -> dict[int, int]:
        """Return {slot: owner} for the slots that `node` has dropped with DELSLOTS. O(slots)

        A slot that has changed owner since the DELSLOTS no longer counts as dropped, and is removed
        from `self._dropped`.
        """
        dropped = self._dropped.get(node)
        if not dropped:
            return {}
        owners = self._open_slots.owners
        left = {slot: owner for slot, owner in dropped.items() if owners[slot] == owner}
        self._dropped[node] = left
        return left

    def require(self, node: int, ranges: Iterable[Sequence[int]], *, dropped: bool) -> list[int]:
        """Validate the (first, last) slot ranges of ADDSLOTS or DELSLOTS, and return the slots.

        Pass `dropped=True` for ADDSLOTS, whose slots must be unassigned on `node`. Pass False for
        DELSLOTS, whose slots must be assigned. Raises CommandError.
        """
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
        """Run DELSLOTS on shard `node`: it stops serving `slots` and reports them as unassigned.

        Raises CommandError if the nodes file cannot be saved.
        """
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
        if others := [slot for slot, owner in dropped.items() if owner != node]:
            asyncio.get_running_loop().call_later(HEARD_SECONDS, self._hear_later, node, others)

    async def claim(self, node: int, slots: Sequence[int], *, later: bool) -> None:
        """Run CLUSTER ADDSLOTS: make `node` the owner of `slots`. Raises CommandError.

        Slots that another node owns migrate to `node` with their keys. With `later`, return without
        waiting for that migration.
        """
        await self.hear(node, slots)
        taking = self._open_slots.take_over(node, slots)
        if later:
            self._supervisor.spawn(self._take_later(taking))
        else:
            await taking

    async def _take_later(self, taking: Coroutine[Any, Any, None]) -> None:
        try:
            await taking
        except CommandError as error:
            logger.warning("Deferred CLUSTER ADDSLOTS failed: %s", error.message.decode())
        except MoveError as error:
            logger.warning("Deferred CLUSTER ADDSLOTS failed: ERR %s", error)

    async def hear(self, node: int, slots: Iterable[int]) -> None:
        """Undo a CLUSTER DELSLOTS on shard `node`, so that it sees `slots` as assigned again."""
        dropped = self._dropped.get(node, {})
        if any([dropped.pop(slot, None) is not None for slot in slots]):
            await self._open_slots.save()
            await self._tell(node)

    async def owners_changed(self) -> None:
        """Forget the CLUSTER DELSLOTS of slots that have since changed owner.

        The nodes that ran the DELSLOTS are notified. If it were remembered, a slot that later moved
        back to its old owner would appear unassigned again.
        """
        heard = [node for node, known in self._dropped.items() if self._unknown(node) != known]
        if heard:
            await self._open_slots.save()
        for node in heard:
            await self._tell(node)

    def _hear_later(self, node: int, slots: Sequence[int]) -> None:
        """Undo a DELSLOTS that `node` ran on other nodes' `slots`, as cluster gossip would."""
        dropped = self._dropped.get(node, {})
        # Skip any slot that the node has since acquired and dropped again, this time as its owner.
        others = [slot for slot in slots if dropped.get(slot, node) != node]
        self._supervisor.spawn(self.hear(node, others))

    async def _tell(self, node: int) -> None:
        message: DropSlots = {"op": "dropped-slots", "slots": self.mask(node)}
        await self._supervisor.ask([self._supervisor.shards[node]], message)
