"""Checks whether a crash has lost acknowledged writes."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Final

from shardctl.diagnosis.checks.model import Finding, Level, check, risk
from shardctl.diagnosis.checks.reading import Reading

ALERT_SECONDS: Final = 3600


def _moment(seconds: int) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(seconds))


@check("data_loss")
def data_loss(reading: Reading) -> Iterator[Finding]:
    """A shard's crash has lost acknowledged writes (critical for an hour)"""
    if not (losses := reading.count("data_losses")):
        return
    at, since = reading.count("last_data_loss_time"), reading.count("last_data_loss_since")
    if since:
        extent = f"the acknowledged writes since {_moment(since)}"
        remedy = "With 'appendonly yes', a shard's crash loses none."
    else:
        extent = "acknowledged writes that were missing from the AOF"
        remedy = "Check the disk and the AOF's files."
    earlier = f" Crashes have lost writes {losses} times." * (losses > 1)
    yield risk(
        f"A shard crashed at {_moment(at)}, and lost {extent}.{earlier}",
        f"Repeat those writes if you can, and see the server log for the cause. {remedy}",
        Level.CRITICAL if reading.now - at < ALERT_SECONDS else Level.ADVICE,
    )


CHECKS: Final = (data_loss,)
