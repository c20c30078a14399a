"""Lists all checks, and runs them on a reading."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Final

from shardctl.diagnosis.checks import (
    copies,
    data_loss,
    group,
    load,
    memory,
    pressure,
    refusals,
    security,
    serving,
    storage,
)
from shardctl.diagnosis.checks.model import Finding
from shardctl.diagnosis.checks.reading import Reading, Source, Unread

CHECKS: Final = (
    *serving.CHECKS,
    *data_loss.CHECKS,
    *refusals.CHECKS,
    *storage.CHECKS,
    *copies.CHECKS,
    *group.CHECKS,
    *memory.CHECKS,
    *pressure.CHECKS,
    *security.CHECKS,
    *load.CHECKS,
)


@dataclass(frozen=True, slots=True)
class Diagnosis:
    findings: list[Finding] = field(default_factory=list)  # errors first
    unchecked: dict[str, str] = field(default_factory=dict)  # check name -> reason

    def unchecked_by_reason(self) -> dict[str, list[str]]:
        names: dict[str, list[str]] = {}
        for name, reason in self.unchecked.items():
            names.setdefault(reason, []).append(name)
        return names


def diagnose(reading: Reading) -> Diagnosis:
    """Run the checks. One that lacks an input is unchecked, but keeps its earlier findings."""
    result = Diagnosis()
    for check in CHECKS:
        try:
            if not reading.refusal.startswith(check.explains):
                reading.require(Source.INFO, *check.needs)
            for finding in check.run(reading):
                result.findings.append(replace(finding, name=check.name))
        except Unread as error:
            result.unchecked[check.name] = str(error)
    result.findings.sort(key=lambda one: not one.is_wrong)
    return result
