"""Handles the cluster commands that Redis 8 and Valkey 9 primaries send to their replicas.

There are two kinds:

- Commands that delete the keys of some slots become SHARDIS.TRIMSLOTS, which every shard runs.
- The others change no data. These "notices" are passed on to the cluster bus process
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
    """Convert a primary's cluster command to (command for all shards, message for the cluster bus).

    One of the two is None. TRIMSLOTS and CLUSTER FLUSHSLOT go to the shards, and CLUSTER SETSLOT
    and SYNCSLOTS go to the bus. Any other command raises BadData.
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
    """Return the messages that tell the cluster bus process about a completed full sync.

    They include the primary's unfinished slot migrations, which are read from the RDB file's `aux`
    fields.
    """
    notices = [[b"RESYNCED"]]
    for name, value in aux:
        if name == b"cluster-asm-task":
            notices.append([b"SYNCSLOTS", b"CONF", b"ASM-TASK", value])
        elif name == b"slot-import":
            job, *ends = value.split()
            notices.append([b"SYNCSLOTS", b"ESTABLISH", b"NAME", job, b"SLOTSRANGE", *ends])
    return notices
