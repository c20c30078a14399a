"""Defines a CONFIG SET in progress, and the phases in which the router's components act on it."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from router.config import SetError

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues


@dataclass(frozen=True, slots=True)
class Change:
    values: ConfigValues  # the new values, which steps may adjust or add to
    in_exec: bool = False  # the client is running an EXEC
    keeps_users: bool = False  # `requirepass` does not change the default user's password
    is_partial: bool = False  # the rest of its CONFIG SET follows in another change


type Step = Callable[[Change], None]
type AsyncStep = Callable[[Change], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class Stage:
    """Prepares a part of a change. If `stage` raises SetError, it has cleaned up after itself."""

    stage: Step
    abandon: Callable[[], None] | None = None  # called if a later stage is refused


@dataclass(frozen=True, slots=True)
class Order:
    """The steps of a change, by phase. Each step gets every change, and picks its own directives.

    Changes run one at a time, so a component may keep what it has staged until its later steps.
    Stages and commits cannot await, so what the last wait has established holds for all of them.
    """

    checks: Sequence[Step] = ()
    """May refuse the change. They can run several times, and must change only `Change.values`."""
    probes: Sequence[Step] = ()
    """Refuse now what a stage would refuse, for a change that has to wait. They keep nothing."""
    waits: Sequence[AsyncStep] = ()
    """Wait until the change is possible, or refuse it."""
    stages: Sequence[Stage] = ()
    """Acquire what the change needs, or refuse it."""
    commits: Sequence[Step] = ()
    """Switch the router to the new values."""
    follow_ups: Sequence[Step | AsyncStep] = ()
    """Bring the processes in line. One that fails restores its own directive. The rest still run,
    so that the caller can roll their directives back with another change."""

    def check(self, change: Change) -> None:
        """Raise SetError if a component refuses the change."""
        for check in self.checks:
            check(change)

    def probe(self, change: Change) -> None:
        """Raise SetError if the change could not be staged now."""
        for probe in self.probes:
            probe(change)

    async def apply(self, change: Change) -> None:
        """Carry out a change that has passed `check`. Raises SetError."""
        for wait in self.waits:
            await wait(change)
        with contextlib.ExitStack() as staged:
            for one in self.stages:
                one.stage(change)
                if one.abandon is not None:
                    staged.callback(one.abandon)
            staged.pop_all()
        for commit in self.commits:
            commit(change)
        failures: list[SetError] = []
        for follow_up in self.follow_ups:
            try:
                if (pending := follow_up(change)) is not None:
                    await pending
            except SetError as error:
                failures.append(error)
        if failures:
            raise failures[-1]
