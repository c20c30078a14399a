"""Reads and writes dir/shards.mode, which says whether the server chooses its own shard count.

The file applies to a start without an explicit count. `target` is the count of an unfinished
automatic resize, and `reason` explains the last such resize:

    mode auto
    target 4
    reason the shard was saturated

The file is only a preference: the count itself comes from the data. Data that records a count but
has no such file keeps that count, as it did before `shards auto` existed.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Final

from persistence.files.durable import replace_file, sync_directory
from persistence.files.layout import is_number

MODE_FILE: Final = "shards.mode"


class Mode(StrEnum):
    AUTO = "auto"
    FIXED = "fixed"  # by CONFIG SET
    MANUAL = "manual"  # slots were placed by hand


@dataclass(frozen=True, slots=True)
class ModeRecord:
    mode: Mode
    target: int = 0  # the count of an automatic resize that has not finished
    reason: str = ""  # for the last automatic resize
    overrides: bool = False  # the mode also wins over `shards auto`, which was already configured

    def text(self) -> str:
        fields = {
            "mode": self.mode,
            "target": self.target,
            "reason": " ".join(self.reason.split()),
            "overrides": "auto" * self.overrides,
        }
        return "".join(f"{name} {value}\n" for name, value in fields.items() if value)

    @classmethod
    def parse(cls, text: str) -> ModeRecord:
        """Parse a mode file. An unknown mode counts as fixed, which changes nothing."""
        fields = dict(line.strip().partition(" ")[::2] for line in text.splitlines())
        mode = next((one for one in Mode if one == fields.get("mode")), Mode.FIXED)
        target = int(fields["target"]) if is_number(fields.get("target", "")) else 0
        return cls(mode, target, fields.get("reason", ""), "overrides" in fields)


_active: ModeRecord | None = None


def use_mode(record: ModeRecord | None) -> None:
    """Set the shard count mode that `remember_mode` writes to shards.mode.

    Pass None if the count is configured explicitly, so that no file is needed.
    """
    global _active
    _active = record


def has_mode() -> bool:
    """Whether this server keeps a shards.mode file.

    It does if its data began with `shards auto`, or if it has opted in since.
    """
    return _active is not None


def read_mode(directory: Path) -> ModeRecord | None:
    """Read the directory's mode file, or return None if there is none. Raises OSError."""
    try:
        return ModeRecord.parse((directory / MODE_FILE).read_text("utf-8-sig", "replace"))
    except FileNotFoundError:
        return None


def remember_mode(directory: Path) -> None:
    """Write the active shard count mode to shards.mode, or delete that file if there is none.

    Call it for a directory whose files record a shard count. Raises OSError.
    """
    record = _active
    if record == read_mode(directory):
        return
    if record is None:
        (directory / MODE_FILE).unlink()
        sync_directory(directory)
    else:
        replace_file(directory / MODE_FILE, record.text())
