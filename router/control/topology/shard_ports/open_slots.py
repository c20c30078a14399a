"""Implements CLUSTER SETSLOT, with which `redis-cli --cluster` migrates a slot key by key.

Here each cluster node is a shard of this server, with its own port. redis-cli sends:

    CLUSTER SETSLOT <slot> IMPORTING <source>       on the target's port
    CLUSTER SETSLOT <slot> MIGRATING <target>       on the source's port
    MIGRATE ... KEYS <key> ...                      on the source's port, until no keys are left
    CLUSTER SETSLOT <slot> NODE <target>            on all ports

A slot that is marked IMPORTING or MIGRATING is *open*. The router keeps the list of open slots, and
sends it to all processes:

    {"op": "open-slots", "slots": [[node, slot, peer, is_migrating], ...], "closing": slot or -1}

Clients must always find each key on exactly one node, whichever SETSLOT commands arrive:

1. The target may have keys only while both nodes have marked the slot. A key then belongs to the
   source if it exists there, and otherwise to the target.
2. MIGRATE moves keys in a transaction over both shards (router/worker/commands/key_moves.py).
3. If either node clears its mark before the slot changes owner, the target's keys first move back
   to the source.

Rule 2 has an exception. In a script or EXEC on a shard's port, MIGRATE runs as RESTORE and DEL, as
for another server. If a failure then leaves a key on both nodes, the source's copy wins. The source
stays locked during that RESTORE, so to avoid a deadlock, it never waits for a lock or pause on the
target.

A slot cannot be open while the server moves it as a whole (../slot_migration/mover.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, Final

from actors.ipc.messages import GatherSlot, MoveKeys, OthersKeys, SetOpenSlots, ToChild
from actors.system.disk_queue import DATA_DISK
from cluster.locked_file import NodesFileError
from cluster.nodes import NodesFile
from cluster.slot_map import Slots
from protocol.errors import CommandError
from router.common.log import logger
from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.retry import in_time
from router.control.topology.slot_migration.mover import SlotMover
from router.control.topology.slot_pauses import HELD_SECONDS_MAX

HOLDS_KEYS: Final = (
    b"ERR Can't assign hashslot %d to a different node while I still hold keys for this hash slot."
)
ON_ITS_WAY: Final = b"ERR Slot %d is already moving to shard %d: see shardctl moves"
SHARD_LEAVES: Final = b"ERR Shard %d is being removed: see shardctl shards"
IS_DOWN: Final = b"ERR A node that may hold keys of hash slot %d is down"
NOT_SAVED: Final = b"ERR The cluster configuration file can't be written. Check server logs."


class OpenSlots:
    """Tracks the slots that CLUSTER SETSLOT has marked as migrating or importing on each shard.

    Each shard acts as a cluster node, so a `node` argument is a shard index. Any method that
    changes a slot's state can raise MoveError.
    """

    def __init__(self, supervisor: Supervisor, moves: SlotMover) -> None:
        self._supervisor = supervisor
        self._moves = moves
        moves.ownership.is_open = self.is_open
        # (node, slot) -> (peer node, True if migrating or False if importing)
        self._states: dict[tuple[int, int], tuple[int, bool]] = {}
        self._file: NodesFile | None = None
        self.dropped: Callable[[], dict[int, int]] = dict  # set by SlotAssignment
        self._changing = asyncio.Lock()
        self.closing = -1  # a slot whose keys are moving back to its owner
        self._opening = -1  # a slot that is about to be opened or reassigned

    def keep_in(self, file: NodesFile) -> None:
        """Load the migrating and importing slots from `file`, and save later changes there."""
        self._file = file
        owners = self.owners
        # Skip the entries of a finished migration, which a crash can leave in the file. They could
        # otherwise affect a later migration.
        self._states = {
            (node, slot): (peer, bool(gives))
            for node, slot, peer, gives in file.open_slots
            if (owners[slot] == node) == bool(gives)
        }
        # A blocking write is fine, because no clients are served yet.
        _write(file, self._supervisor.plan.slots, self.state, self.dropped())

    @property
    def state(self) -> list[list[int]]:
        """The migrating and importing slots, each as [node, slot, peer node, is_migrating].

        While slot 42 migrates from node 0 to node 3, the items are [0, 42, 3, 1] and [3, 42, 0, 0].
        """
        return [
            [node, slot, peer, int(gives)]
            for (node, slot), (peer, gives) in sorted(self._states.items())
        ]

    @property
    def owners(self) -> list[int]:
        """The index of the shard that owns each slot. O(slots)"""
        return self._moves.owners

    def is_open(self, slot: int) -> bool:
        """Return whether a slot is migrating or importing, so that two nodes may have its keys.

        O(open slots)
        """
        states = self._states  # usually none, and a move asks about thousands of slots
        return slot == self._opening or (bool(states) and any(slot == one for _, one in states))

    def has_open(self, node: int, *, gives: bool) -> bool:
        """Return whether `node` has a migrating slot (if `gives`) or an importing one (if not).

        O(open slots)
        """
        return any(one == node and state[1] is gives for (one, _), state in self._states.items())

    def _require_still(self, slot: int) -> None:
        """Raise CommandError if a move of the whole slot (`SlotMover`) is running or queued."""
        if (target := self._moves.target_of(slot)) is not None:
            raise CommandError(ON_ITS_WAY % (slot, target))

    def _require_staying(self, shards: Iterable[Child]) -> None:
        """Raise CommandError if any of `shards` is being removed.

        Keys migrated to such a shard would be lost.
        """
        for shard in shards:
            if shard.leaving:
                raise CommandError(SHARD_LEAVES % shard.index)

    async def open(self, node: int, slot: int, peer: int, *, gives: bool) -> None:
        """Mark `slot` on `node` as migrating to `peer` if `gives`, or else as importing from it.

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
            # The source was opened first. Suspend its state until the target is ready.
            del self._states[peer, slot]
            await self._tell_shards()
        before = dict(self._states)
        self._states[node, slot] = peer, gives
        if not await self.save():
            self._states = before
            await self._tell_shards()  # a process may have started with the new state
            await self._tell_workers()
            raise CommandError(NOT_SAVED)
        # Workers first: before the source redirects any client, they must start checking which node
        # has a key (router/worker/transactions/scope.py). Each worker acknowledges once its earlier
        # requests have finished.
        await self._tell_workers()
        await self._tell_shards()
        if waits:
            self._states[peer, slot] = node, True
            await self.save()
            await self._tell_workers()
            await self._tell_shards()

    async def close(self, node: int, slot: int) -> None:
        """Run CLUSTER SETSLOT STABLE: clear the migrating or importing state of `slot` on `node`.

        Keys that were already migrated move back to the owner. Raises CommandError if they cannot.
        """
        async with self._changing:
            await self._end(node, slot)

    async def assign(self, slot: int, owner: int) -> None:
        """Run CLUSTER SETSLOT NODE: make node `owner` the owner of `slot`.

        All nodes see the change at once, so repeating the command on the others does nothing.
        Raises CommandError, for example if the old owner still has keys in the slot.
        """
        async with self._changing:
            self._require_still(slot)
            if self.owners[slot] != owner:
                self._require_staying([self._supervisor.shards[owner]])
                self._opening = slot
                try:
                    await self._sizes(slot)  # waits until the slot's old keys are deleted
                    require = partial(self._require_none, slot, owner)
                    await require()
                    await self._moves.ownership.assign([slot], owner, require)
                finally:
                    self._opening = -1
            elif not self.is_open(slot) or any(await self._sizes(slot, but=owner)):
                return
            else:
                await self._end(owner, slot)  # clients may be creating keys on the other node
            await self._forget([(node, slot) for node in range(len(self._supervisor.shards))])

    async def take_over(self, node: int, slots: Sequence[int]) -> None:
        """Make a node the owner of these slots, moving their keys to it. Raises CommandError."""
        async with self._changing:
            owners = self.owners
            wanted = [slot for slot in slots if owners[slot] != node]
            for slot in wanted:
                for one in [one for one, open_slot in self._states if open_slot == slot]:
                    await self._end(one, slot)
            if wanted:
                await self._moves.bring(wanted, node)

    async def _require_none(self, slot: int, but: int) -> None:
        if any(await self._sizes(slot, but=but)):
            raise CommandError(HOLDS_KEYS % slot)

    async def _sizes(self, slot: int, but: int = -1) -> list[int]:
        """Return the number of keys in `slot` on each shard, skipping shard number `but`.

        Raises CommandError if a shard does not answer.
        """
        shards = [shard for shard in self._supervisor.shards if shard.index != but]
        sizes = await self._supervisor.ask(shards, {"op": "slots-size", "slots": [slot]})
        if None in sizes:
            raise CommandError(IS_DOWN % slot)
        return sizes

    def _taker(self, slot: int) -> int | None:
        """Return the node that is importing `slot` from its owner, and so may have keys of it.

        Return None unless both nodes have marked the slot for this migration.
        """
        owner = self.owners[slot]
        peer, gives = self._states.get((owner, slot), (owner, False))
        return peer if gives and self._states.get((peer, slot)) == (owner, False) else None

    async def _end(self, node: int, slot: int) -> None:
        """Clear the migrating or importing state of `slot` on `node`. Raises CommandError.

        If that aborts a migration, the keys migrated so far first move back to the source.
        """
        taker, owner = self._taker(slot), self.owners[slot]
        if taker is None or node not in (taker, owner):
            await self._forget([(node, slot)])
            return
        # A redirected client may reach the target after its key has moved back. Tell the shards
        # first, so that the client cannot recreate the key there.
        self.closing = slot
        try:
            await self._tell_shards()
            count = (await self._sizes(slot))[taker]
            await self._gather(slot, taker, owner, count)  # no pause yet, so more may arrive
            await self._moves.ownership.while_paused(
                [slot], partial(self._end_gathered, node, slot, taker)
            )
        finally:
            self.closing = -1
            await self._tell_shards()

    async def _end_gathered(self, node: int, slot: int, taker: int) -> None:
        async with in_time(HELD_SECONDS_MAX):
            await self._gather(slot, taker, self.owners[slot])
        await self._moves.ownership.sync_logs()
        await self._forget([(node, slot)])

    async def _gather(self, slot: int, source: int, target: int, most: int | None = None) -> None:
        """Move keys of `slot` from node `source` to node `target`. Raises CommandError.

        `most` limits the number of keys; None moves all of them.
        """
        message = GatherSlot(op="gather-slot", slot=slot, source=source, target=target, most=most)
        if not await self._ask_a_worker(message):
            raise CommandError(IS_DOWN % slot)

    async def move_keys(self, message: MoveKeys) -> Any:
        """Have a worker run a MIGRATE that arrived on a shard's port, and return its reply.

        Return None if no worker answers. See router/worker/commands/key_moves.py.
        """
        async with self._changing:  # or keys could reach a node whose import has ended
            return await self._ask_a_worker(message)

    async def others_keys(self, node: int, message: OthersKeys) -> bytes:
        """Tell one node of a slot migration which of the keys in `message` the other node has.

        The result has one byte per key, 1 or 0. `node` asks this after loading a snapshot, so that
        it can delete the keys that have moved away since the snapshot was saved.
        """
        slot, keys = message["slot"], message["keys"]
        owner, taker = self.owners[slot], self._taker(slot)
        found = None
        if taker is not None and node in (owner, taker):
            other = self._supervisor.shards[taker if node == owner else owner]
            if other.ready:
                (found,) = await self._supervisor.ask([other], {"op": "slots-have", "keys": keys})
        # Without an answer, as when both nodes are loading, assume that the owner has all keys.
        return bytes([node != owner]) * len(keys) if found is None else found

    async def _ask_a_worker(self, message: ToChild) -> Any:
        workers = (one for one in self._supervisor.workers if one.ready and not one.is_stuck)
        worker = next(workers, None)
        return None if worker is None else (await self._supervisor.ask([worker], message))[0]

    async def _forget(self, ended: list[tuple[int, int]]) -> None:
        if any([self._states.pop(one, None) is not None for one in ended]):
            await self.save()
            await self._tell_shards()
            await self._tell_workers()

    async def save(self) -> bool:
        """Write the slot states to the nodes file, and return whether that succeeded.

        A restart needs them to find the keys of a partly migrated slot.
        """
        if self._file is None:
            return True
        slots = self._supervisor.plan.slots
        return await DATA_DISK.run(_write, self._file, slots, self.state, self.dropped())

    def _message(self) -> SetOpenSlots:
        return {"op": "open-slots", "slots": self.state, "closing": self.closing}

    async def _tell_workers(self) -> None:
        await self._supervisor.ask(self._supervisor.coordinators, self._message())

    async def _tell_shards(self) -> None:
        await self._supervisor.ask(self._supervisor.shards, self._message())


def _write(file: NodesFile, slots: Slots, state: list[list[int]], dropped: dict[int, int]) -> bool:
    try:
        file.save(slots, state, dropped)
    except (OSError, NodesFileError) as error:
        logger.error("The cluster configuration file can't be written: %s", error)
        return False
    return True
