"""Runs a single cross-shard command, without batching it with other clients' requests.

The command either gets a transaction of its own, or is part of an EXEC or a script.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from actors.ipc.pressure import PRESSURE
from protocol.commands import Command, F, Place
from protocol.errors import CommandError
from protocol.merges import merge_fan_out
from protocol.numbers import parse_int64
from protocol.slots import SLOTS
from protocol.strategies import Exchange, FanOut, PerStream
from router.common.paths import RequestPath
from router.worker.commands.migration import migrate_keys
from router.worker.commands.plans import run_plan
from router.worker.transactions.async_transaction import EXCLUSIVE
from router.worker.transactions.needs import Needs, names_all_keys
from router.worker.transactions.scope import Shards
from router.worker.transactions.series_rules import follows_links, run_linked
from sessions.host.barriers import Rejected
from shards.fanout.debug import debug

TAKE_OWN_LOCKS: Final[dict[str, Callable[[Shards, list[bytes]], Awaitable[bytes]]]] = {
    "DEBUG": debug,
    "MIGRATE": migrate_keys,
}


async def run_multi_shard(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """Run a command in a transaction of its own. Raises CommandError, ShardLost."""
    shards.act_for(command)
    if F.DENYOOM in command.flags and shards.dispatcher.is_full:
        raise Rejected(PRESSURE.oom_error)
    if command.name in TAKE_OWN_LOCKS:
        return await run_command(shards, command, args)
    keys = shards.keys(command, args)
    needs = Needs()
    needs.add(command, keys)

    async def attempt() -> bytes:
        if F.DENYOOM in command.flags:
            shards.transaction.oom_error = partial(Rejected, PRESSURE.oom_error)
        if keys and needs.mode == EXCLUSIVE:  # a SORT whose keys keep changing
            shards.transaction.begin_undo()
        reply = await run_command(shards, command, args)
        await shards.transaction.commit()
        return reply

    return await shards.transact(needs, attempt)


async def run_nested(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """Run one command inside an EXEC or a script, and return its raw reply.

    A CommandError is returned as an error reply. Raises ShardLost.
    """
    shards.act_for(command)
    shards.note_command(command)
    try:
        if command.place is Place.ADMIN:
            return await shards.ask_router(args)
        return await run_command(shards, command, args)
    except CommandError as error:
        return b"-%b\r\n" % error.message


async def run_command(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    paths = shards.services.paths
    if command.name in TAKE_OWN_LOCKS:
        paths.count(RequestPath.OWN_LOCKING)
        return await TAKE_OWN_LOCKS[command.name](shards, args)
    if command.place is Place.FANOUT:
        paths.count(RequestPath.LOCKED_FAN_OUT)
        return await fan_out(shards, command, args)
    keys = shards.keys(command, args)
    if not keys:  # a pub/sub message, or invalid arguments
        return await shards.run(min(shards.transaction.locks, default=0), args)
    if follows_links(shards, command, args):
        paths.count(RequestPath.SERIES_PLAN)
        return await run_linked(shards, command, args, partial(run_keyed, shards, command, args))
    paths.count(RequestPath.STEPWISE_PLAN)
    return await run_keyed(shards, command, args)


async def run_keyed(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    await shards.locate(shards.keys(command, args))
    home = home_of(shards, command, args)
    if home is not None and not (shards.retry_args and isinstance(command.cross, PerStream)):
        return (await shards.execute(command, [(home, args)]))[0]
    return await run_plan(shards, command, args)


def home_of(shards: Shards, command: Command, args: list[bytes]) -> int | None:
    """Return the one shard that has all of a command's keys and can run it alone, or else None.

    The result is also None if the command may use keys that its arguments do not name, as a script
    can.
    """
    if command.place is not Place.SHARD or command.name in TAKE_OWN_LOCKS:
        return None
    homes = set(map(shards.of, shards.keys(command, args)))
    return homes.pop() if len(homes) == 1 and names_all_keys(command, args) else None


async def fan_out(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """Run a fan-out command on the shards under locks, and return their merged reply.

    This is used for writes, and for any fan-out command inside an EXEC or a script.
    """
    strategy = command.cross
    assert isinstance(strategy, FanOut)
    if (rounds := strategy.rounds) is not None and rounds.when(args):
        return await run_rounds(shards, rounds.start(args, shards.resp))
    request = [strategy.partial.encode(), *args[1:]] if strategy.partial else args
    if (survey := strategy.survey) is not None and survey.when(args):
        request = [survey.command.encode(), *args[1:]]
        replies = await shards.execute(command, [(one, request) for one in range(shards.count)])
        if error := next((reply for reply in replies if reply.startswith(b"-")), None):
            return error
        request = [survey.partial.encode(), *args[1:], b"".join(replies)]
    steps = [(shard, request) for shard in range(shards.count)]
    if strategy.slot_at:  # any shard can reject an invalid slot
        slot = (parse_int64(args[strategy.slot_at]) or 0) % SLOTS
        steps = [steps[shards.dispatcher.shard_of(slot)]]
    if command.name == "SWAPDB":  # counts as one change, in the first shard
        if shards.dispatcher.gate is not None:
            return await shards.run(0, args)  # refused on a cluster node
        steps[1:] = [(shard, [b"SHARDIS.SWAP", *args[1:]]) for shard, _ in steps[1:]]
        return (await shards.execute(command, steps))[0]
    replies = await shards.execute(command, steps)
    if command.name == "FLUSHALL":
        shards.services.flushed.add(shards.session.id)
    merge = partial(merge_fan_out, strategy, args, replies)
    return merge() if rounds is None else await run_merge(shards, merge, sum(map(len, replies)))


async def run_merge[T](shards: Shards, merge: Callable[[], T], size: int) -> T:
    """Call `merge` and return its result. `size` is the total bytes of the replies to merge.

    A large merge runs in time slices. It finishes even if the client disconnects, because a script
    may need the result.
    """
    merges = shards.services.long_merges
    return await merges.run(merge) if merges.is_long(size) else merge()


async def run_rounds(shards: Shards, exchange: Exchange) -> bytes:
    """Run a command that needs several round trips to the shards, and return its raw reply.

    The generator `exchange` yields each request, and is sent the shards' replies. All requests run
    in one transaction. A write commits that transaction, so it must be the last request.
    """
    outcome, size = next_round(exchange, None), 0
    while not isinstance(outcome, bytes):
        request, is_first_only = outcome
        steps = [(shard, request) for shard in range(1 if is_first_only else shards.count)]
        replies = await shards.execute(shards.session.table[request[0].decode()], steps)
        if error := next((reply for reply in replies if reply.startswith(b"-")), None):
            return error
        size += sum(map(len, replies))  # the exchange still holds the earlier rounds' rows
        outcome = await run_merge(shards, partial(next_round, exchange, replies), size)
    return outcome


def next_round(exchange: Exchange, replies: list[bytes] | None) -> tuple[list[bytes], bool] | bytes:
    """Send the shards' `replies` to the generator `exchange`, or start it if `replies` is None.

    Return its next request as (arguments, whether only shard 0 should run it). If it has finished,
    return the raw reply for the client instead.
    """
    try:
        return next(exchange) if replies is None else exchange.send(replies)
    except StopIteration as stop:
        return bytes(stop.value)
