"""Verifies a backup of a server's AOFs, and truncates it for a point-in-time restore.

    check(directory)            verify that every file is present and complete
    cut_at(directory, second)   discard everything logged after that second

A backup has the same layout as the data directory, so a server can start from a copy of it. Taking
a backup switches the server to new AOF files, so it never writes to the backup's files again.
"""

from __future__ import annotations

import glob
import mmap
import shutil
import stat
import sys
from collections.abc import Container, Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import datetime
from pathlib import Path

from persistence.aof.annotations import UNDATED
from persistence.aof.choices import append_unchecked_generation
from persistence.aof.log_layout import (
    BEGINS,
    BEGUN,
    COUNTS,
    ELSEWHERE,
    active_aofs,
    groups_of,
    owner_of,
    rename_to_shard_count,
)
from persistence.aof.manifest import BASE, Manifest, ManifestError, Part, path_of, write
from persistence.aof.parts import LogError, first_after, whole_until
from persistence.aof.recency import ENDED
from persistence.aof.recovery import plan_rewind, plan_sole, scan_all
from persistence.aof.repair import apply_repairs
from persistence.aof.signpost import has_only_signposts
from persistence.aof.stored import MANIFEST_ENDING, AofName, choose_name, unfinished_change
from persistence.aof.zero_tail import written_sizes
from persistence.files.copying import clone_file
from persistence.files.disk import truncate_to
from persistence.files.durable import replace_file
from persistence.files.group_file import GROUP_FILE
from persistence.files.layout import LayoutError, is_number, shard_folders
from persistence.files.mode_file import MODE_FILE
from persistence.files.rdb_header import created, has_signature
from persistence.files.slot_files import (
    LOGGED_MAP,
    MOVED_SLOTS,
    SLOT_MAP,
    read_slot_map,
    restore_logged_map,
    roll_back_map,
    shard_counts,
    slot_map,
)
from persistence.rdb.merging import MergeError, verify

TIME_FILE = "backup-time"
"""The file that holds the Unix time at which a backup was taken."""
SLOT_FILES = (SLOT_MAP, MOVED_SLOTS, LOGGED_MAP, GROUP_FILE, MODE_FILE)
STATE_FILES = (*SLOT_FILES, BEGINS, BEGUN, ENDED, ELSEWHERE, COUNTS)
"""The files that describe the current AOF, and would be wrong for a restored one."""


class BackupError(Exception):
    """The backup is incomplete or corrupt, or does not reach the requested time."""


def logs_in(directory: Path) -> list[tuple[Path, Manifest]]:
    """Return the directory and manifest of each AOF that startup would load, in shard order.

    Raises BackupError, OSError.
    """
    if marker := unfinished_change(directory):
        raise BackupError(f"{marker} marks an unfinished change. Start the server to resolve it")
    try:
        name = choose_name(directory, AofName())
        logs, began = active_aofs(directory, name.folder, 0, name.read_manifest)
        found = [(log, name.read_manifest(log)) for log in logs]
        plain = directory / name.folder
        if not found or (began == len(logs) > 1 and name.read_manifest(plain).parts):
            raise BackupError(f"{directory} does not contain the AOF files of all shards")
        for index, (log, manifest) in enumerate(found):
            groups = groups_of(manifest if began != len(logs) else found[0][1])
            # After a resize, an interrupted start may have updated only some of the manifests.
            owners = (owner_of(index, count, groups) for count in (began, len(logs)))
            if not manifest.parts or manifest.owner not in owners:
                raise BackupError(
                    f"{directory} does not contain the AOF files of all shards: {log} does not "
                    f"contain the AOF of shard {index}"
                )
    except LayoutError as error:
        raise BackupError(str(error)) from None
    except ManifestError as error:
        raise BackupError(f"An AOF manifest in {directory} is invalid: {error}") from None
    return found


def prepare_for_start(directory: Path) -> None:
    """Prepare the AOFs in `directory` for loading, as server startup does.

    Restore the slot-to-shard map that the AOFs were written with, then rename their folders if the
    number of shards has changed. Raises LayoutError, OSError.
    """
    name = choose_name(directory, AofName())
    restore_logged_map(directory)
    rename_to_shard_count(directory, name.folder, name.read_manifest)


def rename_aof(directory: Path, name: AofName) -> None:
    """Rename the AOFs in `directory` to the appenddirname and appendfilename in `name`.

    Use it only on a scratch copy. Raises BackupError, OSError.
    """
    logs = logs_in(directory)
    if has_only_signposts(plain := directory / logs[0][0].name):
        shutil.rmtree(plain)
    for log, old in logs:
        if old.name != name.file:
            new = replace(old, name=name.file, history=[])
            new.base = old.base and _rename_part(log, old.base, old.name, name.file)
            new.increments = [_rename_part(log, one, old.name, name.file) for one in old.increments]
            path_of(log, old.name).unlink()
            write(log, new)
        log.rename(log.with_name(name.folder))


def _rename_part(log: Path, part: Part, old: str, new: str) -> Part:
    renamed = replace(part, name=new + part.name.removeprefix(old))
    (log / part.name).rename(log / renamed.name)
    return renamed


def zero_tails(directory: Path) -> dict[Path, int]:
    """Find the incr files that end with zero bytes, as they can after a power failure.

    Return {path: size without the zeros}, or {} if `directory` is a backup. Raises BackupError,
    OSError.
    """
    found: dict[Path, int] = {}
    # A backup was fsynced, so zeros in it are corruption.
    for log, manifest in () if (directory / TIME_FILE).exists() else logs_in(directory):
        paths = [log / part.name for part in manifest.increments if (log / part.name).exists()]
        sizes = zip(paths, written_sizes(paths), strict=True)
        found.update((path, size) for path, size in sizes if size < path.stat().st_size)
    return found


def drop_zero_tails(directory: Path) -> None:
    """Remove the trailing zeros from the incr files, along with any torn command before them.

    `directory` must be a copy that has already been verified. Raises BackupError, OSError.
    """
    for path, size in zero_tails(directory).items():
        truncate_to(path, size)
        with mapped(path) as data:
            size = whole_until(data)
        truncate_to(path, size)


def check(directory: Path, skipped: Container[Path] = ()) -> int:
    """Verify a backup's AOF files, and return their total size in bytes.

    Files in `skipped` are counted, but their contents are not checked. O(bytes). Raises
    BackupError, OSError.
    """
    total = 0
    for log, manifest in logs_in(directory):
        for part in manifest.parts:
            path = log / part.name
            if not path.exists():
                raise BackupError(f"{path} is missing")
            with mapped(path) as data:
                if path not in skipped:
                    _check(path, part, data)
                total += len(data)
    return total


def _check(path: Path, part: Part, data: mmap.mmap | bytes) -> None:
    if has_signature(data) and part.kind == BASE:
        try:
            verify(path)
        except MergeError as error:
            raise BackupError(str(error)) from None
    elif whole_until(data) != len(data):
        raise BackupError(f"{path} is corrupt or truncated")


def copy(source: Path, target: Path) -> None:
    """Copy the files that make up a backup, and nothing else. Raises BackupError, OSError.

    Each manifest is copied after the files that it lists, so an interrupted copy is never mistaken
    for a complete one.
    """
    paths = [source / name for name in SLOT_FILES if (source / name).exists()]
    for log, manifest in logs_in(source):
        paths += [log / part.name for part in manifest.parts]
        paths.append(log / (manifest.name + MANIFEST_ENDING))
    for path in paths:
        new = target / path.relative_to(source)
        new.parent.mkdir(parents=True, exist_ok=True)
        clone_file(path, new)
        if not (mode := new.stat().st_mode) & stat.S_IWUSR:  # backups are often made read-only
            new.chmod(mode | stat.S_IWUSR)


def end_of(directory: Path) -> tuple[int, bool]:
    """Return the Unix time at which a backup ends, and whether that time is exact.

    If the backup does not record when it was taken, the time is estimated as the latest timestamp
    in its AOFs, or 0. Raises BackupError, OSError.
    """
    path = directory / TIME_FILE
    taken = path.read_text("ascii", "replace").strip() if path.exists() else ""
    last = int(taken) if is_number(taken) else 0
    for log, manifest in logs_in(directory):
        last = max(last, created(log / manifest.base.name) if manifest.base else 0)
        for part in manifest.increments:
            with mapped(log / part.name) as data:
                try:
                    last = max(last, first_after(data, sys.maxsize)[1])
                except LogError as error:
                    raise BackupError(f"{log} is corrupt: {error}") from None
    return last, is_number(taken)


def files_of_logs(directory: Path, folder: str, name: str) -> list[Path]:
    """Return all AOF files in `directory` and its shard-N folders, even those in no manifest.

    `folder` is appenddirname, and `name` is appendfilename.
    """
    logs = [place / folder for place in (directory, *shard_folders(directory))]
    return [path for log in logs for path in sorted(log.glob(f"{glob.escape(name)}*"))]


def cut_at(directory: Path, second: int) -> None:
    """Truncate every shard's AOF to discard the writes logged after `second` (Unix time).

    The slot map is rolled back too, and cross-shard transactions stay atomic. Raises BackupError,
    OSError.
    """
    try:
        _require_covered(directory, second)
        roll_back_map(directory, second)
        _drop_later_shards(directory, second)
        logs = logs_in(directory)
        for log, manifest in logs:
            _cut(log, manifest, second)
        if len(logs) > 1:
            _make_consistent(directory, logs)
        elif plan_sole(directory, *logs[0]).conflicts:  # in case the slot history was lost
            raise LayoutError("some slots belonged to a shard that has been removed")
    except LogError as error:
        raise BackupError(f"The backup is corrupt: {error}") from None
    except LayoutError as error:
        raise BackupError(f"The backup does not go back that far: {error}") from None


def covered_periods(counts: dict[int, int], begun: list[int]) -> list[range]:
    """Return the ranges of Unix times to which a backup can be restored.

    At those times, every shard's AOF had already begun. `counts` maps the time of each change in
    the shard count to the new count. `begun` has the start time of each shard's AOF in the backup.
    A range that reaches the end of the backup stops at sys.maxsize.
    """
    periods: list[range] = []
    for (since, count), until in zip(counts.items(), [*counts, sys.maxsize][1:], strict=True):
        if count <= len(begun) and (first := max(since, *begun[:count])) < until:
            if periods and periods[-1].stop == first:
                first = periods.pop().start
            periods.append(range(first, until))
    return periods


def _require_covered(directory: Path, second: int) -> None:
    """Raise BackupError if the backup cannot restore the data as of Unix time `second`."""
    begun = [_begun(*log) for log in logs_in(directory)]
    periods = covered_periods(shard_counts(directory), begun)
    if not periods or any(second in period for period in periods):
        return
    reason = "the AOF begins later"
    if second >= begun[0]:
        # Adding a shard with the same number later does not bring a removed shard's AOF back.
        reason = "a shard that had slots then was removed, and its AOF with it"
    shown = (
        f"{_local_time(one.start)} to "
        + ("its end" if one.stop == sys.maxsize else _local_time(one.stop - 1))
        for one in periods
    )
    raise BackupError(
        f"The backup does not cover {_local_time(second)}: {reason}. It covers "
        f"{', and '.join(shown)}. Use an older backup, or a continuous one"
    )


def _local_time(second: int) -> str:
    return datetime.fromtimestamp(second).isoformat()


def _drop_later_shards(directory: Path, second: int) -> None:
    """Delete the AOFs of the shards that were added at or after the Unix time `second`.

    The slot map must already have been rolled back to `second`.
    """
    logs, slots = logs_in(directory), read_slot_map(directory) or ()
    count = len(slots)
    if count != len(logs):
        return
    while count > 1 and not slots[count - 1] and _begun(*logs[count - 1]) >= second:
        count -= 1
    if count < len(logs):
        replace_file(directory / SLOT_MAP, slot_map(slots[:count], began=len(logs)))
        for log, _ in logs[count:]:
            shutil.rmtree(log)
        prepare_for_start(directory)


def _begun(log: Path, manifest: Manifest) -> int:
    return created(log / manifest.base.name) if manifest.base is not None else 0


def _make_consistent(directory: Path, logs: list[tuple[Path, Manifest]]) -> None:
    """Make the shards' AOFs consistent after each has been truncated at the restore time.

    This discards every write that depends on a write that was truncated from another shard's AOF.
    """
    plan = plan_rewind(scan_all(logs))
    if plan is None:
        raise BackupError("The backup does not go back that far. Use an older backup")
    if any(position.is_sequenced for position in plan.positions):
        # The slot map was rolled back from its own history, so it may not match the AOFs' record.
        append_unchecked_generation(plan.repairs)
    apply_repairs(directory, plan.repairs, is_copy=True)


def _cut(log: Path, manifest: Manifest, second: int) -> None:
    if (begun := _begun(log, manifest)) > second:
        raise BackupError(f"The backup only goes back to {_local_time(begun)}. Use an older backup")
    stamped = False
    undated = ""  # an incr file without timestamps
    for at, part in enumerate(manifest.increments):
        path = log / part.name
        with mapped(path) as data:
            offset, before = first_after(data, second)
        if offset >= 0:
            truncate_to(path, offset)
        if before == UNDATED:
            undated = part.name
        elif before:
            stamped, undated = True, ""
        elif not stamped and not has_no_commands(path):
            undated = part.name
        if offset >= 0:
            for later in manifest.increments[at + 1 :]:
                (log / later.name).unlink()
            del manifest.increments[at + 1 :]
            write(log, manifest)
            break
    if undated:
        raise BackupError(f"{log / undated} has no timestamps: aof-timestamp-enabled was off")


def has_no_commands(path: Path) -> bool:
    """Return whether an AOF file has only comment lines and trailing zeros. Raises OSError."""
    with path.open("rb") as file:
        return all(line.startswith(b"#") or not line.strip(b"\0") for line in file)


@contextmanager
def mapped(path: Path) -> Iterator[mmap.mmap | bytes]:
    """Map a file for reading. Raises OSError."""
    with path.open("rb") as file:
        if not path.stat().st_size:
            yield b""
            return
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
            yield data
