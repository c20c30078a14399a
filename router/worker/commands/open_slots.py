"""Commands at the endpoint while slots are open: redis-cli moves their keys one by one.

A key of such a slot is at the source if that has it, and else at the target, where new ones are
made (router/control/topology/open_slots.py). So it is locked in both; then the source is asked, and
the command runs where its keys are, as it would inside of an EXEC (router/worker/commands/exec.py).
All commands go this way meanwhile, but for those with a single key of another slot.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from protocol.commands import Command, F, Place
from protocol.slots import key_slot
from router.worker.commands.exec import Inside
from router.worker.commands.key_moves import migrate_inside
from router.worker.commands.multi_shard import locked_alone, may_wait, run_over_shards
from router.worker.transactions.scope import Shards
from router.worker.transactions.transactions import Transaction
from router.worker.transactions.waiting import Wait, null

LOOK_SECONDS: Final = 0.02
"""How often a command looks again that waits for keys."""


def names_keys(command: Command) -> bool:
    """Whether a command runs where the keys are that it names: it is neither a script nor WATCH."""
    return command.place is Place.SHARD and F.NO_MANDATORY_KEYS not in command.flags


class Looks:
    """In place of a Wait, for a command that finds nothing: it will look again, not be woken."""

    def __init__(self, args: list[bytes]) -> None:
        self.args = args  # with what they stand for while it waits
        self.woken_by = None
        self.timeout_ms = -1  # it has found something

    def joins(self, keys: Iterable[bytes]) -> bool:
        """Whether others wait for the same keys in the queues, where it has no place."""
        return False

    async def register(
        self,
        transaction: Transaction,
        wanted: bytes,
        keys: Iterable[bytes],
        timeout_ms: int,
        *,
        group: bytes | None = None,
    ) -> None:
        self.timeout_ms = timeout_ms


async def run_where_keys_are(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """The raw reply of a command with keys. Raises CommandError, ShardLost."""
    if command.name == "MIGRATE":
        reply = await migrate_inside(shards.context, shards.host.targets, args)
        if reply is not None:
            return reply
    if F.BLOCKING not in command.flags or not may_wait(command, args):
        async with shards.context.semaphore:
            return await attempt(shards, command, args)
    looks = Looks(args)
    wait: Wait | None = None
    try:
        while True:
            async with shards.context.semaphore:
                shards.check_acl(args)
                reply = await attempt(shards, command, looks.args, looks)
            if looks.timeout_ms < 0:
                return reply
            if wait is None:
                wait = Wait(shards.services.blocked, shards.session, args, moves=False)
                keys = shards.keys(command, args) or ()
                wait.slots = frozenset(key_slot(args[at]) for at in keys)  # may change their shard
                wait.limit(looks.timeout_ms, null(shards.resp))
            shards.host.loop.call_later(LOOK_SECONDS, wait.claimed)
            answer = await wait.turn()
            if answer is not None:
                return answer
            looks.timeout_ms = -1
    finally:
        if wait is not None:
            wait.end()


async def attempt(
    shards: Shards, command: Command, args: list[bytes], looks: Looks | None = None
) -> bytes:
    """Lock a command's keys wherever they may be, and run it."""
    transaction = shards.transaction(locked_alone(args, shards.uses(command, args)))
    inside = Inside(shards, transaction)
    inside.wait = looks  # type: ignore[assignment]
    try:
        await transaction.lock()
        home = await inside.locate(command, args)
        reads = F.READONLY in command.flags
        if home is not None:
            if reads:
                return (await transaction.hop(home, (transaction.flags, [args])))[0]
            return (await transaction.commit({home: [args]}))[home][0]
        if not reads:
            transaction.begin_undoable()
        reply = await run_over_shards(inside, command, args)
        if not reads:
            await transaction.keep()
        return reply
    finally:
        transaction.release()
