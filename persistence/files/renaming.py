"""Updates the paths that a running server holds after its data directory is renamed."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class Rename:
    old: str
    new: str

    def __call__(self, path: Path) -> Path:
        """Translate a path under directory `old` to one under `new`. Leave other paths as is."""
        return self.new / path.relative_to(self.old) if path.is_relative_to(self.old) else path
