"""Defines `Shards`, the interface that a cross-shard request uses to lock keys and run commands."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import cached_property, partial
from typing import TYPE_CHECKING, Final

from lua.runaways import Runaways
from protocol.commands import Command, F, Response, allows_rollback, is_reversible
from protocol.instants import LOCK_WAIT_MS_MAX, instant_us
from protocol.merges import merge
from protocol.run_flags import NO_TOUCH, PLAIN
from protocol.slots import SLOTS, key_slot
from protocol.table import NativeTable
from protocol.timestamps import wall_time
from router.common.paths import PathCounters
from router.worker.transactions.announcements import announce, needs_announcement
from router.worker.transactions.async_transaction import EXCLUSIVE, AsyncTransaction, Step
from router.worker.transactions.context import TransactionContext
from router.worker.transactions.long_merges import LongMerges
from router.worker.transactions.merge import integer
from router.worker.transactions.needs import LockConflict, Needs, NeedsMore
from router.worker.transactions.shard_client import Caller
from router.worker.transactions.tracking import TrackingSync
from sessions.acl.denials import Denial
from sessions.core.session import Session
from sessions.host.barriers import Barriers

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

RETRIES_MAX: Final = 4
"""How often a transaction may find that it needs more locks before it locks the whole server."""
CONFLICTS_MAX: Final = 16
"""The same limit for conflicts on locks requested mid-transaction.

It is higher, because a script may have a conflict on each of its keys.
"""


@dataclass(frozen=True, slots=True)
class Services:
    """The worker-wide objects that every cross-shard request (`Shards`) uses."""

    host: Barriers
    native_table: NativeTable
    settings: ConfigValues
    context: TransactionContext
    tracking: TrackingSync
    barriers: set[asyncio.Task[None]]  # the host's tasks in flight on shards
    long_merges: LongMerges
    paths: PathCounters
    flushed: set[int] = field(default_factory=set)  # clients whose command has run FLUSHALL


class Shards(Caller):
    """Gives one session's request access to the shards, to lock keys and run commands."""

    def __init__(self, services: Services, session: Session) -> None:
        self.services = services
        self.host = services.host
        self.settings = services.settings
        self.context = services.context
        self.shard_client = services.context.shard_client
        self.dispatcher = services.context.dispatcher
        self.session = session
        self.database = session.database
        self.resp = session.resp
        self.user = session.permissions.number
        self.client_id = session.id
        self.flags = NO_TOUCH if session.no_touch else PLAIN
        self.count = len(self.shard_client.epochs)
        self.databases = int(self.settings["databases"])
        # For a blocking command, the args to retry it with if it finds no data.
        self.retry_args: list[bytes] | None = None
        self.in_script = False
        self.runaways: Runaways | None = None  # once a script has been stopped
        self.may_guess = True  # whether the replies to a script's calls may be guessed
        self.sequence = 0  # the last SHARDIS.PART number; these order writes for replicas
        self.executed_ns = 0  # execution time in shards and scripts, or 0 if unknown
        self._has_renewed_time = self._was_granted = False
        self.begin(Needs())

    # Transactions

    def begin(self, needs: Needs) -> AsyncTransaction:
        """Start a transaction that will take the locks in `needs`. The caller must release it."""
        self.needs = needs
        self.denied: list[Denial] = []  # ACL denials, logged unless the attempt is retried
        self.on_abort: list[Callable[[], None]] = []  # undo effects outside the shards
        self.irreversible: Command | None = None  # the last one run that rules out a restart
        self.time_us = 0  # see `read_time`
        self._homes: dict[tuple[int, bytes], int] = {}  # (database, key) -> shard; see `locate`
        locks = needs.by_shard(self.shard_client)
        self.transaction = AsyncTransaction(self.context, locks, needs.mode, self)
        return self.transaction

    async def transact[T](self, needs: Needs, body: Callable[[], Awaitable[T]]) -> T:
        """Run `body` in a transaction with the locks in `needs`, and return its result.

        Whenever `body` raises NeedsMore, roll back and retry with more locks.
        """
        async with self.context.semaphore:
            retries = conflicts = 0
            # One more retry is allowed, because a script may also restart with guessing turned off.
            while retries <= RETRIES_MAX + 1:
                notice = await announce(needs, self.host) if needs_announcement(needs) else None
                try:
                    with self.begin(needs):
                        reply = await body()
                        if notice is not None:
                            self._publish_windows()
                        self.executed_ns += self.transaction.core.executed_ns()
                        self.on_abort.clear()
                        return reply
                except NeedsMore as more:
                    self.denied.clear()
                    needs.add_keys(more.keys or {})
                    if isinstance(more, LockConflict):
                        conflicts += 1
                    else:
                        retries += 1
                    if more.keys is None or retries == RETRIES_MAX or conflicts == CONFLICTS_MAX:
                        needs.add_server(exclusive=True)
                finally:
                    if notice is not None:
                        notice.retract()
                    for undo in self.on_abort:
                        undo()
                    for denial in self.denied:
                        self.session.accounts.denials.log(denial)
        raise AssertionError("a command needs more than the whole server")

    def _publish_windows(self) -> None:
        """Let TS.ADD skip transactions again on the series in `needs.announced`.

        The shards publish each series' *window*: the time range of its current compaction buckets.
        A sample in that range changes no other key, so it needs no transaction. Call this after the
        commit, while the keys are still locked.
        """
        needs = self.needs
        keys = needs.announced if needs.mode == EXCLUSIVE else needs.announced & needs.keys.keys()
        if self.transaction.is_granted:
            groups = self.grouped(keys).items()
            self.transaction.tell([(shard, [b"SHARDIS.WINDOWS", *some]) for shard, some in groups])

    def read_time(self) -> int:
        """Return the Unix time in microseconds that TIME reports throughout this transaction.

        Call this only once the transaction holds its locks.
        """
        if not self.time_us:
            time_us = instant_us(wall_time(self.transaction.time_ms))
            self.time_us = self.dispatcher.rounds.next_time(time_us)
        return self.time_us

    def check_grants(self) -> None:
        """Restart the transaction (raise NeedsMore) if its initial locks took too long to get.

        The restart gives it an up-to-date timestamp. Only a request's first attempt is checked.
        """
        is_first, self._was_granted = not self._was_granted, True
        if is_first and self.transaction.waited_ms > LOCK_WAIT_MS_MAX:
            raise NeedsMore({})

    def check_time(self, asked_at: float) -> None:
        """Restart the transaction (raise NeedsMore) if a lock requested midway took too long.

        The restart gives it an up-to-date timestamp, and happens at most once per request.
        `asked_at` is the event loop's time when the lock was requested.
        """
        waited_ms = (self.host.loop.time() - asked_at) * 1000
        if waited_ms > LOCK_WAIT_MS_MAX and not self._has_renewed_time:
            self._has_renewed_time = True
            raise NeedsMore({})

    def retry_on_oom(self) -> None:
        """Have this EXEC or script rolled back and retried if other clients fill up memory midway.

        As in Redis, it may fail with OOM only at its start, so the retry decides that. Memory is
        checked whenever keys are copied between shards.
        """
        if self.needs.mode != EXCLUSIVE:  # otherwise no other client can write
            self.transaction.oom_error = partial(NeedsMore, {})

    def note_command(self, command: Command) -> None:
        """Prepare an EXEC or script to run `command` next.

        If the command cannot be rolled back, as with MIGRATE, turn off the features that could
        force a retry later. A script must then have the whole server locked, or else this raises
        NeedsMore.
        """
        if not is_reversible(command):
            if self.in_script:
                # The script may use more keys later, and could not restart to lock them.
                self.needs.require(None)
            self.transaction.oom_error = None
            self.may_guess = False
            if not allows_rollback(command):
                self.irreversible = command
            while self.denied:  # the command may be ACL LOG
                self.session.accounts.denials.log(self.denied.pop(0))

    @property
    def obstacle(self) -> str:
        """Why a script of this transaction cannot be rolled back, or "" if it can."""
        command = self.irreversible
        return "" if command is None else f"{command.name.replace('|', ' ')} cannot be undone"

    def is_abandoned(self) -> bool:
        return self.retry_args is not None and self.session.closed

    def act_for(self, command: Command) -> None:
        """Set whether the keys that `command` reads are tracked for CLIENT TRACKING.

        They are tracked only if the session has tracking on and the command is read-only.
        """
        self.tracks = self.session.tracks and F.READONLY in command.flags

    # Keys

    def positions(self, command: Command, args: list[bytes]) -> list[int]:
        """Return the indexes of a command's keys in `args`, or [] if it has none."""
        return self.services.native_table.keys(command.id, args) or []

    def keys(self, command: Command, args: list[bytes]) -> list[bytes]:
        return [args[at] for at in self.positions(command, args)]

    def of(self, key: bytes) -> int:
        home = self._homes.get((self.database, key))
        return self.shard_client.shard_of(key) if home is None else home

    def grouped(self, keys: Iterable[bytes]) -> dict[int, list[bytes]]:
        """Group keys by shard."""
        keys = list(keys)
        homes = map(self.dispatcher.shard_of, map(key_slot, keys))
        groups: dict[int, list[bytes]] = {}
        for key, shard in zip(keys, map(self.of, keys) if self._homes else homes, strict=True):
            groups.setdefault(shard, []).append(key)
        return groups

    async def locate(self, keys: Iterable[bytes]) -> None:
        """Find each key's shard, so that `self.of(key)` is right even during a slot migration.

        The keys must be locked. A key of a migrating slot belongs to the source shard if it exists
        there, and otherwise to the target.
        """
        unknown = {
            key: target
            for key in (keys if self.dispatcher.open_slots else ())
            if (target := self.shard_client.taker_of(key)) is not None
            and (self.database, key) not in self._homes
        }
        if unknown:
            found = await self.look(*([b"SHARDIS.HOME", key] for key in unknown))
            for (key, target), is_there in zip(unknown.items(), found, strict=True):
                self._homes[self.database, key] = self.of(key) if integer(is_there) else target

    # Commands that go to the shard of their first key; see AsyncTransaction

    def _steps(self, commands: Iterable[list[bytes]]) -> list[Step]:
        table = self.services.native_table
        firsts = [(args, table.keys(table.lookup(args), args) or [1]) for args in commands]
        return [(self.of(args[positions[0]]), args) for args, positions in firsts]

    async def look(self, *commands: list[bytes]) -> list[bytes]:
        return await self.transaction.look(self._steps(commands))

    async def write(self, *commands: list[bytes]) -> list[bytes]:
        return await self.transaction.write(self._steps(commands))

    def touch(self, name: bytes, keys: Iterable[bytes]) -> None:
        """Send the read command `name`, such as TOUCH, for each key, and ignore the replies.

        Use it after `look`, which skips a read's side effects: counting hits and misses, updating
        LRU data and deleting expired keys.
        """
        self.transaction.tell([(self.of(key), [name, key]) for key in keys])

    def expire(self, keys: Iterable[bytes]) -> None:
        """Delete any of these keys that have expired."""
        groups = self.grouped(keys).items()
        self.transaction.tell([(shard, [b"SHARDIS.MEET", *some]) for shard, some in groups])

    # Commands for given shards

    async def execute(self, command: Command, steps: Sequence[Step]) -> list[bytes]:
        """Run `steps`, the (shard, arguments) requests that make up `command`.

        Return their raw replies. If `command` is a write, they are applied atomically, by
        `AsyncTransaction.write`.
        """
        transaction = self.transaction
        return await (transaction.write if F.WRITE in command.flags else transaction.run)(steps)

    @cached_property
    def _one_request(self) -> asyncio.Lock:
        """The lock that makes concurrent `run` calls in a transaction take turns."""
        return asyncio.Lock()

    async def run(self, shard: int, args: Sequence[bytes]) -> bytes:
        """Run one command on a shard, and return its raw reply.

        If `self.transaction` already holds its locks, the command runs inside that transaction.
        Otherwise it is sent as a standalone command.
        """
        if self.transaction.is_granted:
            async with self._one_request:
                return (await self.transaction.run([(shard, args)]))[0]
        return await self.shard_client.call(shard, args, self)

    async def everywhere(self, args: Sequence[Sequence[bytes]]) -> bytes:
        """Run `args[i]` on each shard i. Return the first error reply, or else the first reply.

        Raises CommandError if a shard is unavailable.
        """
        # Skip `require` under locks, or a busy script would get its own BUSY error.
        if self.transaction.is_granted:
            return merge(Response.ALL_SUCCEEDED, await self.transaction.run(list(enumerate(args))))
        self.shard_client.require(range(self.count))
        replies = await asyncio.gather(*(self.run(shard, one) for shard, one in enumerate(args)))
        return merge(Response.ALL_SUCCEEDED, replies)

    def slots_of(self, shard: int) -> bytes:
        """Return one byte per slot: 1 if `shard` owns the slot, and 0 if not.

        If there is only one shard, return b"", which stands for all slots.
        """
        if self.count == 1:
            return b""
        return bytes(self.dispatcher.shard_of(slot) == shard for slot in range(SLOTS))

    async def ask_router(self, args: list[bytes]) -> bytes:
        if self.transaction.is_block:
            return await self.host.ask_router(self.session, args, in_exec=True, resp=self.resp)
        # The router may wait for all commands in flight, so stop counting this one.
        task = asyncio.current_task()
        assert task is not None
        self.services.barriers.discard(task)
        return await self.host.ask_router(self.session, args)
