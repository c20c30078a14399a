"""The plan for commands on keys that are linked to others (protocol/links.pxd).

Each command runs on its key's shard, in undo mode. That shard may first ask for the links of other
keys, and may return *outputs*: writes to other keys. Both need locks, for which the transaction is
retried. The shards' side is shards/modules/timeseries/peers.py.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final

from protocol.commands import Command, F
from protocol.errors import CommandError, wrong_count
from protocol.links import needs_plan, seconds_until_quiet
from protocol.strategies import PerKey, Rename
from router.worker.transactions.async_transaction import Step
from router.worker.transactions.merge import array, bulk, bulks, integer, is_error
from router.worker.transactions.scope import Shards
from router.worker.transactions.shard_client import ShardAbsent

Args = list[bytes]
Call = tuple[Command, Args]

WRITE: Final = b"SHARDIS.LINKED"
READ: Final = b"SHARDIS.LINKED_RO"


def follows_links(shards: Shards, command: Command, args: Args) -> bool:
    """Whether a command needs this plan. On a cluster node, linked keys share a slot."""
    return (
        F.LINKED in command.flags
        and shards.count > 1
        and shards.dispatcher.gate is None
        and needs_plan(shards.services.native_table, command.id, args)
    )


async def run_linked(
    shards: Shards, command: Command, args: Args, run_plain: Callable[[], Awaitable[bytes]]
) -> bytes:
    """Run one command. `run_plain` runs it as if it had no links."""
    if F.WRITE not in command.flags:
        return await _run(shards, READ, args)
    shards.transaction.begin_undo()
    if isinstance(command.cross, Rename):
        return await _rename(shards, args, run_plain)
    if isinstance(command.cross, PerKey):
        return (await run_appends(shards, [(command, args)]))[0]
    is_new_link = F.DENYOOM in command.flags and len(shards.keys(command, args)) > 1
    if is_new_link and not shards.transaction.is_granted:
        await asyncio.sleep(seconds_until_quiet(args[1]))
    return await _run(shards, WRITE, args)


def single_key_calls(command: Command, args: Args) -> list[Args]:
    """Empty if the arguments do not divide."""
    if not isinstance(command.cross, PerKey):
        return [args]
    step = command.keys[0].step
    if (len(args) - 1) % step:
        return []
    return [[args[0], *args[at : at + step]] for at in range(1, len(args), step)]


async def run_appends(shards: Shards, calls: Sequence[Call]) -> list[bytes]:
    """Run appends in one round trip, and their outputs in another. They ask for no links."""
    pieces = [single_key_calls(*call) for call in calls]
    flat = [args for some in pieces for args in some]
    if await _needs_order(shards, {args[1] for args in flat}):
        replies = [await _run(shards, WRITE, args) for args in flat]
    else:
        replies = await _run_together(shards, flat)
    rest, merged = iter(replies), []
    for (command, _), some in zip(calls, pieces, strict=True):
        if not isinstance(command.cross, PerKey):
            merged.append(next(rest))
        elif some:
            merged.append(array([next(rest).removeprefix(b"*1\r\n") for _ in some]))
        else:
            merged.append(b"-%b\r\n" % wrong_count(command.name.lower().encode()).message)
    return merged


async def _needs_order(shards: Shards, keys: set[bytes]) -> bool:
    """Whether outputs may go to these keys, or replicas need marks around each append."""
    await shards.locate(keys)
    if shards.transaction.is_block and _is_replicated(shards):
        return True
    if len(keys) < 2:
        return False
    asks = [(shard, [b"SHARDIS.DERIVED", *some]) for shard, some in shards.grouped(keys).items()]
    return any(map(integer, await shards.transaction.look(asks)))


async def _run_together(shards: Shards, calls: list[Args]) -> list[bytes]:
    steps = [(shards.of(args[1]), [WRITE, args[1], b"0", *args]) for args in calls]
    replies: list[bytes] = []
    outputs: list[Args] = []
    for answer in await shards.transaction.write(steps) if steps else ():
        reply, more = _parse(answer)
        replies.append(reply)
        outputs += map(bulks, more)
    if outputs:
        await shards.transaction.write(await _steps(shards, outputs, is_write=True))
    return replies


def _parse(answer: bytes) -> tuple[bytes, list[bytes]]:
    if answer[0] == ord("*"):
        reply, *more = bulks(answer)
        return reply, more
    return answer if is_error(answer) else bulk(answer), []


async def _steps(shards: Shards, commands: list[Args], *, is_write: bool) -> list[Step]:
    """Route commands on keys that the transaction may have yet to lock."""
    keys = dict.fromkeys((args[1] for args in commands), is_write)
    shards.needs.require(keys)
    await shards.locate(keys)
    return [(shards.of(args[1]), args) for args in commands]


def _is_replicated(shards: Shards) -> bool:
    return bool(shards.context.coordinator.replicated)


def _marks(homes: Iterable[int], sequence: int) -> list[Step]:
    return [(shard, [b"SHARDIS.PART", b"%d" % sequence, b""]) for shard in homes]


async def _run(shards: Shards, wrapper: bytes, args: Args) -> bytes:
    """Replicas run the command itself, so marks keep its place among the writes to its peers."""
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
        # Exclusively for a write, which is likely to change them next.
        asks = [[b"SHARDIS.LINKS", peer] for peer in more]
        steps = await _steps(shards, asks, is_write=wrapper == WRITE)
        others.update(shard for shard, _ in steps)
        if wrapper == WRITE:
            shards.expire(more)  # a replica counts an expired peer until it gets the DEL
        for peer, links in zip(more, await transaction.look(steps), strict=True):
            given += peer, bulk(links)
    steps = await _steps(shards, list(map(bulks, more)), is_write=True)
    if is_marked and not is_error(reply):
        others = {*others, *(shard for shard, _ in steps)} - {home}
        steps += _marks(others, shards.sequence - 2) + _marks(others, shards.sequence)
    if steps:
        await transaction.write(steps)
    return reply


async def _rename(shards: Shards, args: Args, run_plain: Callable[[], Awaitable[bytes]]) -> bytes:
    """Rename the key without its links, then put them back and tell its peers."""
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
