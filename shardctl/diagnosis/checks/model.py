"""Defines a check and its findings."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from enum import IntEnum
from typing import Literal, NamedTuple

from shardctl.diagnosis.checks.reading import Reading, Source, Unread


class Level(IntEnum):
    """How urgent a finding is. From WARNING on, it is an alert. `shardis_check` has the value."""

    ADVICE = 1
    WARNING = 2
    CRITICAL = 3


class Limits(NamedTuple):
    """The values from which a measurement is an alert."""

    warning: float
    critical: float

    def level(self, value: float) -> Level:
        return Level(Level.ADVICE + (value >= self.warning) + (value >= self.critical))


@dataclass(frozen=True, slots=True)
class Finding:
    """The evidence of a problem, and what to do next.

    `kind` sets doctor's exit code: an error is a current problem, a risk can become one, and a note
    may be intended, like evictions in a cache. A risk can be more urgent than an error.
    """

    kind: Literal["error", "risk", "note"]
    what: str
    remedy: str
    level: Level
    name: str = ""  # of its check

    @property
    def is_wrong(self) -> bool:
        return self.kind == "error"

    @property
    def label(self) -> str:
        """The word that doctor prints before it: its level, unless it is a mere note."""
        is_note = self.kind == "note" and self.level is Level.ADVICE
        return "note" if is_note else self.level.name.lower()

    def as_json(self) -> dict[str, object]:
        named = {"name": self.name, "level": self.level.name.lower()} if self.name else {}
        return {"is_wrong": self.is_wrong, "what": self.what, "remedy": self.remedy, **named}


def wrong(what: str, remedy: str, level: Level = Level.CRITICAL) -> Finding:
    return Finding("error", what, remedy, level)


def risk(what: str, remedy: str, level: Level = Level.WARNING) -> Finding:
    return Finding("risk", what, remedy, level)


def advice(what: str, remedy: str) -> Finding:
    """Return a risk that lies in the configuration or in the past, and so raises no alert."""
    return risk(what, remedy, Level.ADVICE)


def note(what: str, remedy: str, level: Level) -> Finding:
    return Finding("note", what, remedy, level)


def ranked(finding: Finding, level: Callable[[], Level]) -> Iterator[Finding]:
    """Yield a finding about the past, at the level that the trend gives it.

    Without the trend, yield it as it is, and then raise Unread.
    """
    try:
        finding = replace(finding, level=level())
    except Unread:
        yield finding
        raise
    yield finding


Function = Callable[[Reading], Iterator[Finding]]


@dataclass(frozen=True, slots=True)
class Check:
    name: str  # stable: users' alert rules and scripts depend on it
    run: Function  # its docstring goes into docs/reference/metrics.md
    needs: tuple[Source, ...]  # beside INFO, even if the check does not use them this time
    limits: Limits | None
    explains: tuple[str, ...]  # it also runs if INFO fails with an error that starts like this


def check(
    name: str, *needs: Source, limits: Limits | None = None, explains: tuple[str, ...] = ()
) -> Callable[[Function], Check]:
    return lambda function: Check(name, function, needs, limits, explains)
