"""The scope of one cross-shard command: its session, and access to the shards on its behalf."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Any, Final

from protocol.commands import Command, Keys
from protocol.key_specs import key_positions
from protocol.slots import SLOTS, key_slot
from protocol.table import NativeTable
from router.worker.transactions.context import TransactionContext
from router.worker.transactions.merge import all_succeeded
from router.worker.transactions.shard_client import (
    Client,
)
from router.worker.transactions.tracking import TrackingSync
from router.worker.transactions.transactions import Transaction
from router.worker.transactions.waiting import BlockedClients, Wait
from sessions.core.session import Session
from sessions.host.barriers import Barriers, Rejected

ANY_USE: Final = Keys(1, flags="RW")  # of a key whose use nothing says


@dataclass(frozen=True, slots=True)
class Services:
    """What all scopes of a worker share."""

    host: Barriers
    native_table: NativeTable
    settings: dict[str, Any]
    databases: int
    context: TransactionContext
    blocked: BlockedClients
    tracking: TrackingSync
    barriers: set[asyncio.Task[None]]  # the host's tasks in flight on shards
    # A callback because the recursion is mutual: EXEC runs scripts, and scripts run commands.
    run_script: Callable[[Shards, Command, list[bytes]], Awaitable[bytes]]
    flushed: set[int] = field(default_factory=set)  # clients whose command has run FLUSHALL
    chance: Random = field(default_factory=Random)  # for RANDOMKEY


class Shards:
    """The shards as one session's command sees them."""

    def __init__(self, services: Services, session: Session) -> None:
        self.services = services
        self.host = services.host
        self.context = services.context
        self.shard_client = services.context.shard_client
        self.dispatcher = services.context.dispatcher
        self.session = session
        self.database = session.database
        self.resp = session.resp
        self.count = len(self.shard_client.epochs)
        self.databases = services.databases
        self.wait: Wait | None = None  # of a command that blocks
        self.reads = True  # no more than that, so what it reads may be remembered for the client

    @property
    def client(self) -> Client:
        return self.session.id, self.session.tracks and self.reads

    def of(self, key: bytes) -> int:
        return self.dispatcher.shard_of(key_slot(key))

    def run(self, shard: int, *commands: Sequence[bytes]) -> asyncio.Future[bytes]:
        """The raw replies of commands on one shard, in one run; an error reply is a reply."""
        return self.shard_client.call(
            shard,
            commands,
            self.database,
            self.resp,
            no_touch=self.session.no_touch,
            client=self.client,
            user=self.session.permissions.number,
        )

    def transaction(self, keys: dict[bytes, bool]) -> Transaction:
        """A transaction over these keys, each locked alone (True) or shared."""
        return Transaction(
            self.context,
            keys,
            self.database,
            self.resp,
            no_touch=self.session.no_touch,
            user=self.session.permissions.number,
            wait=self.wait,
            client=self.client,
        )

    def keys(self, command: Command, args: list[bytes]) -> list[int] | None:
        """The positions of a command's keys, as the hot path finds them."""
        return self.services.native_table.keys(command.id, args)

    def uses(self, command: Command, args: list[bytes]) -> list[tuple[int, Keys]]:
        """The same with their specs: those say what a key is used for, not which are keys."""
        specs = dict(key_positions(command, args) or ())
        return [(at, specs.get(at, ANY_USE)) for at in self.keys(command, args) or ()]

    def require(self, shards: Iterable[int]) -> None:
        """Refuse a command whole before a part of it runs. Raises CommandError."""
        self.shard_client.require(shards)

    def check_acl(self, args: list[bytes]) -> None:
        """Raise Rejected if the user has lost the right to a command while it was blocked."""
        session, user = self.session, self.session.permissions
        if user.limited:
            denial = session.accounts.refuse_waiting(user.number, args, session.id, session)
            if denial is not None:
                raise Rejected(denial)

    async def execute(
        self,
        parts: Mapping[int, Sequence[Sequence[bytes]]],
        *,
        writes: bool,
        keys: Collection[bytes] = (),
    ) -> dict[int, list[bytes]]:
        """Run commands as one transaction over the keys, or whole shards, that they name.

        The replies of each shard. Raises CommandError, ShardLost.
        """
        transaction = self.transaction({})
        try:
            return await transaction.execute(parts, writes=writes, keys=keys)
        finally:
            transaction.release()

    async def on_all(self, *commands: Sequence[bytes], writes: bool = False) -> list[list[bytes]]:
        """Run commands on each shard as one transaction; the replies by shard, then command."""
        answers = await self.execute(dict.fromkeys(range(self.count), commands), writes=writes)
        return [answers[shard] for shard in range(self.count)]

    async def everywhere(self, args: Sequence[Sequence[bytes]]) -> bytes:
        """Run a command on each shard; the first error, or the first reply. Raises CommandError."""
        self.require(range(self.count))
        return all_succeeded(
            await asyncio.gather(*(self.run(shard, one) for shard, one in enumerate(args)))
        )

    def slots_of(self, shard: int) -> bytes:
        """A byte for each slot, 1 if it is this shard's; b"": all are."""
        if self.count == 1:
            return b""
        return bytes(self.dispatcher.shard_of(slot) == shard for slot in range(SLOTS))

    @property
    def settings(self) -> dict[str, Any]:
        return self.services.settings

    async def ask_router(self, args: list[bytes]) -> bytes:
        # The router may wait for all that works on shards: not for who has asked it.
        task = asyncio.current_task()
        assert task is not None
        self.services.barriers.discard(task)
        return await self.host.ask_router(self.session, args)
