"""Commands that only touch the edges of their values, split into one command per key.

A batch copies values to one shard instead. These plans serve what it cannot: large values, blocked
clients, and scripts or EXECs that run in the worker.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from typing import Final

from protocol.commands import Command, F, Response
from protocol.errors import NO_SUCH_KEY, SYNTAX, WRONG_TYPE, CommandError, wrong_count
from protocol.numbers import parse_int64
from protocol.run_flags import NO_TOUCH, QUIET
from router.worker.transactions.merge import (
    array,
    bulk,
    first_error,
    integer,
    is_error,
    is_null,
    items,
    merge,
    null,
)
from router.worker.transactions.scope import Shards
from router.worker.transactions.transactions import ABSENT, Step
from shards.arguments.timeouts import timeout_ms
from shards.commands.stream import BAD_ID, NEW_WITHOUT_GROUP, read_id
from shards.commands.string import parse_msetex

OK: Final = b"+OK\r\n"
NO_TYPE: Final = b"+none\r\n"
LOOKED_AT: Final = {b"-%b\r\n" % error for error in (WRONG_TYPE, BAD_ID, NEW_WITHOUT_GROUP)}
"""Of XREAD, once it has looked at the stream; all other errors come before."""


def split_keys(shards: Shards, command: Command, args: list[bytes]) -> list[Step]:
    """Each shard's keys and their arguments; each key apart if its events must stay in order."""
    step = command.keys[0].step
    if len(args) % step:
        raise wrong_count(command.name.encode())
    is_ordered = shards.context.coordinator.orders_events and F.WRITE in command.flags
    parts: dict[tuple[int, int], list[bytes]] = {}
    for at in range(0, len(args), step):
        parts.setdefault((shards.of(args[at]), at * is_ordered), []).extend(args[at : at + step])
    return [(shard, part) for (shard, _), part in parts.items()]


async def split(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """DEL, MGET, MSET and the like: the same command on each shard."""
    steps = [(shard, [args[0], *part]) for shard, part in split_keys(shards, command, args[1:])]
    replies = await shards.execute(command, steps)
    if command.response is not Response.DEFAULT or first_error(replies):
        return merge(command.response, replies)
    values = {shard: iter(items(reply)) for (shard, _), reply in zip(steps, replies, strict=True)}
    return array([next(values[shards.of(key)]) for key in args[1:]])


async def set_all_or_none(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """MSETNX and MSETEX: each shard sets its keys if all keys meet the condition."""
    must_exist: bool | None = False
    pairs, options = args[1:], None
    if command.name == "MSETEX":
        end, must_exist, _ = parse_msetex(args, time.time_ns() // 1_000_000)
        pairs, options = (
            args[2:end],
            [arg for arg in args[end:] if arg.upper() not in (b"NX", b"XX")],
        )
    steps: list[Step] = [
        (shard, [b"MSET", *part])
        if options is None
        else (shard, [b"MSETEX", b"%d" % (len(part) // 2), *part, *options])
        for shard, part in split_keys(shards, command, pairs)
    ]
    keys = [] if must_exist is None else pairs[::2]
    for at, exists in enumerate(await shards.look(*([b"EXISTS", key] for key in keys))):
        if integer(exists) != must_exist:
            shards.expire(keys[:at])
            return b":0\r\n"
    await shards.transaction.write(steps)
    return b":1\r\n"


async def rename(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """RENAME and RENAMENX: copy the value to the target's shard, then delete the source."""
    _, source, target = args
    value, exists = await shards.look([b"SHARDIS.LEND", source], [b"EXISTS", target])
    if value == ABSENT:
        shards.expire([source])
        raise CommandError(NO_SUCH_KEY)
    if command.name == "RENAMENX" and integer(exists):
        return b":0\r\n"
    store, drop = (
        [b"SHARDIS.STORE", target, b"rename_to"],
        [b"SHARDIS.DROP", source, b"rename_from"],
    )
    if shards.context.coordinator.orders_events:  # this one goes between the target's events
        store, drop = [*store, source], [*drop[:2], b""]
    await shards.transaction.borrow(target, shards.of(target), value, shards.of(source), source)
    await shards.write(store, drop)
    return b":1\r\n" if command.name == "RENAMENX" else OK


async def move_element(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """LMOVE and its variants: read the element, push it to the target, pop it from the source."""
    name = command.name.removeprefix("B").encode()
    move = [name, *args[1 : 5 if name == b"LMOVE" else 3]]
    source, target, *sides = move[1:]
    taken_from, put_at = map(bytes.upper, sides or [b"RIGHT", b"LEFT"])
    if not {taken_from, put_at} <= {b"LEFT", b"RIGHT"}:
        raise CommandError(SYNTAX)
    if len(args) > len(move):
        timeout_ms(args[-1], 0)
    element, kind = await shards.look(
        [b"LINDEX", source, b"0" if taken_from == b"LEFT" else b"-1"], [b"TYPE", target]
    )
    if is_null(element) or is_error(element):
        shards.expire([source])
        return element
    if kind not in (NO_TYPE, b"+list\r\n"):
        raise CommandError(WRONG_TYPE)
    halves = [[put_at[:1] + b"PUSH", target, bulk(element)], [b"SHARDIS.POP", source, taken_from]]
    if shards.settings.get("has-replicator") and not shards.transaction.is_block:
        halves = [[b"SHARDIS.HALF", *half, *move] for half in halves]
    await shards.write(*halves)
    return element


async def move_member(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """SMOVE: remove the member from the source, and add it to the target."""
    _, source, target, member = args
    kind, target_kind, is_member = await shards.look(
        [b"TYPE", source], [b"TYPE", target], [b"SISMEMBER", source, member]
    )
    is_wrong = kind != NO_TYPE and not {kind, target_kind} <= {NO_TYPE, b"+set\r\n"}
    if not is_wrong and integer(is_member):
        await shards.write([b"SREM", source, member], [b"SADD", target, member])
        return b":1\r\n"
    shards.expire([source, target])
    if is_wrong:
        raise CommandError(WRONG_TYPE)
    return b":0\r\n"


async def pop_first(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """LMPOP, ZMPOP, BLPOP and the like: run the command on the first key that exists."""
    positions, count_at = shards.positions(command, args), command.keys[0].count_at
    keys, options = args[positions[0] : positions[-1] + 1], args[positions[-1] + 1 :]
    if not options:
        raise CommandError(SYNTAX)
    first = await first_existing(shards, keys)
    if first is not None:
        shards.needs.require(dict.fromkeys(keys, True))
    elif shards.wait is not None and not count_at:  # only the timeout is left to validate
        shards.expire(keys)
        return null(shards.resp)
    at = len(keys) - 1 if first is None else first  # any key will do to validate the arguments
    shards.expire(keys[:at])
    head = [*args[:count_at], b"1"] if count_at else args[:1]
    return (await shards.transaction.write([(shards.of(keys[at]), [*head, keys[at], *options])]))[0]


async def first_existing(shards: Shards, keys: list[bytes]) -> int | None:
    """Lock a pop's keys, at least up to the first that exists; its index.

    A woken client that had to wait for a lock would lose its reservation. So it first tries without
    the shards whose keys all come after those of the shard that woke it.
    """

    def first_in(kinds: list[bytes]) -> int | None:
        return next((at for at, kind in enumerate(kinds) if kind != NO_TYPE), None)

    transaction = shards.transaction
    looks: list[Step] = [(shards.of(key), [b"TYPE", key]) for key in keys]
    woken_by = None if shards.wait is None or transaction.is_granted else shards.wait.woken_by
    end = max((at + 1 for at, (shard, _) in enumerate(looks) if shard == woken_by), default=0)
    needed = {shard for shard, _ in looks[:end]}
    if 0 < len(needed) < len(transaction.locks):
        locks = [(shard, [b"SHARDIS.PROBE", *transaction.locks[shard]]) for shard in needed]
        kinds = await transaction.lock_more([*looks[:end], *locks], QUIET | NO_TOUCH)
        if kinds is not None and first_in(kinds[:end]) is not None:
            transaction.is_granted = True
            return first_in(kinds)
    return first_in(await transaction.look(looks))


def per_stream(shards: Shards, command: Command, args: list[bytes]) -> list[list[bytes]]:
    """An XREAD or XREADGROUP for each stream. Each ends with its key and id."""
    positions = shards.positions(command, args)
    return [[*args[: positions[0]], args[at], args[at + len(positions)]] for at in positions]


def merge_streams(replies: list[bytes], resp: int) -> bytes:
    found = [reply.partition(b"\r\n")[2] for reply in replies if not is_null(reply)]
    kind = b"%" if resp == 3 else b"*"
    return b"%b%d\r\n%b" % (kind, len(found), b"".join(found)) if found else null(resp)


async def read_streams(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """XREAD. Redis looks each stream up for its id, up to the first error, and again to read it."""
    calls = per_stream(shards, command, args)
    keys, ids = [call[-2] for call in calls], [call[-1] for call in calls]
    found = await shards.look(*calls, *([b"SHARDIS.LASTID", key] for key in keys))
    replies, last_ids = found[: len(calls)], found[len(calls) :]
    if error := first_error(replies):
        shards.touch(b"XLEN", keys[: replies.index(error) + 1] if error in LOOKED_AT else ())
        return error
    shards.touch(b"XLEN", keys * 2)
    if shards.wait is not None:
        ids = [bulk(last) if id == b"$" else id for id, last in zip(ids, last_ids, strict=True)]
        shards.wait.args = [*args[: -len(ids)], *ids]
    return merge_streams(replies, shards.resp)


async def read_group(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """XREADGROUP: read the streams once all are known to have the group."""
    calls, group = per_stream(shards, command, args), option(args, b"GROUP") or b""
    found = await shards.look(*([b"SHARDIS.LASTID", call[-2], group] for call in calls))
    for at, (*_, key, id) in enumerate(calls):
        if is_error(found[at]) or (id != b">" and read_id(id) is None):
            # On its own, this stream gives the error and reads nothing.
            shards.touch(b"EXISTS", [call[-2] for call in calls[:at]])
            return await shards.run(shards.of(key), calls[at])
    replies = await shards.write(*calls)
    return first_error(replies) or merge_streams(replies, shards.resp)


def option(args: list[bytes], name: bytes) -> bytes | None:
    """The value of an option of XREAD or XREADGROUP."""
    at = 1
    while at + 1 < len(args) and (word := args[at].upper()) != b"STREAMS":
        if word == name:
            return args[at + 1]
        at += {b"GROUP": 3, b"NOACK": 1}.get(word, 2)
    return None


def may_block(command: Command, args: list[bytes]) -> bool:
    """XREAD and XREADGROUP block only if they are told to."""
    return not command.name.startswith("XREAD") or option(args, b"BLOCK") is not None


def blocks_on(
    command: Command, args: list[bytes], keys: list[bytes]
) -> tuple[list[bytes], list[bytes], int]:
    """SHARDIS.WAIT's options, the awaited keys, and the timeout in ms. Raises CommandError."""
    if command.name.startswith("XREAD"):
        group = option(args, b"GROUP")
        wanted = [b"stream"] if group is None else [b"stream", b"GROUP", group]
        return wanted, keys, parse_int64(option(args, b"BLOCK") or b"") or 0
    wanted = [b"zset" if command.name.startswith("BZ") else b"list"]
    timeout = timeout_ms(args[1] if command.keys[0].count_at else args[-1], 0)
    return wanted, keys if PLANS[command.name] is pop_first else keys[:1], timeout


POPS: Final = ("LMPOP", "BLMPOP", "ZMPOP", "BZMPOP", "BLPOP", "BRPOP", "BZPOPMIN", "BZPOPMAX")
PLANS: Final[dict[str, Callable[[Shards, Command, list[bytes]], Awaitable[bytes]]]] = {
    **dict.fromkeys(("RENAME", "RENAMENX"), rename),
    **dict.fromkeys(("LMOVE", "BLMOVE", "RPOPLPUSH", "BRPOPLPUSH"), move_element),
    **dict.fromkeys(("MSETNX", "MSETEX"), set_all_or_none),
    **dict.fromkeys(POPS, pop_first),
    "SMOVE": move_member,
    "XREAD": read_streams,
    "XREADGROUP": read_group,
}
