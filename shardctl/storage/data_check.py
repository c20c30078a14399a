"""What a start would make of a data directory, for shardctl doctor. Nothing is modified.

This module needs the compiled extensions, so it is imported only when it is used.
"""

from __future__ import annotations

from pathlib import Path

from cluster.slot_map import first_slots
from persistence.aof import log_layout
from persistence.aof.manifest import ManifestError
from persistence.directory import Names, validate
from persistence.files import replacement, slot_files
from persistence.files.layout import LayoutError

Problem = tuple[bool, str]
"""Whether it prevents a start, and the message."""


def problems(directory: Path, names: Names, *, aof: bool) -> list[Problem]:
    """Check the AOF or the snapshot. Raises PermissionError."""
    try:
        root = log_layout.place_of(directory) if aof else directory
        markers = (log_layout.BEGINS, log_layout.BEGUN, log_layout.COUNTS) if aof else ()
        for path in (root / name for name in (replacement.COMMITTED, *markers)):
            if path.exists():
                return [(False, f"{path} marks an unfinished change. A start resolves it")]
        if slots := slot_files.read_slot_map(root):
            first_slots(root, len(slots))
        return [(False, warning) for warning in validate(root, names, aof=aof)]
    except PermissionError:
        raise
    except ManifestError as error:
        return [(True, f"An AOF manifest in {directory} is invalid. {error}")]
    except (LayoutError, OSError) as error:
        return [(True, str(error))]
