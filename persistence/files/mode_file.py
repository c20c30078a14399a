"""Reads and writes dir/shards.mode, which says whether the server chooses its own shard count.

The file applies when the server starts without an explicit count. For example:

    mode auto                         auto, fixed or manual
    target 4                          an automatic resize to 4 shards is unfinished
    reason the shard was saturated    why the last automatic resize happened
    history {...}                     the outcome of past resizes (router/shape/trial.py)

The current count is not stored here, but comes from the data files. If they record a count and
there is no shards.mode, that count stays fixed.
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
    FIXED = "fixed"  # the count was set with CONFIG SET
    MANUAL = "manual"  # slots were placed by hand


@dataclass(frozen=True, slots=True)
class ModeRecord:
    mode: Mode
    target: int = 0  # the count of an automatic resize that has not finished
    reason: str = ""  # why the last automatic resize happened
    overrides: bool = False  # chosen while `shards auto` was configured, so it takes precedence
    history: str = ""

    def text(self) -> str:
        fields = {
            "mode": self.mode,
            "target": self.target,
            "reason": " ".join(self.reason.split()),
            "overrides": "auto" * self.overrides,
            "history": self.history,
        }
        return "".join(f"{name} {value}\n" for name, value in fields.items() if value)

    @classmethod
    def parse(cls, text: str) -> ModeRecord:
        """Parse the text of shards.mode, which says whether the shard count is automatic.

        An unknown mode is read as Mode.FIXED, so the shard count is left alone.
        """
        fields = dict(line.strip().partition(" ")[::2] for line in text.splitlines())
        mode = next((one for one in Mode if one == fields.get("mode")), Mode.FIXED)
        target = int(fields["target"]) if is_number(fields.get("target", "")) else 0
        reason, history = fields.get("reason", ""), fields.get("history", "")
        return cls(mode, target, reason, "overrides" in fields, history)


_active: ModeRecord | None = None


def use_mode(record: ModeRecord | None) -> None:
    """Set the shard count mode (such as auto or fixed) that `remember_mode` will save.

    Pass None if the server should have no shards.mode file, as in cluster mode or when the count is
    configured explicitly.
    """
    global _active
    _active = record


def has_mode() -> bool:
    """Return whether this server records its shard count mode (such as auto) in shards.mode.

    It does if its data was created with `shards auto`, or if an operator has set the mode since.
    """
    return _active is not None


def read_mode(directory: Path) -> ModeRecord | None:
    """Read shards.mode, which says whether the server chooses its own shard count.

    Return None if `directory` has no such file. Raises OSError.
    """
    try:
        return ModeRecord.parse((directory / MODE_FILE).read_text("utf-8-sig", "replace"))
    except FileNotFoundError:
        return None


def remember_mode(directory: Path) -> None:
    """Save the mode last passed to `use_mode` in shards.mode, or delete the file for None.

    Call this whenever you write data files that imply a shard count. Otherwise a server that starts
    from those files would treat their count as fixed. Raises OSError.
    """
    record = _active
    if record == read_mode(directory):
        return
    if record is None:
        (directory / MODE_FILE).unlink()
        sync_directory(directory)
    else:
        replace_file(directory / MODE_FILE, record.text())
