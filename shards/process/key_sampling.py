"""Samples a shard's keys to find the largest, longest and busiest ones.

The samples also provide per-slot statistics. Sampling runs for as long as clients keep requesting
the results. With `key-survey always`, it never stops.
"""

from __future__ import annotations

import time
from array import array
from typing import Any, Final

from protocol.introspection.key_names import listed_slot
from protocol.slots import SLOTS, key_slot
from shards.execution.call.runner import Runner
from shards.inspect.survey import Survey

KEPT_SECONDS: Final = 60.0
"""Sampling stops this long after the last request, so that it costs nothing when unused."""
WALK_US: Final = 500
"""The time budget per cron tick for the first keyspace walk: 0.5% of the shard's time at 10 Hz."""
LATER_WALK_US: Final = 200
"""The time budget per cron tick once every key has been visited."""


class KeySampling:
    """Samples a shard's keys to find the largest, longest and busiest ones.

    Sampling starts at the first request for statistics, so that request gets only the key counts
    and the results of one short keyspace walk.
    """

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._survey: Survey | None = None
        self._asked_at = 0.0
        self._began_at = 0.0
        self._folded_at = 0.0
        self._processed = 0
        self._always = False
        self._totals = array("d")  # each slot's operations since sampling began

    def keep(self, always: bool) -> None:
        """Set whether keys are sampled all the time, or only while clients ask for the results.

        `always` is True when the `key-survey` directive is set to "always".
        """
        self._always = always
        if always and self._survey is None:
            self._start()

    def _start(self) -> None:
        self._survey = Survey(self._runner.keyspace)
        self._survey.walk(WALK_US)
        self._totals = array("d", [0]) * SLOTS
        self._began_at = time.monotonic()
        self._begin(self._began_at)

    def answer(self, *, slots: bool) -> dict[str, Any]:
        """Return the key statistics so far as a SurveyFigures dict, starting sampling if needed.

        With `slots`, include the statistics of each slot.
        """
        self._asked_at = time.monotonic()
        if self._survey is None:
            self._start()
        assert self._survey is not None
        if slots:  # so that the totals of all shards cover the same time
            self._fold(self._survey, time.monotonic())
        return {
            "seconds": self._asked_at - self._began_at,
            "looked_at": self._survey.looked_at(),
            "slots": self._survey.slot_lines(self._totals) if slots else b"",
            "largest": self._survey.largest_keys(),
            "longest": self._survey.longest_keys(),
            "busiest": self._owned(self._survey.busiest_keys()),
        }

    def _owned(self, busiest: list[tuple[float, int, bytes]]) -> list[tuple[float, int, bytes]]:
        """Return the (operations per second, database, key) entries whose key this shard owns.

        The others are temporary copies of other shards' keys, or keys whose slot has migrated.
        """
        owned = self._runner.context.own_slots
        return [one for one in busiest if owned is None or owned[listed_slot(one[2], key_slot)]]

    def cron(self) -> None:
        """Sample more keys and update the statistics. Called a few times a second.

        Stop sampling if no client has asked for the results in KEPT_SECONDS, unless `key-survey` is
        `always`.
        """
        if self._survey is None:
            return
        now = time.monotonic()
        if not self._always and now - self._asked_at > KEPT_SECONDS:
            self._survey = None
            self._runner.set_survey(None)
            return
        self._fold(self._survey, now)
        self._survey.walk(WALK_US if self._survey.looked_at() < 100 else LATER_WALK_US)

    def _fold(self, survey: Survey, now: float) -> None:
        # CONFIG RESETSTAT can reset the count.
        processed = max(self._runner.commands_processed - self._processed, 0)
        survey.fold(processed, now - self._folded_at, self._totals)
        self._begin(now)

    def _begin(self, now: float) -> None:
        """Start a new interval of command sampling."""
        self._folded_at = now
        self._processed = self._runner.commands_processed
        self._runner.set_survey(self._survey)
