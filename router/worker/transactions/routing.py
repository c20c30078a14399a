"""Checks that this cluster node may serve the keys of a cross-shard transaction.

If it may not, the client gets an error such as MOVED or ASK. Shards do not make this check inside a
transaction, so the worker makes it, once it holds the locks.

The worker uses its own copy of the cluster state. That copy cannot miss a migration, because
SETSLOT MIGRATING reaches all workers before any key leaves the node.
"""

from __future__ import annotations

from collections.abc import Iterable

from protocol.commands import Command
from protocol.errors import TRY_AGAIN
from protocol.slots import key_slot
from router.worker.transactions.merge import integer
from router.worker.transactions.scope import Shards
from sessions.cluster.gate import Gate
from sessions.cluster.routes import SCRIPT_CROSS_SLOT, Request, script_error
from sessions.host.barriers import Rejected


class LockedRoute:
    """Checks that this cluster node may serve the commands of one transaction.

    Create it once the transaction holds its locks. It keeps the slot map from that moment, so a
    later change cannot fail a script halfway.
    """

    def __init__(self, gate: Gate, shards: Shards) -> None:
        self._gate = gate
        self._routes = gate.refresh()
        self._leased = gate.check_lease()
        self._client = shards.session.cluster_flags
        self._shards = shards
        self._script_slot: int | None = None

    @property
    def has_open_slots(self) -> bool:
        """Whether any slot is migrating or importing, so routing depends on which keys exist."""
        return bool(self._routes.migrating or self._routes.importing)

    async def admit_exec(
        self, queued: list[tuple[int, list[bytes]]], locked: Iterable[bytes]
    ) -> None:
        """Raise Rejected unless this cluster node may run the `queued` commands of an EXEC.

        `locked` holds all keys that the transaction has locked, including the watched ones.
        """
        request = self._gate.request(queued, self._client, True)
        await self._admit(request)
        # A watch does not see changes on the node that its key has migrated to.
        watched = {*locked} - {*request.keys}
        leaving = {key for key in watched if key_slot(key) in self._routes.migrating}
        if leaving != await self._existing(leaving):
            raise Rejected(TRY_AGAIN)

    async def admit_script(self, id: int, args: list[bytes], *, in_exec: bool) -> None:
        """Raise Rejected unless this cluster node may serve the keys that a script declares.

        `args` is the whole EVAL or similar command, and `id` is its command ID. Call this for a
        script in a MULTI too, with `in_exec`, so that its `redis.call`s are held to its keys' slot.
        """
        request = self._gate.request([(id, args)], self._client)
        if request.keys:
            self._script_slot = key_slot(request.keys[0])
        # In a MULTI, `admit_exec` has already checked the keys.
        if not in_exec:
            await self._admit(request)

    async def refuse_call(
        self, command: Command, args: list[bytes], *, crosses_slots: bool
    ) -> bytes | None:
        """Check a script's `redis.call` against the cluster rules. Return an error reply or None.

        `crosses_slots` means that the script may use keys of several slots.
        """
        request = self._gate.request([(command.id, args)], self._client)
        if refusal := await self._refusal(request):
            return b"-ERR %b\r\n" % script_error(refusal, command.name)
        if request.keys and not crosses_slots:
            slot = key_slot(request.keys[0])
            if self._script_slot not in (None, slot):
                return b"-ERR %b\r\n" % SCRIPT_CROSS_SLOT
            self._script_slot = slot
        return None

    async def _admit(self, request: Request) -> None:
        if refusal := await self._refusal(request):
            raise Rejected(refusal)

    async def _refusal(self, request: Request) -> bytes | None:
        routes = self._routes
        refusal = routes.refusal(request, self._leased)
        if refusal or not request.keys or not routes.is_open(key_slot(request.keys[0])):
            return refusal
        existing = await self._existing(request.keys)
        return routes.refusal(request, self._leased, existing.__contains__)

    async def _existing(self, keys: Iterable[bytes]) -> set[bytes]:
        shards = self._shards
        # Shard channels are not locked.
        locked = [key for key in keys if shards.of(key) in shards.transaction.locks]
        replies = await shards.look(*([b"EXISTS", key] for key in locked))
        return {key for key, reply in zip(locked, replies, strict=True) if integer(reply)}
