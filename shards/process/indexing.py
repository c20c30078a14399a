"""Runs the background work of a shard's search indexes between its batches of commands."""

from __future__ import annotations

import asyncio
import logging
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from actors.ipc.control import ControlClosed, ControlFailure
from shards.lane.pace import Pace

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from actors.ipc.messages import AbandonIndex
    from actors.ipc.page import SharedPage
    from shards.execution.batch.executor import Executor
    from shards.modules.search.index.catalog import Catalog

SHARE: Final = 1 / 2
"""The share of a busy shard's time. Queries wait for index builds."""
SLICE_SECONDS_MIN: Final = 0.001
"""Longer than for other work, because each slice ends by checking the memory of all builds."""
GATHER_SECONDS: Final = 0.001
"""The delay before indexing a change, so that repeated changes to a key are indexed once."""
EXPIRY_WAIT_SECONDS_MAX: Final = 1.0
"""The longest wait for the next key expiry. Expiry follows the wall clock, which may jump."""
LOADING_SLICE_SECONDS: Final = 0.01
FROZEN_RETRY_SECONDS: Final = 0.01
IDLE_CHECK_SECONDS: Final = 0.25


class Indexing:
    """Runs search indexing in short time slices, once the data is loaded and an index exists."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, executor: Executor, page: SharedPage, shard: int
    ) -> None:
        self._loop = loop
        self._executor = executor
        self._runner = executor.runner
        self._page = page
        self._shard = shard
        self._pace = Pace(SHARE)
        self._catalog: Catalog | None = None
        self._timer: asyncio.Handle | None = None
        self._is_due = True  # a slice will run soon, or `start` will schedule one
        self._checks_idle = False
        self._has_all_keys = False
        self.on_idle_indexes: Callable[[], object] = lambda: None
        """Called repeatedly on shard 0 while a TEMPORARY index has exceeded its idle time."""
        self.ask_router: Callable[[AbandonIndex], Awaitable[object]] = self.abandon
        """Must pass the message to every shard's `abandon`, and wait for them."""
        self.is_frozen: Callable[[], bool] = lambda: False
        """Must return True while background work may not write to the AOF."""
        self._sharing: asyncio.Task[None] | None = None
        self._runner.context.on_search = self._adopt

    async def load(self, waits: Callable[[], bool]) -> None:
        """Build the search indexes from the keys that were loaded at startup.

        Return when the indexes are complete, or as soon as `waits()` is False, or a build has to
        evict keys. Any remaining work is then done in the background.
        """
        self._has_all_keys = True
        catalog, started = self._catalog, time.monotonic()
        if catalog is None or not catalog.indexes:
            return
        catalog.rebuild()  # even where the AOF says SKIPINITIALSCAN
        while waits() and not catalog.needs_eviction():
            self._runner.refresh_time()
            catalog.run_slice(LOADING_SLICE_SECONDS)
            if all(catalog.progress(index) == 1 for index in catalog.indexes.values()):
                seconds = time.monotonic() - started
                logging.getLogger("shardis").info("Search indexes built: %.3f seconds", seconds)
                return
            await asyncio.sleep(0)

    def start(self) -> None:
        self._is_due = False
        self._has_all_keys = True  # a new shard skips `load`
        if self._catalog is not None:
            for index in self._catalog.indexes.values():
                index.was_used = True  # loading is not idle time
            self._wake()

    def _adopt(self, catalog: Catalog) -> None:
        self._catalog = catalog
        catalog.on_work = self._wake
        catalog.has_all_keys = lambda: self._has_all_keys
        catalog.on_stops = self._start_sharing
        catalog.server_builds = self._page.index_builds

    def _start_sharing(self, message: AbandonIndex) -> None:
        self._sharing = self._loop.create_task(self._share(message))

    async def _share(self, message: AbandonIndex) -> None:
        assert self._catalog is not None
        with suppress(ControlClosed, ControlFailure):
            await self.ask_router(message)
        self._catalog.stops_shared()

    async def abandon(self, message: AbandonIndex) -> None:
        """Give up builds, and return once their memory is free."""
        if self._catalog is not None:
            self._catalog.abandon(message)
            await Pace(SHARE).finish(self._catalog.follower.disposal.step)

    def resume(self) -> None:
        """Start the builds that were given up over, now that there is memory for them."""
        if self._catalog is not None:
            self._catalog.resume_builds(has_room=True)

    def _wake(self) -> None:
        """Schedule background indexing, and tell the I/O workers which indexes are being built.

        The workers make queries wait for those indexes. They are told immediately, so that this
        already applies to the next query.
        """
        assert self._catalog is not None
        self._page.set_index_builds(self._shard, self._catalog.build_mask())
        if not self._is_due:
            self._is_due = True
            if self._timer is not None:
                self._timer.cancel()
            self._timer = self._loop.call_later(GATHER_SECONDS, self._run)

    def _check_idle(self) -> None:
        assert self._catalog is not None
        if self._catalog.idle_indexes() and self._shard == 0:
            self.on_idle_indexes()
        self._checks_idle = bool(self._catalog.idle_times)
        if self._checks_idle:
            self._loop.call_later(IDLE_CHECK_SECONDS, self._check_idle)

    def _run(self, has_backlog: bool = False) -> None:
        catalog = self._catalog
        assert catalog is not None
        self._is_due = True
        if not has_backlog:
            self._pace.skip()
        self._executor.use_expiry_time()
        has_more = catalog.run_slice(self._pace.begin(SLICE_SECONDS_MIN))
        self._runner.refresh_time()
        self._page.set_index_builds(self._shard, catalog.build_mask())
        if not self.is_frozen():
            catalog.record()
            if catalog.needs_eviction():  # a build that outran eviction could never be stopped
                self._runner.memory_limit.keep()
        self._runner.memory_limit.publish()
        if catalog.idle_times and not self._checks_idle:
            self._check_idle()
        self._pace.end()
        self._is_due = has_more
        if has_more:
            pause = FROZEN_RETRY_SECONDS if catalog.is_suspended() else self._pace.pause_seconds
            self._timer = self._loop.call_later(pause, self._run, True)
        elif catalog.first_builds.indexes:
            self._timer = self._loop.call_later(FROZEN_RETRY_SECONDS, self._run)
        elif (expiry_ms := catalog.next_work_ms) is not None:
            delay = min((expiry_ms + 1) / 1000 - time.time(), EXPIRY_WAIT_SECONDS_MAX)
            self._timer = self._loop.call_later(max(delay, GATHER_SECONDS), self._run)
