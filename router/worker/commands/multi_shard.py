"""Commands that concern more than one shard: `run_multi_shard`.

The session waits meanwhile, so a client's own order is kept. All are transactions
(router/worker/transactions/transactions.py), so that nobody sees a part without the rest. What a
command needs decides how it is run:

- Cut up by its keys (DEL, MSET, ...): one part for each shard. Those of ordinary size never come
  here (router/worker/dispatch/coordinator).
- On whole shards (FLUSHALL, DBSIZE, ...): the same command in all.
- A part runs in each key's shard for those that move elements or values (RENAME, LMOVE, SMOVE),
  take from the first of several keys (LMPOP, BLPOP, ...), work key by key (XREAD, XREADGROUP) or
  write many (MSETNX, MSETEX).
- What is left computes one result from many keys (SINTERSTORE, ZUNION, COPY, SORT, ...): it runs at
  *home*, the shard of the key that it writes, which is lent the others.
"""

from __future__ import annotations

import re
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import nullcontext
from typing import Final

from protocol.commands import Command, F, Keys, Place, Request, Response
from protocol.errors import OUT_OF_MEMORY, SYNTAX, WRONG_TYPE, CommandError, wrong_count
from protocol.numbers import parse_int64
from protocol.replies import elements
from protocol.run_flags import (
    MULTI,
    NO_TOUCH,
    QUIET,
)
from protocol.slots import SLOTS
from router.worker.commands.large_operands import may_skip_elements, run_beside_largest
from router.worker.commands.migration import migrate_keys
from router.worker.transactions.merge import (
    agg_logical_or,
    first_error,
    integer,
    interleave,
    is_error,
    is_null,
    merge,
)
from router.worker.transactions.merge import random_key as pick_random_key
from router.worker.transactions.scope import Shards
from router.worker.transactions.shard_client import (
    ShardAbsent,
)
from router.worker.transactions.transactions import Transaction, bulk
from router.worker.transactions.waiting import Wait, null
from sessions.host.barriers import Rejected
from shards.arguments.timeouts import timeout_ms
from shards.commands.stream import BAD_ID, NEW_WITHOUT_GROUP, read_id
from shards.commands.string import parse_msetex
from shards.fanout.debug import debug

ROUNDS_MAX: Final = 16  # of a command that asks for more keys
NULL: Final = {2: b"$-1\r\n", 3: b"_\r\n"}
OK: Final = b"+OK\r\n"
NO_SUCH_KEY: Final = b"ERR no such key"
NOTHING: Final = b"$0\r\n\r\n"  # the parcel of a key that does not exist
NO_TYPE: Final = b"+none\r\n"
SCAN_COUNT: Final = 10  # keys that a step visits, unless told otherwise
CURSOR: Final = re.compile(rb"[+-]?\d{1,20}")
SCAN_END: Final = b"$1\r\n0\r\n"  # the cursor that ends a scan
RANGES_AT_ONCE: Final = 64  # of slots, in one step of a scan
LOOKED_AT: Final = {b"-%b\r\n" % error for error in (WRONG_TYPE, BAD_ID, NEW_WITHOUT_GROUP)}
"""Of XREAD, once it has looked at the stream; all other errors come before."""


async def run_multi_shard(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """The reply of a command with keys on several shards, or that has to run on all of them."""
    shards.reads = F.READONLY in command.flags
    if command.place is Place.FANOUT and F.DENYOOM in command.flags and shards.dispatcher.is_full:
        raise Rejected(OUT_OF_MEMORY)
    special = SPECIAL.get(command.name)
    if special is debug or special is migrate_keys:  # nobody has to wait for room behind these
        return await special(shards, args)
    if F.BLOCKING in command.flags and may_wait(command, args) and shards.keys(command, args):
        return await wait_for_keys(shards, command, args)
    async with shards.context.semaphore:
        return await run_over_shards(shards, command, args)


async def run_over_shards(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """The same for whoever has its place among the transactions. Raises CommandError, ShardLost."""
    special = SPECIAL.get(command.name)
    if special is not None:
        return await special(shards, args)
    if F.NO_MANDATORY_KEYS in command.flags:
        return await shards.services.run_script(shards, command, args)
    if command.place is Place.FANOUT:
        replies = await shards.on_all(args, writes=F.WRITE in command.flags)
        if command.name == "FLUSHALL":
            shards.services.flushed.add(shards.session.id)
        return merge(command.response, [reply for (reply,) in replies])
    if command.request is Request.MULTI_SHARD and command.name not in TRANSACTIONS:
        return await split(shards, command, args)
    keys = {args[at] for at in shards.keys(command, args) or ()}
    if not keys:
        return await shards.run(0, args)  # which finds the words for what is wrong
    home, *others = set(map(shards.of, keys))
    if not others and shards.wait is None and command.name in TRANSACTIONS:  # a slot has just moved
        writes = F.WRITE in command.flags
        return (await shards.execute({home: [args]}, writes=writes, keys=keys))[home][0]
    if may_skip_elements(command, args):
        reply = await run_beside_largest(shards, command, args)
        if reply is not None:
            return reply
    return await TRANSACTIONS.get(command.name, at_home)(shards, command, args)


def may_wait(command: Command, args: list[bytes]) -> bool:
    """Whether a command that can block may do so: XREAD and XREADGROUP only when they are told."""
    return command.name not in ("XREAD", "XREADGROUP") or block_ms(args) is not None


def block_ms(args: list[bytes]) -> int | None:
    """What BLOCK is given; 0 for what is wrong with it, None without it."""
    for at, word in enumerate(args[:-1]):
        if word.upper() == b"STREAMS":
            break
        if word.upper() == b"BLOCK":
            return parse_int64(args[at + 1]) or 0
    return None


async def wait_for_keys(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """A command that blocks: try it, and again when its turn has come, until it finds something.

    It waits beside all others, so that those that could end it find room. Once it has its turn,
    others wait for the keys that are locked for it: it must not wait for room behind them.
    """
    run = TRANSACTIONS[command.name]
    keys = shards.keys(command, args) or ()
    moves, reads = run in (move_element, read_group), run is read_streams
    wait = shards.wait = Wait(
        shards.services.blocked, shards.session, args, moves=moves, reads=reads, keys=keys
    )
    if shards.session.has_left:  # while the command was in a batch
        wait.stop(b"")
    try:
        async with shards.context.semaphore:
            shards.check_acl(args)  # it may have been blocked in a shard that lost the slot
            reply = await run(shards, command, args)
        while True:
            if not wait.is_put_off and (not wait.registered or not is_null(reply)):
                return reply
            answer = await wait.turn()
            if answer is not None:
                return answer
            shards.check_acl(args)
            if F.DENYOOM in command.flags and shards.dispatcher.is_full:
                raise CommandError(OUT_OF_MEMORY)
            try:
                async with wait.as_reader() if reads else nullcontext():
                    reply = await run(shards, command, wait.args)
            except ShardAbsent:
                wait.put_off()  # as for redis-server, that is no reason to wait no longer
    finally:
        wait.end()


def groups_by_shard(shards: Shards, args: Sequence[bytes], step: int) -> dict[int, list[int]]:
    """The positions of the keys, in steps from 1 on, by their shard."""
    groups: dict[int, list[int]] = {}
    for position in range(1, len(args), step):
        groups.setdefault(shards.of(args[position]), []).append(position)
    return groups


def require_whole_steps(command: Command, args: Sequence[bytes]) -> int:
    """How many arguments belong to each key; raises CommandError if some are missing."""
    step = command.keys[0].step
    if (len(args) - 1) % step:
        raise wrong_count(command.name.encode())
    return step


async def split(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """A command that can be cut up by its keys (DEL, MGET, MSET, ...): one part per shard."""
    step = require_whole_steps(command, args)
    groups = groups_by_shard(shards, args, step)
    parts = {
        shard: [[args[0], *(arg for at in positions for arg in args[at : at + step])]]
        for shard, positions in groups.items()
    }
    keys = {args[at] for positions in groups.values() for at in positions}
    answers = await shards.execute(parts, writes=F.WRITE in command.flags, keys=keys)
    replies = [answers[shard][0] for shard in groups]
    if command.response is Response.DEFAULT:
        return interleave(
            replies, [[position - 1 for position in positions] for positions in groups.values()]
        )
    return merge(command.response, replies)


# At home, with copies of the others' keys


async def at_home(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """A command that computes one result: it runs in the shard of a key it writes, lent the others.

    It may ask for more keys than its arguments name (SORT), and is then run again from its start,
    with all of them. As these can be many, each shard gives all that are small at once.
    """
    positions = shards.uses(command, args)
    home = shards.of(args[min(positions, key=home_preference)[0]])
    keys = locked_alone(args, positions)
    singly = set(keys)  # lent one by one: those that are named, or large
    for _ in range(ROUNDS_MAX):
        transaction = shards.transaction(keys)
        try:
            lends = {
                shard: [[b"SHARDIS.LEND", key] for key in named]
                for shard, group in transaction.groups.items()
                if shard != home and (named := [key for key in group if key in singly])
            }
            read = [args[at] for at, spec in positions if "OW" not in spec.flags.upper().split()]
            own = [key for key in read if shards.of(key) == home]
            there = {home: [[b"EXISTS", key] for key in own]} if own else {}
            answers = await transaction.lock(quiet={**there, **lends})
            lent = await transaction.bring(
                {
                    words[1]: answer
                    for shard, commands in lends.items()
                    for words, answer in zip(commands, answers[shard], strict=True)
                },
                home,
            )
            others = {
                shard: together
                for shard, group in transaction.groups.items()
                if shard != home and (together := [key for key in group if key not in singly])
            }
            how = QUIET | NO_TOUCH | transaction.flags & MULTI
            given = await transaction.together(
                transaction.hop(shard, (how, [[b"SHARDIS.GIVE", *together]]))
                for shard, together in others.items()
            )
            call = [b"SHARDIS.WITH", *args]
            if given:
                parcels = [bulk(answer) for (answer,) in given]
                call = [b"SHARDIS.WITHMANY", b"%d" % len(parcels), *parcels, *args]
            done = await transaction.commit({home: [call]}, borrowed={home: lent})
            parts = elements(done[home][0]) if done[home][0].startswith(b"*") else None
            if parts is None:
                return done[home][0]
            if len(parts) > 1:
                transaction.usage = bulks(parts[1])
                for (shard, together), used in zip(others.items(), parts[3:], strict=True):
                    words = transaction.last_words.setdefault(shard, [])
                    words += [[b"SHARDIS.USED", payload(used)], [b"SHARDIS.MEET", *together]]
                reply = payload(parts[0])
                missing = [key for key, value in lent.items() if not value]
                if is_error(reply):
                    # It has come as far as to look at some of its keys, in their order.
                    gone = {
                        key for key, n in zip(own, answers[home], strict=True) if n == b":0\r\n"
                    }
                    gone.update(missing)
                    looked_at = [key for key in read if key in gone][: integer(parts[2])]
                    missing = [key for key in looked_at if key in lent]
                meet(transaction, shards, missing)
                return reply
        finally:
            transaction.release()
        needed = set(bulks(parts[0]))
        singly |= needed & keys.keys()
        keys |= dict.fromkeys(needed - keys.keys(), False)
    raise CommandError(b"TRYAGAIN The set of keys needed by this command keeps changing")


def home_preference(position: tuple[int, Keys]) -> tuple[bool, bool, int]:
    """A key that is overwritten before one that is changed, before one that is read.

    Of two that would be overwritten the last one is (GEORADIUS with STORE and STOREDIST).
    """
    index, spec = position
    flags = spec.flags.upper().split()
    overwritten = bool({"OW", "INSERT"} & {*flags})
    return not overwritten, "RW" not in flags, -index if overwritten else index


def locked_alone(args: list[bytes], positions: Iterable[tuple[int, Keys]]) -> dict[bytes, bool]:
    """A command's keys, and whether it may change each; those that it only reads can be shared."""
    keys: dict[bytes, bool] = {}
    for index, spec in positions:
        keys[args[index]] = keys.get(args[index], False) or "RO" not in spec.flags.upper().split()
    return keys


def bulks(array: bytes) -> list[bytes]:
    """The contents of an array of bulk strings."""
    return [payload(item) for item in elements(array) or []]


def payload(reply: bytes) -> bytes:
    """The content of one bulk string or integer reply."""
    head, _, rest = reply.partition(b"\r\n")
    return rest[:-2] if reply.startswith(b"$") else head[1:]


# A part in each key's shard


def meet(transaction: Transaction, shards: Shards, keys: Iterable[bytes]) -> None:
    """Look these keys up as redis-server would have done: an expired one goes by that."""
    for key in keys:
        transaction.last_words.setdefault(shards.of(key), []).append([b"SHARDIS.MEET", key])


def look_up(transaction: Transaction, shards: Shards, keys: Iterable[bytes]) -> None:
    """Have these keys looked up for real, after quiet reads: counted, and their usage noted."""
    for key in keys:
        transaction.lookups.setdefault(shards.of(key), []).append([b"XLEN", key])


async def rename(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """RENAME and RENAMENX: the value goes to the target's shard, and then from the source's."""
    source, target = args[1:]
    only_new = command.name == "RENAMENX"
    drop, store = (
        [b"SHARDIS.DROP", source, b"rename_from"],
        [b"SHARDIS.STORE", target, b"rename_to"],
    )
    if shards.context.coordinator.orders_events:  # the target's shard announces both
        drop[2] = b""
        store.append(source)
    at, to = shards.of(source), shards.of(target)
    transaction = shards.transaction({source: True, target: True})
    try:
        answers = await transaction.lock(
            quiet={at: [[b"SHARDIS.LEND", source]], to: [[b"EXISTS", target]]},
            parts={at: [drop]},
        )
        value = answers[at][0]
        if value == NOTHING:
            meet(transaction, shards, [source])
            raise CommandError(NO_SUCH_KEY)
        if only_new and integer(answers[to][0]):
            return b":0\r\n"
        borrowed = await transaction.bring({source: value}, to)
        await transaction.commit({to: [store]}, borrowed={to: borrowed})
        return b":1\r\n" if only_new else OK
    finally:
        transaction.release()


def sides(command: Command, args: list[bytes]) -> tuple[bytes, bytes]:
    """Which end an element is taken from, and which end it is put at. Raises CommandError."""
    if command.name in ("RPOPLPUSH", "BRPOPLPUSH"):
        words = (b"RIGHT", b"LEFT")
    else:
        words = (args[3].upper(), args[4].upper())
        if not {*words} <= {b"LEFT", b"RIGHT"}:
            raise CommandError(SYNTAX)
    if command.name in ("BLMOVE", "BRPOPLPUSH"):
        timeout_ms(args[-1], 0)
    return words


async def move_element(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """LMOVE and its like: the element is put at the target, and then taken from the source. O(1)"""
    source, target = args[1:3]
    taken_from, put_at = sides(command, args)
    at, to = shards.of(source), shards.of(target)
    transaction = shards.transaction({source: True, target: True})

    def half(*words: bytes) -> list[bytes]:
        if type(transaction) is not Transaction or not shards.settings.get("has-replicator"):
            return [*words]  # a nested transaction has other commands too
        name = command.name.removeprefix("B").encode()
        return [b"SHARDIS.HALF", *words, name, *args[1 : 5 if name == b"LMOVE" else 3]]

    try:
        if at == to:  # one of them has changed its shard while the client waited
            await transaction.lock(quiet={at: [[b"TYPE", source]]})
            reply = (await transaction.commit({at: [args]}))[at][0]
            if is_null(reply) and shards.wait is not None:
                timeout = timeout_ms(args[-1], 0)
                await shards.wait.register(transaction, b"list", [source], timeout)
            return reply
        answers = await transaction.lock(
            quiet={
                at: [[b"LINDEX", source, b"0" if taken_from == b"LEFT" else b"-1"]],
                to: [[b"TYPE", target]],
            },
            parts={at: [half(b"SHARDIS.POP", source, taken_from)]},
        )
        element, kind = answers[at][0], answers[to][0]
        if is_null(element):
            meet(transaction, shards, [source])
            if shards.wait is not None:
                timeout = timeout_ms(args[-1], 0)
                await shards.wait.register(transaction, b"list", [source], timeout)
            return element
        if is_error(element):
            return element
        if kind not in (NO_TYPE, b"+list\r\n"):
            raise CommandError(WRONG_TYPE)
        push = b"LPUSH" if put_at == b"LEFT" else b"RPUSH"
        await transaction.commit({to: [half(push, target, payload(element))]})
        return element
    finally:
        transaction.release()


async def move_member(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """SMOVE: the member is removed from the source, and then added to the target. O(1)"""
    source, target, member = args[1:]
    at, to = shards.of(source), shards.of(target)
    transaction = shards.transaction({source: True, target: True})
    try:
        answers = await transaction.lock(
            quiet={
                at: [[b"TYPE", source], [b"SISMEMBER", source, member]],
                to: [[b"TYPE", target]],
            },
            parts={to: [[b"SADD", target, member]]},
        )
        kinds = answers[at][0], answers[to][0]
        if kinds[0] == NO_TYPE:
            meet(transaction, shards, [source, target])
            return b":0\r\n"
        if kinds[0] != b"+set\r\n" or kinds[1] not in (NO_TYPE, b"+set\r\n"):
            meet(transaction, shards, [target])
            raise CommandError(WRONG_TYPE)
        if not integer(answers[at][1]):
            meet(transaction, shards, [target])
            return b":0\r\n"
        await transaction.commit({at: [[b"SREM", source, member]]})
        return b":1\r\n"
    finally:
        transaction.release()


async def take_from_first(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """LMPOP, ZMPOP, BLPOP and their like: the command runs on the first key that is there."""
    positions = shards.keys(command, args) or []
    keys = [args[position] for position in positions]
    if command.keys[0].count_at and positions[-1] + 1 == len(args):
        raise CommandError(SYNTAX)  # the side is missing
    if shards.wait is not None and shards.wait.joins(keys):
        # There will be nothing: it looks beside those that do the same, and locks out none of them.
        reply = await try_to_take(shards, command, args, positions, alone=False)
        if reply is not None:
            return reply
    reply = await try_to_take(shards, command, args, positions, alone=True)
    assert reply is not None
    return reply


async def try_to_take(
    shards: Shards, command: Command, args: list[bytes], positions: list[int], *, alone: bool
) -> bytes | None:
    """The same under locks; None if these are shared, and something is there."""
    wait = shards.wait
    keys = [args[position] for position in positions]
    transaction = shards.transaction(dict.fromkeys(keys, alone))
    try:
        there = await lock_candidates(shards, transaction, keys)
        if there and not alone:
            return None
        if not there and wait is not None and not command.keys[0].count_at:
            # Only its timeout can be wrong, which is looked at below.
            meet(transaction, shards, keys)
            reply = null(shards.resp)
        else:
            # Without one, any of them finds the words, or the null.
            chosen = there[0] if there else len(keys) - 1
            meet(transaction, shards, keys[:chosen])
            done = await transaction.commit(
                {shards.of(keys[chosen]): [with_one_key(command, args, positions, chosen)]}
            )
            reply = done[shards.of(keys[chosen])][0]
        if is_null(reply) and wait is not None:
            wanted = b"zset" if command.name.startswith("BZ") else b"list"
            timeout = timeout_ms(args[1] if command.keys[0].count_at else args[-1], 0)
            await wait.register(transaction, wanted, keys, timeout)
        return reply
    finally:
        transaction.release()


async def lock_candidates(shards: Shards, transaction: Transaction, keys: list[bytes]) -> list[int]:
    """Lock a pop's keys, at least up to the first that exists; the indexes of those that do.

    A woken client that had to wait for a lock would lose its reservation. So it first tries without
    the shards whose keys all come after those of the shard that woke it.
    """
    groups = transaction.groups
    looks = {shard: [[b"TYPE", key] for key in group] for shard, group in groups.items()}

    def existing(answers: dict[int, list[bytes]], among: list[bytes]) -> list[int]:
        kinds = {
            key: kind
            for shard, found in answers.items()
            for key, kind in zip(groups[shard], found, strict=False)
        }
        return [at for at, key in enumerate(among) if kinds[key] != NO_TYPE]

    if shards.wait is not None and shards.wait.woken_by in groups:
        first = keys[: keys.index(next(reversed(groups[shards.wait.woken_by]))) + 1]
        needed = set(map(shards.of, first))
        if len(needed) < len(groups):
            answers = await transaction.lock_more(
                {shard: [*looks[shard], [b"SHARDIS.PROBE", *groups[shard]]] for shard in needed}
            )
            if answers is not None and (there := existing(answers, first)):
                return there
    return existing(await transaction.lock(quiet=looks), keys)


def with_one_key(
    command: Command, args: list[bytes], positions: list[int], chosen: int
) -> list[bytes]:
    """The command on one of its keys, which are neighbours, and maybe counted before them."""
    first, last = positions[0], positions[-1]
    count_at = command.keys[0].count_at
    head = [*args[:count_at], b"1"] if count_at else args[:first]
    return [*head, args[positions[chosen]], *args[last + 1 :]]


class Streams:
    """The streams of an XREAD or XREADGROUP, each with a command of its own for its shard."""

    def __init__(self, shards: Shards, args: list[bytes], positions: list[int]) -> None:
        head = args[: positions[0]]
        self.keys = [args[position] for position in positions]
        self.ids = args[positions[-1] + 1 :]
        self.calls = [[*head, key, id] for key, id in zip(self.keys, self.ids, strict=True)]
        self.by_shard: dict[int, list[int]] = {}
        for at, key in enumerate(self.keys):
            self.by_shard.setdefault(shards.of(key), []).append(at)

    def commands(self) -> dict[int, list[list[bytes]]]:
        """The commands of each shard."""
        return {shard: [self.calls[at] for at in places] for shard, places in self.by_shard.items()}

    def last_ids(self) -> dict[int, list[list[bytes]]]:
        """What each shard is asked to say what `$` stands for."""
        return {
            shard: [[b"SHARDIS.LASTID", self.keys[at]] for at in places if self.ids[at] == b"$"]
            for shard, places in self.by_shard.items()
        }

    def since(self, answers: dict[int, list[bytes]], args: list[bytes]) -> list[bytes]:
        """The command with what `$` stands for now, by the answers to `last_ids`."""
        ids = list(self.ids)
        for shard, places in self.by_shard.items():
            asked = [at for at in places if self.ids[at] == b"$"]
            for at, answer in zip(asked, answers[shard], strict=False):
                ids[at] = payload(answer)
        return [*args[: len(args) - len(ids)], *ids]

    def in_order(self, answers: dict[int, list[bytes]]) -> list[bytes]:
        """What the shards have answered, in the order of the arguments."""
        found = {
            at: reply
            for shard, places in self.by_shard.items()
            for at, reply in zip(places, answers[shard], strict=True)
        }
        return [found[at] for at in range(len(self.keys))]

    def merged(self, replies: list[bytes], resp: int) -> bytes:
        """One reply from those for each stream."""
        found = [reply.partition(b"\r\n")[2] for reply in replies if not is_null(reply)]
        if not found:
            return b"*-1\r\n" if resp == 2 else NULL[3]
        kind = b"%" if resp == 3 else b"*"
        return b"%b%d\r\n%b" % (kind, len(found), b"".join(found))


async def read_streams(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """XREAD: each shard reads its own streams under the locks.

    Redis looks each stream up once for its id, in order up to the first fault, and once more to
    read it. That is made up for in the end.
    """
    streams = Streams(shards, args, shards.keys(command, args) or [])
    transaction = shards.transaction(dict.fromkeys(streams.keys, False))
    try:
        asked = streams.last_ids()
        calls = streams.commands()
        answers = await transaction.lock(
            quiet={shard: [*asked[shard], *calls[shard]] for shard in calls}
        )
        replies = streams.in_order(
            {shard: found[-len(streams.by_shard[shard]) :] for shard, found in answers.items()}
        )
        fault = next((at for at, reply in enumerate(replies) if is_error(reply)), None)
        if fault is not None:
            if replies[fault] in LOOKED_AT:
                look_up(transaction, shards, streams.keys[: fault + 1])
            return replies[fault]
        look_up(transaction, shards, streams.keys * 2)
        reply = streams.merged(replies, shards.resp)
        if is_null(reply) and shards.wait is not None:
            shards.wait.args = streams.since(answers, args)
            timeout = block_ms(args) or 0
            await shards.wait.register(transaction, b"stream", streams.keys, timeout)
        return reply
    finally:
        transaction.release()


async def read_group(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """XREADGROUP: each shard reads its own streams, once all are known to have the group."""
    streams = Streams(shards, args, shards.keys(command, args) or [])
    transaction = shards.transaction(dict.fromkeys(streams.keys, True))
    group = group_of(args)
    try:
        have = streams.in_order(
            await transaction.lock(
                quiet={
                    shard: [[b"SHARDIS.GROUP", streams.keys[at], group] for at in places]
                    for shard, places in streams.by_shard.items()
                },
                parts=streams.commands(),
            )
        )
        for at, id in enumerate(streams.ids):
            if have[at] != OK or (id != b">" and read_id(id) is None):
                # Alone, the first one with a fault finds the words for it, and reads nothing.
                # Redis has looked at those before it.
                for key in streams.keys[:at]:
                    words = transaction.last_words.setdefault(shards.of(key), [])
                    words.append([b"EXISTS", key])
                shard = shards.of(streams.keys[at])
                return (await transaction.hop(shard, (transaction.flags, [streams.calls[at]])))[0]
        replies = streams.in_order(await transaction.commit())
        reply = first_error(replies) or streams.merged(replies, shards.resp)
        if is_null(reply) and shards.wait is not None:
            timeout = block_ms(args) or 0
            await shards.wait.register(transaction, b"stream", streams.keys, timeout, group=group)
        return reply
    finally:
        transaction.release()


def group_of(args: list[bytes]) -> bytes:
    """The group that XREADGROUP names."""
    at = next((i for i, word in enumerate(args[:-1]) if word.upper() == b"GROUP"), 0)
    return args[at + 1]


async def set_all_or_none(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """MSETNX and MSETEX: each shard sets its keys if all keys meet the condition."""
    must_exist: bool | None = False
    options = None
    if command.name == "MSETEX":
        end, must_exist, _ = parse_msetex(args, time.time_ns() // 1_000_000)
        options = [arg for arg in args[end:] if arg.upper() not in (b"NX", b"XX")]
        args = [args[0], *args[2:end]]
    step = require_whole_steps(command, args)

    def part(positions: list[int]) -> list[bytes]:
        pairs = [arg for at in positions for arg in args[at : at + step]]
        if options is None:
            return [b"MSET", *pairs]
        return [b"MSETEX", b"%d" % len(positions), *pairs, *options]

    groups = groups_by_shard(shards, args, step)
    keys = args[1::step]
    transaction = shards.transaction(dict.fromkeys(keys, True))
    try:
        answers = await transaction.lock(
            quiet={
                shard: [[b"EXISTS", args[at]] for at in positions]
                for shard, positions in groups.items()
            },
            parts={shard: [part(positions)] for shard, positions in groups.items()},
        )
        exists = {
            at: integer(answer) != 0
            for shard, positions in groups.items()
            for at, answer in zip(positions, answers[shard], strict=True)
        }
        for at in range(1, len(args), step):
            if must_exist is not None and exists[at] != must_exist:
                meet(transaction, shards, args[1:at:step])
                return b":0\r\n"
        await transaction.commit()
        return b":1\r\n"
    finally:
        transaction.release()


TRANSACTIONS: Final[dict[str, Callable[[Shards, Command, list[bytes]], Awaitable[bytes]]]] = {
    "RENAME": rename,
    "RENAMENX": rename,
    "LMOVE": move_element,
    "BLMOVE": move_element,
    "RPOPLPUSH": move_element,
    "BRPOPLPUSH": move_element,
    "SMOVE": move_member,
    "MSETNX": set_all_or_none,
    "MSETEX": set_all_or_none,
    "XREAD": read_streams,
    "XREADGROUP": read_group,
    **dict.fromkeys(
        ("LMPOP", "BLMPOP", "ZMPOP", "BZMPOP", "BLPOP", "BRPOP", "BZPOPMIN", "BZPOPMAX"),
        take_from_first,
    ),
}


# Commands with rules of their own


async def scripts_exist(shards: Shards, args: list[bytes]) -> bytes:
    """A script that any shard knows can be run in all (router/worker/scripts/scripts)."""
    return agg_logical_or([reply for (reply,) in await shards.on_all(args)])


async def random_key(shards: Shards, args: list[bytes]) -> bytes:
    """Each key with the same chance: a shard is chosen by how many keys it has."""
    answers = await shards.on_all(args, [b"DBSIZE"])
    sizes = [0 if is_error(size) else integer(size) for _, size in answers]
    return pick_random_key([reply for reply, _ in answers], sizes, shards.services.chance)


async def scan(shards: Shards, args: list[bytes]) -> bytes:
    """One step of a scan: in the shard that owns the cursor's slot, and in those after it.

    It goes through the slots in their order, so one that changes its shard is passed once.
    It goes on to the next shard until it has visited COUNT keys, so that a small database takes one
    step, as in redis-server. Of a shard that it was all through it knows how many that were; of the
    end of one, only if no option leaves keys out. It ends at a shard with nothing found only if
    that waits for a transaction: it sees all shards as they are at one moment, or stops; or if it
    has looked at many ranges of slots.
    """
    transaction = shards.transaction({})
    try:
        return await scan_step(shards, transaction, args)
    finally:
        transaction.release()


async def scan_step(shards: Shards, transaction: Transaction, args: list[bytes]) -> bytes:
    # As C reads it: -1 is the highest cursor, which is never handed out.
    cursor = int(args[1]) % (1 << 64) if CURSOR.fullmatch(args[1]) else 0
    order = shards.shard_client.ranges
    slot = cursor % SLOTS if cursor else 0
    first = at = next(i for i, (_, last, _) in enumerate(order) if slot <= last)
    ranges = Counter(shard for _, _, shard in order)
    is_whole = cursor in (0, order[at][0]) and ranges[order[at][2]] == 1
    left, filtered = scan_options(args)
    found: list[bytes] = []
    while True:
        _, last, shard = order[at]
        step = args if ranges[shard] == 1 else [b"SHARDIS.SCAN", b"%d" % last, *args[1:]]
        calls = [step, [b"DBSIZE"]] if is_whole else [step]
        answers = await transaction.read_beside(shard, calls, waits=at == first)
        if not answers:
            return scan_reply(args[1], found)
        reply, *size = answers
        parts = elements(reply) if reply.startswith(b"*") else None
        if parts is None:
            return reply
        keys = elements(parts[1]) or []
        found += keys
        at += 1
        if parts[0] != SCAN_END or at == len(order):
            return scan_reply(payload(parts[0]), found)
        if size:
            left -= integer(size[0])
        else:
            left = 0 if filtered else left - len(keys)
        next_cursor = b"%d" % order[at][0]
        if (left <= 0 and found) or at - first == RANGES_AT_ONCE:
            return scan_reply(next_cursor, found)
        is_whole = ranges[order[at][2]] == 1
        args = [args[0], next_cursor, *args[2:], b"COUNT", b"%d" % max(left, 1)]


def scan_options(args: list[bytes]) -> tuple[int, bool]:
    """COUNT, and whether there are options that leave keys out; wrong ones are for the shard."""
    options = {word.upper(): value for word, value in zip(args[2::2], args[3::2], strict=False)}
    count = parse_int64(options.pop(b"COUNT", b"%d" % SCAN_COUNT))
    return SCAN_COUNT if count is None else count, bool(options)


def scan_reply(cursor: bytes, found: list[bytes]) -> bytes:
    return b"*2\r\n$%d\r\n%b\r\n*%d\r\n%b" % (len(cursor), cursor, len(found), b"".join(found))


async def swap(shards: Shards, args: list[bytes]) -> bytes:
    """SWAPDB counts as one change, in the first shard. What one shard refuses, all do."""
    if shards.dispatcher.gate is not None:
        return await shards.run(0, args)  # refused on a cluster node
    parts = {shard: [[b"SHARDIS.SWAP", *args[1:]]] for shard in range(1, shards.count)}
    answers = await shards.execute({0: [args], **parts}, writes=True)
    return answers[0][0]


async def keys_of_slot(shards: Shards, args: list[bytes]) -> bytes:
    """CLUSTER COUNTKEYSINSLOT and GETKEYSINSLOT: the slot's shard knows, or any for an error."""
    slot = parse_int64(args[2])
    if slot is None or not 0 <= slot < SLOTS:
        slot = 0
    shard = shards.dispatcher.shard_of(slot)
    answers = await shards.execute({shard: [args]}, writes=False)
    return answers[shard][0]


SPECIAL: Final[dict[str, Callable[[Shards, list[bytes]], Awaitable[bytes]]]] = {
    "RANDOMKEY": random_key,
    "SCAN": scan,
    "DEBUG": debug,
    "MIGRATE": migrate_keys,
    "SWAPDB": swap,
    "SCRIPT|EXISTS": scripts_exist,
    "CLUSTER|COUNTKEYSINSLOT": keys_of_slot,
    "CLUSTER|GETKEYSINSLOT": keys_of_slot,
}
