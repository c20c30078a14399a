"""Provides the asyncio interface to a cross-shard transaction (transaction.pxd).

    with AsyncTransaction(context, {shard: {key: is_exclusive}}) as transaction:
        replies = await transaction.look([(shard, command), ...])   # read without side effects
        replies = await transaction.write([(shard, command), ...])  # write and commit

The first request takes the locks, and leaving the block releases them.

Because `write` commits, it can be called only once. To write several times, call `begin_undo` first
and `commit` last. Leaving the block before `commit` then rolls the writes back.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cached_property, partial
from itertools import chain
from typing import Final, Self

from protocol.commands import Command as Declaration
from protocol.commands import F
from protocol.errors import LOADING, CommandError
from protocol.knobs import knob
from protocol.replies import replies as cut_up
from protocol.run_flags import LOCKS, MULTI, NO_TOUCH, QUIET, RELEASE, REPLY_OFF, UNDO
from protocol.strategies import Nondeterministic
from protocol.timestamps import expiry_time, latest, wall_time
from router.worker.transactions import transaction as native
from router.worker.transactions.context import TransactionContext
from router.worker.transactions.merge import bulk, integer, is_error, items
from router.worker.transactions.shard_client import (
    WORKER,
    Caller,
    Command,
    Commands,
    ShardAbsent,
    ShardLost,
)
from sessions.host.barriers import Unanswerable

Step = tuple[int, Command]
"""A command and its shard."""
Replies = dict[int, list[bytes]]
"""Replies by shard."""

KEYS_ONLY, SHARED, EXCLUSIVE = b"keys", b"reads", b"alone"
"""Shard-wide lock modes: none, against writes, or against everything."""
REFUSED: Final = b"-REFUSED\r\n"
"""The reply of a shard that has not granted the locks, or does not know the transaction."""
ABSENT: Final = b"$0\r\n\r\n"
"""SHARDIS.LEND's reply for a missing key."""
SILENT: Final = b"SHARDIS.SILENT"
FAILURES: Final = REFUSED, b"-%b\r\n" % LOADING
KEY_BYTES_MAX: Final = knob("lock-key-bytes", 16 << 10, lowest=16)
"""The limit on the key names in a transaction's lock requests. Above it, whole shards are locked.

A larger request would delay other traffic on the main link.
"""
STAGED_BYTES_MIN: Final = 256 << 10
"""A copied value of at least this size may be written to the AOF in pieces, before the commit."""
PIECES_AT_ONCE: Final = 2
LRU_TICK_MS: Final = 1000


class ClientGone(Unanswerable):
    """The client disconnected while blocked, so nothing may be consumed on its behalf."""


class AsyncTransaction:
    """A cross-shard transaction, with async methods that lock keys, read, write and commit.

    If a shard is unavailable, they raise one of two exceptions:

    - ShardAbsent: nothing has taken effect.
    - ShardLost: something may have. Either the commit had begun, or this is an EXEC or a script,
      whose earlier commands may have had effects that cannot be rolled back.
    """

    def __init__(
        self,
        context: TransactionContext,
        locks: dict[int, dict[bytes, bool]],
        mode: bytes = KEYS_ONLY,
        caller: Caller = WORKER,
        *,
        granted: native.Transaction | None = None,
    ) -> None:
        """Begin a transaction that will take `locks`, given as {shard: {key: is exclusive}}.

        A `mode` of SHARED or EXCLUSIVE also locks each of those shards as a whole. To continue a
        Cython transaction that already holds the locks, pass it as `granted`.
        """
        self.context = context
        self.locks = locks
        self.mode = mode
        self.caller = caller
        self.flags = caller.flags
        self.is_granted, self._is_block = granted is not None, False
        # If set, creates the exception that `borrow` raises when the server is above maxmemory.
        self.oom_error: Callable[[], Exception] | None = None
        self.locks_late = False  # set it before locking, if more keys may be added afterwards
        self.position = 0  # its position in the global order; set only if `locks_late`
        # A command to send to `publisher` with the lock request, and a callback for its reply.
        self.precheck: tuple[Command, Callable[[bytes], None]] | None = None
        self.on_granted: Callable[[], None] | None = None
        self.round_trips = 0
        self._has_large_copy = False
        self._borrowers: set[int] = set()
        self._granted_ms: dict[int, int] = {}  # when each shard granted its locks
        self._answered: asyncio.Future[None] | None = None
        self._native = granted or native.Transaction(context.pool)
        self._native.keeps_locks = True
        if granted is None:
            self._native.begin()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.release()

    @property
    def is_block(self) -> bool:
        return self._is_block

    @property
    def time_ms(self) -> int:
        """The time that all the transaction's commands see, which is when it got its last lock."""
        return self._native.time_ms

    @property
    def core(self) -> native.Transaction:
        return self._native

    @cached_property
    def publisher(self) -> int:
        """The shard that publishes the transaction's pub/sub messages and keyspace events.

        If the transaction has no shards yet, an available one is added to it.
        """
        if not self.locks:
            dispatcher = self.context.dispatcher
            shards = range(dispatcher.shard_count)
            self.locks[min(shards, key=lambda one: bool(dispatcher.absence_of([one])))] = {}
        return min(self.locks)

    def begin_block(self) -> None:
        """Mark the transaction as an EXEC or a script. Commands such as BLPOP then never block."""
        self.flags |= MULTI
        self._is_block = True

    @contextmanager
    def at_time(self, time_ms: int) -> Iterator[None]:
        """Run the commands inside the `with` block as if the time were `time_ms`.

        The locks must have been granted.
        """
        before, flag = self._native.time_ms, self.flags & MULTI
        self._native.time_ms = time_ms
        self.flags |= MULTI
        try:
            yield
        finally:
            self._native.time_ms, self.flags = before, self.flags & ~MULTI | flag

    def begin_undo(self) -> None:
        self.flags |= UNDO

    # Requests

    async def look(self, steps: Sequence[Step] = ()) -> list[bytes]:
        """Run (shard, read command) steps, and return their raw replies in order.

        The commands run without their usual side effects: they update no stats or LRU data, and
        delete no expired keys.
        """
        flags = QUIET | NO_TOUCH | self.flags & MULTI
        return in_order(steps, await self._request(by_shard(steps), flags))

    async def look_once(self, command: Command) -> list[bytes]:
        """Run a read on every shard of the transaction, and return the raw replies.

        Each shard takes the transaction's locks, runs the command and releases them, all in one
        round trip.
        """
        with self._asking(self.locks):
            parts = {shard: [*lock, command] for shard, lock in self._lock_requests().items()}
            self._send(parts, LOCKS | RELEASE | QUIET | NO_TOUCH)
            return [some[-1] for some in checked(await self._replies(parts)).values()]

    async def run(self, steps: Sequence[Step], flags: int = 0) -> list[bytes]:
        """Run (shard, command) steps without committing, and return their raw replies in order.

        Writes are allowed only after `begin_undo`. `flags` are extra run flags (protocol/run_flags)
        for these commands.
        """
        return in_order(steps, await self._request(by_shard(steps), self.flags | flags))

    def tell(self, steps: Sequence[Step]) -> None:
        """Send commands to shards without waiting for replies. A rollback does not undo them.

        This is for side effects, such as updating a key's LRU data or deleting an expired key.
        """
        self._send(by_shard(steps), self.flags & ~UNDO | REPLY_OFF)

    async def borrow(
        self, key: bytes, to: int, lent: bytes, source: int, name: bytes, *, stores: bool = False
    ) -> None:
        """Give shard `to` a temporary copy, called `key`, of the key `name` on shard `source`.

        The caller must first run SHARDIS.LEND on the source key, and pass the raw reply as `lent`.
        Set `stores` if the copy will be stored unchanged, as by RENAME, and not just read.
        """
        # `lent` is the serialized value, or only its size if it is large. A large value is sent in
        # pieces, so that other clients are served in between.
        is_large = lent.startswith(b":")
        size = integer(lent) if is_large else len(lent)
        await self.reserve(size, is_large=is_large)
        if not is_large:
            self.give(to, [b"SHARDIS.BORROW", key, bulk(lent)])
            return
        # A value that will be stored can be written to the AOF as its pieces arrive
        # (persistence/migration/staging).
        needs_space = stores and size >= STAGED_BYTES_MIN
        if needs_space:
            await self._reserve_disk_space(to, key, size)
        if needs_space and self.mode != EXCLUSIVE:  # an exclusive transaction may FLUSHDB
            self._send({to: [[b"SHARDIS.PRELOG", key]]}, NO_TOUCH | REPLY_OFF)
        while True:
            for piece in await self.look([(source, [b"SHARDIS.PIECE", name])] * PIECES_AT_ONCE):
                if piece == ABSENT:
                    # Reserve again: the size was an estimate, and other clients have written since.
                    if needs_space:
                        await self._reserve_disk_space(to, key, size)
                    return
                self.give(to, [b"SHARDIS.BORROW", key, bulk(piece)])

    async def _reserve_disk_space(self, shard: int, key: bytes, size: int) -> None:
        """Reserve AOF space on a shard for a value of `size` bytes, if the AOF is on.

        Raises CommandError if there is no room, so that the command fails before its commit.
        """
        if self.context.coordinator.logged:
            (reply,) = await self.look([(shard, [b"SHARDIS.RESERVE", key, b"%d" % size])])
            if reply.startswith(b"-"):
                raise CommandError(reply[1:-2])

    async def reserve(self, size: int, *, is_large: bool) -> None:
        """Wait until transit-memory-budget allows copying `size` more bytes between shards.

        Unless `is_large` is set, this can wait only when memory is nearly full. If the server is
        then above maxmemory and `self.oom_error` is set, raise `self.oom_error()`.
        """
        # `oom_error` is set only for a transaction that may grow the dataset.
        budget, grows = self.context.copy_budget, self.oom_error is not None
        if is_large and not self._has_large_copy:
            self._has_large_copy = True
            # A holder of a reservation never waits, so drop the one made for small copies.
            budget.release(self)
        if is_large or (grows and budget.is_near_oom):
            await budget.reserve(self, size, grows=grows)
        if self.oom_error is not None and self.context.dispatcher.is_full:
            raise self.oom_error()  # other writes have committed since it was admitted

    def give(self, shard: int, command: Command) -> None:
        """Send copies of other shards' keys to `shard`, without waiting for a reply.

        `command`, such as SHARDIS.BORROW, carries the copies. If that command fails, the
        transaction's next request reports the error.
        """
        self._borrowers.add(shard)
        self._send({shard: [command]}, NO_TOUCH | REPLY_OFF)
        if self.flags & UNDO and self.context.coordinator.logged:
            self._native.add_to_redo(shard, [command])
        elif self.flags & UNDO:
            self.forgo_redo(shard)

    def _send(self, parts: Mapping[int, Commands], flags: int) -> None:
        self._native.act_for(self.caller)
        for shard, commands in parts.items():
            self._native.send_commands(shard, flags, commands)
        if flags & UNDO:
            self._check_repeatable(parts)
        self.context.host.schedule_flush()

    async def _all_answered(self) -> None:
        if not self._native.is_answered():
            self.round_trips += 1
            self._answered = self.context.host.loop.create_future()
            self._native.on_answered = self._wake
            self.context.host.schedule_flush()
            await self._answered

    def _wake(self) -> None:
        if self._answered is not None and not self._answered.done():
            self._answered.set_result(None)

    async def _replies(self, shards: Iterable[int]) -> Replies:
        """Wait for these shards' replies and return them. Raises ShardLost if one has died."""
        await self._all_answered()
        return {shard: cut_up(self._native.replies_of(shard)) for shard in shards}

    async def _request(self, parts: Mapping[int, Commands], flags: int) -> Replies:
        if not self.is_granted and len(self.locks) > 1:
            return await self._first_request(parts, flags)
        in_block = self.is_granted and self.is_block
        return await self._round_trip(parts, partial(self._send, parts, flags), in_block=in_block)

    async def _first_request(self, parts: Mapping[int, Commands], flags: int) -> Replies:
        """Take the locks, run the transaction's first commands, and return their replies.

        `parts` maps each shard to its commands.
        """
        # All commands must see the same time, which is known only once every shard has granted its
        # locks. Reads without side effects (QUIET) go with the lock requests anyway, to save a
        # round trip. They are sent again to any shard that ran them at an earlier time.
        early = parts if flags & QUIET else {}
        replies = await self._round_trip(early, partial(self._send, early, flags))
        late = {
            shard: commands
            for shard, commands in parts.items()
            if not early or self._granted_ms[shard] != self.time_ms
        }
        if late:
            with self._asking(late):
                replies |= await self._round_trip(late, partial(self._send, late, flags))
        return replies

    async def _round_trip(
        self, shards: Iterable[int], send: Callable[[], object], *, in_block: bool = False
    ) -> Replies:
        try:
            if not self.is_granted:
                return checked(await self._acquire(send))
            send()
            return checked(await self._replies(shards))
        except ShardLost:
            if in_block:
                raise
            raise ShardAbsent(LOADING) from None

    # Locks

    async def lock(self, send: Callable[[], object]) -> Replies:
        """Take the locks, run some commands in the same round trip, and return their replies.

        The callback `send` must queue those commands. Each shard runs them as soon as it grants its
        own locks, so they may see an earlier time than `time_ms`. Check that with
        `granted_on_time`.
        """
        return await self._round_trip((), send)

    @property
    def waited_ms(self) -> int:
        """The milliseconds from when the first shard granted its locks until the last one did."""
        # The clock that expires keys can lag behind the wall clock. That lag counts as waiting.
        first_ms = min(map(expiry_time, self._granted_ms.values()), default=self.time_ms)
        return wall_time(self.time_ms) - first_ms

    def granted_on_time(self, shard: int, *, is_timeless: bool) -> bool:
        """Whether the commands that `lock` ran on `shard` saw the transaction's time, `time_ms`.

        If not, that shard granted its locks earlier than another, and the commands must be run
        again. Pass `is_timeless` if they do not depend on the exact time: the same tick of the LRU
        clock is then close enough.
        """
        tick_ms = LRU_TICK_MS if is_timeless else 1
        return self._granted_ms[shard] // tick_ms == self._native.time_ms // tick_ms

    async def _acquire(self, send: Callable[[], object]) -> Replies:
        """Take all locks, and return the replies to the commands that `send` pipelines after them.

        All shards see lock requests in the same order, so waiting cannot deadlock.
        """
        extras: list[Command] = [[b"SHARDIS.ANCHOR"]] if self.locks_late else []
        if self.precheck:
            extras.append(self.precheck[0])
        first = self.publisher if extras else -1
        with self._asking(self.locks):
            requests = self._lock_requests()
            if extras:
                requests[first] = [*requests[first], *extras]
            self._send(requests, LOCKS | QUIET | NO_TOUCH)
            send()
            replies = await self._replies(self._native.participants)
        self._take_clocks(replies)
        self.is_granted = True
        if self.locks_late:
            self.position = integer(replies[first].pop(0))
        if self.precheck:
            self.precheck[1](replies[first].pop(0))
        if on_granted := self.on_granted:
            self.on_granted = None
            on_granted()
        return replies

    def _lock_requests(self) -> dict[int, Commands]:
        locks, mode = self.locks, self.mode
        if sum(map(len, chain(*locks.values()))) > KEY_BYTES_MAX:
            writes = any(any(keys.values()) for keys in locks.values())
            locks = {shard: {} for shard in locks}
            mode = EXCLUSIVE if writes or mode == EXCLUSIVE else SHARED
        requests: dict[int, Commands] = {}
        for shard, keys in sorted(locks.items()):
            lock = [b"SHARDIS.LOCK", b"wait", mode]
            for key, is_exclusive in keys.items():
                lock += key, b"w" if is_exclusive else b"r"
            requests[shard] = [lock]
        return requests

    def _take_clocks(self, replies: Replies) -> None:
        for shard in self.locks:
            clock = replies[shard].pop(0)
            if is_error(clock):
                raise ShardAbsent(LOADING)
            self._granted_ms[shard] = time_ms = integer(clock)
            self._native.time_ms = latest(self._native.time_ms, time_ms)

    @contextmanager
    def _asking(self, shards: Iterable[int]) -> Iterator[None]:
        """Make the `with` block fail if one of `shards` is or becomes unavailable.

        Otherwise this transaction would wait for that shard while holding its locks, and so stall
        other requests.
        """
        self.context.shard_client.require(shards)
        self.context.asking.add(self)
        try:
            yield
        finally:
            self.context.asking.discard(self)

    def give_up(self) -> None:
        absence = self.context.dispatcher.absence_of(self._native.participants)
        if absence is not None and self._answered is not None and not self._answered.done():
            self._answered.set_exception(ShardAbsent(absence))

    def release(self) -> None:
        """Release the locks without waiting. Commands sent afterwards run after the release."""
        self.context.copy_budget.release(self)
        if self._native.participants:
            self._native.release()
            self.context.host.schedule_flush()
        self.is_granted = False

    # The commit

    async def write(self, steps: Sequence[Step]) -> list[bytes]:
        """Run (shard, command) steps atomically, commit, and return their raw replies in order.

        After `begin_undo`, this does not commit, and the writes can be rolled back until `commit`.
        """
        is_ordered = self.flags & UNDO or len({shard for shard, _ in steps}) > 1
        if not (is_ordered and self.context.coordinator.orders_events):
            return await self._write(steps)
        # Keyspace events from different shards could reach subscribers out of order. So collect
        # them, and have one shard publish them all.
        silent = [(shard, [SILENT, *command]) for shard, command in steps]
        answers = [[bulk(item) for item in items(one)] for one in await self._write(silent)]
        if events := [word for answer in answers for word in answer[1:]]:
            announce = {self.publisher: [[b"SHARDIS.ANNOUNCE", *events]]}
            self._send(announce, self.flags)
            checked(await self._replies(announce))
        return [answer[0] for answer in answers]

    async def _write(self, steps: Sequence[Step]) -> list[bytes]:
        """Run `steps` as `write` does, but let each shard publish its own keyspace events."""
        parts = by_shard(steps)
        first = next(iter(parts), -1)
        # The leader is a shard that commits before all others, or -1 for none. The first shard
        # leads if it is the only one, or if it writes values copied from other shards, because such
        # writes cannot be redone after a crash.
        leader = first if len(parts) == 1 or first in self._borrowers else -1
        if self.flags & UNDO:
            lead = {} if leader < 0 else {leader: parts.pop(leader)}
            replies = await self._request(lead, self.flags)
            return in_order(steps, replies | await self._request(parts, self.flags))
        self._native.act_for(self.caller)
        self._native.stage_commands(parts, self.flags, leader)
        if not (self.is_granted and self._native.can_commit()):
            await self._round_trip(parts, self._native.prepare)
        self._check_repeatable(parts)
        return in_order(steps, await self._commit(has_leader=leader >= 0))

    async def commit(self) -> None:
        """Commit the writes made since `begin_undo`. Do nothing if `begin_undo` was not called."""
        if self.flags & UNDO:
            self._native.stage_undo()
            await self._commit(has_leader=False)

    async def _commit(self, *, has_leader: bool) -> Replies:
        if self.caller.is_abandoned():
            raise ClientGone
        replies: dict[int, bytes] = {}
        with self.context.committing():
            if has_leader:
                self._native.commit_leader()
                await self._all_answered()
                replies = self._native.outcome()
            self._native.commit()
            await self._all_answered()
            replies |= self._native.outcome()
        return {shard: cut_up(raw) for shard, raw in replies.items()}

    def forgo_redo(self, shard: int) -> None:
        """Stop keeping the commands that would replay this shard's writes after a crash.

        If the shard then crashes during the commit, it is unknown whether its writes were applied.
        """
        self._native.forgo_redo(shard)

    def _check_repeatable(self, parts: Mapping[int, Commands]) -> None:
        table = self.context.table
        for shard, commands in parts.items():
            for args in commands:
                id = table.lookup([args[args[0] == SILENT]])  # negative if it has subcommands
                if id >= 0 and not is_repeatable(table.table.by_id[id]):
                    self.forgo_redo(shard)


def is_repeatable(command: Declaration) -> bool:
    """Whether replaying the command after a crash would reproduce its change.

    This is false for scripts, and for nondeterministic commands such as SPOP.
    """
    is_script = F.NO_MANDATORY_KEYS in command.flags
    return not (is_script or isinstance(command.cross, Nondeterministic))


def by_shard(steps: Iterable[Step]) -> dict[int, list[Command]]:
    parts: dict[int, list[Command]] = {}
    for shard, command in steps:
        parts.setdefault(shard, []).append(command)
    return parts


def in_order(steps: Iterable[Step], replies: Replies) -> list[bytes]:
    remaining = {shard: iter(some) for shard, some in replies.items()}
    return [next(remaining[shard]) for shard, _ in steps]


def checked(replies: Replies) -> Replies:
    """Return `replies` unchanged, or raise ShardLost if a shard could not take part.

    That is the case if a shard has died, or replies that it does not know the transaction or has
    not granted its locks.
    """
    if any(some and some[-1] in FAILURES for some in replies.values()):
        raise ShardLost
    return replies
