"""PUBLISH, SPUBLISH and PUBSUB. The SUBSCRIBE commands are in sessions/commands."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from protocol.commands import F, Keys, command
from protocol.errors import bad_subcommand, unknown_subcommand
from protocol.glob import matching
from protocol.introspection.help import help_reply
from protocol.slots import key_slot
from shards.lane.native_only import native_only

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context

PUBLISHES: Final = F.PUBSUB | F.LOADING | F.STALE | F.FAST | F.MAY_REPLICATE
LOOKS: Final = F.PUBSUB | F.LOADING | F.STALE

HELP: Final = (
    b"CHANNELS [<pattern>]",
    b"    List channels with subscribers, optionally filtered by a pattern.",
    b"NUMPAT",
    b"    Show the number of patterns with subscribers.",
    b"NUMSUB [<channel> ...]",
    b"    Show each channel's subscriber count, excluding pattern subscriptions.",
    b"SHARDCHANNELS [<pattern>]",
    b"    List shard channels with subscribers, optionally filtered by a pattern.",
    b"SHARDNUMSUB [<shardchannel> ...]",
    b"    Show each shard channel's subscriber count.",
)


@command("PUBLISH", arity=3, flags=PUBLISHES)
@native_only
def publish() -> None:
    """Send a message to a channel's subscribers. O(N + M) for N patterns and M receivers."""


@command("SPUBLISH", arity=3, flags=PUBLISHES, keys=Keys(1, flags="not_key"), route_at=1)
@native_only
def spublish() -> None:
    """Send a message to a shard channel's subscribers. O(N) for N receivers."""


@command("SHARDIS.SUBSCRIBE", arity=2, flags=F.READONLY | F.NOSCRIPT | F.INTERNAL)
@native_only
def subscribe_in_run() -> None:
    """Apply a subscribe message (protocol/envelope) among its client's commands. O(names)"""


@command("PUBSUB", arity=-2)
def pubsub(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reject an unknown PUBSUB subcommand."""
    raise unknown_subcommand(args)


@command("PUBSUB|CHANNELS", arity=-2, flags=LOOKS)
def channels(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """List the channels that have subscribers. O(N) for N channels."""
    _list(ctx, args, reply, sharded=False)


@command("PUBSUB|SHARDCHANNELS", arity=-2, flags=LOOKS)
def shardchannels(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """List the shard channels that have subscribers. O(N) for N channels."""
    _list(ctx, args, reply, sharded=True)


def _list(ctx: Context, args: list[bytes], reply: Reply, *, sharded: bool) -> None:
    if len(args) > 3:
        raise bad_subcommand(args)
    found = ctx.channels.names(sharded)
    is_port = ctx.cluster and not ctx.channels.has_bus
    if sharded and is_port and ctx.own_slots is not None:  # only channels in this shard's slots
        found = [name for name in found if ctx.own_slots[key_slot(name)]]
    if len(args) == 3:
        found = matching(args[2], found)
    reply.array(len(found))
    for name in found:
        reply.bulk(name)


@command("PUBSUB|NUMSUB", arity=-2, flags=LOOKS)
def numsub(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the number of subscribers of each named channel. O(N) for N channels."""
    _count(ctx, args, reply, sharded=False)


@command("PUBSUB|SHARDNUMSUB", arity=-2, flags=LOOKS)
def shardnumsub(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the number of subscribers of each shard channel. O(N) for N channels."""
    _count(ctx, args, reply, sharded=True)


def _count(ctx: Context, args: list[bytes], reply: Reply, *, sharded: bool) -> None:
    reply.array(2 * (len(args) - 2))
    for name in args[2:]:
        reply.bulk(name)
        reply.integer(ctx.channels.clients(name, sharded))


@command("PUBSUB|NUMPAT", arity=2, flags=LOOKS)
def numpat(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the number of patterns with subscribers. O(1)"""
    reply.integer(ctx.channels.figures[1])


@command("PUBSUB|HELP", arity=2, flags=F.LOADING | F.STALE)
def help_(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """List the subcommands of PUBSUB. O(1)"""
    help_reply(reply, b"PUBSUB", HELP)
