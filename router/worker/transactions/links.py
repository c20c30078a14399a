"""Runs commands on time series that have compaction rules, whose keys may be on several shards.

A series' *links* are the names of its compaction source and destinations (protocol/links.pxd).

Each command runs on its key's shard, which keeps an undo log for rollback. The shard may reply that
it first needs the links of other keys. It may also return *outputs*, which are writes to apply to
other keys. If those other keys are not locked yet, the transaction is retried with them locked too.

The code that runs in the shards is in shards/modules/timeseries/peers.py.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from itertools import islice, repeat
from typing import Final

import msgpack

from protocol.commands import Command, F
from protocol.errors import CommandError, wrong_count
from protocol.links import appends, moving_keys, needs_plan
from protocol.strategies import PerKey, Rename
from router.worker.transactions.async_transaction import Step
from router.worker.transactions.merge import array, bulk, bulks, is_error, items
from router.worker.transactions.scope import Shards
from router.worker.transactions.shard_client import ShardAbsent

Args = list[bytes]
Call = tuple[Command, Args]

WRITE: Final = b"SHARDIS.LINKED"
READ: Final = b"SHARDIS.LINKED_RO"
ONE: Final = b"*1\r\n"
"""The array header in the reply to a TS.MADD of one sample."""


def follows_links(shards: Shards, command: Command, args: Args) -> bool:
    """Whether a command may reach other shards through time series compaction rules.

    For example, TS.ADD also updates the destinations of the series' rules. Such a command must run
    through `run_linked`. The result is False on a cluster node, where keys linked by a rule share a
    slot.
    """
    return (
        F.LINKED in command.flags
        and shards.count > 1
        and shards.dispatcher.gate is None
        and needs_plan(shards.services.native_table, command.id, args)
    )


async def run_linked(
    shards: Shards, command: Command, args: Args, run_plain: Callable[[], Awaitable[bytes]]
) -> bytes:
    """Run a command on time series that have compaction rules, and return its raw reply.

    The rules link a series to other keys, which the command may also need. `run_plain` is a
    callback that runs the command as on an ordinary key, ignoring the rules. It is called only for
    RENAME and RENAMENX.
    """
    if F.WRITE not in command.flags:
        return await _run(shards, READ, args)
    shards.transaction.begin_undo()
    if appends(shards.services.native_table, command.id):
        shards.needs.require_announced(moving_keys(shards.services.native_table, [(command, args)]))
        return (await run_appends(shards, [(command, args)]))[0]
    shards.needs.require_announced(set(shards.keys(command, args)))
    if isinstance(command.cross, Rename):
        return await _rename(shards, args, run_plain)
    return await _run(shards, WRITE, args)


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
    """Run commands that append to time series, such as TS.ADD, and return their raw replies.

    The appends normally take one round trip. If compaction rules produce samples, a second round
    trip writes those to the destination series. Unlike other time series commands, an append never
    needs a round trip to fetch the rules of another series.
    """
    pieces = [single_key_calls(*call) for call in calls]
    flat = [args for some in pieces for args in some]
    await shards.locate(keys := {args[1] for args in flat})
    needs_marks = shards.transaction.is_block and _is_replicated(shards)
    series = None if needs_marks else await _survey(shards, keys) if len(flat) > 1 else set()
    if series is None:
        replies = [(await _run(shards, WRITE, args)).removeprefix(ONE) for args in flat]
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


async def _survey(shards: Shards, keys: set[bytes]) -> set[bytes] | None:
    """Return which of `keys` hold a time series, or None if appends to them cannot be batched.

    They cannot be batched if one key is a compaction destination of another, because the order of
    the appends then matters.

    A series' destinations must be locked if this transaction plans to change its compaction rules
    or start a new bucket in it (see announcements.py). If such a lock is missing, raise NeedsMore,
    so that the transaction is retried with more locks.
    """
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
    """Run a batch of commands that add samples, such as TS.ADD, and return their raw replies.

    The resulting writes to compaction destinations are applied too. `series` holds the keys that
    are known to be time series. Their samples are merged into one TS.MADD per shard where possible.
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
    """Builds a list of (shard, command) steps. A command's first key selects its shard.

    To keep the list short, `merge` adds arguments to a shard's latest command instead of adding a
    step. That can change the order of work across shards. So if keyspace events must be published
    in order, `merge` extends only the last step in the list.
    """

    def __init__(self, shards: Shards) -> None:
        self.all: list[tuple[int, Args]] = []
        self._shard_of = shards.of
        self._is_ordered = shards.context.coordinator.orders_events
        self._open: dict[int, int] = {}  # by shard: the step that may take more arguments

    def add(self, command: Args) -> int:
        """Add `command` as a new step for its key's shard. Return the step's index in `all`."""
        shard = self._shard_of(command[1])
        self._open.pop(shard, None)
        if self._is_ordered:
            self._open.clear()
        self.all.append((shard, command))
        return len(self.all) - 1

    def merge(self, head: Args, arguments: Args) -> int:
        """Append `arguments` to an existing command, or else add `head + arguments` as a new one.

        Return that command's index in `self.all`. `arguments[0]` is a key, which selects the shard.
        Only that shard's latest command can be extended, and only if `merge` created it. If
        keyspace events must stay in order, the command must also be the last one in `self.all`.
        """
        shard = self._shard_of(arguments[0])
        if (place := self._open.get(shard)) is None:
            place = self._open[shard] = self.add(head + arguments)
        else:
            self.all[place][1].extend(arguments)
        return place


async def _deliveries(shards: Shards, outputs: Args) -> list[Step]:
    """Return the (shard, command) pairs that carry out the writes listed in `outputs`.

    These writes are side effects of a time series command, such as samples for a compaction's
    destination key. `outputs` is [key, serialized command, key, serialized command, ...].

    If one of those keys is not locked yet, raise NeedsMore, so that the transaction is retried with
    the missing locks.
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


async def _run(shards: Shards, wrapper: bytes, args: Args) -> bytes:
    """Run a time series command on its key's shard, and return its raw reply.

    The command is wrapped in the internal command `wrapper`, which is SHARDIS.LINKED for a write
    and SHARDIS.LINKED_RO for a read. The shard may reply that it needs the compaction rules of
    other keys. If so, fetch them and retry. Finally, apply any writes that the command makes to
    other keys.

    Replicas get only the original command, and derive the writes to other keys themselves. The
    replication stream must still order that command among the other writes of every shard involved.
    So each of those shards is sent a SHARDIS.PART as a placeholder for it.
    """
    transaction, key = shards.transaction, args[1]
    await shards.locate([key])
    home = shards.of(key)
    given: Args = []
    others: set[int] = set()
    is_marked = wrapper == WRITE and _is_replicated(shards)
    while True:
        steps: list[Step] = [(home, [wrapper, key, b"%d" % (len(given) // 2), *given, *args])]
        if is_marked:
            shards.sequence += 3
            steps[:0] = _marks([home], shards.sequence - 1)
        run = transaction.write if wrapper == WRITE else transaction.run
        reply, more = _parse((await run(steps))[-1])
        if reply:
            break
        # A write locks the linked keys exclusively, because it is likely to change them next.
        shards.needs.require(dict.fromkeys(more, wrapper == WRITE))
        await shards.locate(more)
        steps = [(shards.of(peer), [b"SHARDIS.LINKS", peer]) for peer in more]
        others.update(shard for shard, _ in steps)
        if wrapper == WRITE:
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

    Detach the rules, call `run_plain` to do the rename, and reattach them. The series at the other
    end of each rule is updated with the new name.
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
        await _run(shards, WRITE, [b"SHARDIS.ATTACH", name, old, links])
    return reply
