"""Decides whether a start with `appendonly yes` loads the snapshot instead of an AOF.

It does if the snapshot is the only data, or if it carries on from an AOF that was turned off. The
server then writes a new AOF from that snapshot before it serves any client.
"""

from __future__ import annotations

from pathlib import Path

from persistence.aof import skipped
from persistence.aof.backup import files_of_logs
from persistence.aof.recency import UNLOGGED, is_never_rewritten, is_outdated
from persistence.aof.signpost import is_signpost
from persistence.directory import Names, has_data
from persistence.files.group_file import GROUP_FILE
from persistence.files.layout import MANIFEST
from persistence.files.save_stamp import read_stamp
from persistence.files.slot_files import SLOT_MAP
from persistence.files.snapshot_set import current_files, is_restored, shard_files
from persistence.files.unloaded import AOF, RDB, DataFiles
from persistence.rdb.merging import has_keys


def is_only_data(directory: Path, names: Names) -> bool:
    """Whether `directory` has a snapshot, no AOF, and no sign of an AOF that has disappeared.

    Raises LayoutError, OSError.
    """
    plain = directory / names.dbfilename
    files = shard_files(directory, names.dbfilename) or [*filter(Path.is_file, [plain])]
    if not files or _aof_files(directory, names):
        return False
    if DataFiles(directory, RDB, plain.name).is_marked() or is_restored(directory, plain.name):
        return True
    # A file that was copied into a new directory says nothing about that directory's AOF.
    traces = names.appenddirname, GROUP_FILE, SLOT_MAP, MANIFEST
    if not any((directory / one).exists() for one in traces):
        return True
    ends = (stamp.aof.split() for stamp in filter(None, map(read_stamp, files)))
    return not any(words and UNLOGGED not in words for words in ends)


def succeeds_aof(root: Path, directory: Path, names: Names) -> bool:
    """Whether the snapshot in `directory` has the history of the AOF in `root`, and later writes.

    It lacks that history if the AOF has been restored, or if the server that saved the snapshot had
    skipped the AOF at its start. Raises LayoutError, OSError.
    """
    folder = names.appenddirname
    return (
        not all(map(is_signpost, _aof_files(root, names)))
        and is_outdated(root, folder, names.appendfilename, directory, names.dbfilename)
        and not DataFiles(root, AOF, folder).is_marked()
        and not skipped.find_copy(directory, root, folder)
    )


def is_behind_empty_aof(root: Path, directory: Path, names: Names) -> bool:
    """Whether the snapshot has keys, and may have been copied in beside an AOF without data.

    That is no proof, since an AOF can also begin just after all keys were deleted. Raises
    LayoutError, ManifestError, OSError.
    """
    return (
        is_never_rewritten(root, names.appenddirname, names.appendfilename)
        and any(map(has_keys, current_files(directory, names.dbfilename)))
        and not any(map(has_data, _aof_files(root, names)))
    )


def _aof_files(root: Path, names: Names) -> list[Path]:
    single = root / names.appendfilename  # from Redis before 7.0
    files = files_of_logs(root, names.appenddirname, names.appendfilename)
    return [*files, *filter(Path.exists, [single])]
