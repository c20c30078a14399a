"""Looks up the flags, such as `no-writes`, of the scripts queued in a MULTI.

EXEC needs them before it starts. For example, a read-only replica must refuse the whole EXEC if one
of its scripts is declared to write.

For EVALSHA and FCALL, only the shards know the flags. Their answers are not cached, because any
client or the primary may replace a function library.
"""

from __future__ import annotations

import asyncio

from lua.flags import command_flags, flags_of_call
from router.worker.scripts.scripts import ScriptHost
from sessions.core.session import Session
from sessions.host.barriers import Barriers

Name = tuple[bytes, bytes]
"""EVALSHA and a digest, or FCALL and a function's name."""


class Declarations:
    def __init__(self, host: Barriers, scripts: ScriptHost) -> None:
        self._host = host
        self._scripts = scripts
        self._waiting: set[Session] = set()
        # The flags found by a lookup. They are kept only while its session is being resumed.
        self._found: dict[Name, int | None] = {}

    def of_block(self, session: Session, calls: list[list[bytes]]) -> int | None:
        """Return the combined command flags, such as WRITE, of the script `calls` in a MULTI.

        WRITE and DENYOOM are set if any script has them, and STALE if all do. Scripts without a
        shebang are ignored. Return None if the shards must be asked first. `session` is then
        resumed once they have replied, and must call this again.
        """
        names: set[Name] = set()

        def look_up(how: bytes, name: bytes) -> int | None:
            names.add((how, name))
            return self._found.get((how, name))

        flags = command_flags([flags_of_call(args, look_up) for args in calls])
        if names <= self._found.keys():
            return flags
        if session not in self._waiting:
            self._waiting.add(session)
            self._host.spawn(self._find(session, sorted(names)))
        return None

    async def _find(self, session: Session, names: list[Name]) -> None:
        flags = await asyncio.gather(*(self._scripts.flags_of(*name) for name in names))
        dispatcher = self._host.dispatcher
        self._waiting.remove(session)
        self._found = dict(zip(names, flags, strict=True))
        try:
            dispatcher.retry_paused(frozenset(dispatcher.postponed) - {session})
        finally:
            self._found = {}
        self._host.schedule_flush()
