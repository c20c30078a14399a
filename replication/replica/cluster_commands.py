"""Handles the cluster commands that Redis 8 and Valkey 9 primaries send to their replicas.

Commands that delete the keys of slots become SHARDIS.TRIMSLOTS, which runs in every shard. The
others change no data. They are called *notices*, and are forwarded to the cluster bus
(cluster/bus/commands/replicated.py).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from cluster.slot_arguments import slot_of
from protocol.errors import CommandError
from replication.replica.errors import BadData, printable

NAMES: Final = (b"CLUSTER", b"TRIMSLOTS")
NOTICES: Final = "cluster-notices"
"""The name of the control message that carries notices to the router."""

Notice = list[bytes]
"""A replicated CLUSTER command for the cluster bus, as its arguments after CLUSTER."""


def translate(args: list[bytes]) -> tuple[list[bytes] | None, Notice | None]:
    """Convert a replicated CLUSTER or TRIMSLOTS command into work for the shards or the bus.

    TRIMSLOTS and CLUSTER FLUSHSLOT return (command to run on every shard, None). CLUSTER SETSLOT
    and SYNCSLOTS return (None, subcommand to pass to the cluster bus). Anything else raises
    BadData.
    """
    match [*map(bytes.upper, args[:2]), *args[2:]]:
        case [b"TRIMSLOTS", b"RANGES", count, *ends] if ends and _is_half(count, len(ends)):
            return _trim(ends), None
        case [b"CLUSTER", b"FLUSHSLOT", slot, *_]:
            return _trim([slot, slot]), None
        case [b"CLUSTER", b"SETSLOT" | b"SYNCSLOTS" as name, *rest]:
            return None, [name, *rest]
    raise BadData(f"unsupported command '{printable(b' '.join(args[:2]))}'")


def _is_half(count: bytes, length: int) -> bool:
    return length % 2 == 0 and count == b"%d" % (length // 2)


def _trim(ends: list[bytes]) -> list[bytes]:
    try:
        return [b"SHARDIS.TRIMSLOTS", *(b"%d" % slot_of(end) for end in ends)]
    except CommandError:
        raise BadData("invalid slot in a command that deletes slots") from None


def notices_of_sync(aux: Iterable[tuple[bytes, bytes]]) -> list[Notice]:
    """Return the messages to send to the cluster bus process after a full sync.

    The first is RESYNCED, which announces the sync. One more follows for each unfinished slot
    migration. Those migrations are read from `aux`, the RDB file's aux fields.
    """
    notices = [[b"RESYNCED"]]
    for name, value in aux:
        if name == b"cluster-asm-task":
            notices.append([b"SYNCSLOTS", b"CONF", b"ASM-TASK", value])
        elif name == b"slot-import":
            job, *ends = value.split()
            notices.append([b"SYNCSLOTS", b"ESTABLISH", b"NAME", job, b"SLOTSRANGE", *ends])
    return notices
