"""Runs a cross-shard command as a series of shard requests, called a *plan*.

For example, the plan for RENAME reads the value from one shard, stores it on another, and deletes
the original. Each strategy in protocol/strategies.py has one plan.

Where possible, commands run in batches instead (router/worker/batching). Plans cover the rest:
commands on large values, and commands inside a script or EXEC that runs in the worker.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable
from itertools import groupby
from typing import Final

from protocol.commands import Command, F, Response
from protocol.errors import NO_SUCH_KEY, SYNTAX, WRONG_TYPE, CommandError, wrong_count
from protocol.merges import merge
from protocol.run_flags import FOR_CLIENT, PLAIN
from protocol.strategies import (
    AllOrNone,
    Compute,
    FirstNonEmpty,
    Move,
    MoveMany,
    PerKey,
    PerStream,
    Rename,
    Validated,
)
from router.worker.commands.operands import run_with_copies
from router.worker.commands.replicated import write_as, write_in_order
from router.worker.transactions.async_transaction import ABSENT, Step
from router.worker.transactions.merge import (
    array,
    bulk,
    first_error,
    integer,
    is_error,
    is_null,
    items,
    null,
)
from router.worker.transactions.scope import Shards
from shards.arguments.read_limits import (
    exact_calls,
    has_limits,
    read_options,
    stream_parts,
    trim_parts,
)
from shards.arguments.timeouts import timeout_ms
from shards.commands.stream import NEW_WITHOUT_GROUP
from shards.views.stream import BAD_ID, read_id

OK: Final = b"+OK\r\n"
SEARCHED_KEYS_MAX: Final = 128
NO_TYPE: Final = b"+none\r\n"
LOOKED_AT: Final = {b"-%b\r\n" % error for error in (WRONG_TYPE, BAD_ID, NEW_WITHOUT_GROUP)}
"""The errors that XREAD raises after it looks up the stream. All others come before."""


def run_plan(shards: Shards, command: Command, args: list[bytes]) -> Awaitable[bytes]:
    """Run a command whose keys may be on several shards."""
    match strategy := command.cross:
        case PerKey():
            return per_key(shards, command, args)
        case Validated():
            return validated(shards, command, args, strategy)
        case AllOrNone():
            return all_or_none(shards, command, args, strategy)
        case FirstNonEmpty():
            return pop_first(shards, command, args)
        case Move() | MoveMany():
            return move(shards, command, args, strategy)
        case Rename():
            return rename(shards, args, strategy)
        case PerStream():
            return (read_group if F.WRITE in command.flags else read_streams)(shards, command, args)
        case Compute():
            return run_with_copies(shards, command, args, strategy)
    raise AssertionError(f"{command.name} has no plan")


def split_keys(
    shards: Shards, command: Command, args: list[bytes]
) -> list[tuple[int, list[bytes]]]:
    """Split a command's keys, each with its values, into (shard, arguments) pairs.

    For example, `MSET a 1 b 2 c 3` may give [(0, [a, 1, c, 3]), (1, [b, 2])]. If replicas or
    keyspace events need the writes in order, only consecutive keys are combined, so a shard can get
    several pairs.
    """
    step, positions = command.keys[0].step, shards.positions(command, args)
    if positions[-1] + step > len(args):
        raise wrong_count(command.name.encode())
    coordinator = shards.context.coordinator
    if F.WRITE in command.flags and (coordinator.orders_events or coordinator.replicated):
        return [
            (shard, [arg for at in run for arg in args[at : at + step]])
            for shard, run in groupby(positions, lambda at: shards.of(args[at]))
        ]
    parts: dict[int, list[bytes]] = {}
    for at in positions:
        parts.setdefault(shards.of(args[at]), []).extend(args[at : at + step])
    return list(parts.items())


async def per_key(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    shared = args[len(args) + 1 + command.keys[0].last_index :]
    parts = split_keys(shards, command, args)
    steps: list[Step] = [(shard, [args[0], *part, *shared]) for shard, part in parts]
    if F.WRITE in command.flags:
        replies = await write_in_order(shards, steps)
    else:
        transaction = shards.transaction
        replies = await transaction.run(steps, PLAIN if transaction.is_block else FOR_CLIENT)
    if command.response is not Response.DEFAULT or first_error(replies):
        return merge(command.response, replies)
    values: dict[int, list[bytes]] = {}
    for (shard, _), reply in zip(steps, replies, strict=True):
        values.setdefault(shard, []).extend(items(reply))
    remaining = {shard: iter(some) for shard, some in values.items()}
    return array([next(remaining[shards.of(key)]) for key in shards.keys(command, args)])


async def validated(
    shards: Shards, command: Command, args: list[bytes], strategy: Validated
) -> bytes:
    step, positions = command.keys[0].step, shards.positions(command, args)
    if positions[-1] + step > len(args):
        raise wrong_count(command.name.encode())
    checks = [[strategy.check, *args[at : at + step]] for at in positions]
    if error := first_error(await shards.look(*checks)):
        return error
    # A repeated key stays in one command, or its later values would be validated after a change.
    parts: dict[bytes, list[bytes]] = {}
    for check in checks:
        parts.setdefault(check[1], [args[0]]).extend(check[1:])
    replies = await write_in_order(shards, [(shards.of(key), part) for key, part in parts.items()])
    return next((reply for reply in replies if reply != OK), OK)


async def first_key(shards: Shards, keys: list[bytes], *, exists: bool) -> int:
    """Return the index of the first key that exists or, if `exists` is False, that is missing.

    Return `len(keys)` if there is no such key.
    """
    start = 0
    if len(keys) > SEARCHED_KEYS_MAX:  # first narrow the search to one chunk of keys
        runs = [
            (at, shard, some)
            for at in range(0, len(keys), SEARCHED_KEYS_MAX)
            for shard, some in shards.grouped(keys[at : at + SEARCHED_KEYS_MAX]).items()
        ]
        counts = await shards.transaction.look([(one, [b"EXISTS", *some]) for _, one, some in runs])
        for (at, _, some), count in zip(runs, counts, strict=True):
            if integer(count) != (0 if exists else len(some)):
                start = at
                break
        else:
            return len(keys)
    found = await shards.look(*([b"EXISTS", key] for key in keys[start:][:SEARCHED_KEYS_MAX]))
    return next((at for at, one in enumerate(found, start) if integer(one) == exists), len(keys))


async def all_or_none(
    shards: Shards, command: Command, args: list[bytes], strategy: AllOrNone
) -> bytes:
    must_exist = strategy.must_exist(args, time.time_ns() // 1_000_000)
    parts = split_keys(shards, command, args)
    keys = [] if must_exist is None else shards.keys(command, args)
    if (at := await first_key(shards, keys, exists=not must_exist)) < len(keys):
        shards.expire(keys[:at])
        return b":0\r\n"
    await write_in_order(shards, [(shard, strategy.write(args, part)) for shard, part in parts])
    return b":1\r\n"


async def rename(shards: Shards, args: list[bytes], strategy: Rename) -> bytes:
    """Run a RENAME or RENAMENX whose keys are on different shards, and return the raw reply.

    The value is copied to the target key's shard, and then the source key is deleted.
    """
    _, source, target = args
    value, exists = await shards.look([b"SHARDIS.LEND", source], [b"EXISTS", target])
    if value == ABSENT:
        shards.expire([source])
        raise CommandError(NO_SUCH_KEY)
    if not strategy.overwrites and integer(exists):
        return b":0\r\n"
    shards.expire([target])  # or a replica's RENAMENX would still find it
    store, drop = (
        [b"SHARDIS.STORE", target, b"rename_to"],
        [b"SHARDIS.DROP", source, b"rename_from"],
    )
    # The target's shard publishes rename_from, as it must come between the target's events.
    if shards.context.coordinator.orders_events:
        store, drop = [*store, source], [*drop[:2], b""]
    await shards.transaction.borrow(
        target, shards.of(target), value, shards.of(source), source, stores=True
    )
    await write_as(shards, args, [(shards.of(target), store), (shards.of(source), drop)])
    return OK if strategy.overwrites else b":1\r\n"


async def move(
    shards: Shards, command: Command, args: list[bytes], strategy: Move | MoveMany
) -> bytes:
    """Move elements between keys on different shards, as LMOVE, SMOVE or ZMOVE does.

    Read the elements first, then write to both keys. Return the raw reply.
    """
    source, target = args[1:3]
    reads = strategy.reads(args)
    single = strategy if isinstance(strategy, Move) else None
    blocks = F.BLOCKING in command.flags
    if single and blocks:
        timeout_ms(args[-1], 0)
    kind, target_kind, *found = await shards.look([b"TYPE", source], [b"TYPE", target], *reads)
    reply = move_reply(strategy, args, found, kind != NO_TYPE, target_kind, shards.resp)
    if is_error(reply) or is_null(reply) or reply == b":0\r\n":
        shards.expire([source, target] if single and single.element_at else [source])
        return reply
    whole = None
    if single and single.replicated_as and not shards.transaction.is_block:
        whole = [single.replicated_as, *args[1 : len(args) - blocks]]
    halves = strategy.writes(args, reply)
    await write_as(shards, whole, [(shards.of(half[1]), half) for half in halves])
    return reply


def move_reply(
    strategy: Move | MoveMany,
    args: list[bytes],
    found: list[bytes],
    has_source: bool,
    target_kind: bytes,
    resp: int,
) -> bytes:
    """Return a move's raw reply, given those to its reads and to TYPE of its target."""
    is_wrong = target_kind not in (NO_TYPE, b"+%b\r\n" % strategy.type)
    # Redis opens the target of a list only if the source is long enough.
    is_opened = not is_null(found[0]) if strategy.type == b"list" else has_source
    if is_wrong and is_opened and not is_error(found[0]):
        return b"-%b\r\n" % WRONG_TYPE
    return strategy.reply(args, found, resp)


async def pop_first(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """Run a multi-key pop such as LMPOP on the first key that exists, and return its raw reply."""
    positions, count_at = shards.positions(command, args), command.keys[0].count_at
    keys, options = args[positions[0] : positions[-1] + 1], args[positions[-1] + 1 :]
    if positions[0] + 1 + len(options) < abs(command.arity):  # too short with a single key
        raise CommandError(SYNTAX)
    # If none exists, any key will do to validate the arguments.
    at = min(await first_key(shards, keys, exists=True), len(keys) - 1)
    shards.expire(keys[:at])
    head = [*args[:count_at], b"1"] if count_at else args[: positions[0]]
    return (await write_in_order(shards, [(shards.of(keys[at]), [*head, keys[at], *options])]))[0]


def per_stream(shards: Shards, command: Command, args: list[bytes]) -> list[list[bytes]]:
    """Split an XREAD or XREADGROUP into one command per stream, with the same options.

    For example, `XREAD STREAMS a b 0 5` gives `XREAD STREAMS a 0` and `XREAD STREAMS b 5`.
    """
    positions = shards.positions(command, args)
    return [[*args[: positions[0]], args[at], args[at + len(positions)]] for at in positions]


def merge_streams(parts: list[bytes], resp: int) -> bytes:
    found = [part for part in parts if part]
    kind = b"%" if resp == 3 else b"*"
    return b"%b%d\r\n%b" % (kind, len(found), b"".join(found)) if found else null(resp)


async def read_streams(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """Run XREAD on streams of several shards, and return the raw reply."""
    calls = per_stream(shards, command, args)
    keys, ids = [call[-2] for call in calls], [call[-1] for call in calls]
    found = await shards.look(*calls, *([b"SHARDIS.LASTID", key] for key in keys))
    replies, last_ids = found[: len(calls)], found[len(calls) :]
    # Count hits and misses like Redis, which looks up each key twice: to parse the IDs, and to read
    # the entries. An error in the first pass ends the lookups.
    if error := first_error(replies):
        shards.touch(b"XLEN", keys[: replies.index(error) + 1] if error in LOOKED_AT else ())
        return error
    shards.touch(b"XLEN", keys * 2)
    if shards.retry_args:
        ids = [bulk(last) if id == b"$" else id for id, last in zip(ids, last_ids, strict=True)]
        shards.retry_args = [*args[: -len(ids)], *ids]
    return merge_streams(trim_parts(args, stream_parts(replies)), shards.resp)


async def read_group(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """Run XREADGROUP across shards, after checking that every stream has the consumer group."""
    calls, group = per_stream(shards, command, args), read_options(args).get(b"GROUP", [b""])[0]
    keys = [call[-2] for call in calls]
    found = await shards.look(*([b"SHARDIS.LASTID", key, group] for key in keys))
    for at, (*_, key, id) in enumerate(calls):
        if is_error(found[at]) or (id != b">" and read_id(id) is None):
            # Run the command on this stream alone, which returns the error and reads nothing.
            shards.touch(b"EXISTS", keys[:at])
            return await shards.run(shards.of(key), calls[at])
    if has_limits(args):
        previews = await shards.look(*map(preview, calls))
        if error := first_error(previews):
            return error
        calls = exact_calls(calls, stream_parts(previews))
    replies = await shards.write(*calls)
    return first_error(replies) or merge_streams(stream_parts(replies), shards.resp)


def preview(call: list[bytes]) -> list[bytes]:
    """Return the read that predicts the reply to an XREADGROUP of one stream."""
    return [b"SHARDIS.XPREVIEW", call[-2], *call]
