"""Delays a search query in the worker until all shards have built the index that it needs.

If the query reached a shard earlier, that shard would finish the build at once, and block all its
other clients meanwhile.

Pauses, saves and slot migrations do not wait for a delayed query.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from protocol.errors import CommandError
from protocol.modules import ANY_FIELD, INDEX_NOT_READY, QUERIES, field_bits, index_bits
from shards.modules.search.readiness import as_query, fields_read
from shards.modules.search.timeouts import timeout_seconds

if TYPE_CHECKING:
    from actors.ipc.page import SharedPage
    from protocol.commands import CommandTable
    from sessions.core.session import Session

POLL_SECONDS: Final = 0.002


def is_building(mask: int, needs: list[int]) -> bool:
    """Return whether a search index or field that a query needs is possibly not built yet.

    `mask` is a Bloom filter of the builds in progress. `needs` holds the filter bits of each index
    or field to look up.
    """
    return any(mask & bits == bits for bits in needs)


class IndexBuilds:
    """Delays search queries until their index is built or their TIMEOUT expires.

    `release` is called to resume a delayed query's session. Each session has at most one delayed
    query.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        table: CommandTable,
        release: Callable[[Session], object],
    ) -> None:
        self._loop = loop
        self._queries = {
            table[name].id: name.encode()
            for name in (*QUERIES, "FT.TAGVALS", "FT.CURSOR")
            if name in table
        }
        self._release = release
        self._held: dict[Session, tuple[list[int], float]] = {}
        """For each query: the Bloom filter bits of its index and fields, and its deadline."""
        self._overdue: dict[Session, list[int]] = {}
        self._is_polling = False

    def holds(self, session: Session, command_id: int, args: list[bytes], page: SharedPage) -> bool:
        """Delay a search query if an index that it needs is being built. Return True if delayed.

        `page` is the shared memory in which the shards report their builds. O(shards + arguments)
        """
        if command_id not in self._queries:
            return False
        try:
            args = as_query([self._queries[command_id], *args[1:]])
            mask, name = page.index_builds(), args[1]
            whole = index_bits(name)
            if not is_building(mask, [whole, field_bits(name, ANY_FIELD)]):
                return False
            needs = [whole, *(field_bits(name, field) for field in fields_read(args))]
            if not is_building(mask, needs):
                return False
            self._held[session] = needs, self._loop.time() + timeout_seconds(args)
        except CommandError:  # an invalid query: the shards reject it without building the index
            return False
        if not self._is_polling:
            self._is_polling = True
            self._loop.call_later(POLL_SECONDS, self._poll, page)
        return True

    def is_overdue(self, session: Session) -> bool:
        """Whether the session's query has timed out waiting for an index build.

        Such a query must not be sent to a shard. `fail_if_overdue` raises its error instead.
        """
        return session in self._overdue

    def fail_if_overdue(self, session: Session) -> None:
        """Raise CommandError if the session's query has waited for its whole TIMEOUT."""
        if self._overdue.pop(session, None):
            raise CommandError(INDEX_NOT_READY)

    def _poll(self, page: SharedPage) -> None:
        building, now = page.index_builds(), self._loop.time()
        for session, needs in list(self._overdue.items()):
            if session.closed or not is_building(building, needs):
                del self._overdue[session]
        for session, (needs, deadline) in list(self._held.items()):
            if is_building(building, needs) and not session.closed:
                if now < deadline:
                    continue
                self._overdue[session] = needs
            del self._held[session]
            self._release(session)
        self._is_polling = bool(self._held or self._overdue)
        if self._is_polling:
            self._loop.call_later(POLL_SECONDS, self._poll, page)
