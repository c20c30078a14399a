"""Implements SCRIPT DEBUG, which runs a client's next EVAL under the Lua debugger.

1. The script runs in this worker with the whole server locked. Other clients therefore wait, even
   while it is stopped at a breakpoint.
2. Until the script ends, the client's input is read as debugger commands, which are answered at
   once.
3. After SCRIPT DEBUG YES, all of the script's changes are rolled back, whatever their size. After
   SCRIPT DEBUG SYNC, they are committed.
4. The client gets EVAL's reply, and its connection is closed, as in Redis.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from lua.console import Console
from lua.debugger import Debugger
from protocol.commands import Command, ScriptBy
from protocol.errors import CommandError
from router.worker.calls.fiber import run_in_fiber, wait
from router.worker.calls.log import CallLog
from router.worker.scripts.attempt import Attempt, begin_script
from router.worker.scripts.scripts import NO_SCRIPT
from router.worker.transactions.needs import Needs
from router.worker.transactions.scope import Shards

if TYPE_CHECKING:
    from lua.hosted import HostedScripts
    from sessions.core.session import Session

KEEPS: Final = 2
"""The value of Session.debugs after SCRIPT DEBUG SYNC."""
WORDS_MAX: Final = 1024
WORD_BYTES_MAX: Final = 1024
INPUT_BYTES_MAX: Final = 1 << 20
DIGEST_CHARACTERS: Final = 40
PROTOCOL: Final = b"protocol error"
TOO_MUCH: Final = b"max client buffer reached"
NOT_BY_DIGEST: Final = b"ERR Please use EVAL instead of EVALSHA for debugging"


class Conversation:
    """The debugger's I/O with its client."""

    def __init__(self, shards: Shards) -> None:
        self.host = shards.host
        self.session = shards.session
        self.input = b""
        self.left = False
        self.heard = asyncio.Event()
        self.session.reader = self

    def wake(self) -> None:
        """Wake the Lua debugger, because the client has sent more input."""
        self.heard.set()

    def leave(self) -> None:
        """Signal that the client has disconnected or closed its side."""
        self.left = True
        self.heard.set()

    def show(self, lines: bytes) -> None:
        self.session.say(lines)
        self.host.schedule_flush()

    async def ask(self, lines: bytes) -> list[bytes]:
        """Send `lines` to the client, and return the args of its next debugger command.

        Return [] if it has disconnected. Raises CommandError for malformed or excessive input.
        """
        self.show(lines)
        while True:
            self.heard.clear()
            self.input += self.session.take_input()
            words = self._take_command()
            if words:
                return words
            if self.left:
                return []
            if len(self.input) > INPUT_BYTES_MAX:
                raise CommandError(TOO_MUCH)
            await self.heard.wait()

    def _take_command(self) -> list[bytes]:
        """Parse one command from the input, or return [] if incomplete. Raises CommandError."""
        words: list[bytes] = []
        count, at = self._number(b"*", 0, WORDS_MAX)
        while count and len(words) < count:
            size, at = self._number(b"$", at, WORD_BYTES_MAX)
            if not size or at + size + 2 > len(self.input):
                return []
            words.append(self.input[at : at + size])
            at += size + 2
        self.input = self.input[at:]
        return words

    def _number(self, kind: bytes, at: int, most: int) -> tuple[int, int]:
        """Parse a RESP header such as `*3` or `$5` at offset `at`. Return (number, next offset).

        Return (0, at) if the line is incomplete. Raises CommandError unless it is the byte `kind`
        followed by a number from 1 to `most`.
        """
        end = self.input.find(b"\r\n", at)
        if end < 0:
            return 0, at
        line = self.input[at:end]
        if line[:1] != kind or len(line) > 5 or not line[1:].isdigit():
            raise CommandError(PROTOCOL)
        number = int(line[1:])
        if not 0 < number <= most:
            raise CommandError(PROTOCOL)
        return number, end + 2


class ScriptEnds(Exception):
    """Aborts the debugged script when the asyncio task that runs it is cancelled or closed."""


def is_debugged(session: Session, command: Command) -> bool:
    """Return whether this command is a script that the client wants to debug."""
    return session.debugs != 0 and command.is_debuggable


async def debug(
    shards: Shards,
    command: Command,
    args: list[bytes],
    new_interpreter: Callable[[], HostedScripts],
) -> bytes:
    """Debug an EVAL-family command, and return its raw reply. Raises CommandError, ShardLost."""
    if command.script is ScriptBy.DIGEST:
        raise CommandError(NOT_BY_DIGEST if len(args[1]) == DIGEST_CHARACTERS else NO_SCRIPT)
    settings = shards.settings
    interruptions: list[BaseException] = []

    def ask(lines: bytes) -> list[bytes]:
        try:
            return wait(conversation.ask(lines))
        except (asyncio.CancelledError, GeneratorExit) as error:  # the debugger would swallow it
            interruptions.append(error)
            raise ScriptEnds from error

    def run(log: CallLog) -> list[bytes]:
        return Attempt(shards, log, scripts).run(command, [args], {})

    async def attempt() -> bytes:
        log = begin_script(shards, 0)
        (reply,) = await run_in_fiber(shards.host, run, log)
        if interruptions:
            raise interruptions[0]
        if shards.session.debugs == KEEPS:
            await shards.transaction.commit()
        log.report()
        return reply

    console = Console(args[1], ask, int(settings.get("busy-reply-threshold", 0)))
    scripts = new_interpreter()
    scripts.calls_all = bool(settings.get("disable-deny-scripts", False))
    scripts.debugger = Debugger(console)
    conversation = Conversation(shards)
    try:
        shards.may_guess = False
        needs = Needs()
        needs.add_server(exclusive=True)
        return await shards.transact(needs, attempt)
    finally:
        console.show(b"<endsession>")
        conversation.show(console.take())
        shards.session.reader = None
        if not shards.session.closed:
            shards.session.close_after_reply()
