"""Scripts that one shard can't run: their keys lie on several, or they need some that nobody named.

A script whose declared keys are all in one shard runs there (shards/execution/scripts/scripts). If
it turns out to need more, that shard puts back what it has done, and the script comes here, as do
those with keys on several shards. It runs in this process, in a greenlet (lua/hosted): each of its
commands is a round trip to its shard, in one transaction, while the event loop goes on.

    declared    the declared keys are locked, in all shards at once. What is done can be put back
    everything  the whole server is locked: for scripts that have needed a key that they did not
                declare, which is remembered by their digest
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import time
from collections import OrderedDict
from collections.abc import Callable, Iterable
from typing import Any, Final

from greenlet import greenlet

from lua.hosted import HostedScripts
from lua.session import ScriptSession
from protocol.commands import Command, Place
from protocol.errors import CommandError
from protocol.knobs import knob
from protocol.reply import Reply
from router.worker.commands.multi_shard import run_nested
from router.worker.transactions.async_transaction import EXCLUSIVE
from router.worker.transactions.merge import array, bulk, items
from router.worker.transactions.needs import Needs, names_all_keys
from router.worker.transactions.routing import LockedRoute
from router.worker.transactions.scope import Shards
from router.worker.transactions.shard_client import ShardClient

NO_SCRIPT: Final = b"NOSCRIPT No matching script. Please use EVAL."
DIGEST: Final = 1
READ_ONLY: Final = 2
FUNCTION: Final = 4
"""How a script was given, as the interpreter knows it."""
TEXT: Final = 8
"""It came by EVAL: after that its client may use the digest."""
REPL_ALL: Final = 3
INTERPRETERS_MAX: Final = 16  # scripts that run here at once; more wait
NEEDS_MAX: Final = 10_000  # digests of which it is remembered that they need everything
# An interpreter with more forgets its scripts when it is done.
IDLE_BYTES_MAX: Final = knob("idle-interpreter-bytes", 32 << 20, lowest=0)


class ScriptHost:
    """The interpreters of one worker, and what it has learned about scripts."""

    def __init__(
        self, shard_client: ShardClient, new_interpreter: Callable[[], HostedScripts]
    ) -> None:
        self.shard_client = shard_client
        self.new_interpreter = new_interpreter
        self.idle: list[HostedScripts] = []
        self.places = asyncio.Semaphore(INTERPRETERS_MAX)
        self.needs: OrderedDict[bytes, None] = OrderedDict()
        self.interpreters: list[HostedScripts] = []  # idle or not
        self.refused_writes: bytes | None = None  # the error that writes get, if they do
        self.refused_data: bytes | None = None

    @property
    def lua_bytes(self) -> int:
        """What all interpreters have."""
        return sum(one.used for one in self.interpreters)

    async def run(self, shards: Shards, command: Command, args: list[bytes]) -> bytes:
        """The raw reply of EVAL or one of its relatives. Raises CommandError, ShardLost."""
        how = READ_ONLY if command.name.endswith("_RO") else 0
        library = b""
        if command.name.startswith("FCALL"):
            how |= FUNCTION
            library = await library_of(shards, args[1])
            digest = args[1].lower()
        elif command.name.startswith("EVALSHA"):
            digest = args[1].lower()
            args = [args[0], await text_of(shards, digest), *args[2:]]
        else:
            digest = hashlib.sha1(args[1]).hexdigest().encode()
            how |= TEXT
        in_exec = shards.transaction.is_block
        # An EXEC holds locks that the scripts with the interpreters may be waiting for.
        async with contextlib.nullcontext() if in_exec else self.places:
            if not self.idle:
                self.idle.append(self.new_interpreter())
                self.interpreters.append(self.idle[-1])
            scripts = self.idle.pop()
            settings = shards.settings
            scripts.busy_ms = int(settings.get("busy-reply-threshold", 0))
            scripts.calls_all = bool(settings.get("disable-deny-scripts", False))
            scripts.refused_writes = self.refused_writes
            scripts.refused_data = self.refused_data

            async def attempt() -> bytes:
                if library:
                    shards.on_abort.append(lambda: scripts.functions.discard_run(args[1]))
                return await Attempt(shards, scripts).run(args, how)

            try:
                if library:
                    scripts.require_library(library, args[1])
                if in_exec:
                    return await attempt()
                needs = Needs()
                needs.add(command, [] if digest in self.needs else shards.keys(command, args))
                reply = await shards.transact(needs, attempt)
                if needs.keys and needs.mode == EXCLUSIVE:
                    self.needs[digest] = None
                    if len(self.needs) > NEEDS_MAX:
                        self.needs.popitem(last=False)
                return reply
            finally:
                if scripts.used > IDLE_BYTES_MAX:
                    scripts.flush()
                self.idle.append(scripts)

    async def only_reads(self, how: bytes, name: bytes) -> bool | None:
        """Whether a script or function declares no-writes; None: no shard knows it."""
        shards, ask = self.shard_client, [b"SHARDIS.SCRIPT", how, name]
        calls = [shards.call(shard, ask) for shard in range(len(shards.epochs))]
        found = first_known(await asyncio.gather(*calls, return_exceptions=True))
        return found[0] == b"1" if found else None


async def text_of(shards: Shards, digest: bytes) -> bytes:
    """A script's text, from whichever shard knows it; all do then. Raises CommandError."""
    ask = [b"SHARDIS.SCRIPT", b"EVALSHA", digest]
    answers = await asyncio.gather(*(shards.run(shard, ask) for shard in range(shards.count)))
    if not (found := first_known(answers)):
        raise CommandError(NO_SCRIPT)
    unaware = [shard for shard, answer in enumerate(answers) if answer == array([])]
    await asyncio.gather(*(shards.run(shard, [b"SHARDIS.CACHE", found[1]]) for shard in unaware))
    return found[1]


async def library_of(shards: Shards, function: bytes) -> bytes:
    """The code of the library that a function is in. Raises CommandError."""
    if not (found := first_known([await shards.run(0, [b"SHARDIS.SCRIPT", b"FCALL", function])])):
        raise CommandError(b"ERR Function not found")
    return found[1]


def first_known(answers: Iterable[bytes | BaseException]) -> list[bytes]:
    """The first reply to SHARDIS.SCRIPT that has found something, decoded; else nothing."""
    known = (one for one in answers if isinstance(one, bytes) and one.startswith(b"*2"))
    return [bulk(item) for item in items(next(known, array([])))]


class Attempt:
    """One run of a script in the current transaction of `shards`."""

    def __init__(self, shards: Shards, scripts: HostedScripts) -> None:
        self.shards = shards
        self.scripts = scripts
        self.in_exec = shards.transaction.is_block
        self.keeps = True  # what it changes; else that is put back at the end
        self.table = shards.services.native_table.table
        self.session = ScriptSession(self.table, shards.databases, shards.settings)
        self.session.database = shards.database
        self.audience = REPL_ALL
        self.route: LockedRoute | None = None
        self.called: list[tuple[int, int, list[bytes]]] = []  # for MONITOR

    async def run(self, args: list[bytes], how: int) -> bytes:
        """The script's reply. Raises NeedsMore, CommandError, ShardLost."""
        shards, transaction = self.shards, self.shards.transaction
        transaction.begin_block()
        # One shard has to cache the text: whoever looks for a digest asks all.
        load = (min(transaction.locks), [b"SHARDIS.CACHE", args[1]])
        await transaction.look([load] if how & TEXT else [])
        self.session.freeze(transaction.time_ms)
        if (gate := shards.dispatcher.gate) is not None:
            self.session.come_by(shards.session)
            self.route = LockedRoute(gate, shards)
            id = shards.services.native_table.lookup(args)
            await self.route.admit_script(id, args, in_exec=self.in_exec)
        self.scripts.is_full = shards.dispatcher.is_full
        if not self.in_exec:
            transaction.begin_undo()
            if not self.scripts.is_full:
                shards.retry_on_oom()
        database, resp = shards.database, shards.resp
        shards.in_script = True
        try:
            reply = await self._converse(args, how & ~TEXT)
        finally:
            shards.database, shards.resp = database, resp
            shards.in_script = False
        await self._set_audience(REPL_ALL)
        if not self.in_exec:
            if self.keeps:
                await transaction.commit()
            self._count(reply)
        shards.host.monitors.note_script(self.called)
        return reply

    def _count(self, reply: bytes) -> None:
        """Count what was called. An error that the script ends with is counted as its own."""
        code = reply.partition(b" ")[0] if self.scripts.counted else b""
        for call in self.shards.calls:
            is_own = code.startswith(b"-") and call[-1].startswith(code)
            self.shards.dispatcher.count_call(self.shards.session, *call, counted=is_own)
            if is_own:
                code = b""

    async def _converse(self, args: list[bytes], how: int) -> bytes:
        runner = greenlet(self.scripts.evaluate)
        accounts = self.shards.dispatcher.accounts
        request = self._resume(runner, args, how, self.shards.session, accounts)
        while not runner.dead:
            try:
                answer = await self._answer(*request)
            except BaseException:
                runner.switch(None)  # the script ends, and whoever waits for it hears why
                raise
            request = self._resume(runner, answer)
        return bytes(request)

    def _resume(self, runner: greenlet, *arguments: object) -> Any:
        """Run the script up to its next call. Its denials count only if it is not rerun."""
        denials = self.shards.dispatcher.accounts.denials
        denials.held = None if self.shards.needs.mode == EXCLUSIVE else self.shards.denied
        try:
            return runner.switch(*arguments)
        finally:
            denials.held = None

    async def _answer(self, id: int, args: list[bytes] | None, resp: int) -> bytes:
        """The reply of a command of the script; b"": it has only let others run."""
        if args is None:
            if self.scripts.is_busy:  # as in Redis, TIME advances only here
                self.session.freeze()
            await asyncio.sleep(0)
            return b""
        answer = await self._run(self.table.by_id[id], args, resp)
        if self.shards.host.monitors.feed.on:
            self.called.append((id, self.session.database, args))
        return answer

    async def _run(self, command: Command, args: list[bytes], resp: int) -> bytes:
        if command.place is Place.SESSION:
            return self._run_here(command, args, resp)
        shards = self.shards
        shards.database, shards.resp = self.session.database, resp
        keys = shards.keys(command, args)
        is_locked = all(shards.needs.keys.get(key) for key in keys)
        if not (keys and is_locked and names_all_keys(command, args)):
            shards.needs.require(None)
        if self.route is not None:
            crosses = self.scripts.crosses_slots
            if refusal := await self.route.refuse_call(command, args, crosses_slots=crosses):
                return refusal
        await self._set_audience(self.scripts.audience)
        return await run_nested(shards, command, args)

    async def _set_audience(self, audience: int) -> None:
        """Pass redis.set_repl on to the shards."""
        if audience != self.audience:
            self.audience = audience
            transaction, command = self.shards.transaction, [b"SHARDIS.AUDIENCE", b"%d" % audience]
            await transaction.run([(shard, command) for shard in transaction.locks])

    def _run_here(self, command: Command, args: list[bytes], resp: int) -> bytes:
        """A command that concerns no key: PING, SELECT, TIME."""
        reply = Reply(resp)
        self.session.resp = resp
        assert command.handler is not None
        started = time.perf_counter_ns()
        try:
            command.handler(self.session, args, reply)
        except CommandError as error:
            reply.take()
            reply.error(error.message)
        answer = reply.take()
        self.shards.calls.append((command.id, time.perf_counter_ns() - started, args, answer))
        return answer
