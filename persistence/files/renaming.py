"""Translates stored paths after the data directory has been renamed."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class Rename:
    old: str
    new: str

    def __call__(self, path: Path) -> Path:
        """Return the path's new name. Paths outside the directory are unchanged."""
        return self.new / path.relative_to(self.old) if path.is_relative_to(self.old) else path
