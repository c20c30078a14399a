"""Runs a cross-shard EXEC that cannot be batched with other clients' requests.

The EXEC gets its own transaction, which locks the keys of its commands and its watched keys. The
commands are then sent to the shards, many per message (router/worker/calls).

The shards keep an undo log, so that an attempt can be rolled back, for example to retry it with
more locks. Changes made by CONFIG SET and similar commands are not rolled back.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from actors.ipc.pressure import PRESSURE
from protocol.commands import Command, F, Place, is_reversible
from protocol.errors import CONTAINER_FULL, LOADING, OVERSIZE_REPLY, CommandError
from protocol.instants import time_reply
from protocol.knobs import knob
from protocol.strategies import Local
from router.worker.calls.fiber import run_in_fiber, running_ns, wait
from router.worker.calls.log import CallLog, arguments_of, declared_keys
from router.worker.calls.transport import Call
from router.worker.commands.multi_shard import run_nested
from router.worker.dispatch.multi import ALSO
from router.worker.transactions.async_transaction import EXCLUSIVE
from router.worker.transactions.merge import array, integer, null
from router.worker.transactions.needs import Needs, ScriptStopped, is_script, names_all_keys
from router.worker.transactions.routing import LockedRoute
from router.worker.transactions.scope import Shards
from router.worker.transactions.series_rules import follows_links
from router.worker.transactions.shard_client import ShardAbsent, ShardLost
from router.worker.transactions.watches import COPY
from sessions.host.admin_blocks import ABORTED
from sessions.host.barriers import Rejected

RunScript = Callable[[Shards, CallLog, Command, list[bytes]], bytes]

LARGE_BLOCK_BYTES = knob("large-block-bytes", 1 << 20, lowest=16)
"""A larger block keeps only the encoded form of the commands that it has queued."""
COMMIT_COPIES = 1
LOGGED_COMMIT_COPIES = 2.25
"""How many more times a block is in memory as it commits, without and with an AOF or a replica."""
COMMAND_BYTES = 450
"""What each command adds to that, for its call, lock and undo record."""


async def execute(shards: Shards, exec_args: list[bytes], run_script: RunScript) -> bytes:
    """Run a session's MULTI queue, and return EXEC's raw reply.

    `exec_args` is the EXEC command itself, for MONITOR. `run_script` runs each queued script.
    Raises CommandError, ShardLost.
    """
    session = shards.session
    size = session.waiting.command_bytes if session.waiting is not None else 0
    is_large = size > LARGE_BLOCK_BYTES
    queued, watched = session.take_queue()
    try:
        # A watch is lost if its key has changed shards, or its shard has restarted.
        homes = [(key, at) for (db, key), at in watched.items() if db != ALSO and db > COPY]
        if any(shards.of(key) != shard for key, shard in homes):
            return null(session.resp)
        block = Block(shards, queued, watched, run_script, is_large=is_large)
        coordinator = shards.dispatcher.coordinator
        is_logged = coordinator.logged or coordinator.replicated
        copies = LOGGED_COMMIT_COPIES if is_logged else COMMIT_COPIES
        needed = int(size * copies) + len(queued) * COMMAND_BYTES
        if is_large and block.needs_memory and PRESSURE.must_refuse(needed):
            raise CommandError(ABORTED + CONTAINER_FULL)
        return await block.execute()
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
        run_script: RunScript,
        *,
        is_large: bool,
    ) -> None:
        self._shards = shards
        self._queued = queued
        self._is_large = is_large
        self._emptied: list[tuple[list[bytes], Call]] = []  # arguments in `queued`, and their calls
        self._watching = set(watched.values())
        self._run_script = run_script
        self._position = 0  # in `queued`, of the running command
        self._stopped: dict[int, ScriptStopped] = {}  # by position
        by_id = shards.session.table.by_id
        self._commands = commands = [by_id[id] for id in {id for id, _ in queued}]
        self.needs_memory = any(F.DENYOOM in command.flags for command in commands)
        keys, keyless = declared_keys(shards.services.native_table, queued)
        self.needs = Needs({key: False for _, key in watched} | keys)
        self.needs.shards.update(self._watching)
        self._declared = len(keys)
        for id in keyless:
            if not is_script(by_id[id]):
                self.needs.add(by_id[id], [])
        self._has_scripts = any(map(is_script, commands))
        if self._has_scripts and shards.count == 1:  # see scripts/only_shard.py
            self.needs.add_server(exclusive=True)
        elif self._has_scripts:  # any shard may be the one that has a script's source
            self.needs.shards.update(range(shards.count))
        elif not self.needs.keys and any(command.place is Place.SHARD for command in commands):
            self.needs.shards.add(0)  # for pub/sub messages
        if not all(map(is_reversible, commands)):
            longest = dict(sorted(queued, key=lambda one: len(one[1])))
            if not all(names_all_keys(by_id[id], args) for id, args in longest.items()) or any(
                follows_links(shards, by_id[id], args) for id, args in queued
            ):
                # It may need more keys as it runs, but cannot be rolled back and retried.
                self.needs.add_server(exclusive=True)

    async def execute(self) -> bytes:
        """Run the block. If a script is stopped, roll all of it back and rerun the others."""
        shards, database = self._shards, self._shards.database
        while True:
            try:
                return await shards.transact(self.needs, self._attempt)
            except ScriptStopped as stopped:
                self._stopped[self._position] = stopped
                shards.database = shards.session.database = database

    async def _attempt(self) -> bytes:
        shards, session, transaction = self._shards, self._shards.session, self._shards.transaction
        while self._emptied:
            args, call = self._emptied.pop()
            args += arguments_of(call)
        transaction.begin_block()
        transaction.locks_late = self._has_scripts and self.needs.mode != EXCLUSIVE
        check = [b"SHARDIS.UNCHANGED", b"%d" % session.id]
        unchanged = await transaction.look([(shard, check) for shard in self._watching])
        if transaction.is_granted:
            shards.check_grants()
        if (gate := shards.dispatcher.gate) is not None:
            await LockedRoute(gate, shards).admit_exec(self._queued, self.needs.keys)
        self._check_memory()
        if not all(map(integer, unchanged)):
            return null(session.resp)
        if self._has_scripts or any(map(may_write, self._commands)):
            transaction.begin_undo()
        log = CallLog(shards, run_nested, self._declared)
        try:
            replies = await run_in_fiber(shards.host, self._run_commands, log)
        except ShardLost:
            if self._has_scripts or not all(map(is_reversible, self._commands)):
                raise  # it may have had effects outside the shards
            raise ShardAbsent(LOADING) from None
        await transaction.commit()
        log.report()
        is_oversize = OVERSIZE_REPLY in replies and any(
            reply == OVERSIZE_REPLY and not is_script(session.table.by_id[id])
            for (id, _), reply in zip(self._queued, replies, strict=True)
        )
        return OVERSIZE_REPLY if is_oversize else array(replies)

    def _check_memory(self) -> None:
        """Reject the EXEC if the server is over maxmemory and a queued command is `denyoom`."""
        # Check again, because other writes may have committed while the EXEC waited for its locks.
        if self._shards.dispatcher.is_full:
            if self.needs_memory:
                raise Rejected(ABORTED + PRESSURE.oom_error)
        elif self.needs_memory or self._has_scripts:
            # If memory fills up later, restart the EXEC instead of failing halfway.
            self._shards.retry_on_oom()

    def _run_commands(self, log: CallLog) -> list[bytes]:
        session = self._shards.session
        pipelined = {one.id for one in self._commands if is_pipelined(one)}
        results: list[bytes | Call] = []
        for id, args in self._queued:
            self._position = len(results)
            if (denial := session.denial_in_exec(id, args)) is not None:
                results.append(b"-%b\r\n" % denial)
            elif id in pipelined:
                results.append(call := log.queue(id, args))
                if self._is_large:
                    self._emptied.append((args, call))
                    args.clear()
            else:
                results.append(self._run_now(log, session.table.by_id[id], args))
        log.flush()
        return [result if isinstance(result, bytes) else result.reply for result in results]

    def _run_now(self, log: CallLog, command: Command, args: list[bytes]) -> bytes:
        shards, session = self._shards, self._shards.session
        if is_script(command):
            log.show(command.id, args)
            if (stopped := self._stopped.get(self._position)) is not None:
                log.count(command.id, args, stopped.reply, stopped.elapsed_ns)
                return stopped.reply
            started, first = running_ns(), log.length
            try:
                reply = self._run_script(shards, log, command, args)
            except CommandError as error:
                reply = b"-%b\r\n" % error.message
            log.count(command.id, args, reply, running_ns() - started + log.nanoseconds(first))
            return reply
        if command.place not in (Place.HOST, Place.SESSION) and command.name != "CLIENT|TRACKING":
            call = log.queue(command.id, args)
            log.flush()
            log.sources.clear()  # it may have changed the scripts or libraries
            return call.reply
        if not isinstance(command.cross, Local):
            log.flush()
        shards.note_command(command)
        if command.name == "CLIENT|TRACKING":
            return wait(shards.host.track(session, command, args, self._tell_wanted))
        if command.place is Place.HOST:  # SUBSCRIBE and the like; EXEC and WATCH never queue
            return wait(shards.host.subscribe_inside(session, command, args))
        reply = session.run_inside(command.id, args)
        shards.database, shards.resp = session.database, session.resp
        shards.user = session.permissions.number
        log.show(command.id, args)
        return time_reply(shards.read_time()) if command.name == "TIME" else reply

    async def _tell_wanted(self) -> None:
        """Send this worker's CLIENT TRACKING state to all shards, within this EXEC's transaction.

        The state is whether any client is tracking, and the BCAST prefixes.
        `TrackingSync.tell_wanted` cannot be used: its messages would block on this EXEC's locks.
        """
        tracking = self._shards.services.tracking
        tracking.told_inside += 1
        listen = tracking.listen_command
        await self._shards.transaction.look(
            [(shard, listen) for shard in range(self._shards.count)]
        )


def is_pipelined(command: Command) -> bool:
    """Whether EXEC can go on to the next command without waiting for this command's reply."""
    if command.place is Place.FANOUT:
        return F.READONLY in command.flags
    return command.place is Place.SHARD and is_reversible(command) and not is_script(command)


def may_write(command: Command) -> bool:
    return command.place in (Place.SHARD, Place.FANOUT) and F.READONLY not in command.flags
