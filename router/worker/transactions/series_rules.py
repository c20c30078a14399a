"""Runs commands on time series whose compaction rules connect keys on different shards.

For example, a TS.ADD may also have to write a sample to a rule's destination on another shard. A
series' *links* are the names of its compaction source and destinations
(shards/series_tables/links.pxd).

A command runs in a transaction, in these steps:

1. It is sent to its own key's shard.
2. That shard may ask for the links of other keys. The worker fetches them, and resends the command.
3. The shard returns the reply, and any *outputs*: writes that must be applied to other keys.
4. The worker sends the outputs to those keys' shards.

If step 2 or 4 needs a key that is not locked, the transaction is rolled back and retried with that
key locked too.

The shards' side is in shards/modules/timeseries/peers.py.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from itertools import islice, repeat
from typing import Final

import msgpack

from protocol.commands import Command, F
from protocol.errors import CommandError, wrong_count
from protocol.strategies import PerKey, Rename
from router.worker.transactions.async_transaction import Step
from router.worker.transactions.merge import array, bulk, bulks, is_error, items
from router.worker.transactions.scope import Shards
from router.worker.transactions.shard_client import ShardAbsent
from shards.series_tables.links import appends, moving_keys, needs_plan

Args = list[bytes]
Call = tuple[Command, Args]

WRITE: Final = b"SHARDIS.LINKED"
READ: Final = b"SHARDIS.LINKED_RO"
ONE: Final = b"*1\r\n"
"""The array header in the reply to a TS.MADD of one sample."""


def follows_links(shards: Shards, command: Command, args: Args) -> bool:
    """Whether a command may reach other shards through time series compaction rules.

    For example, TS.ADD also updates the destinations of the series' rules. Such a command must run
    through `run_linked`.
    """
    return (
        F.LINKED in command.flags
        and shards.count > 1
        and shards.dispatcher.gate is None  # on a cluster node, a rule's keys share a slot
        and needs_plan(shards.services.native_table, command.id, args)
    )


async def run_linked(
    shards: Shards, command: Command, args: Args, run_plain: Callable[[], Awaitable[bytes]]
) -> bytes:
    """Run a command on time series that have compaction rules, and return its raw reply.

    `run_plain` is used only for RENAME and RENAMENX. It must do the rename as for an ordinary key.
    """
    if F.WRITE not in command.flags:
        return (await run_reads(shards, [(command, args)], {}))[0]
    shards.transaction.begin_undo()
    if appends(shards.services.native_table, command.id):
        shards.needs.require_announced(moving_keys(shards.services.native_table, [(command, args)]))
        return (await run_appends(shards, [(command, args)]))[0]
    shards.needs.require_announced(set(shards.keys(command, args)))
    if isinstance(command.cross, Rename):
        return await _rename(shards, args, run_plain)
    return await _run(shards, args)


def single_key_calls(command: Command, args: Args) -> list[Args]:
    """Split a per-key command such as TS.MADD into one call for each key.

    Return [] if its last key lacks some of its arguments. For a command that is not per-key, return
    `[args]`.
    """
    if not isinstance(command.cross, PerKey):
        return [args]
    step = command.keys[0].step
    if (len(args) - 1) % step:
        return []
    return [[args[0], *args[at : at + step]] for at in range(1, len(args), step)]


async def run_appends(shards: Shards, calls: Sequence[Call]) -> list[bytes]:
    """Run commands that append to time series, such as TS.ADD, and return raw replies.

    The appends normally take one round trip, as they never need the links of other keys. A second
    one writes any samples that compaction rules produce to their destination series.
    """
    pieces = [single_key_calls(*call) for call in calls]
    flat = [args for some in pieces for args in some]
    await shards.locate(keys := {args[1] for args in flat})
    needs_marks = shards.transaction.is_block and _is_replicated(shards)
    series = None if needs_marks else await _survey(shards, keys) if len(flat) > 1 else set()
    if series is None:
        replies = [(await _run(shards, args)).removeprefix(ONE) for args in flat]
    else:
        replies = await _run_together(shards, flat, series)
    # Check again under the locks: only here is it certain which series entered a new bucket.
    shards.needs.require_announced(moving_keys(shards.services.native_table, calls))
    rest, merged = iter(replies), []
    for (command, _), some in zip(calls, pieces, strict=True):
        if not isinstance(command.cross, PerKey):
            merged.append(next(rest))
        elif some:
            merged.append(array(list(islice(rest, len(some)))))
        else:
            merged.append(b"-%b\r\n" % wrong_count(command.name.lower().encode()).message)
    return merged


async def run_reads(shards: Shards, calls: Sequence[Call], peers: dict[bytes, Args]) -> list[bytes]:
    """Run reads of time series, such as TS.GET LATEST, in a few round trips. Return raw replies.

    `peers` has the keys whose links each series is expected to need, and gets any that it lacks.
    Raises NeedsMore if one of those keys is not locked.
    """
    return await _run_with_links(shards, READ, [args for _, args in calls], peers)


async def run_rule_changes(shards: Shards, calls: Sequence[Call]) -> list[bytes]:
    """Run commands such as TS.CREATERULE in a few round trips, and return their raw replies.

    A command only changes the link between its two keys, so those without a common key commute.
    They form a wave, and each wave sees the results of the earlier ones. This reorders them, so it
    is not for a server with replicas or keyspace events.
    """
    waves: list[list[int]] = []
    depths: dict[bytes, int] = {}  # by key: the number of waves up to the last one that has it
    for at, (_, args) in enumerate(calls):
        depth = max(depths.get(args[1], 0), depths.get(args[2], 0))
        depths[args[1]] = depths[args[2]] = depth + 1
        if depth == len(waves):
            waves.append([])
        waves[depth].append(at)
    replies: dict[int, bytes] = {}
    peers: dict[bytes, Args] = {}
    for wave in waves:
        commands = [calls[at][1] for at in wave]
        for args in commands:
            peers[args[1]] = [*peers.get(args[1], ()), args[2]]
        found = await _run_with_links(shards, WRITE, commands, peers)
        replies.update(zip(wave, found, strict=True))
    return [replies[at] for at in range(len(calls))]


async def _run_with_links(
    shards: Shards, wrapper: bytes, commands: list[Args], peers: dict[bytes, Args]
) -> list[bytes]:
    """Run independent commands inside READ or WRITE, each with the links that it asks for."""
    run = shards.transaction.write if wrapper == WRITE else shards.transaction.run
    links: dict[bytes, bytes] = {}
    replies = [b""] * len(commands)
    outputs: Args = []
    await shards.locate(args[1] for args in commands)
    while pending := [(at, args) for at, args in enumerate(commands) if not replies[at]]:
        wanted = {peer for _, args in pending for peer in peers.get(args[1], ())} - links.keys()
        if wanted:
            shards.needs.require(dict.fromkeys(wanted, wrapper == WRITE))
            await shards.locate(wanted)
            steps = [(shards.of(peer), [b"SHARDIS.LINKS", peer]) for peer in wanted]
            links.update(zip(wanted, map(bulk, await shards.transaction.look(steps)), strict=True))
        steps = []
        for _, args in pending:
            key, names = args[1], peers.get(args[1], ())
            given = [word for name in names for word in (name, links[name])]
            steps.append((shards.of(key), [wrapper, key, b"%d" % len(names), *given, *args]))
        for (at, args), answer in zip(pending, await run(steps), strict=True):
            replies[at], more = _parse(answer)
            if replies[at]:
                outputs += more
            else:
                peers[args[1]] = list(dict.fromkeys([*peers.get(args[1], ()), *more]))
    if outputs:
        await shards.transaction.write(await _deliveries(shards, outputs))
    return replies


async def _survey(shards: Shards, keys: set[bytes]) -> set[bytes] | None:
    """Return which of `keys` hold a time series, or None if appends to them cannot be batched.

    They cannot if one key is a compaction destination of another, because the order of the appends
    then matters. Raises NeedsMore if a destination that may be written is not locked.
    """
    # The series whose rules may change, or that may start a new bucket; see announcements.py.
    moving = keys & shards.needs.announced
    asks = [(shard, [b"SHARDIS.RULES", *some]) for shard, some in shards.grouped(keys).items()]
    series: set[bytes] = set()
    destinations: set[bytes] = set()
    for (_, ask), answer in zip(asks, await shards.transaction.look(asks), strict=True):
        for key, names in zip(ask[1:], msgpack.unpackb(bulk(answer)), strict=True):
            if names is not None:
                series.add(key)
                if not keys.isdisjoint(names):
                    return None
                if key in moving:
                    destinations.update(names)
                    shards.needs.destinations[key] = names
    shards.needs.require(dict.fromkeys(destinations, True))  # retry before doing any work
    return series


async def _run_together(shards: Shards, calls: list[Args], series: set[bytes]) -> list[bytes]:
    """Run appends such as TS.ADD as one batch, with their compactions. Return the raw replies.

    `series` holds the keys that are known to be time series. Their samples are merged into one
    TS.MADD per shard where possible.
    """
    steps = _Steps(shards)
    places = [
        steps.merge([WRITE, args[1], b"0", b"TS.MADD"], args[1:])
        if len(args) == 4 and args[1] in series and args[0].upper() in (b"TS.ADD", b"TS.MADD")
        else steps.add([WRITE, args[1], b"0", *args])
        for args in calls
    ]
    replies: list[Iterator[bytes]] = []
    outputs: Args = []
    for answer in await shards.transaction.write(steps.all) if calls else ():
        reply, more = _parse(answer)
        replies.append(iter(items(reply)) if reply.startswith(b"*") else repeat(reply))
        outputs += more
    if outputs and len(calls) == 1:  # `_survey` is skipped for a single append
        shards.needs.destinations[calls[0][1]] = outputs[::2]
    if outputs:
        await shards.transaction.write(await _deliveries(shards, outputs))
    return [next(replies[place]) for place in places]


class _Steps:
    """Builds a list of (shard, command) steps, merging commands for the same shard where it can."""

    def __init__(self, shards: Shards) -> None:
        self.all: list[tuple[int, Args]] = []
        self._shard_of = shards.of
        self._is_ordered = shards.context.coordinator.orders_events
        self._open: dict[int, int] = {}  # by shard: the step that may take more arguments

    def add(self, command: Args) -> int:
        """Add `command` as a new step for its key's shard. Return the step's index in `all`."""
        shard = self._shard_of(command[1])
        self._open.pop(shard, None)
        # Extending an earlier step would run its new arguments before this command, which would
        # reorder their keyspace events.
        if self._is_ordered:
            self._open.clear()
        self.all.append((shard, command))
        return len(self.all) - 1

    def merge(self, head: Args, arguments: Args) -> int:
        """Add the command `head + arguments`, and return its step's index in `all`.

        `arguments[0]` is a key, which selects the shard. If that shard's latest step also came from
        `merge`, then `arguments` are appended to it instead, where possible.
        """
        shard = self._shard_of(arguments[0])
        if (place := self._open.get(shard)) is None:
            place = self._open[shard] = self.add(head + arguments)
        else:
            self.all[place][1].extend(arguments)
        return place


async def _deliveries(shards: Shards, outputs: Args) -> list[Step]:
    """Return the (shard, command) steps that apply a time series command's writes to other keys.

    An example is a sample for a compaction's destination. `outputs` lists the writes as [key,
    serialized command, ...]. Raises NeedsMore if one of those keys is not locked.
    """
    keys = dict.fromkeys(outputs[::2], True)
    shards.needs.require(keys)
    await shards.locate(keys)
    steps = _Steps(shards)
    for at in range(0, len(outputs), 2):
        steps.merge([b"SHARDIS.DELIVER"], outputs[at : at + 2])
    return list(steps.all)


def _parse(answer: bytes) -> tuple[bytes, list[bytes]]:
    if answer[0] == ord("*"):
        reply, *more = bulks(answer)
        return reply, more
    return answer if is_error(answer) else bulk(answer), []


def _is_replicated(shards: Shards) -> bool:
    return bool(shards.context.coordinator.replicated)


def _marks(homes: Iterable[int], sequence: int) -> list[Step]:
    return [(shard, [b"SHARDIS.PART", b"%d" % sequence, b""]) for shard in homes]


async def _run(shards: Shards, args: Args) -> bytes:
    """Run a time series write, including its writes to other keys, and return its raw reply."""
    transaction, key = shards.transaction, args[1]
    await shards.locate([key])
    home = shards.of(key)
    given: Args = []
    others: set[int] = set()
    # Replicas get only the original command, and derive its writes to other keys themselves. The
    # replication stream must still order it among the writes of every shard involved, so each of
    # those shards gets a placeholder for it (`_marks`).
    is_marked = _is_replicated(shards)
    while True:
        steps: list[Step] = [(home, [WRITE, key, b"%d" % (len(given) // 2), *given, *args])]
        if is_marked:
            shards.sequence += 3
            steps[:0] = _marks([home], shards.sequence - 1)
        reply, more = _parse((await transaction.write(steps))[-1])
        if reply:
            break
        # The shard first needs the links of the keys in `more`. Fetch them, and try again.
        # A write locks the linked keys exclusively, because it is likely to change them next.
        shards.needs.require(dict.fromkeys(more, True))
        await shards.locate(more)
        steps = [(shards.of(peer), [b"SHARDIS.LINKS", peer]) for peer in more]
        others.update(shard for shard, _ in steps)
        shards.expire(more)  # a replica still sees an expired key until it gets the DEL
        for peer, links in zip(more, await transaction.look(steps), strict=True):
            given += peer, bulk(links)
    steps = await _deliveries(shards, more)
    if is_marked and not is_error(reply):
        others = {*others, *(shard for shard, _ in steps)} - {home}
        steps += _marks(others, shards.sequence - 2) + _marks(others, shards.sequence)
    if steps:
        await transaction.write(steps)
    return reply


async def _rename(shards: Shards, args: Args, run_plain: Callable[[], Awaitable[bytes]]) -> bytes:
    """Rename a key that may have compaction rules, and return the raw reply.

    `run_plain` does the rename itself. The series at the other end of each rule gets the new name
    too.
    """
    _, old, new = args
    await shards.locate([old, new])
    links = bulk((await shards.write([b"SHARDIS.DETACH", old]))[0])
    try:
        reply = await run_plain()
    except CommandError as error:
        if not links or isinstance(error, ShardAbsent):
            raise
        reply = b"-%b\r\n" % error.message
    if links:
        name = old if is_error(reply) or reply == b":0\r\n" else new
        await _run(shards, [b"SHARDIS.ATTACH", name, old, links])
    return reply
