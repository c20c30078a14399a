"""Exports the results of the health checks for /metrics."""

from __future__ import annotations

from collections.abc import Iterator

from prometheus_client.core import GaugeMetricFamily, Metric

from dashboard.alerts import DOCTOR_ONLY
from shardctl.common.escaping import printable
from shardctl.diagnosis.checks.catalog import CHECKS, diagnose
from shardctl.diagnosis.checks.copies import ages
from shardctl.diagnosis.checks.model import Level
from shardctl.diagnosis.checks.reading import Reading


def check_metrics(reading: Reading) -> Iterator[Metric]:
    diagnosis = diagnose(reading)
    checks = GaugeMetricFamily(
        "shardis_check",
        "A health check's result: 0 passed, 1 advice, 2 warning, 3 critical, -1 unchecked.",
        labels=["check"],
    )
    for name in (one.name for one in CHECKS if one.name not in DOCTOR_ONLY):
        level = max((one.level for one in diagnosis.findings if one.name == name), default=0)
        is_open = name in diagnosis.unchecked and level < Level.WARNING
        checks.add_metric([name], -1 if is_open else level)
    copies = GaugeMetricFamily(
        "shardis_copy_age_seconds",
        "How many seconds of writes a replica, the snapshot or the backup lacks.",
        labels=["copy"],
    )
    for name, seconds in ages(reading).items():
        copies.add_metric([printable(name)], seconds)
    yield from (checks, copies)
