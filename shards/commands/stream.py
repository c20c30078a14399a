"""Declares the stream commands. Their handlers are in the stream_*native.pyx files."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from protocol.commands import F, Keys, command
from protocol.errors import CommandError, quoted, unknown_subcommand
from protocol.introspection.help import help_reply
from protocol.strategies import PerStream
from shards.lane.native_only import native_only

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context
    from shards.views.stream import StreamId

RELEASED_AGE_MS = 1 << 40
"""A released entry counts as delivered 35 years earlier. So it is idle, yet keeps its turn."""


def released_ms(now_ms: int) -> int:
    return max(now_ms - RELEASED_AGE_MS, 0)


NO_KEY_FOR_GROUP = (
    b"ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to "
    b"use the MKSTREAM option to create an empty stream automatically."
)
NEW_WITHOUT_GROUP = (
    b"ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> "
    b"<consumer> option."
)

READ = Keys(1, flags="RO access")
UPDATE = Keys(1, flags="RW update")
DELETE = Keys(1, flags="RW delete")


# IDs


def shown(id: StreamId) -> bytes:
    return b"%d-%d" % id


# Adding and trimming


@command(
    "XADD",
    arity=-5,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    keys=replace(UPDATE, notes="UPDATE instead of INSERT because of the optional trimming feature"),
    tips=("nondeterministic_output",),
)
@native_only
def xadd() -> None:
    """Append an entry to a stream. O(1), and O(N) for N entries that are trimmed."""


@command(
    "XTRIM",
    arity=-4,
    flags=F.WRITE,
    keys=DELETE,
    tips=("nondeterministic_output",),
)
@native_only
def xtrim() -> None:
    """Delete the oldest entries of a stream. O(N) for N entries deleted."""


@command(
    "XDEL",
    arity=-3,
    flags=F.WRITE | F.FAST,
    verbatim=True,
    keys=DELETE,
)
@native_only
def xdel() -> None:
    """Delete entries of a stream by their ids. O(1) for each."""


@command("XDELEX", arity=-5, flags=F.WRITE | F.FAST, keys=DELETE, group="stream")
@native_only
def xdelex() -> None:
    """Delete stream entries, with a choice of how to treat consumer groups' references to them.

    O(consumer groups) per entry.
    """


@command(
    "XACKDEL",
    arity=-6,
    flags=F.WRITE | F.FAST,
    keys=Keys(1, flags="RW update delete"),
    group="stream",
)
@native_only
def xackdel() -> None:
    """Acknowledge stream entries in a consumer group, and delete them. O(groups) per entry."""


@command(
    "XSETID",
    arity=-3,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    verbatim=True,
    keys=UPDATE,
)
@native_only
def xsetid() -> None:
    """Set a stream's last ID, and optionally its entries-added and max-deleted ID. O(1)."""


# Reading


@command(
    "XLEN",
    arity=2,
    flags=F.READONLY | F.FAST,
    keys=Keys(1, flags="RO"),
)
@native_only
def xlen() -> None:
    """Return how many entries a stream has, 0 for a missing key. O(1)."""


@command(
    "XRANGE",
    arity=-4,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def xrange() -> None:
    """Return the entries of a stream between two ids. O(log(S) + N) for N entries out of S."""


@command(
    "XREVRANGE",
    arity=-4,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def xrevrange() -> None:
    """Return the entries between two ids, the last one first. O(log(S) + N) for N out of S."""


@command(
    "XREAD",
    arity=-4,
    flags=F.READONLY | F.BLOCKING,
    keys=Keys(1, -1, keyword="STREAMS", limit=2, flags="RO access"),
    cross=PerStream(),
)
@native_only
def xread() -> None:
    """Return the entries of streams after given ids. O(log(S) + N) for N entries out of S."""


# Consumer groups


def no_group(key: bytes, group: bytes, where: bytes = b"") -> CommandError:
    return CommandError(
        b"NOGROUP No such key '%s' or consumer group '%s'%s" % (quoted(key), quoted(group), where)
    )


@command(
    "XREADGROUP",
    arity=-7,
    flags=F.WRITE | F.BLOCKING,
    keys=Keys(4, -1, keyword="STREAMS", limit=2, flags="RO access"),
    cross=PerStream(),
)
@native_only
def xreadgroup() -> None:
    """Read a group's new entries, or a consumer's pending ones.

    O(N log(P)) for N entries, with P pending.
    """


@command(
    "XACK",
    arity=-4,
    flags=F.WRITE | F.FAST,
    verbatim=True,
    keys=UPDATE,
)
@native_only
def xack() -> None:
    """Acknowledge entries, removing them from the PEL. O(log(P)) for each, with P pending."""


@command(
    "XPENDING",
    arity=-3,
    flags=F.READONLY,
    keys=READ,
    tips=("nondeterministic_output",),
)
@native_only
def xpending() -> None:
    """Return a consumer group's pending entries, or a summary of them.

    O(log(P) + N) to return N of P pending entries.
    """


@command(
    "XCLAIM",
    arity=-6,
    flags=F.WRITE | F.FAST,
    keys=UPDATE,
    tips=("nondeterministic_output",),
)
@native_only
def xclaim() -> None:
    """Claim pending entries from other consumers. O(log(P)) for each, with P pending."""


@command(
    "XAUTOCLAIM",
    arity=-6,
    flags=F.WRITE | F.FAST,
    keys=DELETE,
    tips=("nondeterministic_output",),
)
@native_only
def xautoclaim() -> None:
    """Claim idle pending entries, starting at an ID. O(COUNT * log(P)), with P pending."""


# XGROUP

GROUP_HELP = (
    b"CREATE <key> <groupname> <id|$> [option]",
    b"    Create a consumer group that reads entries after the given ID. Options are:",
    b"    * MKSTREAM",
    b"      Create an empty stream if the key does not exist.",
    b"    * ENTRIESREAD entries_read",
    b"      Set the group's entries-read counter (internal use).",
    b"CREATECONSUMER <key> <groupname> <consumer>",
    b"    Create a consumer in a group.",
    b"DELCONSUMER <key> <groupname> <consumer>",
    b"    Remove a consumer and its pending entries.",
    b"DESTROY <key> <groupname>",
    b"    Remove a group.",
    b"SETID <key> <groupname> <id|$> [ENTRIESREAD entries_read]",
    b"    Set a group's last delivered ID and its entries-read counter.",
)


def unknown_group(args: list[bytes]) -> CommandError:
    return CommandError(
        b"NOGROUP No such consumer group '%s' for key name '%s'"
        % (quoted(args[3]), quoted(args[2]))
    )


@command("XGROUP", arity=-2)
def xgroup(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reject an unknown XGROUP subcommand."""
    raise unknown_subcommand(args)


@command(
    "XGROUP|HELP",
    arity=2,
    flags=F.LOADING | F.STALE,
)
def xgroup_help(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Describe the subcommands of XGROUP. O(1)."""
    help_reply(reply, b"XGROUP", GROUP_HELP)


@command(
    "XGROUP|CREATE",
    arity=-5,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=Keys(2, flags="RW insert"),
)
@native_only
def xgroup_create() -> None:
    """Create a consumer group. O(1)."""


@command(
    "XGROUP|SETID",
    arity=-5,
    flags=F.WRITE,
    verbatim=True,
    keys=Keys(2, flags="RW update"),
)
@native_only
def xgroup_setid() -> None:
    """Set the last id that a group has read. O(1)."""


@command(
    "XGROUP|DESTROY",
    arity=4,
    flags=F.WRITE,
    verbatim=True,
    keys=Keys(2, flags="RW delete"),
)
@native_only
def xgroup_destroy() -> None:
    """Remove a group. O(N) for its N pending entries."""


@command(
    "XGROUP|CREATECONSUMER",
    arity=5,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=Keys(2, flags="RW insert"),
)
@native_only
def xgroup_createconsumer() -> None:
    """Create a consumer of a group. O(1)."""


@command(
    "XGROUP|DELCONSUMER",
    arity=5,
    flags=F.WRITE,
    verbatim=True,
    keys=Keys(2, flags="RW delete"),
)
@native_only
def xgroup_delconsumer() -> None:
    """Delete a consumer and its pending entries. O(N) for N pending entries."""


# XINFO

INFO_HELP = (
    b"CONSUMERS <key> <groupname>",
    b"    List the consumers of a group.",
    b"GROUPS <key>",
    b"    List the groups of a stream.",
    b"STREAM <key> [FULL [COUNT <count>]",
    b"    Describe a stream.",
)


@command("XINFO", arity=-2)
def xinfo(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reject an unknown XINFO subcommand."""
    raise unknown_subcommand(args)


@command(
    "XINFO|HELP",
    arity=2,
    flags=F.LOADING | F.STALE,
)
def xinfo_help(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Describe the subcommands of XINFO. O(1)."""
    help_reply(reply, b"XINFO", INFO_HELP)


@command(
    "XINFO|CONSUMERS",
    arity=4,
    flags=F.READONLY,
    keys=Keys(2, flags="RO access"),
    tips=("nondeterministic_output",),
)
@native_only
def xinfo_consumers() -> None:
    """List the consumers of a group. O(N) for N consumers."""


@command(
    "XINFO|GROUPS",
    arity=3,
    flags=F.READONLY,
    keys=Keys(2, flags="RO access"),
)
@native_only
def xinfo_groups() -> None:
    """List the groups of a stream. O(N) for N groups."""


@command(
    "XINFO|STREAM",
    arity=-3,
    flags=F.READONLY,
    keys=Keys(2, flags="RO access"),
)
@native_only
def xinfo_stream() -> None:
    """Describe a stream. O(1), or with FULL, O(N) for N items returned."""
