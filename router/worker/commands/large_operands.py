"""Unbatched commands that read only part of a large operand, such as SINTER and ZRANGESTORE.

Copying that operand would cost more than the command does in Redis. So the command runs on the
shard of its largest source, and a stored result is sent to the destination afterwards. Other large
sets are first reduced, on their own shards, to the members that can matter.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from protocol.commands import Command, F
from protocol.errors import LOADING, CommandError
from protocol.probes import FILTERS
from protocol.replies import elements
from protocol.run_flags import MULTI, NO_TOUCH, QUIET
from router.worker.transactions.merge import integer, is_error, is_null
from router.worker.transactions.scope import Shards
from router.worker.transactions.transactions import Transaction, bulk, loan

LARGE_BYTES: Final = 64 << 10
SELECTIVE: Final = FILTERS | {"SINTER", "SINTERCARD", "SDIFF", "ZINTER", "ZINTERCARD", "ZDIFF"}
EVENTS: Final = {
    "SORT": b"sortstore",
    "GEORADIUS": b"georadiusstore",
    "GEORADIUSBYMEMBER": b"georadiusstore",
}
"""The event of the destination, where it is not the command's name. These name it last."""


def may_skip_elements(command: Command, args: list[bytes]) -> bool:
    """Whether a command can cost less than the size of its sources."""
    if command.name == "SORT":
        return b"STORE" in map(bytes.upper, args[2:]) and not any(b"*" in arg for arg in args[2:])
    return command.name in SELECTIVE or (command.name == "COPY" and len(args) == 3)


async def run_beside_largest(shards: Shards, command: Command, args: list[bytes]) -> bytes | None:
    """The command's reply; None if it has not run, because its sources may as well be copied."""
    sources = [args[at] for at in shards.keys(command, args) or ()]
    if len(set(map(shards.of, sources))) < 2:
        return None
    if shards.dispatcher.open_slots is not None:  # two shards own such a slot: no scratch names
        return None
    target = None
    if command.name in EVENTS or command.name == "COPY":
        sources, target = sources[:1], sources[-1]
    elif F.WRITE in command.flags:
        target = args[1]
        sources.remove(target)
    locks = dict.fromkeys(sources, False) | ({} if target is None else {target: True})
    transaction = shards.transaction(locks)
    try:
        sizes = await lock_and_measure(transaction)
        if max(sizes[key] for key in sources) < LARGE_BYTES:
            return None
        if command.name != "COPY":
            return await Selection(transaction, command, sources, sizes).run(args, target)
        if not sizes[args[2]]:
            return None
        transaction.lookups[shards.of(args[1])] = [[b"TOUCH", args[1]]]
        return b":0\r\n"
    finally:
        transaction.release()


async def lock_and_measure(transaction: Transaction) -> dict[bytes, int]:
    """The memory of each key; 0 if it is absent or has expired."""
    groups = transaction.groups
    asks = (b"EXISTS",), (b"MEMORY", b"USAGE")
    answers = await transaction.lock(
        quiet={shard: [[*ask, key] for key in groups[shard] for ask in asks] for shard in groups}
    )
    return {
        key: 0 if is_null(size) else integer(exists) * integer(size)
        for shard, found in answers.items()
        for key, exists, size in zip(groups[shard], found[::2], found[1::2], strict=True)
    }


class Selection:
    """One such command, with its keys locked."""

    def __init__(
        self,
        transaction: Transaction,
        command: Command,
        sources: list[bytes],
        sizes: dict[bytes, int],
    ) -> None:
        self._transaction = transaction
        self._shard_of = transaction.shard_of
        self._name = command.name
        self._sources = sources
        self._sizes = sizes
        self._largest = max(sources, key=sizes.__getitem__)
        self._home = self._shard_of(self._largest)
        # Only members of this source can be in the result.
        self._bound = sources[0] if "DIFF" in self._name else min(sources, key=sizes.__getitem__)

    async def run(self, args: list[bytes], target: bytes | None) -> bytes:
        transaction, home = self._transaction, self._home
        lent: dict[bytes, bytes] = {}
        for key in dict.fromkeys(self._sources):
            if self._shard_of(key) != home:
                lent |= await self._fetch(key)
        if target is None or self._shard_of(target) == home:
            done = await transaction.commit(
                {home: [[b"SHARDIS.WITH", *args]]}, borrowed={home: lent}
            )
            return self._reply_of(done[home][0])
        if target not in self._sources:
            lent[target] = b""
        result, answer = await self._compute(home, lent, target, args, transaction.flags)
        reply, owner = self._reply_of(answer), self._shard_of(target)
        transaction.usage = [] if target in transaction.usage[::2] else transaction.usage
        if reply == b":0\r\n":
            await transaction.commit({owner: [[b"DEL", target]]})
        elif not is_error(reply):
            borrowed = await transaction.bring({target: result}, owner, (home, target))
            store = [b"SHARDIS.STORE", target, EVENTS.get(self._name, self._name.lower().encode())]
            await transaction.commit({owner: [store]}, borrowed={owner: borrowed})
        return reply

    async def _fetch(self, key: bytes) -> dict[bytes, bytes]:
        """Send a remote source home, or what it has in common with a much smaller one."""
        shard, bound = self._shard_of(key), self._bound
        if self._sizes[key] < max(LARGE_BYTES, 2 * self._sizes[bound]):
            return await self._copy(key, self._home)
        scratch = self._largest  # any name that the shard does not own
        lent = {scratch: b""}
        if self._shard_of(bound) != shard:
            lent |= await self._copy(bound, shard)
        reduce = [b"SINTERSTORE", scratch, bound, key]
        flags = QUIET | self._transaction.flags
        if self._name.startswith("Z"):
            # A step of its own: in an intersection, infinity times 0 would erase the key's score.
            zero = [b"ZUNIONSTORE", scratch, b"1", bound, b"WEIGHTS", b"0"]
            members, _ = await self._compute(shard, lent, scratch, zero, flags)
            lent = await self._transaction.bring({scratch: members}, shard, (shard, scratch))
            reduce = [b"ZINTERSTORE", scratch, b"2", scratch, key]
        result, answer = await self._compute(shard, lent, scratch, reduce, flags)
        if is_error(self._reply_of(answer)):  # the command itself decides which error comes first
            return await self._copy(key, self._home)
        return await self._transaction.bring({key: result}, self._home, (shard, scratch))

    async def _copy(self, key: bytes, to: int) -> dict[bytes, bytes]:
        transaction = self._transaction
        run = QUIET | NO_TOUCH | transaction.flags & MULTI, [[b"SHARDIS.LEND", key]]
        (answer,) = await transaction.hop(self._shard_of(key), run)
        return await transaction.bring({key: answer}, to)

    async def _compute(
        self, shard: int, lent: dict[bytes, bytes], into: bytes, args: list[bytes], flags: int
    ) -> Sequence[bytes]:
        run = flags, [[b"SHARDIS.INTO", into, *args]]
        return items((await self._transaction.hop(shard, *loan(lent), run))[-1])

    def _reply_of(self, answer: bytes) -> bytes:
        reply, usage, _ = items(answer)
        self._transaction.usage = [bulk(item) for item in items(usage)]
        return bulk(reply)


def items(array: bytes) -> list[bytes]:
    """Raises CommandError if the shard has died instead of answering."""
    if not array.startswith(b"*"):
        raise CommandError(LOADING)
    return elements(array) or []
