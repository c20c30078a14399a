"""Builds a worker's INFO replies from cached text and live counters.

An `InfoView` serves one choice of sections, such as that of `INFO memory stats`.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from actors.ipc.boot import Boot
from actors.ipc.control import ControlFailure
from actors.ipc.messages import SectionsRequest, ToRouter
from replication.status import Status
from router.common.info import DETAILED, SECTIONS, WITHOUT_STATS, WORKER_COUNTERS, Sections
from router.worker.polls.keyspace import KeyspaceView
from router.worker.polls.memory import MemoryView
from router.worker.polls.role import RoleView
from router.worker.polls.template import Live, Template

LAG_NS_MAX: Final = 90_000_000
"""The maximum age of cached stats, leaving a margin below the documented 100 ms."""
HANDSHAKE_LAG_NS_MAX: Final = 1_000_000_000
"""The same for the first INFO of each new connection, while many arrive."""
CONFIRM_POLL_SECONDS: Final = 0.001


@dataclass(frozen=True, slots=True)
class Sources:
    """The data sources for a worker's INFO replies."""

    boot: Boot
    role: RoleView
    keyspace: KeyspaceView
    ask_router: Callable[[ToRouter], Awaitable[Any]]
    counters: Mapping[str, Callable[[], int]]  # this worker's stats; see Sections.workers


class InfoView:
    def __init__(self, sources: Sources, chosen: frozenset[str]) -> None:
        self._sources = sources
        self._boot = boot = sources.boot
        self._counts = boot.status_board.counts
        self._changed_at = boot.status_board.changed_at
        self._count_errors = sources.counters["errors"]
        self._local: dict[str, Callable[[], bytes]] = {
            "replication": lambda: self._replication,
            "keyspace": lambda: self._keyspace,
        }
        self._names = [name for name in SECTIONS if name in chosen]
        self._remote = [name for name in self._names if name not in self._local]
        self._has_stats = not WITHOUT_STATS.issuperset(self._remote)
        self._has_counts = self._has_stats or "keyspace" in chosen
        self._has_keyspace = "keyspace" in chosen
        # Every command changes the detailed sections, such as commandstats.
        self._is_detailed = not DETAILED.isdisjoint(chosen)
        self.has_status = "replication" in chosen
        self._replication = self._keyspace = b""
        self._template = self._build({}, {}) if not self._remote else Template((), {})
        # Some caches send INFO memory with each write. Its usage comes from shared memory then.
        self.is_memory = self._names == ["memory"]
        self._memory: MemoryView | None = None  # made from the template once that may lag
        self._collected_at = 0
        self._complete_at = 0  # the stats include all commands that this worker answered until then
        self._errors = self._health = self._other_calls = -1

    def is_ready(self, now: int, active_at: int, lag_ns: int) -> bool:
        """Return whether the cached data is fresh enough to answer a client's INFO.

        The stats may be `lag_ns` old. They must still include the client's own commands,
        which had all finished by `active_at`. Times are monotonic nanoseconds.
        """
        if not self._are_stats_ready(now, active_at, lag_ns):
            return False
        if self._has_keyspace:
            self._keyspace = self._sources.keyspace.section_now() or b""
            return bool(self._keyspace)
        return True

    def _are_stats_ready(self, now: int, active_at: int, lag_ns: int) -> bool:
        if self._has_counts and not self._counts.is_confirmed(self._boot.page.workers, now):
            return False
        if not self._remote:
            return True
        if (
            self._collected_at < max(now - (lag_ns or LAG_NS_MAX), self._changed_at[0])
            or self._health != self._boot.health.state[0]
            or (self._is_detailed and not (lag_ns and self._only_info_has_run()))
        ):
            return False
        if self.is_memory and lag_ns:
            self._memory = self._memory or MemoryView(self._template.fill())
            return True
        return not self._has_stats or (
            lag_ns > 0 and active_at <= self._complete_at and self._errors == self._count_errors()
        )

    def _only_info_has_run(self) -> bool:
        counters = self._sources.counters
        return counters["processed"]() - counters["info_calls"]() == self._other_calls

    def set_status(self, status: Status) -> bool:
        """Build INFO's Replication section from `status`, for the next call of `text()`.

        Return False if shared memory holds no confirmed role, or if the link has stopped, since not
        every user may see why. The router must then answer the INFO itself.
        """
        if status.link.stopped:
            return False
        role = self._sources.role
        if (state := role.confirmed_state) is not None:
            self._replication = role.section(state, status)
        return state is not None

    def text(self) -> bytes:
        if self._memory is not None:
            used = self._counts.used_memory(self._boot.page.shards)
            return self._memory.text(used, self._boot.status_board.note_memory(used))
        return self._template.fill()

    async def refresh(self, active_at: int, lag_ns: int) -> None:
        """Update the cached stats and key counts for INFO. Raises ControlClosed, ControlFailure.

        With a `lag_ns`, the stats may miss the commands that finished after `active_at`, a
        monotonic time in nanoseconds.
        """
        await self._refresh_stats(active_at, lag_ns)
        if self._has_keyspace:
            if (section := await self._sources.keyspace.section()) is None:
                raise ControlFailure("a shard has not reported its key counts")
            self._keyspace = section

    async def _refresh_stats(self, active_at: int, lag_ns: int) -> None:
        begun = time.monotonic_ns()
        while self._has_counts and not self._counts.is_confirmed(self._boot.page.workers, begun):
            await asyncio.sleep(CONFIRM_POLL_SECONDS)
            if time.monotonic_ns() - begun > 10 * LAG_NS_MAX:
                break
        now, health = time.monotonic_ns(), self._boot.health.state[0]
        if self._are_stats_ready(begun, active_at, lag_ns) or not self._remote:
            return
        is_exact = (self._has_stats and not lag_ns) or health != self._health
        is_complete = is_exact or active_at > self._complete_at
        is_own = is_complete or self._is_detailed or self._errors != self._count_errors()
        request = SectionsRequest(
            op="info",
            sections=self._remote,
            since=now if is_exact else max(now - (lag_ns or LAG_NS_MAX) // 2, self._changed_at[0]),
            shards_since=now if is_complete and self._has_stats else 0,
            own_since=now if is_own and (self._has_stats or self._is_detailed) else 0,
        )
        sections: Sections = await self._sources.ask_router(request)
        own = sections["workers"].get(self._boot.index, {})
        self._template = self._build(sections["texts"], self._live(sections, own))
        self._memory = MemoryView(self._template.fill()) if self.is_memory and lag_ns else None
        self._collected_at, self._health = sections["collected_at"], health
        self._errors = own.get("errors", self._count_errors())
        self._other_calls = own["processed"] - own["info_calls"] if own.get("info_calls") else -1
        if is_complete:
            self._complete_at = begun

    def _build(self, texts: Mapping[str, bytes], live: Live) -> Template:
        return Template([self._local.get(name) or texts[name] for name in self._names], live)

    def _live(self, sections: Sections, own: Mapping[str, int]) -> Live:
        page, records = self._boot.page, self._boot.status_board.aof_records
        sizes = [records[shard].size for shard in range(page.shards)]
        return {
            "server_time_usec:": (lambda: time.time_ns() // 1000, None),
            "rdb_changes_since_last_save:": (
                lambda: self._counts.changes(page.shards),
                sections["changes"],
            ),
            "aof_current_size:": (lambda: sum([size[0] for size in sizes]), sections["aof_bytes"]),
            **{
                start: (self._sources.counters[name], own[name])
                for start, name in (
                    *((f"{field}:", name) for field, name in WORKER_COUNTERS.items()),
                    ("cmdstat_info:calls=", "info_calls"),
                    (f"worker{self._boot.index}:.*,commands=", "processed"),
                )
                if name in own
            },
        }
