"""Runs an EXEC that fits no batch, as one transaction over all of its keys and watched keys.

If each command uses a single shard, the block is one write. Otherwise it runs in undo mode, stretch
by stretch. What CONFIG SET and the like have changed is not rolled back.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from itertools import groupby

from protocol.commands import Command, F, Place
from protocol.errors import OUT_OF_MEMORY, CommandError
from protocol.instants import time_reply
from router.worker.commands.multi_shard import home_of, run_nested
from router.worker.commands.replicated import write_in_order
from router.worker.dispatch.multi import ALSO
from router.worker.transactions.async_transaction import Step
from router.worker.transactions.merge import array, integer, null
from router.worker.transactions.needs import Needs, is_script, names_all_keys
from router.worker.transactions.routing import LockedRoute
from router.worker.transactions.scope import Shards
from router.worker.transactions.shard_client import ShardAbsent
from router.worker.transactions.watches import COPY
from sessions.host.admin_blocks import ABORTED
from sessions.host.barriers import Rejected

Placed = tuple[int | None, Command, list[bytes]]
"""A queued command, with its shard if it has a single one."""


async def execute(shards: Shards, exec_args: list[bytes]) -> bytes:
    """Run what a session has queued; the raw reply of EXEC. Raises CommandError, ShardLost."""
    session = shards.session
    queued, watched = session.take_queue()
    try:
        # A watch is lost if its key has changed shards, or its shard has restarted.
        homes = [(key, at) for (db, key), at in watched.items() if db != ALSO and db > COPY]
        if any(shards.of(key) != shard for key, shard in homes):
            return null(session.resp)
        block = Block(shards, queued, watched)
        return await shards.transact(block.needs, block.run)
    except ShardAbsent as error:
        raise CommandError(ABORTED + error.message) from error
    finally:
        for shard in set(watched.values()):
            shards.shard_client.unwatch(session, shard)
        shards.host.monitors.note_exec(session, [], exec_args)


class Block:
    def __init__(
        self,
        shards: Shards,
        queued: list[tuple[int, list[bytes]]],
        watched: Mapping[tuple[int, bytes], int],
    ) -> None:
        self._shards = shards
        self._queued = queued
        self._watching = set(watched.values())
        self._shown: list[tuple[int, int, list[bytes]]] = []  # for MONITOR, after the commit
        commands = [(shards.session.table.by_id[id], args) for id, args in queued]
        self.needs = Needs({key: False for _, key in watched})
        self.needs.shards.update(self._watching)
        for command, args in commands:
            self.needs.add(command, shards.keys(command, args))
        if any(is_script(command) for command, _ in commands):  # any shard may have its text
            self.needs.shards.update(range(shards.count))
        if any(not names_all_keys(command, args) for command, args in commands) and any(
            command.place is not Place.SHARD or is_message(command) for command, _ in commands
        ):
            self.needs.add_server(exclusive=True)  # these could not be rolled back for a retry
        # The shard that publishes keyspace events also does all messages, which keeps the order.
        publisher = min(self.needs.by_shard(shards.shard_client), default=0)
        self._placed: list[Placed] = [
            (publisher if is_message(command) else home_of(shards, command, args), command, args)
            for command, args in commands
        ]
        self.needs.shards.update(home for home, _, _ in self._placed if home is not None)

    async def run(self) -> bytes:
        shards, session, transaction = self._shards, self._shards.session, self._shards.transaction
        transaction.begin_block()
        check = [b"SHARDIS.UNCHANGED", b"%d" % session.id]
        unchanged = await transaction.look([(shard, check) for shard in self._watching])
        if (gate := shards.dispatcher.gate) is not None:
            await LockedRoute(gate, shards).admit_exec(self._queued, self.needs.keys)
        self._check_memory()
        if not all(map(integer, unchanged)):
            return null(session.resp)
        self._shown = []
        rows = list(self._rows())
        is_one_write = len(rows) == 1 and rows[0][0][0] is not None
        if not is_one_write and any(may_write(command) for _, command, _ in self._placed):
            transaction.begin_undo()
        replies = [reply for row in rows for reply in await self._run_row(row)]
        await transaction.commit()
        for call in shards.calls:
            shards.dispatcher.count_call(session, *call)
        for shown in self._shown:
            shards.host.monitors.note(session, *shown)
        return array(replies)

    def _check_memory(self) -> None:
        """Check maxmemory again: other writes may have committed while it waited for its locks."""
        commands = [command for _, command, _ in self._placed]
        if self._shards.dispatcher.is_full:
            if any(F.DENYOOM in command.flags for command in commands):
                raise Rejected(ABORTED + OUT_OF_MEMORY)
        elif any(F.DENYOOM in one.flags or is_script(one) for one in commands) and all(
            one.place is Place.SHARD and not is_message(one) for one in commands
        ):  # other commands could not be rolled back
            self._shards.retry_on_oom()

    def _rows(self) -> Iterator[list[Placed]]:
        """Split the block into stretches in which each shard runs its commands in one request."""
        shards, user = self._shards, self._shards.session.permissions
        placed = self._placed
        is_denied = user.limited and any(user.verdict(args)[0] for _, _, args in placed)
        may_change = any(may_change_rights(command) for _, command, _ in placed[:-1])
        if is_denied or may_change or shards.dispatcher.open_slots is not None:
            placed = [(None, command, args) for _, command, args in placed]
        tracks = shards.session.tracks and any(home is None for home, _, _ in placed)
        orders_events = shards.context.coordinator.orders_events

        def kind(one: Placed) -> tuple[bool, bool, bool]:
            """Tracked reads go apart, and so do messages that come between keyspace events."""
            home, command, _ = one
            is_read = tracks and F.READONLY in command.flags
            return home is None, is_read, orders_events and is_message(command)

        for _, row in groupby(placed, kind):
            yield list(row)

    async def _run_row(self, row: list[Placed]) -> list[bytes]:
        shards, transaction = self._shards, self._shards.transaction
        steps: list[Step] = [(home, args) for home, _, args in row if home is not None]
        if not steps:
            return [await self._run_command(command, args) for _, command, args in row]
        shards.tracks = shards.session.tracks and any(not may_write(one) for _, one, _ in row)
        writes = any(may_write(command) for _, command, _ in row)
        started = time.perf_counter_ns()
        if writes and shards.context.coordinator.orders_events:  # replicas raise them too
            replies = await write_in_order(shards, steps)
        else:
            replies = await (transaction.write if writes else transaction.run)(steps)
        share = (time.perf_counter_ns() - started) // len(row)
        for (_, command, args), reply in zip(row, replies, strict=True):
            shards.calls.append((command.id, share, args, reply))
            self._shown.append((command.id, shards.database, args))
        return replies

    async def _run_command(self, command: Command, args: list[bytes]) -> bytes:
        shards, session = self._shards, self._shards.session
        if (denial := session.denial_in_exec(command.id, args)) is not None:
            return b"-%b\r\n" % denial
        if command.name == "CLIENT|TRACKING":
            return await shards.host.track(session, command, args, self._tell_wanted)
        if command.place is Place.HOST:  # SUBSCRIBE and its kin: EXEC and WATCH are never queued
            return await shards.host.subscribe_inside(session, command, args)
        if command.place is Place.SESSION:
            reply: bytes = session.run_inside(command.id, args)
            if command.name == "TIME":
                reply = time_reply(shards.transaction.time_ms)
            shards.database, shards.resp = session.database, session.resp
            shards.user = session.permissions.number
        else:
            reply = await run_nested(shards, command, args)
        self._shown.append((command.id, shards.database, args))
        return reply

    async def _tell_wanted(self) -> None:
        """As `TrackingSync.tell_wanted`, whose messages would wait for the locks held here."""
        tracking = self._shards.services.tracking
        tracking.told_inside += 1
        listen = tracking.listen_command
        await self._shards.transaction.look(
            [(shard, listen) for shard in range(self._shards.count)]
        )


def is_message(command: Command) -> bool:
    return command.place is Place.SHARD and F.PUBSUB in command.flags


def may_change_rights(command: Command) -> bool:
    """Whether the commands after this one need a new ACL check each."""
    return F.NO_AUTH in command.flags or command.name.startswith("ACL|")


def may_write(command: Command) -> bool:
    return command.place in (Place.SHARD, Place.FANOUT) and F.READONLY not in command.flags
