"""Defines shared @command arguments (flags and key specs) for single-key sketch commands."""

from __future__ import annotations

from typing import Any, Final

from protocol.commands import F, Keys

READS: Final[dict[str, Any]] = {"flags": F.READONLY, "keys": Keys(1, flags="RO access")}
READS_FAST: Final[dict[str, Any]] = {**READS, "flags": F.READONLY | F.FAST}
SHRINKS: Final[dict[str, Any]] = {
    "flags": F.WRITE,
    "keys": Keys(1, flags="RW access update"),
    "verbatim": True,
}
GROWS: Final[dict[str, Any]] = {**SHRINKS, "flags": F.WRITE | F.DENYOOM}
CREATES: Final[dict[str, Any]] = {**SHRINKS, "flags": F.WRITE | F.DENYOOM | F.FAST}
