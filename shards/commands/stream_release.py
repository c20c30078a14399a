"""XNACK, which releases pending stream entries so that any consumer can claim them."""

from __future__ import annotations

from protocol.commands import F, command
from shards.commands.stream import UPDATE
from shards.lane.native_only import native_only


@command("XNACK", arity=-7, flags=F.WRITE | F.FAST, keys=UPDATE, group="stream")
@native_only
def xnack() -> None:
    """Release pending entries, so that any consumer can claim them at once.

    O(log P) per entry, for P pending entries in the group.
    """
