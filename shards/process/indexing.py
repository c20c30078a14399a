"""Runs the background work of a shard's search indexes between its batches of commands."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from actors.ipc.page import SharedPage
    from shards.execution.batch.executor import Executor
    from shards.modules.search.index.catalog import Catalog

SLICE_SECONDS: Final = 0.001
GATHER_SECONDS: Final = 0.001
"""The delay after a change, in which further changes of the same keys cost nothing."""
EXPIRY_WAIT_SECONDS_MAX: Final = 1.0
"""Expiry follows the wall clock, which may jump."""


class Indexing:
    """Does nothing until the shard has had an index, and its data is loaded."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, executor: Executor, page: SharedPage, shard: int
    ) -> None:
        self._loop = loop
        self._executor = executor
        self._runner = executor.runner
        self._page = page
        self._shard = shard
        self._catalog: Catalog | None = None
        self._timer: asyncio.Handle | None = None
        self._is_due = True  # a slice will run soon, or `start` will schedule one
        self._runner.context.on_search = self._adopt

    def start(self) -> None:
        self._is_due = False
        if self._catalog is not None:
            self._catalog.follower.rebuild()  # even where the AOF says SKIPINITIALSCAN
            self._wake()

    def _adopt(self, catalog: Catalog) -> None:
        self._catalog = catalog
        catalog.on_work = self._wake

    def _wake(self) -> None:
        """Publish a build at once, so that workers hold back the very next query."""
        assert self._catalog is not None
        self._page.set_index_builds(self._shard, self._catalog.build_mask())
        if not self._is_due:
            self._is_due = True
            if self._timer is not None:
                self._timer.cancel()
            self._timer = self._loop.call_later(GATHER_SECONDS, self._run)

    def _run(self) -> None:
        catalog = self._catalog
        assert catalog is not None
        self._is_due = True
        self._executor.use_expiry_time()
        has_more = catalog.run_slice(SLICE_SECONDS)
        self._runner.refresh_time()
        self._page.set_index_builds(self._shard, catalog.build_mask())
        self._runner.memory_limit.publish()
        self._is_due = has_more
        if has_more:
            self._timer = self._loop.call_soon(self._run)
        elif (expiry_ms := catalog.next_work_ms) is not None:
            delay = min((expiry_ms + 1) / 1000 - time.time(), EXPIRY_WAIT_SECONDS_MAX)
            self._timer = self._loop.call_later(max(delay, GATHER_SECONDS), self._run)
