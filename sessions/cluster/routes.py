"""Decides by Redis Cluster's rules whether to serve or redirect a request, given the topology."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import IntEnum
from functools import cache
from typing import TYPE_CHECKING, Final, NamedTuple

from protocol.errors import CLUSTER_DOWN, CLUSTER_DOWN_READS, CROSS_SLOT, SLOT_UNSERVED, TRY_AGAIN
from protocol.slots import SLOTS, key_slot
from protocol.version import REPORTED
from sessions.cluster.view import UNASSIGNED, ClusterView, NodeView, owner_code

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

COMPARED_SLOTS: Final = 256
"""Views are compared in blocks of this many slots, because usually few slots have changed."""
NOBODY: Final = owner_code(UNASSIGNED)
NO_CLUSTER: Final = ClusterView(0, [NodeView("", "", "", 0, 0)], NOBODY * SLOTS, -1, [], [], False)

SCRIPT_NOT_LOCAL: Final = b"Script attempted to access a non local key in a cluster node"
SCRIPT_CROSS_SLOT: Final = b"Script attempted to access keys that do not hash to the same slot"
_SCRIPT_ERRORS: Final = {
    CLUSTER_DOWN: b"Script attempted to execute a command while the cluster is down",
    CLUSTER_DOWN_READS: (
        b"Script attempted to execute a write command while the cluster is down and readonly"
    ),
}


@cache
def _script_errors_74(command: str) -> dict[bytes, bytes]:
    name = command.lower().encode()
    return _SCRIPT_ERRORS | {
        SLOT_UNSERVED: b"Script attempted to access a slot not served",
        CROSS_SLOT: b"Command '%b' in script attempted to access keys that don't hash to the same "
        b"slot" % name,
        TRY_AGAIN: b"Unable to execute command '%b' in script because undeclared keys were "
        b"accessed during rehashing of the slot" % name,
    }


def script_error(refusal: bytes, command: str) -> bytes:
    """Return the error that a script's call of `command` gets for the cluster error `refusal`.

    The returned bytes object is never freed, so C code may keep a pointer to it.
    """
    errors = _script_errors_74(command) if REPORTED.has_74 else _SCRIPT_ERRORS
    return errors.get(refusal, SCRIPT_NOT_LOCAL)


class SlotState(IntEnum):
    """Says whether this node serves a slot's commands without further checks.

    For an UNDECIDED slot, such as one that is migrating, ask `Routes.refusal` for each command.
    """

    UNDECIDED = 0
    OWNED = 1  # serves everything
    REPLICATED = 2  # serves reads after READONLY


class Request(NamedTuple):
    """The properties of a command, or of a MULTI/EXEC block, that decide which node serves it."""

    keys: Sequence[bytes]
    writes: bool = False
    asking: bool = False
    readonly: bool = False
    tls: bool = False
    is_migrate: bool = False
    is_channel: bool = False  # `keys` are shard channels


class Routes:
    """Decides whether to serve or redirect requests, given a snapshot of the cluster state.

    `view` is that snapshot, and never changes. `settings` is the live configuration.
    """

    def __init__(self, view: ClusterView, settings: ConfigValues) -> None:
        self.view = view
        self.settings = settings
        self.migrating = dict(view.migrating)
        self.importing = dict(view.importing)

    def is_open(self, slot: int) -> bool:
        """Whether the slot is migrating or importing, so routing depends on which keys exist."""
        return slot in self.migrating or slot in self.importing

    def states(self) -> bytes:
        """Return the SlotState of every slot, one byte each."""
        view = self.view
        if not view.ok:
            return bytes(SLOTS)
        states = view.mask({view.myself: SlotState.OWNED, view.primary: SlotState.REPLICATED})
        for slot in (*self.migrating, *self.importing):
            states[slot] = SlotState.UNDECIDED
        return bytes(states)

    def foreign(self) -> bytes:
        """Return a mask with one byte per slot: 0 if this node owns or imports the slot, else 1."""
        mask = self.view.mask({self.view.myself: 0}, 1)
        for slot in self.importing:
            mask[slot] = 0
        return bytes(mask)

    def reassigned_since(self, before: ClusterView) -> bytes:
        """Return one byte per slot: 1 if the slot's owner in `before` no longer owns it, else 0.

        The caller ends the SSUBSCRIBE subscriptions in these slots. On a replica that has switched
        primaries, slots that the new primary does not own may get a 1 too.
        """
        indexes = {node.id: index for index, node in enumerate(self.view.nodes)}
        gone = len(self.view.nodes)
        codes = [NOBODY, *(owner_code(indexes.get(node.id, gone)) for node in before.nodes)]
        old, new = before.owners.translate(codes), self.view.owners
        mask = bytearray(SLOTS)
        for first in range(0, SLOTS, COMPARED_SLOTS):
            block = slice(first, first + COMPARED_SLOTS)
            if old[block] != new[block]:
                pairs = zip(old[block], new[block], strict=True)
                mask[block] = [was not in (now, NOBODY) for was, now in pairs]
        # From Redis 7.4 on, a replica that switches primaries keeps only the subscriptions in the
        # new primary's slots.
        moved = before.primary >= 0 and self.view.primary >= 0 and REPORTED.has_74
        if moved and before.nodes[before.primary].id != self.view.nodes[self.view.primary].id:
            return bytes(map(max, mask, self.view.mask({self.view.primary: 0}, 1), strict=False))
        return bytes(mask)

    def refusal(
        self, request: Request, leased: bool, exists: Callable[[bytes], bool] | None = None
    ) -> bytes | None:
        """Return the redirection or error for a request, or None if this node may serve it. O(keys)

        If `leased` is false, this node's time-limited permission to serve keys has expired, and the
        cluster counts as down.

        `exists(key)` tells whether a key is on this node, which matters while its slot migrates.
        Without it, all keys are assumed to exist, so call again with it once the keys are locked.
        """
        keys, view = request.keys, self.view
        if not keys:
            return None
        slot = key_slot(keys[0])
        owner = view.owner(slot)
        if owner == UNASSIGNED:
            return SLOT_UNSERVED
        if len(keys) > 1 and any(key_slot(key) != slot for key in keys):
            return CROSS_SLOT
        # The cluster bus process keeps renewing the lease.
        if not (view.ok and leased) and (down := self._refusal_while_down(request)):
            return down
        migrating = owner == view.myself and slot in self.migrating
        if migrating or slot in self.importing:
            if request.is_migrate:
                return None
            distinct = set(keys)
            missing = 0
            if exists is not None and not request.is_channel:
                missing = sum(not exists(key) for key in distinct)
            if migrating and missing == len(distinct):
                return self._redirect(b"ASK", slot, self.migrating[slot], request)
            if migrating or request.asking:
                return TRY_AGAIN if missing and len(distinct) > 1 else None
        reads_replica = (request.readonly or request.is_channel) and not request.writes
        if owner == view.myself or (reads_replica and owner == view.primary):
            return None
        return self._redirect(b"MOVED", slot, owner, request)

    def _refusal_while_down(self, request: Request) -> bytes | None:
        if request.is_channel:
            return None if self.settings["cluster-allow-pubsubshard-when-down"] else CLUSTER_DOWN
        if not self.settings["cluster-allow-reads-when-down"]:
            return CLUSTER_DOWN
        return CLUSTER_DOWN_READS if request.writes else None

    def _redirect(self, code: bytes, slot: int, index: int, request: Request) -> bytes:
        node = self.view.nodes[index]
        hosts = {"ip": node.ip, "hostname": node.hostname or "?", "unknown-endpoint": ""}
        host = hosts[self.settings["cluster-preferred-endpoint-type"]]
        port = node.tls_port if request.tls else node.port
        return b"%b %d %b:%d" % (code, slot, host.encode(errors="replace"), port)
