"""Lists all checks, and runs them on a reading."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Final

from shardctl.diagnosis.checks import (
    copies,
    group,
    load,
    memory,
    pressure,
    security,
    serving,
    storage,
)
from shardctl.diagnosis.checks.model import Finding
from shardctl.diagnosis.checks.reading import Reading, Source

CHECKS: Final = (
    *serving.CHECKS,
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
    """Run every check whose sources could be read, and list the others as unchecked."""
    result = Diagnosis()
    for check in CHECKS:
        source = next((one for one in (Source.INFO, *check.needs) if one in reading.unread), None)
        if source is None or reading.refusal.startswith(check.explains):
            result.findings.extend(replace(one, name=check.name) for one in check.run(reading))
        else:
            result.unchecked[check.name] = f"Cannot read {source}: {reading.unread[source]}"
    result.findings.sort(key=lambda one: not one.is_wrong)
    return result
