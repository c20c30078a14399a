"""Checks, read-only, how a server would start from a data directory, for shardctl doctor.

This module needs the compiled extensions, so it is imported only when it is used.
"""

from __future__ import annotations

from pathlib import Path

from cluster.slot_map import first_slots
from persistence.aof import log_layout
from persistence.aof.backup import BackupError, mapped
from persistence.aof.manifest import ManifestError
from persistence.aof.parts import LogError, whole_until
from persistence.aof.recovery import plan_recovery, scan_all, stored_slot_map
from persistence.aof.repair import FOLDER_PREFIX, PENDING
from persistence.aof.scanner import Scanner
from persistence.aof.stored import unfinished_change
from persistence.directory import Names, deleted_copy, expected_logs, validate
from persistence.files import replacement, slot_files, snapshot_set
from persistence.files.layout import LayoutError
from persistence.rdb.merging import is_rdb
from shardctl.storage.validation import check_rdb

Problem = tuple[bool, str]
"""(is_fatal, message). A fatal problem prevents the server from starting."""


def problems(
    directory: Path, names: Names, *, aof: bool, is_stopped: bool = False
) -> list[Problem]:
    """Return (is_fatal, message) for each problem that a server would find in its files at startup.

    Check the AOF if `aof` is set, otherwise the snapshot. If no server is using the files, pass
    `is_stopped` to also read and check their whole contents. Raises PermissionError.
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
        elif is_stopped:
            if problem := deleted_copy(root, names.dbfilename):
                raise LayoutError(problem)
            for path in snapshot_set.current_files(root, names.dbfilename):
                check_rdb(path, path)
        return [(False, warning) for warning in warnings]
    except PermissionError:
        raise
    except ManifestError as error:
        return [(True, f"An AOF manifest in {directory} is invalid. {error}")]
    except BackupError as error:
        return [(True, f"{error}. Replace it with an intact copy, or restore a backup")]
    except (LayoutError, LogError, OSError) as error:
        return [(True, str(error))]


def _recovery_warnings(root: Path, names: Names) -> list[str]:
    """Return warnings if startup would discard AOF data, or resume an unfinished recovery.

    Raises BackupError or LogError if startup would refuse to load the AOFs.
    """
    if pending := sorted(root.glob(f"{FOLDER_PREFIX}*/{PENDING}")):
        return [f"{pending[0]} marks an unfinished recovery. A start resumes it"]
    logs = [(log, names.read_manifest(log)) for log in expected_logs(root, names, 0)]
    logs = [(log, manifest) for log, manifest in logs if manifest.parts]
    torn = []
    single = root / names.appendfilename  # from Redis before 7.0
    if not logs and single.is_file() and _is_torn(single):
        torn.append(single)
    for log, manifest in logs:
        if manifest.base is None:
            continue
        path = log / manifest.base.name
        if _is_torn(path if path.exists() else root / path.name):  # not yet moved into `log`
            if manifest.increments:  # only the last file may end with an incomplete write
                raise BackupError(f"{path} is truncated")
            torn.append(path)
    scanned = scan_all(logs)
    torn += [log.name for log in scanned if log.is_torn]
    warnings = [
        f"{path} ends with an incomplete write. A start drops it with 'aof-load-truncated yes', "
        "and otherwise fails"
        for path in torn
    ]
    if len(logs) < 2:
        return warnings
    plan = plan_recovery(scanned, stored_slot_map(root, len(logs)))
    plan.require_consistent(root)
    return warnings + [
        f"Recovery will set aside {repair.discarded_bytes:,} bytes of {repair.log.name}"
        for repair in plan.repairs
        if repair.discarded_bytes
    ]


def _is_torn(path: Path) -> bool:
    """Return whether an AOF base file ends with an incomplete command.

    Raises BackupError if its RDB data cannot be loaded, or its commands are malformed.
    """
    start = check_rdb(path, path) if path.suffix == ".rdb" or is_rdb(path) else 0
    with mapped(path) as data, memoryview(data)[start:] as commands:
        if (end := start + whole_until(commands)) == len(data):
            return False
    rest = Scanner([path], 1, end)
    rest.read_all()
    if rest.damage:
        raise BackupError(f"{path} is corrupt at offset {end}")
    return True
