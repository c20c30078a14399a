"""Runs a Lua script in a cross-shard transaction, without a round trip for every redis.call.

Instead of waiting for a shard, a redis.call may return a guessed reply, such as the one that the
command usually gives. The real replies are fetched later, several at a time. If a guess was wrong,
the script is run again from the start, until a run has seen only correct replies.
"""

from __future__ import annotations

import asyncio
import time
from copy import copy
from typing import Final

from lua.hosted import HostedScripts
from lua.session import ScriptSession
from protocol.commands import Command, F, ScriptBy
from protocol.errors import CommandError
from protocol.reply import Reply
from router.worker.calls.fiber import active_ns, wait
from router.worker.calls.guesses import Guesser, Ungroup
from router.worker.calls.log import CallLog
from router.worker.commands.multi_shard import run_nested
from router.worker.transactions.async_transaction import EXCLUSIVE
from router.worker.transactions.merge import first_error
from router.worker.transactions.needs import NeedsMore, ScriptStopped
from router.worker.transactions.routing import LockedRoute
from router.worker.transactions.scope import Shards
from router.worker.transactions.shard_client import ShardAbsent

READ_ONLY: Final = 2
FUNCTION: Final = 4
"""Flags for `HostedScripts.evaluate`: the command is an _RO variant, or calls a function."""


def begin_script(shards: Shards, declared: int) -> CallLog:
    """Set up the transaction for a script outside MULTI, and return an empty log for its calls.

    No locks are taken yet. `declared` is the number of keys that the script is expected to use. A
    script that uses far more (see UNDECLARED_KEYS_MAX) has to lock the whole server.
    """
    transaction = shards.transaction
    transaction.begin_block()
    transaction.begin_undo()
    transaction.locks_late = shards.needs.mode != EXCLUSIVE
    if not shards.dispatcher.is_full:
        shards.retry_on_oom()
    return CallLog(shards, run_nested, declared)


class Attempt:
    """One attempt to run a Lua script in the cross-shard transaction `shards.transaction`.

    To save round trips, redis.call may return a guessed reply, and the script is rerun if the guess
    was wrong. The methods block, so they must be called through `run_in_fiber`.
    """

    def __init__(self, shards: Shards, log: CallLog, scripts: HostedScripts) -> None:
        self.shards = shards
        self.log = log
        self.scripts = scripts
        self.table = shards.services.native_table.table
        self.session = ScriptSession(self.table, shards.databases, shards.settings)
        self.route: LockedRoute | None = None
        self.is_group = False
        self.began_ns = time.perf_counter_ns()
        self.active_before_ns = self._active_ns()

    def run(
        self, command: Command, group: list[list[bytes]], habits: dict[int, bytes | None]
    ) -> list[bytes]:
        """Run the script once for each argument list in `group`, and return the raw replies.

        `habits` holds the usual reply to each command that the script calls, by command ID, for
        guessing replies.

        Raises Ungroup if the runs cannot share one transaction, and NeedsMore if more locks are
        needed. Also raises CommandError, ScriptStopped and ShardLost.
        """
        shards, scripts = self.shards, self.scripts
        self.is_group = len(group) > 1
        scripts.in_exec = shards.transaction.is_granted
        route = self._admit(command, group[0])
        how = READ_ONLY if F.READONLY in command.flags else 0
        how |= FUNCTION if command.script is ScriptBy.FUNCTION else 0
        guesser = Guesser(self.log, self, habits, len(group))
        guesser.is_timed = scripts.limit_ms > 0
        scripts.owner = self
        scripts.is_full = shards.dispatcher.is_full
        if not (shards.transaction.is_granted or scripts.is_full):
            shards.transaction.on_granted = self._check_memory
        is_accepted = False
        try:
            while not is_accepted:
                self.route = None if route is None else copy(route)
                try:
                    replies = self._run_once(guesser, group, how)
                    counted_error = replies[-1] if scripts.counted else b""
                    is_accepted = guesser.end_run(counted_error)
                finally:
                    if how & FUNCTION and not is_accepted:
                        scripts.functions.discard_run(group[0][1])
        except CommandError as error:
            if not self.is_group and not isinstance(error, ShardAbsent):
                # The script did not start. Flush to check whether its cached source is stale.
                self.log.flush()
            raise
        finally:
            if (undo := scripts.finish()) is not None:
                if is_accepted:
                    shards.on_abort.insert(0, undo)  # undo scripts in reverse order
                else:
                    undo()
        if self.is_group and first_error(replies):  # the error may come from SCRIPT KILL
            raise Ungroup
        self.log.on_report.append(scripts.reporter(shards.session, counted_error))
        shards.denied += scripts.denials
        return replies

    def _run_once(self, guesser: Guesser, group: list[list[bytes]], how: int) -> list[bytes]:
        """Evaluate the script once for each argument list in `group`, and return the raw replies.

        `how` is a bitmask of READ_ONLY and FUNCTION. `guesser` supplies the redis.call replies. If
        it has guessed one wrong, the list ends early with b"".
        """
        session, accounts = self.shards.session, self.shards.dispatcher.accounts
        guesser.begin_run()
        self.scripts.begin_run()
        replies = []
        for args in group:
            guesser.begin_script()
            replies.append(self.scripts.evaluate(args, how, session, accounts, guesser) or b"")
            if self.scripts.stop_error is not None:
                if self.is_group:  # each of them may be within the limit
                    raise Ungroup
                raise ScriptStopped(self.scripts.report_stop(), self.elapsed_ns())
            if not replies[-1]:
                break
        return replies

    def _admit(self, command: Command, args: list[bytes]) -> LockedRoute | None:
        """On a cluster node, raise Rejected unless the script's keys may be served here.

        Return the object that checks the script's calls in the same way, or None outside a cluster.
        May also take the transaction's locks.
        """
        shards, gate = self.shards, self.shards.dispatcher.gate
        in_exec = shards.transaction.is_granted
        # In these cases, take the locks now instead of along with the script's first calls.
        if gate is not None or shards.needs.mode == EXCLUSIVE or shards.dispatcher.is_full:
            self.log.flush()
        if gate is None:
            return None
        self.session.come_by(shards.session)
        route = LockedRoute(gate, shards)
        wait(route.admit_script(command.id, args, in_exec=in_exec))
        shards.may_guess &= not route.has_open_slots
        return route

    def _check_memory(self) -> None:
        if self.shards.dispatcher.is_full:  # other writes have committed since it started
            raise NeedsMore({})

    def _active_ns(self) -> int:
        return active_ns() + self.shards.transaction.core.executed_ns()

    # For the interpreter

    @property
    def obstacle(self) -> str | None:
        """Why the script cannot be rolled back, or None if it can."""
        return self.shards.obstacle or None

    def elapsed_ns(self) -> int:
        """Return the script's running time, without its waits for locks and for busy shards.

        Otherwise a runaway script would get the scripts behind it stopped too.
        """
        wall_ns = time.perf_counter_ns() - self.began_ns
        return min(wall_ns, self._active_ns() - self.active_before_ns)

    # For the Guesser

    def pause(self) -> None:
        """Suspend the script for one event loop iteration, so the worker can serve others."""
        if self.scripts.is_busy:  # as in Redis, TIME advances only in a busy script
            self.session.now_us = self.shards.dispatcher.rounds.next_time(time.time_ns() // 1000)
        wait(asyncio.sleep(0))

    def refusal(self, id: int, args: list[bytes]) -> bytes | None:
        """Return the error reply if this cluster node may not run a script's call, else None.

        `id` is the called command's index in the command table.
        """
        route, command = self.route, self.table.by_id[id]
        assert route is not None
        if route.has_open_slots:
            self.shards.needs.require(dict.fromkeys(self.shards.keys(command, args), True))
        return wait(route.refuse_call(command, args, crosses_slots=self.scripts.crosses_slots))

    def run_locally(self, id: int, args: list[bytes], resp: int) -> tuple[bytes, int]:
        """Run a command that a script has called and that needs no shard, such as PING or TIME.

        `id` is its ID in the command table. Return its raw reply, and its duration in nanoseconds.
        """
        command, reply = self.table.by_id[id], Reply(resp)
        if command.name == "TIME" and not self.session.now_us:
            if self.is_group:  # each script needs its own time, which it may use as a unique ID
                raise Ungroup
            if not self.shards.transaction.is_granted:
                self.log.flush()  # take the locks, which fixes the transaction's time
            self.session.now_us = self.shards.read_time()
        self.session.resp = resp
        assert command.handler is not None
        started = time.perf_counter_ns()
        try:
            command.handler(self.session, args, reply)
        except CommandError as error:
            reply.take()
            reply.error(error.message)
        return reply.take(), time.perf_counter_ns() - started
