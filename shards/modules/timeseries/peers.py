"""Gives a TS.* handler access to its series' compaction source and destinations, on any shard.

Those series are called *peers*. A series' *links* are its own record of its source and rules.

A handler reads its peers' links with `links_of`. To write to a peer, it emits an internal
single-key command, called an *output*. There are three cases:

- A worker coordinates the command (SHARDIS.LINKED). It supplies the links, and sends each output
  to the right shard.
- All keys are on this shard. The shard reads the links and runs the outputs itself.
- Otherwise, the command is refused before it changes anything. If it is part of a script or a
  batch, the worker then runs that request across shards.

Replicas get the client's command, and update the peers themselves. Each shard's AOF gets only the
changes to its own keys, in a form that does not update peers when it is replayed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final

import msgpack

from protocol.errors import CommandError
from protocol.reply import Reply
from protocol.slots import key_slot
from shards.lane.context import NeedKeys
from shards.lane.effects import TO_AOF, TO_REPLICAS
from shards.modules.timeseries.model import Links

if TYPE_CHECKING:
    from shards.lane.context import Context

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


def run_planned(ctx: Context, args: Args, reply: Reply) -> None:
    """Handle SHARDIS.LINKED: run a TS.* command whose compaction rules may span shards.

    A series' compaction source and destinations may be on other shards, so the worker passes the
    rules of those series in `args`. If the command needs a series that was not passed, the reply
    lists the missing keys instead of a result.

    This function does not write to the source or the destinations. It adds those writes to the
    reply, and the worker sends them to the right shards.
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
    """Whether a worker sent the running command without locking any related series.

    Related series are the source and destinations of a series' compaction rules. A worker sends a
    command this way if it knows of no rules on the series. The command then must not access related
    series.
    """
    if _plans or ctx.own_slots is None or ctx.replaying or ctx.runner.gate is not None:
        return False
    in_script = ctx.scripts is not None and ctx.scripts.runs
    return not (ctx.cluster or ctx.runner.lent is not None or in_script)


def admit(ctx: Context, keys: Iterable[bytes]) -> None:
    """Check that the running TS.* command may access `keys`, which may be on other shards.

    `keys` are the series that compaction rules link to the command's own series. If access is not
    allowed, raise CommandError. In a script or a batch of commands, raise NeedKeys instead, so that
    the worker reruns the request across shards.
    """
    if _plans or ctx.own_slots is None or ctx.replaying or ctx.runner.gate is not None:
        return
    if is_unplanned(ctx):
        raise CommandError(JUST_LINKED)
    if not ctx.cluster:
        raise NeedKeys([])
    # At a shard port, the shard acts as a cluster node, and cannot reach other shards' keys.
    if not all(is_here(ctx, key) for key in keys):
        raise CommandError(AT_SHARD_PORT)


def admit_links(ctx: Context, links: bytes) -> None:
    if not _plans and ctx.own_slots is not None:
        admit(ctx, Links.unpack(links).peers)


def local_links(ctx: Context, key: bytes) -> bytes:
    """Return a series' compaction source and rules, as serialized by `Links.pack`.

    The lookup does not count as an access to the key. Return NO_SERIES if the key is missing or
    belongs to another shard, and OTHER_TYPE if it holds another type.
    """
    from shards.modules.timeseries.view import SeriesView

    if not is_here(ctx, key):
        return NO_SERIES
    if (series := SeriesView.find(ctx, key)) is not None:
        return series.links
    return NO_SERIES if ctx.type(key, counted=False) is None else OTHER_TYPE


def links_of(ctx: Context, keys: list[bytes]) -> list[bytes]:
    """Return each time series' links to other series, as serialized by `Links.pack`.

    A series' links are its own compaction rules, and the series that is compacted into it. A
    missing key gives NO_SERIES, and a key of another type gives OTHER_TYPE.

    The keys may be on any shard. Call this before changing anything, because it may raise NeedKeys.
    The worker then fetches the links and retries the command.
    """
    if not keys:
        return []
    if not _plans:
        admit(ctx, keys)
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


def run_output(ctx: Context, args: Args) -> None:
    handler = ctx.table[args[0].decode()].handler
    assert handler is not None
    handler(ctx, args, Reply(2))


def conclude(ctx: Context, args: Args, outputs: list[Args] | None) -> None:
    """Propagate the write command `args`, and update the series' compaction destinations.

    `outputs` lists the internal commands that update the destinations. The AOF gets `args` wrapped
    in SHARDIS.LINKED, so that replaying `args` does not repeat those updates. Replicas get plain
    `args`.

    If `outputs` is None, nothing is updated, and the AOF gets plain `args` too.
    """
    if outputs is None:
        ctx.propagate(args)
        return
    if ctx.logs:
        replicate(ctx, args)
        log_locally(ctx, [b"SHARDIS.LINKED", args[1], b"0", *args])
    deliver(ctx, outputs)


def renaming_outputs(old: bytes, new: bytes, links: bytes) -> list[Args]:
    """Return the commands that update compaction rules after series `old` is renamed to `new`.

    `links` is the series' compaction source and rules from before the rename, serialized by
    `Links.pack`. The first command restores them on `new`. The others tell the source and
    destination series the new name.
    """
    told = ([b"SHARDIS.TS.RENAMED", peer, old, new] for peer in Links.unpack(links).peers)
    return [[b"SHARDIS.TS.LINK", new, links, b""], *told]


def before_rename(ctx: Context, old: bytes, new: bytes, links: bytes) -> Callable[[], None]:
    admit_links(ctx, links)
    return partial(deliver, ctx, renaming_outputs(old, new, links))
