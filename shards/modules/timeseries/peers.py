"""Lets a TS.* command reach the other series in its compaction rules, on any shard.

For example, TS.ADD may also have to write to a rule's destination, which another shard owns.

Each series stores its *links*: the key of its source, and its own rules. The series that they name
are its *peers*. A handler never opens a peer. It reads a peer's links with `links_of`, and writes
to a peer by passing an internal single-key command (an *output*) to `deliver`.

The two functions work in one of three ways:

- On a one-shard server, or a cluster node that has all the series, the shard reads the links and
  runs the outputs itself.
- If an I/O worker has wrapped the command in SHARDIS.LINKED, the worker supplies the links and
  sends each output to the right shard.
- Otherwise, the command is refused before it changes anything. If it is part of a script or a
  batch, the worker then reruns that request across shards.

Replicas get the client's command, and update the peers themselves. A shard's AOF records only the
changes to that shard's keys, in a form that does not update peers when it is replayed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import cache, partial
from typing import TYPE_CHECKING, Final

import msgpack

from protocol.errors import TRY_AGAIN, CommandError
from protocol.reply import Reply
from protocol.slots import key_slot
from shards.lane.context import NeedKeys
from shards.lane.effects import TO_AOF, TO_REPLICAS
from shards.modules.timeseries.model import Links

if TYPE_CHECKING:
    from shards.lane.context import Context
    from shards.modules.timeseries.view import SeriesView

Args = list[bytes]

NO_SERIES: Final = b"-"
"""Returned in place of packed links if the key does not exist."""
OTHER_TYPE: Final = b"?"
JUST_LINKED: Final = b"TRYAGAIN TSDB: the key has just been linked by a compaction rule"
AT_SHARD_PORT: Final = b"ERR TSDB: a linked series is on another shard: use the server's main port"


@dataclass(slots=True)
class Plan:
    given: dict[bytes, bytes]
    outputs: list[Args] = field(default_factory=list)


_plans: list[Plan] = []  # holds the running command's Plan while inside SHARDIS.LINKED


@cache
def views() -> type[SeriesView]:
    """Import the native code on first use. An import in each call would slow small commands."""
    from shards.modules.timeseries.view import SeriesView

    return SeriesView


def run_planned(ctx: Context, args: Args, reply: Reply) -> None:
    """Run the TS.* command that is wrapped in the SHARDIS.LINKED request `args`.

    The command's compaction rules may involve series on other shards. It reads their rules from
    `args`, and its writes to them go into `reply` for the caller to run. `rule_commands.linked`
    describes both formats.
    """
    end = 3 + 2 * int(args[2])
    command, inner = args[end:], Reply(reply.resp)
    _plans.append(plan := Plan(dict(zip(args[3:end:2], args[4:end:2], strict=True))))
    ctx.runner.lend(command[2:3])  # TS.CREATERULE names a key that it does not open
    try:
        ctx.runner.run_arguments(command, inner)
    except NeedKeys as needed:
        reply.bulks([b"", *needed.keys])
        return
    finally:
        ctx.runner.end_loan()
        _plans.pop()
    if plan.outputs:
        pack = msgpack.Packer().pack
        words = (word for output in plan.outputs for word in (output[1], pack(output)))
        reply.bulks([inner.take(), *words])
    else:
        reply.bulk(inner.take())


def is_here(ctx: Context, key: bytes) -> bool:
    return ctx.own_slots is None or bool(ctx.own_slots[key_slot(key)])


def is_unplanned(ctx: Context) -> bool:
    """Whether an I/O worker sent the running TS.* command as a plain single-key command.

    Such a command must not access its series' compaction source or destinations, because the worker
    has not locked them.
    """
    if _plans or ctx.own_slots is None or ctx.replaying or ctx.runner.gate is not None:
        return False
    in_script = ctx.scripts is not None and ctx.scripts.runs
    return not (ctx.cluster or ctx.runner.lent is not None or in_script)


def admit(ctx: Context, keys: Iterable[bytes]) -> None:
    """Check that the running TS.* command may access `keys`, its linked time series.

    These are its compaction source or destinations, and may be on other shards. If access is not
    allowed, raise CommandError. Inside a script or a batch of commands, raise NeedKeys instead,
    which has the request rerun across shards. A request at a shard port is never rerun.
    """
    if _plans or ctx.own_slots is None or ctx.replaying or ctx.runner.gate is not None:
        return
    if is_unplanned(ctx):  # the worker knew of no rule when it sent the command
        raise CommandError(JUST_LINKED)
    if not ctx.cluster:
        raise NeedKeys([])
    # At a shard port, the shard acts as a cluster node, and cannot reach other shards' keys.
    if not all(is_here(ctx, key) for key in keys):
        raise CommandError(AT_SHARD_PORT)


def _require_on_node(ctx: Context, keys: list[bytes]) -> None:
    """Raise TRYAGAIN if a slot migration may have put one of the linked `keys` on another node.

    Such a series would look deleted, and miss the buckets that close meanwhile.
    """
    gate = ctx.runner.gate
    if gate is None or ctx.replaying or ctx.keyspace.replica:
        return
    for key in keys:
        if gate.refresh().is_open(key_slot(key)) and not ctx.runner.has_key(key):
            raise CommandError(TRY_AGAIN)


def admit_links(ctx: Context, links: bytes) -> None:
    if not _plans and (ctx.own_slots is not None or ctx.runner.gate is not None):
        admit(ctx, keys := Links.unpack(links).peers)
        _require_on_node(ctx, keys)


def local_links(ctx: Context, key: bytes) -> bytes:
    """Return the compaction source and rules of a series on this shard, serialized.

    Return NO_SERIES if this shard has no such key, and OTHER_TYPE if it is not a time series. The
    lookup does not count as an access to the key.
    """
    if not is_here(ctx, key):
        return NO_SERIES
    if (series := views().find(ctx, key)) is not None:
        return series.links
    return NO_SERIES if ctx.type(key, counted=False) is None else OTHER_TYPE


def links_of(ctx: Context, keys: list[bytes]) -> list[bytes]:
    """Return the serialized compaction source and rules of each series, on any shard.

    A missing key gives NO_SERIES, and a key of another type gives OTHER_TYPE.

    Call this before changing anything. It may raise NeedKeys, and the command then runs again from
    the start, once the data has been fetched from the other shards.
    """
    if not keys:
        return []
    if not _plans:
        admit(ctx, keys)
        _require_on_node(ctx, keys)
        for key in filter(partial(is_here, ctx), keys):
            ctx.meet(key)  # trigger lazy expiry: a replica sees an expired peer until its DEL
        return [local_links(ctx, key) for key in keys]
    given = _plans[-1].given
    if missing := [key for key in keys if key not in given]:
        raise NeedKeys(missing)
    return [given[key] for key in keys]


def parsed(links: bytes) -> Links:
    return Links() if links in (NO_SERIES, OTHER_TYPE) else Links.unpack(links)


def confirmed(ctx: Context, key: bytes, links: Links) -> Links:
    """Return the compaction `links` of the series `key`, without the stale ones.

    A link to a source or destination series is stale if that series no longer links back to `key`.
    """
    others = dict(zip(links.peers, map(parsed, links_of(ctx, links.peers)), strict=True))
    has_source = links.source is not None and key in others[links.source].destinations
    return Links(
        links.source if has_source else None,
        tuple(rule for rule in links.rules if others[rule.destination].source == key),
    )


def log_locally(ctx: Context, args: Args) -> None:
    if ctx.logs:
        with ctx.effects.only(TO_AOF):
            ctx.propagate(args)


def replicate(ctx: Context, args: Args) -> None:
    if ctx.logs:
        with ctx.effects.only(TO_REPLICAS):
            ctx.propagate(args)


def deliver(ctx: Context, outputs: list[Args]) -> None:
    if _plans:
        _plans[-1].outputs += outputs
        return
    for args in outputs:
        if is_here(ctx, args[1]):
            run_output(ctx, args)


def defer_event(key: bytes, event: bytes) -> bool:
    """Publish a keyspace event after the outputs so far, if a worker delivers those.

    Return False if it does not, and the caller must publish the event.
    """
    if _plans:
        _plans[-1].outputs.append([b"SHARDIS.TS.EVENT", key, event])
    return bool(_plans)


def run_output(ctx: Context, args: Args) -> None:
    handler = ctx.table[args[0].decode()].handler
    assert handler is not None
    handler(ctx, args, Reply(2))


def conclude(ctx: Context, args: Args, outputs: list[Args] | None, options: Args | None) -> None:
    """Finish a TS.* write: send it to replicas and the AOF, and apply its compactions.

    `args` is the write command. `outputs` are the internal commands that update the destinations of
    the series' compaction rules, or None if the write cannot affect them. If the write has created
    the series, replicas get `options` after `args`. The AOF already has a TS.CREATE.
    """
    if outputs is None and not options:
        ctx.propagate(args)
        return
    if ctx.logs:
        replicate(ctx, args + options if options else args)
        # The outputs log their own changes. The wrapper keeps an AOF replay from repeating them.
        log_locally(ctx, args if outputs is None else [b"SHARDIS.LINKED", args[1], b"0", *args])
    deliver(ctx, outputs or [])


def renaming_outputs(old: bytes, new: bytes, links: bytes) -> list[Args]:
    """Return the commands that reconnect a series' compaction rules after a rename.

    `links` holds the series' serialized source and rules from when it was named `old`. The first
    command stores them on `new`. The others tell the source and each destination the new name.
    """
    told = ([b"SHARDIS.TS.RENAMED", peer, old, new] for peer in Links.unpack(links).peers)
    return [[b"SHARDIS.TS.LINK", new, links, b""], *told]


def before_rename(ctx: Context, old: bytes, new: bytes, links: bytes) -> Callable[[], None]:
    admit_links(ctx, links)
    return partial(deliver, ctx, renaming_outputs(old, new, links))
