"""Open slots: those whose keys `redis-cli --cluster` moves one by one from node to node.

    CLUSTER SETSLOT <slot> IMPORTING <source>       at the target's port
    CLUSTER SETSLOT <slot> MIGRATING <target>       at the source's
    MIGRATE ... KEYS <key> ...                      at the source's, until it has no more
    CLUSTER SETSLOT <slot> NODE <target>            at all

The router keeps the state and tells all processes: {"op": "open-slots", "slots": [[node, slot,
other node, whether the keys go there], ...], "closing": a slot, or -1}. While a slot is open at
both ends, a key is at the source if that has it, and else at the target. To nobody may it be at
both, so what is told to whom follows an order:

- Before the source sends anybody on to the target, no worker writes to the source any more without
  asking it whether a key is there (router/worker/transactions/scope.py). A worker answers once all
  that it has sent before is done.
- Only such a slot has keys at the target. Before one of the two states ends, they go back to the
  source, while nobody uses the slot. So whatever is said to the nodes, all keys can be found.
- Before they go back, the shards know that the slot is closing. A cluster-aware client that was
  sent on to the target may come there after its key has left, and must not make it anew.

Between these two, MIGRATE is a transaction over both shards (router/worker/commands/key_moves.py).
In a script or an EXEC at a shard's port it is RESTORE and DEL, as for any other server: a key that
is at both after a failure counts at the source. MIGRATE has it locked there when it comes to the
target, where it waits for no lock of the key, nor for a pause: who has that lock may wait for the
one at the source.

Shards that move whole slots (router/control/topology/moves) leave the open ones alone, and the
other way round.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from actors.system.disk_queue import DATA_DISK
from cluster.locked_file import NodesFileError
from cluster.nodes import NodesFile
from cluster.slot_map import Slots
from protocol.errors import CommandError
from router.control.topology.holds import HELD_SECONDS_MAX
from router.control.topology.moves import Moves
from router.control.topology.retry import MoveError, in_time

if TYPE_CHECKING:
    from actors.ipc.control import Message
    from router.control.supervisor.child import Child
    from router.control.supervisor.supervisor import Supervisor

_log = logging.getLogger("shardis")

HOLDS_KEYS: Final = (
    b"ERR Can't assign hashslot %d to a different node while I still hold keys for this hash slot."
)
ON_ITS_WAY: Final = b"ERR Slot %d is already moving to shard %d: see shardctl moves"
SHARD_LEAVES: Final = b"ERR Shard %d is being removed: see shardctl shards"
IS_DOWN: Final = b"ERR A node that may hold keys of hash slot %d is down"
NOT_SAVED: Final = b"ERR The cluster configuration file can't be written. Check server logs."
OPERATION: Final = "open-slots"


class OpenSlots:
    """The states of all nodes' slots, as the router has them."""

    def __init__(self, supervisor: Supervisor, moves: Moves) -> None:
        self._supervisor = supervisor
        self._moves = moves
        moves.ownership.is_open = self.is_open
        self._states: dict[tuple[int, int], tuple[int, bool]] = {}  # (node, slot) -> other, gives
        self._file: NodesFile | None = None
        self.dropped: Callable[[], dict[int, int]] = dict  # see router/control/topology/claims
        self._changing = asyncio.Lock()
        self.closing = -1  # a slot whose keys go back
        self._opening = -1  # a slot that is about to be open, or to have another owner

    def keep_in(self, file: NodesFile) -> None:
        """Go on with the states in this file, and keep them there.

        A server that was killed between the two files, with the slots' owners and with this, has
        left states of slots that have their new owner. They must not be there for the next one.
        """
        self._file = file
        owners = self.owners
        self._states = {
            (node, slot): (peer, bool(gives))
            for node, slot, peer, gives in file.open_slots
            if (owners[slot] == node) == bool(gives)
        }
        _write(file, self._supervisor.plan.slots, self.state, self.dropped())  # not serving yet

    @property
    def state(self) -> list[list[int]]:
        """What a process is told."""
        return [
            [node, slot, peer, int(gives)]
            for (node, slot), (peer, gives) in sorted(self._states.items())
        ]

    def owner(self, slot: int) -> int:
        """Whose slot it is."""
        return self._moves.owners[slot]

    @property
    def owners(self) -> list[int]:
        """The owner of each slot. O(slots)"""
        return self._moves.owners

    def is_open(self, slot: int) -> bool:
        """Whether its keys may be at two nodes. O(open slots)"""
        return slot == self._opening or any(slot == one for _, one in self._states)

    def has_open(self, node: int, *, gives: bool) -> bool:
        """Whether keys go from this node one by one, or come. O(open slots)"""
        return any(one == node and state[1] is gives for (one, _), state in self._states.items())

    def _require_still(self, slot: int) -> None:
        """Raises CommandError if a slot moves as a whole."""
        target = self._moves.target_of(slot)
        if target is not None:
            raise CommandError(ON_ITS_WAY % (slot, target))

    def _require_staying(self, shards: Iterable[Child]) -> None:
        """Raises CommandError if one is to go: its last keys would go with it."""
        leaving = next((shard.index for shard in shards if shard.leaving), None)
        if leaving is not None:
            raise CommandError(SHARD_LEAVES % leaving)

    async def open(self, node: int, slot: int, peer: int, *, gives: bool) -> None:
        """Let a node give a slot's keys to another one, or take them over from there.

        Raises CommandError.
        """
        async with self._changing:
            self._require_still(slot)
            if self._states.get((node, slot)) not in (None, (peer, gives)):
                await self._end(node, slot)
            self._require_staying(self._supervisor.shards)
            self._opening = slot
            try:
                await self._open(node, slot, peer, gives=gives)
            finally:
                self._opening = -1

    async def _open(self, node: int, slot: int, peer: int, *, gives: bool) -> None:
        waits = not gives and self._states.get((peer, slot)) == (node, True)
        if waits:
            # The source has begun too early: it begins anew when the target is ready.
            del self._states[peer, slot]
            await self._tell_shards()
        before = dict(self._states)
        self._states[node, slot] = peer, gives
        if not await self.save():
            self._states = before
            await self._tell_shards()  # a process may have started with the new state
            await self._tell_workers()
            raise CommandError(NOT_SAVED)
        await self._tell_workers()
        await self._tell_shards()
        if waits:
            self._states[peer, slot] = node, True
            await self.save()
            await self._tell_workers()
            await self._tell_shards()

    async def close(self, node: int, slot: int) -> None:
        """End that. Raises CommandError if the keys at the target can't come back."""
        async with self._changing:
            await self._end(node, slot)

    async def assign(self, slot: int, owner: int) -> None:
        """Make a node the owner of a slot that has no keys elsewhere. Raises CommandError.

        One order is enough for all nodes; the others find that it is so.
        """
        async with self._changing:
            self._require_still(slot)
            if self.owner(slot) != owner:
                self._require_staying([self._supervisor.shards[owner]])
                self._opening = slot
                try:
                    await self._sizes(slot)  # earlier keys of it may have to be deleted first
                    require = partial(self._require_none, slot, owner)
                    await require()
                    await self._moves.ownership.assign([slot], owner, require)
                except MoveError as error:
                    raise CommandError(b"ERR %b" % str(error).encode()) from None
                finally:
                    self._opening = -1
            elif not self.is_open(slot) or any(await self._sizes(slot, but=owner)):
                return
            else:
                await self._end(owner, slot)  # clients may just make keys at the other node
            await self._forget([(node, slot) for node in range(len(self._supervisor.shards))])

    async def take_over(self, node: int, slots: Sequence[int]) -> None:
        """Make a node the owner of slots, whoever has their keys. Raises CommandError."""
        async with self._changing:
            owners = self.owners
            wanted = [slot for slot in slots if owners[slot] != node]
            for slot in wanted:
                for one in [one for one, open_slot in self._states if open_slot == slot]:
                    await self._end(one, slot)
            if wanted:
                try:
                    await self._moves.bring(wanted, node)
                except MoveError as error:
                    raise CommandError(b"ERR %b" % str(error).encode()) from None

    async def _require_none(self, slot: int, but: int) -> None:
        if any(await self._sizes(slot, but=but)):
            raise CommandError(HOLDS_KEYS % slot)

    async def _sizes(self, slot: int, but: int = -1) -> list[int]:
        """How many keys all nodes, but for one, have in a slot. Raises CommandError."""
        shards = [shard for shard in self._supervisor.shards if shard.index != but]
        sizes = await self._supervisor.ask(shards, {"op": "slots-size", "slots": [slot]})
        if None in sizes:
            raise CommandError(IS_DOWN % slot)
        return sizes

    def _taker(self, slot: int) -> int | None:
        """The node that may have keys of a slot besides its owner."""
        owner = self.owner(slot)
        peer, gives = self._states.get((owner, slot), (owner, False))
        return peer if gives and self._states.get((peer, slot)) == (owner, False) else None

    async def _end(self, node: int, slot: int) -> None:
        """End a node's state, once all keys of the slot are at its owner. Raises CommandError."""
        taker, owner = self._taker(slot), self.owner(slot)
        if taker is None or node not in (taker, owner):
            await self._forget([(node, slot)])
            return
        self.closing = slot
        try:
            await self._tell_shards()
            count = (await self._sizes(slot))[taker]
            await self._gather(slot, taker, owner, count)  # while all is served: more may come
            await self._moves.ownership.undisturbed(
                [slot], partial(self._end_gathered, node, slot, taker)
            )
        except MoveError as error:
            raise CommandError(b"ERR %b" % str(error).encode()) from None
        finally:
            self.closing = -1
            await self._tell_shards()

    async def _end_gathered(self, node: int, slot: int, taker: int) -> None:
        async with in_time(HELD_SECONDS_MAX):
            await self._gather(slot, taker, self.owner(slot))
        await self._moves.ownership.sync_logs()
        await self._forget([(node, slot)])

    async def _gather(self, slot: int, source: int, target: int, most: int | None = None) -> None:
        """Bring a slot's keys to one of its nodes: so many, or all. Raises CommandError."""
        message = {"slot": slot, "source": source, "target": target, "most": most}
        if not await self._ask_a_worker({"op": "gather-slot", **message}):
            raise CommandError(IS_DOWN % slot)

    async def move_keys(self, message: Message) -> Any:
        """MIGRATE at a shard's port: see router/worker/commands/key_moves.py."""
        async with self._changing:  # else keys might come to a node whose state has ended
            return await self._ask_a_worker(message)

    async def others_keys(self, node: int, message: Message) -> bytes:
        """Which keys of a slot are at its other end, for a node that has loaded a snapshot.

        If that one loads a snapshot, too, all of them are the owner's.
        """
        slot, keys = message["slot"], message["keys"]
        owner, taker = self.owner(slot), self._taker(slot)
        found = None
        if taker is not None and node in (owner, taker):
            other = self._supervisor.shards[taker if node == owner else owner]
            if other.ready:
                (found,) = await self._supervisor.ask([other], {"op": "slots-have", "keys": keys})
        return bytes([node != owner]) * len(keys) if found is None else found

    async def _ask_a_worker(self, message: Message) -> Any:
        workers = (one for one in self._supervisor.workers if one.ready and not one.is_stuck)
        worker = next(workers, None)
        return None if worker is None else (await self._supervisor.ask([worker], message))[0]

    async def _forget(self, ended: list[tuple[int, int]]) -> None:
        if any([self._states.pop(one, None) is not None for one in ended]):
            await self.save()
            await self._tell_shards()
            await self._tell_workers()

    async def save(self) -> bool:
        """Whether a restart finds all as it is: keys on their way would be lost without."""
        if self._file is None:
            return True
        slots = self._supervisor.plan.slots
        return await DATA_DISK.run(_write, self._file, slots, self.state, self.dropped())

    def _message(self) -> dict[str, Any]:
        return {"op": OPERATION, "slots": self.state, "closing": self.closing}

    async def _tell_workers(self) -> None:
        await self._supervisor.ask(self._supervisor.coordinators, self._message())

    async def _tell_shards(self) -> None:
        await self._supervisor.ask(self._supervisor.shards, self._message())


def _write(file: NodesFile, slots: Slots, state: list[list[int]], dropped: dict[int, int]) -> bool:
    try:
        file.save(slots, state, dropped)
    except (OSError, NodesFileError) as error:
        _log.error("The cluster configuration file can't be written: %s", error)
        return False
    return True
