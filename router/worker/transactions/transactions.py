"""A cross-shard transaction that a task drives step by step (docs/internals/transactions.md).

    with Transaction(context, {shard: {key: exclusive}}) as transaction:
        replies = await transaction.look([(shard, command), ...])
        replies = await transaction.write([(shard, command), ...])

The first request takes the locks. `write` commits, so a transaction has at most one. To write more
than once, call `begin_undo` first and `commit` last; leaving the block before that rolls back.

Every shard has its commands before any shard commits. So a transaction that has committed anywhere
can be completed everywhere, even if this worker dies (router/control/supervisor/fence).
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import permutations
from typing import Final, Protocol, Self

from protocol.errors import LOADING
from protocol.replies import replies as cut_up
from protocol.requests import encode
from protocol.run_flags import COMMIT, KEYS, LOCKS, MULTI, NO_TOUCH, PREPARE, QUIET, RELEASE, UNDO
from router.worker.transactions.context import TransactionContext
from router.worker.transactions.merge import bulk, integer, is_error, items
from router.worker.transactions.shard_client import (
    WORKER,
    Caller,
    Command,
    Commands,
    Line,
    ShardAbsent,
    ShardLost,
)
from sessions.core.session import Session
from sessions.host.barriers import Unanswerable

Step = tuple[int, Command]
"""A command and its shard."""
Replies = dict[int, list[bytes]]
"""By shard."""

KEYS_ONLY, SHARED, EXCLUSIVE = b"keys", b"reads", b"alone"
"""How each participant is locked as a whole: not at all, against writes, or against everything."""
REFUSED: Final = b"-REFUSED\r\n"
"""By a shard that has not granted the locks, or does not know the transaction."""
ABSENT: Final = b"$0\r\n\r\n"
"""SHARDIS.LEND's reply for a missing key."""
SILENT: Final = b"SHARDIS.SILENT"
FAILURES: Final = REFUSED, b"-%b\r\n" % LOADING
UNREPEATABLE: Final = frozenset({b"SPOP", b"EVAL", b"EVALSHA", b"FCALL"})
"""Commands that change something else when they run again."""
KEY_BYTES_MAX: Final = 16 << 10
"""In a lock request, which holds up the main link. With more, whole shards are locked."""
REDO_BYTES_MAX: Final = 64 << 20
"""Of the commands that are kept for a shard, in case it crashes during the commit."""


class ClientGone(Unanswerable):
    """Its client has gone while a command waited for keys: nothing may be taken for it."""


class Waiter(Protocol):
    """A blocked command, as seen by the transactions that retry it."""

    id: int  # shared by all of its attempts
    session: Session
    moves: bool
    shards: list[int]  # in whose wait queues it is

    def pause(self, transaction: Transaction, granted: Iterable[int]) -> None:
        """Suspend wake-ups, which take locks, while the transaction waits for locks."""

    def before_release(self, transaction: Transaction) -> None:
        """Resume wake-ups when the transaction releases its locks."""


class Transaction:
    """Requests raise ShardAbsent if a shard is unavailable and nothing has happened.

    They raise ShardLost during the commit, and in a block (`begin_block`), whose commands may have
    had effects outside the shards.
    """

    def __init__(
        self,
        context: TransactionContext,
        locks: Mapping[int, Mapping[bytes, bool]],
        mode: bytes = KEYS_ONLY,
        caller: Caller = WORKER,
        wait: Waiter | None = None,
    ) -> None:
        self.context = context
        self.locks = locks
        self.mode = mode
        self.caller = caller
        self.wait = wait
        self.flags = caller.flags
        self.is_granted = False
        self.lines: dict[int, Line] = {}
        self._id = context.coordinator.next_id() if wait is None else wait.id
        self._number = self._time_ms = 0
        self._borrowers: set[int] = set()
        self._writers: set[int] = set()  # in undo mode
        self._redo: dict[int, list[Command]] = {}
        self._redo_bytes: Counter[int] = Counter()
        self._is_in_doubt = False  # a shard has crashed, and its commands cannot be repeated

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.release()

    @property
    def is_block(self) -> bool:
        return bool(self.flags & MULTI)

    def begin_block(self) -> None:
        """Run all further commands at one timestamp, as those of an EXEC or a script."""
        self.flags |= MULTI

    def begin_undo(self) -> None:
        self.flags |= UNDO

    # Requests

    async def look(self, steps: Sequence[Step] = ()) -> list[bytes]:
        """Read without side effects: no stats, no LRU update, no expiry."""
        flags = QUIET | NO_TOUCH | self.flags & MULTI
        return in_order(steps, await self._request(by_shard(steps), flags))

    async def run(self, steps: Sequence[Step], flags: int = 0) -> list[bytes]:
        """Run reads, or in undo mode any commands."""
        return in_order(steps, await self._request(by_shard(steps), self.flags | flags))

    def tell(self, steps: Sequence[Step]) -> None:
        """Send commands that are not part of the commit, and ignore their replies."""
        for shard, commands in by_shard(steps).items():
            self._send(shard, self.flags & ~UNDO, commands)

    async def borrow(self, key: bytes, to: int, lent: bytes, source: int, name: bytes) -> None:
        """Give a shard a value that `source` has under `name`. lent: its reply to SHARDIS.LEND.

        A large value goes piece by piece, so that other clients are served in between.
        """
        self._borrowers.add(to)
        if not lent.startswith(b":"):
            self._give(to, key, bulk(lent))
            return
        while piece := bulk(*await self.look([(source, [b"SHARDIS.PIECE", name])])):
            await asyncio.wait([self._give(to, key, piece)])  # a failure shows in the next request

    def _give(self, shard: int, key: bytes, piece: bytes) -> asyncio.Future[bytes]:
        command = [b"SHARDIS.BORROW", key, piece]
        if self.flags & UNDO:
            self._keep_for_redo(shard, [command])
        return self._send(shard, NO_TOUCH, [command])

    def _send(self, shard: int, flags: int, commands: Commands) -> asyncio.Future[bytes]:
        if shard not in self.lines:
            self.lines[shard] = Line(self.context.shard_client, shard)
        if flags & (UNDO | PREPARE) and not flags & COMMIT:
            self._writers.add(shard)
            self._keep_for_redo(shard, commands)
        label = self._id, self._number, self._time_ms
        return self.lines[shard].send(self.caller, label, flags, commands)

    def _send_all(
        self, parts: Mapping[int, Commands], flags: int
    ) -> dict[int, asyncio.Future[bytes]]:
        return {shard: self._send(shard, flags, commands) for shard, commands in parts.items()}

    async def _request(self, parts: Mapping[int, Commands], flags: int) -> Replies:
        in_block = self.is_granted and self.is_block and not flags & PREPARE
        try:
            if not self.is_granted:
                return await self._acquire(parts, flags)
            return checked(await replies_to(self._send_all(parts, flags)))
        except ShardLost:
            if in_block:
                raise
            raise ShardAbsent(LOADING) from None

    # Locks

    async def _acquire(self, parts: Mapping[int, Commands], flags: int) -> Replies:
        """Request all locks, with these commands right behind them.

        Shards see all requests in one order, so waiting cannot deadlock. The exception is a woken
        command, for which a shard has taken locks already. It waits only after releasing them.
        """
        wait = self.wait
        waits = wait is None or not wait.shards
        with self._asking(self.locks):
            while True:
                asked = self._send_all(self._lock_requests(waits), LOCKS | QUIET | NO_TOUCH)
                sent = self._send_all(parts, flags)
                grants = await replies_to(asked)
                granted = [shard for shard, grant in grants.items() if grant[0] != REFUSED]
                if wait is None or waits or (granted == [*grants] and not is_overtaken(grants)):
                    break
                wait.pause(self, granted)
                self._unlock(granted)
                waits = True
        self._take_clocks(grants)
        self.is_granted = True
        return checked(await replies_to(sent))

    def _lock_requests(self, waits: bool) -> dict[int, Commands]:
        locks, mode = self.locks, self.mode
        if sum(len(key) for keys in locks.values() for key in keys) > KEY_BYTES_MAX:
            writes = any(any(keys.values()) for keys in locks.values())
            locks = {shard: {} for shard in locks}
            mode = EXCLUSIVE if writes or mode == EXCLUSIVE else SHARED
        requests: dict[int, Commands] = {}
        for shard, keys in sorted(locks.items()):
            lock = [b"SHARDIS.LOCK", b"wait" if waits else b"try", mode]
            for key, is_exclusive in keys.items():
                lock += key, b"w" if is_exclusive else b"r"
            moves = self.wait is not None and self.wait.moves
            requests[shard] = [lock, self.order_query(self.locks[shard])] if moves else [lock]
        return requests

    async def lock_more(self, steps: Sequence[Step], flags: int) -> list[bytes] | None:
        """Lock what these commands need, and run them; None if that would have to wait."""
        parts = by_shard(steps)
        with self._asking(parts):
            grants = await replies_to(self._send_all(parts, LOCKS | KEYS | flags))
        if any(grant[0] == REFUSED for grant in grants.values()):
            return None
        self._take_clocks(grants)
        return in_order(steps, {shard: grant[1:] for shard, grant in grants.items()})

    def order_query(self, keys: Iterable[bytes] = ()) -> Command:
        return [b"SHARDIS.ORDER", b"%d" % len(self.context.shard_client.epochs), *keys]

    def _take_clocks(self, grants: Replies) -> None:
        for clock, *_ in grants.values():
            if is_error(clock):
                raise ShardAbsent(LOADING)
            self._time_ms = max(self._time_ms, integer(clock))

    @contextmanager
    def _asking(self, shards: Iterable[int]) -> Iterator[None]:
        """Fail if a shard is or becomes unavailable: others may be waiting for our locks."""
        self.context.shard_client.require(shards)
        self.context.asking.add(self)
        try:
            yield
        finally:
            self.context.asking.discard(self)

    def give_up(self) -> None:
        absence = self.context.dispatcher.absence_of(self.lines)
        if absence is not None:
            for line in self.lines.values():
                line.fail(ShardAbsent(absence))

    def _unlock(self, shards: Iterable[int]) -> None:
        self._send_all(dict.fromkeys(shards, ((b"SHARDIS.RELEASE",),)), RELEASE | NO_TOUCH)

    def release(self) -> None:
        """Release the locks without waiting; whatever is sent later finds them gone."""
        if self.wait is not None:
            self.wait.before_release(self)
        if not self._is_in_doubt:  # else all shards are about to reload their AOFs
            self._unlock(self.lines)
        for line in self.lines.values():
            line.close()
        self.lines, self.is_granted = {}, False

    # The commit

    async def write(self, steps: Sequence[Step]) -> list[bytes]:
        """Run commands atomically. In undo mode they take effect at `commit`.

        Where their keyspace events have to stay in order, the lowest shard publishes them all.
        """
        is_ordered = self.flags & UNDO or len({shard for shard, _ in steps}) > 1
        if not (is_ordered and self.context.coordinator.orders_events):
            return await self._write(steps)
        silent = [(shard, [SILENT, *command]) for shard, command in steps]
        answers = [[bulk(item) for item in items(one)] for one in await self._write(silent)]
        if events := [word for answer in answers for word in answer[1:]]:
            announce = {min(self.locks): [[b"SHARDIS.ANNOUNCE", *events]]}
            checked(await replies_to(self._send_all(announce, self.flags)))
        return [answer[0] for answer in answers]

    async def _write(self, steps: Sequence[Step]) -> list[bytes]:
        """A shard that has borrowed a value could not redo its part, so its commit decides."""
        rest = by_shard(steps)
        first = next(iter(rest), -1)
        lead = {first: rest.pop(first)} if len(rest) == 1 or first in self._borrowers else {}
        if self.flags & UNDO:
            replies = await self._request(lead, self.flags)
            return in_order(steps, replies | await self._request(rest, self.flags))
        await self._request(rest, PREPARE | self.flags)
        with self._committing(len(lead) + len(rest)):
            replies = await self._commit(lead, self.flags)
            held = {shard: [[b"SHARDIS.COMMIT"]] * len(part) for shard, part in rest.items()}
            return in_order(steps, replies | await self._commit(held, self.flags))

    async def commit(self) -> None:
        """Make what has run in undo mode permanent."""
        if self.flags & UNDO:
            with self._committing(len(self._writers)):
                keep = dict.fromkeys(sorted(self._writers), ((b"SHARDIS.COMMIT",),))
                await self._commit(keep, UNDO | NO_TOUCH)

    @contextmanager
    def _committing(self, participants: int) -> Iterator[None]:
        if self.wait is not None and self.wait.session.closed:
            raise ClientGone
        epochs, is_up = self.context.shard_client.epochs, self.context.dispatcher.is_up
        if any(line.epoch != epochs[at] or not is_up(at) for at, line in self.lines.items()):
            raise ShardAbsent(LOADING)
        self._number = self.context.coordinator.next_number(participants)
        with self.context.committing():
            yield

    async def _commit(self, parts: Mapping[int, Commands], flags: int) -> Replies:
        replies: Replies = {}
        for shard, sent in self._send_all(parts, COMMIT | flags).items():
            try:
                replies |= checked({shard: cut_up(await sent)})
            except ShardLost:
                self._note_outcome(shard)
        if len(replies) < len(parts):
            raise ShardLost
        return replies

    def forgo_redo(self, shard: int) -> None:
        """Keep no commands for this shard. Its crash during the commit leaves that in doubt."""
        self._redo_bytes[shard] = REDO_BYTES_MAX + 1

    def _keep_for_redo(self, shard: int, commands: Commands) -> None:
        self._redo_bytes[shard] += sum(len(word) for command in commands for word in command)
        redo = self._redo.setdefault(shard, [])
        if self._redo_bytes[shard] <= REDO_BYTES_MAX:
            redo += [b"SELECT", b"%d" % self.caller.database], *commands

    def _note_outcome(self, shard: int) -> None:
        """Tell the successor of a shard that crashed during the commit what to do."""
        debts, redo = self.context.coordinator.debts, self._redo.get(shard)
        if debts is None or not self.context.coordinator.logged:
            return
        if redo is None:  # it went ahead, so no other shard has committed
            debts.disown(shard, self._number)
        elif self._redo_bytes[shard] > REDO_BYTES_MAX or any(
            command[command[0] == SILENT].upper() in UNREPEATABLE for command in redo
        ):
            self._is_in_doubt = True
            debts.doubt(shard, self._number)
        else:
            debts.owe(shard, self._number, self._time_ms, 0, b"".join(map(encode, redo)))


def by_shard(steps: Iterable[Step]) -> dict[int, list[Command]]:
    parts: dict[int, list[Command]] = {}
    for shard, command in steps:
        parts.setdefault(shard, []).append(command)
    return parts


def in_order(steps: Iterable[Step], replies: Replies) -> list[bytes]:
    remaining = {shard: iter(some) for shard, some in replies.items()}
    return [next(remaining[shard]) for shard, _ in steps]


async def replies_to(sent: Mapping[int, asyncio.Future[bytes]]) -> Replies:
    return {shard: cut_up(await future) for shard, future in sent.items()}


def checked(replies: Replies) -> Replies:
    """Raises ShardLost if a shard has died, or forgotten the transaction."""
    if any(some and some[-1] in FAILURES for some in replies.values()):
        raise ShardLost
    return replies


def order_of(reply: bytes) -> list[int]:
    """The two positions in a reply to SHARDIS.ORDER; zeros if it was refused."""
    return [0, 0] if is_error(reply) else [integer(item) for item in items(reply)]


def is_overtaken(grants: Replies) -> bool:
    """Whether the global order rules out the locks that a woken command was just granted.

    It comes before the requests that wait behind its reserved keys. It cannot also come after
    them, or after later ones, in another shard.
    """
    orders = [order_of(grant[1]) for grant in grants.values() if len(grant) > 1]
    return any(0 < waiting <= used for (waiting, _), (_, used) in permutations(orders, 2))
