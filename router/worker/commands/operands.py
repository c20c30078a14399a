"""Runs a cross-shard command that computes one result from several keys, such as SUNIONSTORE.

1. One shard, called *home*, is chosen to run the command. Normally it has the destination key.
2. The other shards' source keys are copied there temporarily. Where possible, those shards first
   combine or filter their keys, so that less is copied (reduction.py).
3. Home runs the command's ordinary handler.

A command such as SINTERSTORE may read only a small part of a large source. Copying that source
would cost more than the whole command does in Redis. So its shard becomes home, and the result is
sent on to the destination key's shard.

This module handles the commands that declare the Compute strategy (protocol/strategies.py), unless
they are batched with other requests.
"""

from __future__ import annotations

from functools import cache
from typing import Final

from protocol.commands import Command, F
from protocol.errors import CommandError
from protocol.introspection.key_specs import key_positions
from protocol.reductions import Reduction
from protocol.run_flags import NO_TOUCH
from protocol.strategies import Compute, Selection
from router.worker.commands.pattern_keys import PatternKeys
from router.worker.commands.reduction import (
    LARGE_BYTES,
    NARROWED_MEMBERS_MIN,
    Operand,
    Sources,
    measure,
)
from router.worker.commands.replicated import write_as
from router.worker.transactions.async_transaction import ABSENT, Step
from router.worker.transactions.merge import bulk, bulks, integer, is_error, items
from router.worker.transactions.needs import names_all_keys
from router.worker.transactions.scope import Shards
from shards.commands.sorting import NOT_A_NUMBER, split_pattern

LOCKED_KEYS_MAX: Final = 1024
"""The most pattern keys that a SORT with STORE locks. For more, a server-wide lock is cheaper."""


async def execute(shards: Shards, command: Command, args: list[bytes] | None, step: Step) -> bytes:
    """Run `step`, the (shard, request) that completes a command, and return its raw reply.

    `args` is the client's original command, which replicas get instead of `step` where possible.
    Pass None to replicate the effects of `step` itself.
    """
    if args is None or not command.is_replicated_whole(args):
        return (await shards.execute(command, [step]))[0]
    return (await write_as(shards, args, [step], shards.keys(command, args)))[0]


async def run_with_copies(
    shards: Shards, command: Command, args: list[bytes], strategy: Compute
) -> bytes:
    keys = shards.keys(command, args)
    sources, target = operands(shards, command, args)
    is_simple = len(keys) - len(sources) <= 1 and shards.dispatcher.open_slots is None
    is_selective = strategy.selective and (not strategy.only_if or strategy.only_if(args))
    keeps_target = strategy.keeps_target and strategy.keeps_target(args)
    home = shards.of(keys[0] if target is None else target)
    duplicates = strategy.duplicates and strategy.duplicates(args)
    if is_simple and (
        is_selective or keeps_target or duplicates or (strategy.reduce and len(sources) > 2)
    ):
        sizes = await measure(shards, keys)
        largest = max((sizes[key] for key in sources), key=lambda one: one.size)
        is_large = largest.size >= LARGE_BYTES
        if is_large and keeps_target and target is not None and sizes[target].size:
            shards.touch(b"TOUCH", sources)
            return b":0\r\n"
        if is_large and duplicates and target is not None:
            return await duplicate(shards, command, args, sources[0], target, strategy.event)
        reduction = reduction_of(command, args, strategy, sizes, target)
        if strategy.selective is Selection.DIFFERENCE and reduction and len(sources) > 2:
            # Count a long first source as large, because each shard may need a copy of it.
            is_large |= sizes[sources[0]].members >= NARROWED_MEMBERS_MIN
        if reduction or (is_large and is_selective):
            if is_large and (is_selective or target is None):
                home = largest.shard
            reduced = Sources(shards, strategy, sources, sizes, reduction)
            bound = sizes[reduced.bound]
            if is_large and is_selective and 2 * bound.size > largest.size:
                home = bound.shard  # it would otherwise be copied whole
            if reduction and await reduced.reaches_limit():
                return b":%d\r\n" % reduction.limit
            return await run_reduced(shards, command, args, reduced, home, target)
    # An earlier attempt may have found the keys that the patterns of a SORT refer to.
    found = set() if shards.transaction.is_block else shards.needs.keys.keys() - {*keys}
    while isinstance(reply := await run_at(shards, command, args, home, sources, found), list):
        is_many = len(reply) > LOCKED_KEYS_MAX and F.WRITE in command.flags
        shards.needs.require(None if is_many else dict.fromkeys(reply, False))
        if found.issuperset(reply):
            raise CommandError(b"TRYAGAIN The set of keys needed by this command keeps changing")
        found.update(reply)
    has_sorted = not is_error(reply) or NOT_A_NUMBER in reply
    if strategy.converts and has_sorted and shards.of(keys[0]) != home:
        await shards.look(strategy.converts(keys[0]))
    if strategy.marks and not is_error(reply):
        await shards.look(*(strategy.marks(key) for key in sources if shards.of(key) != home))
    return reply


async def duplicate(
    shards: Shards, command: Command, args: list[bytes], source: bytes, target: bytes, event: bytes
) -> bytes:
    """Run a cross-shard COPY of the large key `source` to `target`, and return the raw reply.

    `event` is the keyspace event to fire for `target`.
    """
    home = shards.of(target)
    (lent,) = await shards.look([b"SHARDIS.LEND", source])
    await shards.transaction.borrow(target, home, lent, shards.of(source), source, stores=True)
    shards.touch(b"EXISTS" if shards.flags & NO_TOUCH else b"TOUCH", [source])
    shards.expire([target])
    # Store the received value itself. COPY's handler would block the shard to duplicate it again.
    reply = await execute(shards, command, args, (home, [b"SHARDIS.STORE", target, event]))
    return reply if is_error(reply) else b":1\r\n"


def operands(
    shards: Shards, command: Command, args: list[bytes]
) -> tuple[list[bytes], bytes | None]:
    """Return a command's source keys, and its destination key or None if it has none.

    If it names two destinations, as GEORADIUS can, the last one counts.
    """
    positions = shards.positions(command, args)
    if F.WRITE not in command.flags:
        return [args[at] for at in positions], None
    specs = key_positions(command, args) or ()
    is_read = cache(lambda flags: "RO" in flags.upper().split())
    writes = {*positions} - {at for at, spec in specs if is_read(spec.flags)}
    return [args[at] for at in positions if at not in writes], args[max(writes)] if writes else None


def pattern_fields(shards: Shards, command: Command, args: list[bytes]) -> set[bytes | None]:
    """Return the hash fields that SORT's BY and GET patterns read.

    The set contains None if a pattern reads a string key.
    """
    if names_all_keys(command, args):
        return set()
    positions = shards.positions(command, args)
    patterns = (split_pattern(arg) for at, arg in enumerate(args) if at not in positions)
    return {pattern[2] for pattern in patterns if pattern}


async def run_at(
    shards: Shards,
    command: Command,
    args: list[bytes],
    home: int,
    sources: list[bytes],
    found: set[bytes],
) -> bytes | list[bytes]:
    """Copy a command's keys to shard `home`, run the command there, and return its raw reply.

    `sources` are its input keys. `found` has the keys that SORT's BY and GET patterns are known to
    need. If SORT needs more, return the list of needed keys instead of a reply. The caller must
    then lock them, add them to `found` and retry.
    """
    transaction = shards.transaction
    await shards.locate(found)
    named = list(dict.fromkeys(shards.keys(command, args)))
    fields = pattern_fields(shards, command, args)
    referred = PatternKeys(shards, home, found, [field for field in fields if field])
    steps: list[Step] = [
        (shard, [b"EXISTS" if shard == home else b"SHARDIS.LEND", key])
        for key, shard in zip(named, map(shards.of, named), strict=True)
    ]
    replies = await transaction.look(steps + referred.requests())
    values = dict(zip(named, replies, strict=False))
    parcels, large = await referred.copy(replies[len(named) :])
    for key in large:
        (values[key],) = await shards.look([b"SHARDIS.LEND", key])
    remote = {key: value for key, value in values.items() if shards.of(key) != home}
    for key, value in remote.items():
        await transaction.borrow(key, home, value, shards.of(key), key)
    # Replicate the effects of a SORT with patterns: a replica would still find expired hash fields.
    whole = None if fields else args
    if shards.in_script and not names_all_keys(command, args):
        args = [b"SHARDIS.SCRIPTED", *args]
    call = [b"SHARDIS.WITH", b"%d" % len(parcels), *parcels, *args]
    first, *rest = items(await execute(shards, command, whole, (home, call)))
    if not rest:
        return bulks(first)
    usage, misses, *used = rest
    pass_usage(shards, usage)
    referred.settle(used)
    reply = bulk(first)
    missing = [key for key, value in remote.items() if value == ABSENT]
    if is_error(reply):  # a failed command has looked up only its first few sources
        gone = [
            key
            for key in sources
            if key in missing or (key not in remote and values[key] == b":0\r\n")
        ]
        missing = [key for key in gone[: integer(misses)] if key in remote]
    shards.expire(missing)
    return reply


def pass_usage(shards: Shards, usage: bytes, but: bytes | None = None) -> None:
    """Update the LRU or LFU data of keys that a command read through copies on another shard.

    `usage` is a RESP array of [key, the copy's LRU or LFU value, ...]. The key `but` is skipped.
    """
    words = [bulk(word) for word in items(usage)]
    pairs = [(key, used) for key, used in zip(words[::2], words[1::2], strict=True) if key != but]
    shards.transaction.tell([(shards.of(pair[0]), [b"SHARDIS.USED", b"", *pair]) for pair in pairs])


def reduction_of(
    command: Command,
    args: list[bytes],
    strategy: Compute,
    sizes: dict[bytes, Operand],
    target: bytes | None,
) -> Reduction | None:
    """Return how each shard can combine its own source keys first, or None if it cannot.

    For example, for SUNION each shard can send just the union of its sets. `sizes` has each key's
    type and size, and `target` is the destination key, if any.
    """
    reduction = strategy.reduce(args, command.keys[-1].first) if strategy.reduce else None
    if reduction is None:
        return None
    kinds = {sizes[key].kind for key in reduction.sources}
    if target is not None and "ACCESS" in command.keys[0].flags.upper():
        kinds.add(sizes[target].kind)
    # With a key of the wrong type, only the ordinary handler reports errors in the right order.
    return reduction if kinds <= reduction.kinds else None


async def run_reduced(
    shards: Shards,
    command: Command,
    args: list[bytes],
    sources: Sources,
    home: int,
    target: bytes | None,
) -> bytes:
    transaction, strategy = shards.transaction, sources.strategy
    call = await sources.gather(home, args, stores=target is not None)
    if target is None or shards.of(target) == home:
        answer = await execute(shards, command, args, (home, [b"SHARDIS.WITH", b"0", *call]))
        reply, usage, misses = items(answer)
        pass_usage(shards, usage)
        sources.settle(home, integer(misses))
        return bulk(reply)
    result, answer = items(*await transaction.run([(home, [b"SHARDIS.INTO", target, *call])]))
    reply, usage, misses = items(answer)
    reply = bulk(reply)
    pass_usage(shards, usage, but=target)
    sources.settle(home, integer(misses))
    if reply == b":0\r\n":
        await execute(shards, command, args, (shards.of(target), [b"DEL", target]))
    elif not is_error(reply):
        await transaction.borrow(target, shards.of(target), result, home, target, stores=True)
        event = strategy.event or command.name.lower().encode()
        await execute(shards, command, args, (shards.of(target), [b"SHARDIS.STORE", target, event]))
    return reply
