"""Checks, read-only, how a server would start from a data directory, for shardctl doctor.

This module needs the compiled extensions, so it is imported only when it is used.
"""

from __future__ import annotations

from pathlib import Path

from cluster.slot_map import first_slots
from persistence.aof import log_layout
from persistence.aof.manifest import ManifestError
from persistence.aof.parts import LogError
from persistence.aof.recovery import plan_recovery, scan_all, stored_slot_map
from persistence.aof.repair import FOLDER_PREFIX, PENDING
from persistence.aof.stored import unfinished_change
from persistence.directory import Names, expected_logs, validate
from persistence.files import replacement, slot_files
from persistence.files.layout import LayoutError

Problem = tuple[bool, str]
"""(is_fatal, message). A fatal problem prevents the server from starting."""


def problems(
    directory: Path, names: Names, *, aof: bool, is_stopped: bool = False
) -> list[Problem]:
    """Return (is_fatal, message) for each problem that a server would find in its files at startup.

    Check the AOF if `aof` is set, otherwise the snapshot. `names` are the configured file names.
    Set `is_stopped` if no server is using the files; the shards' AOFs are then also checked against
    each other. Raises PermissionError.
    """
    try:
        root = log_layout.place_of(directory) if aof else directory
        marker = unfinished_change(root)
        if marker and (aof or marker.name == replacement.COMMITTED):
            return [(False, f"{marker} marks an unfinished change. A start resolves it")]
        if slots := slot_files.read_slot_map(root):
            first_slots(root, len(slots))
        warnings = validate(root, names, aof=aof)
        if aof and is_stopped:
            warnings += _recovery_warnings(root, names)
        return [(False, warning) for warning in warnings]
    except PermissionError:
        raise
    except ManifestError as error:
        return [(True, f"An AOF manifest in {directory} is invalid. {error}")]
    except (LayoutError, LogError, OSError) as error:
        return [(True, str(error))]


def _recovery_warnings(root: Path, names: Names) -> list[str]:
    """Return warnings if startup would discard AOF data, or resume an unfinished recovery.

    Raises LogError if startup would refuse to load the AOFs.
    """
    if pending := sorted(root.glob(f"{FOLDER_PREFIX}*/{PENDING}")):
        return [f"{pending[0]} marks an unfinished recovery. A start resumes it"]
    logs = [(log, names.read_manifest(log)) for log in expected_logs(root, names, 0)]
    if len(logs) < 2:
        return []
    plan = plan_recovery(scan_all(logs), stored_slot_map(root, len(logs)))
    plan.require_consistent(root)
    return [
        f"Recovery will set aside {repair.discarded_bytes:,} bytes of {repair.log.name}"
        for repair in plan.repairs
        if repair.discarded_bytes
    ]
