"""Takes the dashboard's readings for the health checks, and formats their results for the page."""

from __future__ import annotations

import time
from typing import Any, Final

from dashboard.connection import Connection, Refusal
from dashboard.stats import InfoSample
from shardctl.common.escaping import printable
from shardctl.common.status import Status, process_name
from shardctl.diagnosis.checks.catalog import CHECKS, Diagnosis
from shardctl.diagnosis.checks.model import Finding, Level
from shardctl.diagnosis.checks.reading import Reading, Source, Trend

REFRESH_SECONDS: Final = 9.0
DENIED_SECONDS: Final = 3600.0
"""When a forbidden command is tried again. Each attempt shows up in ACL LOG and the error stats."""
SLOW_ENTRIES_MAX: Final = 128
ON_HOST: Final = frozenset({Source.HOST, Source.FILES})
DOCTOR_ONLY: Final = frozenset(one.name for one in CHECKS if ON_HOST.intersection(one.needs))


class Evidence:
    """Caches the replies that the checks need beside INFO."""

    def __init__(self) -> None:
        self.trend: Trend | None = None
        self._status: Status | None = None  # of the latest sample
        self._replies: dict[Source, Any] = {}
        self._due_at: dict[Source, float] = {}

    def expire(self) -> None:
        self._due_at.clear()

    def forget(self) -> None:
        """Drop what is out of date once sampling fails, so that its checks become unchecked."""
        self.trend = self._status = None
        self._replies.clear()
        self.expire()

    async def refresh(self, connection: Connection, look: InfoSample) -> None:
        self._status = look.status
        questions = Reading.of(look.at, look.status, look.info).questions()
        questions[Source.SLOWLOG] = "SLOWLOG", "GET", str(SLOW_ENTRIES_MAX)
        self._replies = {one: reply for one, reply in self._replies.items() if one in questions}
        for source, words in questions.items():
            if time.monotonic() < self._due_at.get(source, 0):
                continue
            try:
                reply = _decoded(await connection.call(*words))
            except (Refusal, OSError) as error:
                reply = error.with_traceback(None)
            is_denied = isinstance(reply, Refusal) and reply.is_forbidden
            pause = DENIED_SECONDS if is_denied else REFRESH_SECONDS
            self._replies[source], self._due_at[source] = reply, time.monotonic() + pause

    def reading(self, look: InfoSample) -> Reading:
        if self._status is not None and self._status is not look.status:  # a scrape has no rates
            sampled = {process_name(one): one for one in self._status.processes}
            for own in look.status.processes:
                for rate in "ops_per_second", "cpu_percent":
                    own[rate] = sampled.get(process_name(own), own)[rate]
        reading = Reading.of(look.at, look.status, look.info)
        reading.trend = self.trend
        for source in reading.questions():
            reading.take(source, self._replies.get(source, Refusal("no reply yet")))
        if reading.has(Source.CLIENTS):
            for name in "addr", "name":  # a viewer may lack the permission for CLIENT LIST
                reading.largest_client.pop(name, None)
        return reading


def _decoded(reply: Any) -> Any:
    if isinstance(reply, list):
        return list(map(_decoded, reply))
    return reply.decode("utf-8", "replace") if isinstance(reply, bytes) else reply


def panel(diagnosis: Diagnosis) -> dict[str, Any]:
    """Return the page's alerts, most severe first, its advice, and what could not be checked."""
    found = sorted(diagnosis.findings, key=lambda one: -one.level)
    return {
        "alerts": [_shown(one) for one in found if one.level > Level.ADVICE],
        "advice": [_shown(one) for one in found if one.level is Level.ADVICE],
        "unchecked": [
            {"names": [one for one in names if one not in DOCTOR_ONLY], "reason": printable(reason)}
            for reason, names in diagnosis.unchecked_by_reason().items()
        ],
    }


def _shown(finding: Finding) -> dict[str, str]:
    return {
        "name": finding.name,
        "level": finding.level.name.lower(),
        "text": printable(finding.what.removesuffix(".")),
        "advice": printable(finding.remedy),
    }
