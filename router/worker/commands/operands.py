"""The stepwise implementation of the Compute strategy: one result from several keys.

The ordinary handler runs on one shard, *home*, with copies of the other shards' keys. Home has the
destination, unless the command may read only part of a large source, as SINTER does. Copying that
would cost more than the command does in Redis, so its shard is home. Other large sets are first
reduced to the members that can matter, and the result is sent to the destination afterwards.
"""

from __future__ import annotations

from typing import Final

from protocol.commands import Command, F
from protocol.errors import CommandError
from protocol.key_specs import key_positions
from protocol.knobs import knob
from protocol.probes import LARGE
from protocol.run_flags import QUIET
from protocol.strategies import Compute, Selection
from router.worker.commands.replicated import write_as
from router.worker.transactions.async_transaction import ABSENT, Step
from router.worker.transactions.merge import bulk, integer, is_error, is_null, items
from router.worker.transactions.needs import names_all_keys
from router.worker.transactions.scope import Shards
from shards.commands.sorting import NOT_A_NUMBER, split_pattern

LARGE_BYTES: Final = knob("large-operand-bytes", 64 << 10, lowest=32)


async def execute(shards: Shards, command: Command, args: list[bytes] | None, step: Step) -> bytes:
    """Run the step that completes a command. Replicas get `args`, or with None its result."""
    if args is None or not command.verbatim or F.WRITE not in command.flags:
        return (await shards.execute(command, [step]))[0]
    return (await write_as(shards, args, [step], shards.keys(command, args)))[0]


async def run_with_copies(
    shards: Shards, command: Command, args: list[bytes], strategy: Compute
) -> bytes:
    keys = shards.keys(command, args)
    sources, target = operands(shards, command, args)
    is_simple = len(keys) - len(sources) <= 1 and shards.dispatcher.open_slots is None
    is_selective = strategy.selective and (not strategy.only_if or strategy.only_if(args))
    if is_simple and (is_selective or (strategy.keeps_target and strategy.keeps_target(args))):
        sizes = await measure(shards, keys)
        if max(sizes[key] for key in sources) >= LARGE_BYTES:
            if is_selective:
                return await run_beside_largest(shards, command, args, strategy, sizes)
            if target is not None and sizes[target]:
                shards.touch(b"TOUCH", sources)
                return b":0\r\n"
    home = shards.of(keys[0] if target is None else target)
    # An earlier attempt may have found the keys that the patterns of a SORT refer to.
    found = set() if shards.transaction.is_block else shards.needs.keys.keys() - {*keys}
    while isinstance(reply := await run_at(shards, command, args, home, sources, found), list):
        shards.needs.require(dict.fromkeys(reply, False))
        if found.issuperset(reply):
            raise CommandError(b"TRYAGAIN The set of keys needed by this command keeps changing")
        found.update(reply)
    has_sorted = not is_error(reply) or NOT_A_NUMBER in reply
    if strategy.converts and has_sorted and shards.of(keys[0]) != home:
        await shards.look(strategy.converts(keys[0]))
    return reply


def operands(
    shards: Shards, command: Command, args: list[bytes]
) -> tuple[list[bytes], bytes | None]:
    """The sources, and the destination. Of two destinations the last one counts (GEORADIUS)."""
    positions = shards.positions(command, args)
    specs = key_positions(command, args) or ()
    reads = {at for at, spec in specs if "RO" in spec.flags.upper().split()}
    writes = [at for at in positions if F.WRITE in command.flags and at not in reads]
    return [args[at] for at in positions if at not in writes], args[max(writes)] if writes else None


def has_patterns(shards: Shards, command: Command, args: list[bytes]) -> bool:
    """These may pass over expired hash fields, which a replica would still find."""
    if names_all_keys(command, args):
        return False
    positions = shards.positions(command, args)
    return any(split_pattern(arg) for at, arg in enumerate(args) if at not in positions)


async def run_at(
    shards: Shards,
    command: Command,
    args: list[bytes],
    home: int,
    sources: list[bytes],
    found: set[bytes],
) -> bytes | list[bytes]:
    """Run a command at home; its reply, or the further keys that it needs."""
    transaction = shards.transaction
    await shards.locate(found)
    named = list(dict.fromkeys(shards.keys(command, args)))
    groups: dict[int, list[bytes]] = {}  # there can be many, so each shard sends them in one reply
    for key in found:
        groups.setdefault(shards.of(key), []).append(key)
    at_home = groups.pop(home, None)
    replies = await shards.look(
        *([b"EXISTS" if shards.of(key) == home else b"SHARDIS.LEND", key] for key in named),
        *(
            [name, *keys]
            for keys in groups.values()
            for name in (b"SHARDIS.GIVE", b"SHARDIS.PROBE")
        ),
    )
    if at_home:  # so that they count as used, for late locks
        transaction.tell([(home, [b"SHARDIS.PROBE", *at_home])])
    values = dict(zip(named, replies, strict=False))
    parcels, probes = replies[len(named) :: 2], replies[len(named) + 1 :: 2]
    for keys, flags in zip(groups.values(), probes, strict=True):
        for key in [key for key, flag in zip(keys, bulk(flags), strict=True) if flag & LARGE]:
            (values[key],) = await shards.look([b"SHARDIS.LEND", key])
    remote = {key: value for key, value in values.items() if shards.of(key) != home}
    for key, value in remote.items():
        await transaction.borrow(key, home, value, shards.of(key), key)
    whole = None if has_patterns(shards, command, args) else args
    if shards.in_script and not names_all_keys(command, args):
        args = [b"SHARDIS.SCRIPTED", *args]
    call = [b"SHARDIS.WITH", b"%d" % len(parcels), *map(bulk, parcels), *args]
    first, *rest = items(await execute(shards, command, whole, (home, call)))
    if not rest:
        return [bulk(key) for key in items(first)]
    usage, misses, *used = rest
    pass_usage(shards, usage)
    for (shard, keys), blob in zip(groups.items(), used, strict=True):
        transaction.tell(
            [(shard, [b"SHARDIS.USED", bulk(blob)]), (shard, [b"SHARDIS.MEET", *keys])]
        )
    missing = [key for key, value in remote.items() if value == ABSENT]
    if is_error(bulk(first)):  # it has looked up only some of its sources, in order
        gone = [
            key
            for key in sources
            if key in missing or (key not in remote and values[key] == b":0\r\n")
        ]
        missing = [key for key in gone[: integer(misses)] if key in remote]
    shards.expire(missing)
    return bulk(first)


def pass_usage(shards: Shards, usage: bytes, but: bytes | None = None) -> None:
    """Give the originals the LRU clocks or LFU counters of their copies."""
    words = [bulk(word) for word in items(usage)]
    pairs = [(key, used) for key, used in zip(words[::2], words[1::2], strict=True) if key != but]
    shards.transaction.tell([(shards.of(pair[0]), [b"SHARDIS.USED", b"", *pair]) for pair in pairs])


async def measure(shards: Shards, keys: list[bytes]) -> dict[bytes, int]:
    """The memory of each key; 0 if it is absent or has expired."""
    asks = (b"EXISTS",), (b"MEMORY", b"USAGE")
    found = await shards.transaction.look(
        [(shards.of(key), [*ask, key]) for key in keys for ask in asks]
    )
    return {
        key: 0 if is_null(size) else integer(exists) * integer(size)
        for key, exists, size in zip(keys, found[::2], found[1::2], strict=True)
    }


async def run_beside_largest(
    shards: Shards, command: Command, args: list[bytes], strategy: Compute, sizes: dict[bytes, int]
) -> bytes:
    sources, target = operands(shards, command, args)
    transaction = shards.transaction
    largest = max(sources, key=sizes.__getitem__)
    home = shards.of(largest)
    # Only members of this source can be in the result.
    is_difference = strategy.selective is Selection.DIFFERENCE
    bound = sources[0] if is_difference else min(sources, key=sizes.__getitem__)
    for key in dict.fromkeys(sources):
        if shards.of(key) == home:
            continue
        is_larger = sizes[key] >= max(LARGE_BYTES, 2 * sizes[bound])
        # The largest key's name is a scratch name on every other shard.
        if is_larger and (common := await intersect(shards, strategy.type, key, bound, largest)):
            await transaction.borrow(key, home, common, shards.of(key), largest)
        else:
            await copy(shards, key, home)
    if target is None or shards.of(target) == home:
        answer = await execute(shards, command, args, (home, [b"SHARDIS.WITH", b"0", *args]))
        pass_usage(shards, items(answer)[1])
        return bulk(items(answer)[0])
    result, reply, usage = await compute(shards, home, target, args)
    pass_usage(shards, usage, but=target)
    if reply == b":0\r\n":
        await execute(shards, command, args, (shards.of(target), [b"DEL", target]))
    elif not is_error(reply):
        await transaction.borrow(target, shards.of(target), result, home, target)
        event = strategy.event or command.name.lower().encode()
        await execute(shards, command, args, (shards.of(target), [b"SHARDIS.STORE", target, event]))
    return reply


async def intersect(
    shards: Shards, type: bytes, key: bytes, bound: bytes, scratch: bytes
) -> bytes | None:
    """Lend what a key has in common with `bound` as `scratch`; None after an error.

    Only the command itself can tell which error comes first.
    """
    shard = shards.of(key)
    if shards.of(bound) != shard:
        await copy(shards, bound, shard)
    reduce = [b"SINTERSTORE", scratch, bound, key]
    if type == b"zset":
        # A step of its own: in an intersection, infinity times 0 would erase the key's score.
        zero = [b"ZUNIONSTORE", scratch, b"1", bound, b"WEIGHTS", b"0"]
        members, _, _ = await compute(shards, shard, scratch, zero, QUIET)
        await shards.transaction.borrow(scratch, shard, members, shard, scratch)
        reduce = [b"ZINTERSTORE", scratch, b"2", scratch, key]
    result, reply, _ = await compute(shards, shard, scratch, reduce, QUIET)
    return None if is_error(reply) else result


async def copy(shards: Shards, key: bytes, to: int) -> None:
    (value,) = await shards.look([b"SHARDIS.LEND", key])
    await shards.transaction.borrow(key, to, value, shards.of(key), key)


async def compute(
    shards: Shards, shard: int, into: bytes, args: list[bytes], flags: int = 0
) -> tuple[bytes, bytes, bytes]:
    """Run a command that stores into another shard's key; the lent result, the reply, the usage."""
    (answer,) = await shards.transaction.run([(shard, [b"SHARDIS.INTO", into, *args])], flags)
    result, outcome = items(answer)
    reply, usage, _ = items(outcome)
    return result, bulk(reply), usage
