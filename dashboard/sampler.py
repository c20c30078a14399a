"""Samples the server's stats with INFO, more often while a dashboard page is open.

Sampling costs the server one INFO per second while any page is open. Otherwise it costs one every
ten seconds, to keep the history for the charts. The health checks add a few commands every ten
seconds.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from array import array
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable
from typing import Any, Final

from dashboard.alerts import Evidence, panel
from dashboard.connection import Connection, Credentials, Polls, Refusal, Target
from dashboard.group import group_of
from dashboard.history import History, SlotHistory
from dashboard.latency import SECTION, CommandLatency
from dashboard.replication_history import ReplicationHistory
from dashboard.shard_history import RANGES, Timeline
from dashboard.stats import SECTIONS, InfoSample, has_answered, shown, slot_columns
from shardctl.common.client import ProtocolError
from shardctl.common.status import SERVING, parse_info
from shardctl.diagnosis.checks.catalog import diagnose
from shardctl.diagnosis.checks.reading import Reading, Trend

WATCHED_SECONDS: Final = 1.0
IDLE_SECONDS: Final = 10.0
WINDOW_SECONDS: Final = 10.0
"""The time window over which percentiles, the hit rate and the busiest commands are computed."""
WINDOW_LOOKS: Final = 10
MINUTE_LOOKS: Final = 7
"""The number of samples, ten seconds apart, that span a minute."""
PERCENTILES_EVERY: Final = 5
"""While a page is open, every Nth sample also fetches INFO latencystats."""
SURVEY_SECONDS: Final = 170.0
"""Interval between samples of the slot stats while no page is open."""
VIEWERS_MAX: Final = 64

logger = logging.getLogger("shardis")


class Sampler:
    """Polls the server with INFO, and delivers the resulting stats to open browser pages.

    `target` is the server's address, and may be replaced at any time. `credentials()` returns the
    logins to try, in order. If none works, the pages show the error.
    """

    def __init__(self, target: Target, credentials: Callable[[], Iterable[Credentials]]) -> None:
        self.target = target
        self.credentials = credentials
        self._tried: list[Credentials] = []  # for the connection; the last one has worked
        self.history = History()
        self.slot_history = SlotHistory()
        self.timelines = {seconds: Timeline(seconds, step) for seconds, step in RANGES.items()}
        self.replication = ReplicationHistory()
        self.frame: dict[str, Any] = {}  # the stats from the latest sample; empty before the first
        self.look: InfoSample | None = None
        self.problem = "Connecting to the server."  # "" if the last sample succeeded
        self.refusal: Refusal | None = None  # the error reply behind `problem`
        self.evidence = Evidence()
        self._is_told = False  # the problem has been logged
        self.connection: Connection | None = None
        self._recent: deque[InfoSample] = deque(maxlen=WINDOW_LOOKS)
        self._minute: deque[InfoSample] = deque(maxlen=MINUTE_LOOKS)
        self._percentiles: dict[str, str] = {}
        self._latency = CommandLatency(WINDOW_SECONDS)
        self._slots: list[array[float]] = []
        self._slots_at = -SURVEY_SECONDS  # time.monotonic() of the last slot sample
        self._slots_turn = asyncio.Lock()
        self._is_surveyed = False
        self._count = 0
        self._viewers = 0
        self._wanted = asyncio.Event()  # set to request an early sample
        self._looked = asyncio.Condition()

    async def run(self) -> None:
        """Take samples for the lifetime of the process."""
        while True:
            self._wanted.clear()
            await self._take()
            if not self.problem and not self._viewers:
                with contextlib.suppress(Refusal, OSError):
                    await self._survey()
            async with self._looked:
                self._looked.notify_all()
            try:
                async with asyncio.timeout(WATCHED_SECONDS if self._viewers else IDLE_SECONDS):
                    await self._wanted.wait()
            except TimeoutError:
                continue

    async def refresh(self) -> None:
        """Wait for a new sample, unless the latest is under two seconds old."""
        if self.look is not None and time.time() - self.look.at < 2 * WATCHED_SECONDS:
            return
        async with self._looked:
            self._wanted.set()
            await self._looked.wait()

    def sample_now(self) -> None:
        """Request a sample immediately, without waiting for it."""
        self._wanted.set()

    @contextlib.contextmanager
    def watched(self) -> Any:
        """Return a context manager that counts one open dashboard page while it is active.

        While any page is open, the stats are sampled every second. Raises OverflowError if
        VIEWERS_MAX pages are already open.
        """
        if self._viewers >= VIEWERS_MAX:
            raise OverflowError("too many dashboard tabs are open")
        self._viewers += 1
        if self._viewers == 1:
            self._wanted.set()
        try:
            yield
        finally:
            self._viewers -= 1

    async def frames(self) -> AsyncIterator[dict[str, Any]]:
        """Yield the stats for the page after each sample, and at once if they are fresh.

        If sampling failed, yield {"problem": error message} and the alerts instead.
        """
        if not self.problem:
            await self.refresh()
        while True:
            if self.problem:
                diagnosis = diagnose(Reading.refused(time.time(), self.problem))
                yield {"problem": self.problem, **panel(diagnosis)}
            else:
                yield self.frame
            async with self._looked:
                await self._looked.wait()

    async def text(self, *sections: str) -> str:
        """Return the reply to INFO for these sections. Raises Refusal, OSError."""
        offered = list(self.credentials())
        if self.connection and (offered[:1] != self._tried[:1] or self._tried[-1] not in offered):
            self.connection.close()  # dashboard-user has changed, or the lender has signed out
            self.connection = None
        if self.connection is None or self.connection.broken:
            self.connection = await self._connected()
        try:
            reply: bytes = await self.connection.call("INFO", *sections)
        except ConnectionError:  # the server's idle timeout expired, or the worker restarted
            self.connection = await self._connected()
            reply = await self.connection.call("INFO", *sections)
        return reply.decode("utf-8", "surrogateescape")

    async def _survey(self) -> None:
        """Start or finish a sample of the per-slot stats, if due. Raises Refusal, OSError."""
        if time.monotonic() - self._slots_at < SURVEY_SECONDS:
            return
        # Shards collect these stats only for a minute after an INFO slotstats request. So one call
        # starts the collection, and the next reads the results.
        self._is_surveyed = not self._is_surveyed
        if self._is_surveyed:
            await self.text("slotstats")
        else:
            await self.slots()

    async def slots(self) -> list[array[float]]:
        """Return per-slot arrays of keys, bytes and ops per second, cached for up to a second.

        Raises Refusal, OSError.
        """
        async with self._slots_turn:
            if time.monotonic() - self._slots_at > WATCHED_SECONDS:
                self._slots = slot_columns(await self.text("slotstats"))
                self._slots_at = time.monotonic()
                # The slots of a shard that has not answered would look empty.
                if self.look is not None and all(map(has_answered, self.look.status.shards)):
                    self.slot_history.add(time.time(), self._slots)
            return self._slots

    async def _connected(self) -> Connection:
        """Try each of `self.credentials()`, and return the first connection that may run INFO.

        Raises Refusal if the server rejects them all, and OSError if it is unreachable.
        """
        refusal = Refusal("NOAUTH No credentials are configured for the dashboard.")
        tried = []
        for credentials in self.credentials():
            tried.append(credentials)
            try:
                connection = await Connection.open(self.target, credentials)
            except Refusal as error:
                refusal = error
                continue
            try:
                await connection.call("INFO", "server")
            except Refusal as error:
                connection.close()
                if not error.is_denial:
                    raise
                refusal = error
            else:
                self.evidence.expire()  # this may be another user
                self._tried = tried
                return connection
        raise refusal

    async def _take(self) -> None:
        sections = list(SECTIONS)
        if self._viewers and self._count % PERCENTILES_EVERY == 0:
            sections.append("latencystats")
        if self._latency.is_due(time.time()):
            sections.append(SECTION)
        finished = self.target.polls.finished.copy()
        try:
            text = await self.text(*sections)
            look = InfoSample.of(text)
        except (Refusal, OSError, ProtocolError, KeyError) as error:
            if not self._is_told:
                reason = str(error) or type(error).__name__
                logger.warning("Dashboard cannot collect stats: %s", reason)
            self._is_told = True
            self.refusal = error if isinstance(error, Refusal) else None
            self.problem = str(error) or "The server is not responding."
            self._recent.clear()
            self._minute.clear()
            self._latency.clear()
            self.evidence.forget()
            self.look = None
            return
        look.polls = Polls(self.target.polls.sent.copy(), finished)
        assert self.connection is not None
        await self.evidence.refresh(self.connection, look)
        self.problem, self._is_told = "", False
        if "latencystats" in sections:
            self._percentiles = parse_info(text.partition("# Latencystats")[2])
        self._count += 1
        before = self._recent[-1] if self._recent else look
        if look.info["run_id"] != before.info["run_id"]:  # the server has restarted
            self._recent.clear()
            self._minute.clear()
            self._latency.clear()
            before = look
        if SECTION in sections:
            self._latency.add(look)
        window = next((one for one in self._recent if look.at - one.at <= WINDOW_SECONDS), before)
        if not self._minute or look.at - self._minute[-1].at >= IDLE_SECONDS * 0.9:
            self._minute.append(look)
        frame = shown(look, before, window, self._percentiles)
        frame["totals"] |= self._latency.totals()
        restarts = sum(one["restarts"] for one in (*frame["shards"], *frame["workers"]))
        frame["point"] = self.history.add(look.at, frame["totals"], restarts)
        shards = [
            {**raw, **derived} if raw["state"] in SERVING else {}
            for raw, derived in zip(look.status.shards, frame["shards"], strict=True)
        ]
        for timeline in self.timelines.values():
            timeline.add(look.at, look.status.taken - before.status.taken, shards)
        frame["replication"] = {
            "role": look.status.replication.role,
            "offset": look.status.replication.offset,
            "links": self.replication.add(look.at, look.status.replication),
            "peers": list(self.replication.peers),
            "backup_age_seconds": look.status.replication.backup_age_seconds,
            "backup_restorable": look.info.get("backup_restorable") != "0",
            "group": group_of(look.info),
        }
        earlier = self._minute[0]
        trend = Trend(earlier.info, look.at - earlier.at, self.history.restarts)
        self.evidence.trend = None if earlier is look else trend
        frame |= panel(diagnose(self.evidence.reading(look)))
        self._recent.append(look)
        self.look, self.frame = look, frame
