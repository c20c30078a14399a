"""Holds a search query back while a shard is building its index.

A shard that gets such a query completes the build first, and serves nobody meanwhile. A query that
is held has not been admitted, so pauses, saves and slot moves do not wait for it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from protocol.modules import QUERIES, index_bit

if TYPE_CHECKING:
    from actors.ipc.page import SharedPage
    from protocol.commands import CommandTable
    from sessions.core.session import Session

POLL_SECONDS: Final = 0.002


class IndexBuilds:
    """`release` resumes a session. Each session has at most one query here."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        table: CommandTable,
        release: Callable[[Session], object],
    ) -> None:
        self._loop = loop
        self._queries = {table[name].id for name in QUERIES if name in table}
        self._release = release
        self._held: list[tuple[Session, int]] = []

    def holds(self, session: Session, command_id: int, index: bytes, page: SharedPage) -> bool:
        """Whether the session must wait, given its command's first argument. O(shards)"""
        bit = index_bit(index)
        if command_id not in self._queries or not page.index_builds() & bit:
            return False
        if not self._held:
            self._loop.call_later(POLL_SECONDS, self._poll, page)
        self._held.append((session, bit))
        return True

    def _poll(self, page: SharedPage) -> None:
        building = page.index_builds()
        ready = [session for session, bit in self._held if not building & bit]
        self._held = [held for held in self._held if building & held[1] and not held[0].closed]
        if self._held:
            self._loop.call_later(POLL_SECONDS, self._poll, page)
        for session in ready:
            self._release(session)
