"""Scripts that one shard can't run: their keys lie on several, or they need some that nobody named.

A script whose declared keys are all in one shard runs there (shards/execution/scripts/scripts). If
it turns out to need more, that shard puts back what it has done, and the script comes here, as do
those with keys on several shards. It runs in this process, in a greenlet (lua/hosted): each of its
commands is a hop to its shard, in one transaction, while the event loop goes on.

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
from collections.abc import Callable
from typing import Any, Final

from greenlet import greenlet

from lua.hosted import HostedScripts
from lua.session import ScriptSession
from protocol.commands import Command, Place
from protocol.errors import CommandError
from protocol.reply import Reply
from protocol.run_flags import (
    MULTI,
)
from router.worker.commands.exec import Inside, MoreKeys
from router.worker.commands.multi_shard import SPECIAL
from router.worker.transactions.merge import is_null
from router.worker.transactions.routing import LockedRoute
from router.worker.transactions.scope import Shards
from router.worker.transactions.shard_client import (
    ShardClient,
)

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
IDLE_BYTES_MAX: Final = 32 << 20  # an interpreter with more forgets its scripts when it is done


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
            library = await self.library_of(shards, args[1])
            digest = args[1].lower()
        elif command.name.startswith("EVALSHA"):
            digest = args[1].lower()
            args = [args[0], await self.text_of(shards, digest), *args[2:]]
        else:
            digest = hashlib.sha1(args[1]).hexdigest().encode()
            how |= TEXT
        positions = shards.keys(command, args)
        keys = {args[at]: True for at in positions or ()}
        # Inside of an EXEC it has all locks, for which those wait that have the places.
        async with contextlib.nullcontext() if isinstance(shards, Inside) else self.places:
            if not self.idle:
                self.idle.append(self.new_interpreter())
                self.interpreters.append(self.idle[-1])
            scripts = self.idle.pop()
            settings = shards.settings
            scripts.busy_ms = int(settings.get("busy-reply-threshold", 0))
            scripts.calls_all = bool(settings.get("disable-deny-scripts", False))
            scripts.refused_writes = self.refused_writes
            scripts.refused_data = self.refused_data
            scripts.is_full = shards.dispatcher.is_full
            try:
                if library:
                    scripts.require_library(library, args[1])
                if isinstance(shards, Inside) and shards.locked is not None:
                    return await Attempt(shards, keys, scripts).run(args, how)  # EXEC retries
                if keys and digest not in self.needs and not isinstance(shards, Inside):
                    try:
                        return await Attempt(shards, keys, scripts).run(args, how)
                    except MoreKeys:
                        self.needs[digest] = None
                        if len(self.needs) > NEEDS_MAX:
                            self.needs.popitem(last=False)
                return await Attempt(shards, None, scripts).run(args, how)
            finally:
                if scripts.used > IDLE_BYTES_MAX:
                    scripts.flush()
                self.idle.append(scripts)

    async def only_reads(self, how: bytes, name: bytes) -> bool | None:
        """Whether a script or function declares no-writes; None: no shard knows it."""
        shards = self.shard_client
        answers = await asyncio.gather(
            *(
                shards.call(shard, [[b"SHARDIS.READS", how, name]], 0, 2)
                for shard in range(len(shards.epochs))
                if shards.dispatcher.is_up(shard)
            ),
            return_exceptions=True,
        )
        known = [answer for answer in answers if answer in (b":0\r\n", b":1\r\n")]
        return known[0] == b":1\r\n" if known else None

    async def text_of(self, shards: Shards, digest: bytes) -> bytes:
        """A script's text, from whichever shard knows it; all do then. Raises CommandError."""
        ask = [b"SHARDIS.SCRIPT", digest]
        answers = await asyncio.gather(*(shards.run(shard, ask) for shard in range(shards.count)))
        known = [answer for answer in answers if answer.startswith(b"$") and not is_null(answer)]
        if not known:
            raise CommandError(NO_SCRIPT)
        text = known[0].partition(b"\r\n")[2][:-2]
        load = [b"SCRIPT", b"LOAD", text]
        await asyncio.gather(
            *(shards.run(shard, load) for shard in range(shards.count) if is_null(answers[shard]))
        )
        return text

    async def library_of(self, shards: Shards, function: bytes) -> bytes:
        """The code of the library that a function is in. Raises CommandError."""
        answer = await shards.run(0, [b"SHARDIS.LIBRARY", function])
        if not answer.startswith(b"$") or is_null(answer):
            raise CommandError(b"ERR Function not found")
        return answer.partition(b"\r\n")[2][:-2]


class Attempt:
    """One run of a script with these keys locked, or everything."""

    def __init__(
        self, shards: Shards, keys: dict[bytes, bool] | None, scripts: HostedScripts
    ) -> None:
        self.shards = shards
        self.keys = keys
        self.scripts = scripts
        self.transaction = shards.transaction(keys or {})
        self.transaction.flags |= MULTI
        if keys is None:
            self.transaction.lock_shards(range(shards.count), alone=True)
        self.inside = Inside(shards, self.transaction)
        self.undoable = not isinstance(shards, Inside)  # inside of an EXEC that puts back
        self.keeps = True  # what it changes; else that is put back at the end
        self.table = shards.services.native_table.table
        self.session = ScriptSession(self.table, shards.databases, shards.settings)
        self.session.database = shards.database
        self.session.freeze()
        self.audience = REPL_ALL
        self.route: LockedRoute | None = None
        self.called: list[tuple[int, int, list[bytes]]] = []  # for MONITOR

    async def run(self, args: list[bytes], how: int) -> bytes:
        """The script's reply. Raises MoreKeys when nothing of it has happened; CommandError."""
        transaction = self.transaction
        try:
            if how & TEXT:  # one shard has to know it: who looks for a digest asks all
                load = [b"SCRIPT", b"LOAD", args[1]]
                await transaction.lock(quiet={min(transaction.groups): [load]})
            else:
                await transaction.lock()
            if (gate := self.shards.dispatcher.gate) is not None:
                self.session.come_by(self.shards.session)
                self.route = LockedRoute(gate, self.shards.session, transaction)
                id = self.shards.services.native_table.lookup(args)
                await self.route.admit_script(id, args, in_exec=isinstance(self.shards, Inside))
            if self.undoable:
                transaction.begin_undoable()
            reply = await self._converse(args, how & ~TEXT)
            await self._set_audience(REPL_ALL)
            if self.undoable and self.keeps:
                await transaction.keep()
            self.shards.host.monitors.note_script(self.called)
            self._count(reply)
            return reply
        finally:
            transaction.release()

    def _count(self, reply: bytes) -> None:
        """Count what was called. An error that the script ends with is counted as its own."""
        if isinstance(self.shards, Inside):
            self.shards.calls += self.inside.calls
            return
        code = reply.partition(b" ")[0] if self.scripts.counted else b""
        count_call = self.shards.dispatcher.count_call
        for call in reversed(self.inside.calls):
            is_own = code.startswith(b"-") and call[-1].startswith(code)
            count_call(self.shards.session, *call, counted=is_own)
            if is_own:
                code = b""

    async def _converse(self, args: list[bytes], how: int) -> bytes:
        runner = greenlet(self.scripts.evaluate)
        accounts = self.shards.dispatcher.accounts
        request: Any = runner.switch(args, how, self.shards.session, accounts)
        while not runner.dead:
            try:
                answer = await self._answer(*request)
            except BaseException:
                runner.switch(None)  # the script ends, and whoever waits for it hears why
                raise
            request = runner.switch(answer)
        return bytes(request)

    async def _answer(self, id: int, args: list[bytes] | None, resp: int) -> bytes:
        """The reply of a command of the script; b"": it has only let others run."""
        if args is None:
            await asyncio.sleep(0)
            return b""
        answer = await self._run(self.table.by_id[id], args, resp)
        if self.shards.host.monitors.feed.on:
            self.called.append((id, self.session.database, args))
        return answer

    async def _run(self, command: Command, args: list[bytes], resp: int) -> bytes:
        if command.place is Place.SESSION:
            return self._run_here(command, args, resp)
        inside, shards = self.inside, self.shards
        inside.database = self.session.database
        inside.resp = resp
        keys = [args[at] for at in shards.keys(command, args) or ()]
        names_all = command.place is Place.SHARD and not (
            len(args) > 2 and any(not spec.first and not spec.keyword for spec in command.keys)
        )
        if self.keys is not None and not (keys and names_all and self.keys.keys() >= {*keys}):
            raise MoreKeys
        if self.route is not None:
            crosses = self.scripts.crosses_slots
            if refusal := await self.route.refuse_call(command, args, crosses_slots=crosses):
                return refusal
        homes = {shards.of(key) for key in keys}
        is_one_shards = len(homes) == 1 and names_all and command.name not in SPECIAL
        home = homes.pop() if is_one_shards else None
        await self._set_audience(self.scripts.audience)
        return await inside.run_command(home, command, args)

    async def _set_audience(self, audience: int) -> None:
        """Pass redis.set_repl on to the shards."""
        if audience != self.audience:
            self.audience = audience
            for shard in filter(self.transaction.holds, range(self.shards.count)):
                await self.inside.run_locked(shard, [[b"SHARDIS.AUDIENCE", b"%d" % audience]])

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
        self.inside.calls.append((command.id, time.perf_counter_ns() - started, args, answer))
        return answer
