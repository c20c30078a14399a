"""Edits the AOF files as crash recovery has planned, and keeps a copy of what it discards.

A half-done repair could look like corruption, or like files that were copied at different times. So
a repair must be able to resume after a crash:

1. The bytes to be discarded are saved in dir/aof-recovery-TIME-ID/.
2. The list of edits is saved there as plan.pending.
3. The edits are applied and fsynced. After a crash, they are applied again from that list.
4. The list is renamed to plan.json.
"""

from __future__ import annotations

import errno
import json
import logging
import os
import shutil
import time
import zlib
from collections.abc import Collection, Iterable, Iterator
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final

from persistence.aof.annotations import debt_lines, joined
from persistence.aof.parts import LogError
from persistence.aof.scanned import ScannedLog
from persistence.commit.debts import Debt
from persistence.files.copying import unshare
from persistence.files.disk import truncate_to
from persistence.files.durable import put_in_place, replace_file, sync_directory

FOLDER_PREFIX: Final = "aof-recovery-"
PENDING: Final = "plan.pending"
DONE: Final = "plan.json"
BLANK_BYTES_MAX: Final = 1000
"""The maximum length of a padding line. Redis skips comments of under 1,024 bytes."""
COPY_BYTES_MAX: Final = 1 << 20
CHECKED_BYTES: Final = 4096
BLANKS_LOGGED_MAX: Final = 100

logger = logging.getLogger("shardis")


@dataclass(slots=True)
class Repair:
    """The planned repair of one shard's AOF."""

    log: ScannedLog
    end: int  # everything from this offset on is discarded
    # Transaction parts to overwrite with blank comments: (transaction number, start, end).
    blanks: list[tuple[int, int, int]] = field(default_factory=list)
    # Transaction parts to append, so that they are redone when the AOF is loaded.
    redo: list[Debt] = field(default_factory=list)
    header: bytes = b""  # a generation header to append after `redo`

    @property
    def discarded_bytes(self) -> int:
        return self.log.size - self.end + sum(end - start for _, start, end in self.blanks)


@dataclass(slots=True)
class FileEdit:
    """An idempotent edit of one AOF file: blank out some ranges, truncate, and append."""

    path: str  # relative to the data directory
    size: int  # before the edit
    keep: int  # the size to truncate to
    blanks: list[tuple[int, int]] = field(default_factory=list)  # offset, length
    append: str = ""
    checksum: int = 0  # from `read_checksum`, before the edit

    @property
    def is_change(self) -> bool:
        return bool(self.keep < self.size or self.blanks or self.append)

    def read_checksum(self, root: Path) -> int:
        """Return the CRC-32 of the bytes just before the edit, at most CHECKED_BYTES of them."""
        end = min([self.keep, *(offset for offset, _ in self.blanks)])
        with (root / self.path).open("rb") as file:
            return zlib.crc32(file.read(end - file.seek(max(0, end - CHECKED_BYTES))))

    def fits(self, root: Path) -> bool:
        """Return whether this edit still applies: False if the file was replaced or appended to."""
        if not (root / self.path).exists():
            return False
        size = (root / self.path).stat().st_size
        has_size = size == self.size or 0 <= size - self.keep <= len(self.append)
        return has_size and self.read_checksum(root) == self.checksum

    def save_discarded(self, root: Path, folder: Path) -> None:
        """Copy the bytes that this edit will discard to a file in `folder`.

        The copy has the ranges to be blanked out, followed by the tail to be cut off. `root` is the
        data directory.
        """
        target = folder / f"{self.path.replace('/', '_')}.discarded"
        with (root / self.path).open("rb") as source, target.open("wb") as saved:
            for offset, length in (*self.blanks, (self.keep, self.size - self.keep)):
                source.seek(offset)
                for done in range(0, length, COPY_BYTES_MAX):
                    saved.write(source.read(min(length - done, COPY_BYTES_MAX)))
            saved.flush()
            os.fsync(saved.fileno())

    def apply(self, root: Path) -> None:
        if not self.is_change:
            return
        unshare(root / self.path)
        with (root / self.path).open("r+b") as file:
            for offset, length in self.blanks:
                file.seek(offset)
                file.writelines(blank_lines(length))
            file.seek(file.truncate(self.keep))
            file.write(self.append.encode())
            file.flush()
            os.fsync(file.fileno())


def blank_lines(length: int) -> Iterator[bytes]:
    """Yield `length` bytes of filler, to overwrite part of an AOF with empty comments.

    Each line is "#", spaces and CRLF, so `length` must be 0 or at least 3.
    """
    assert length == 0 or length >= 3, "a line has at least three bytes"
    while length:
        size = min(length, BLANK_BYTES_MAX)
        if 0 < length - size < 3:
            size -= 3
        yield b"#" + b" " * (size - 3) + b"\r\n"
        length -= size


def apply_repairs(root: Path, repairs: Collection[Repair], *, is_copy: bool = False) -> Path | None:
    """Apply `repairs` to the AOF files, after backing up the bytes that they discard.

    Return the backup's folder, or None if there is none. Pass `is_copy=True` to skip the backup for
    a scratch copy of the AOFs. Raises LogError, OSError.
    """
    edits = [edit for repair in repairs for edit in _edits(root, repair)]
    if not any(edit.is_change for edit in edits):
        return None
    folder = None if is_copy else _save_plan_or_make_room(root, repairs, edits)
    for edit in edits:
        edit.apply(root)
    if folder is not None:
        put_in_place(folder / PENDING, folder / DONE)
    for repair in () if is_copy else repairs:
        _report(repair)
    if folder is not None:
        logger.warning("Saved what AOF recovery discarded in %s", folder)
    return folder


def resume_repairs(root: Path, directories: Collection[Path]) -> None:
    """Finish any interrupted AOF repairs whose plans are in the data directory `root`.

    A repair is skipped unless all its files are in the AOF directories `directories`. Raises
    LogError, OSError.
    """
    for path in sorted(root.glob(f"{FOLDER_PREFIX}*/{PENDING}")):
        try:
            edits = [FileEdit(**fields) for fields in json.loads(path.read_bytes())]
            if not all((root / edit.path).parent in directories for edit in edits):
                continue
            fits = all(edit.fits(root) for edit in edits)
        except FileNotFoundError:  # another shard has just finished this repair
            continue
        except ValueError, TypeError:
            raise LogError(f"{path} is corrupt. Restore it, or delete it") from None
        if fits:
            logger.warning("Resuming the interrupted AOF recovery in %s", path.parent)
            for edit in edits:
                edit.apply(root)
        else:
            logger.warning("Ignoring %s because the AOF files have changed since", path)
        put_in_place(path, path.with_name(DONE))


def new_folder(root: Path) -> Path:
    """Create and return a folder for the data that AOF recovery discards. Raises OSError."""
    folder = root / f"{FOLDER_PREFIX}{time.strftime('%Y%m%dT%H%M%S')}-{os.urandom(3).hex()}"
    folder.mkdir()
    sync_directory(root)
    return folder


def _edits(root: Path, repair: Repair) -> Iterable[FileEdit]:
    log = repair.log
    # Every file gets an edit, even an empty one, so that a resumed repair can check that no file
    # has changed since the plan was made.
    edits = {
        path: FileEdit(str(path.relative_to(root)), size, size)
        for path, size in zip(log.paths, log.sizes, strict=True)
    }
    for path, offset, _ in log.spans(repair.end, log.size):
        edits[path].keep = offset
    for start, end in sorted(blank[1:] for blank in repair.blanks):
        for path, offset, length in log.spans(start, end):
            edits[path].blanks.append((offset, length))
    redo = joined(line for debt in repair.redo for line in debt_lines(b"#REDO", debt))
    if redo or repair.header:
        if not log.paths:
            raise LogError(f"The AOF in {log.directory} has no incr file")
        edits[log.paths[-1]].append = (redo + repair.header).decode()
    return edits.values()


def _save_plan_or_make_room(
    root: Path, repairs: Collection[Repair], edits: list[FileEdit]
) -> Path | None:
    """Save the edits and the bytes that they discard in a new folder, and return it.

    If the disk is full, first free space by trimming the AOFs. Return None if no edits remain after
    that.
    """
    try:
        try:
            return _save_plan(root, edits)
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
        _make_room(root, repairs, edits)  # a full disk must not block startup
        return _save_plan(root, edits) if any(edit.is_change for edit in edits) else None
    except OSError as error:
        raise LogError(
            f"Cannot save what AOF recovery would discard in {root}: {error.strerror}. No "
            "complete write was changed"
        ) from None


def _make_room(root: Path, repairs: Collection[Repair], edits: list[FileEdit]) -> None:
    """Free disk space by cutting preallocated space and torn writes off the AOF files.

    Unlike other discarded data, the torn writes are not backed up first. No client has seen them.
    """
    by_path = {root / edit.path: edit for edit in edits}
    for log in (repair.log for repair in repairs):
        for path, offset, length in log.spans(log.end, log.size) if log.is_torn else ():
            logger.warning("The disk is full: not saving the last %d bytes of %s", length, path)
            by_path[path].size = offset
    for path, edit in by_path.items():
        truncate_to(path, edit.size)


def _save_plan(root: Path, edits: list[FileEdit]) -> Path:
    folder = new_folder(root)
    try:
        for edit in edits:
            edit.checksum = edit.read_checksum(root)
            if edit.is_change:
                edit.save_discarded(root, folder)
        replace_file(folder / PENDING, json.dumps([asdict(edit) for edit in edits]))
    except OSError:
        shutil.rmtree(folder, ignore_errors=True)
        raise
    return folder


def _report(repair: Repair) -> None:
    log = repair.log
    for number, _, _ in repair.blanks[:BLANKS_LOGGED_MAX]:
        logger.warning("Discarding incomplete cross-shard transaction %d from the AOF", number)
    if log.is_torn:  # the same messages as Redis's
        path, offset = log.locate(log.end)
        logger.warning("!!! Warning: short read while loading the AOF file %s!!!", path)
        logger.warning("!!! Truncating the AOF %s at offset %d !!!", path.name, offset)
        logger.warning("AOF %s loaded anyway because aof-load-truncated is enabled", path.name)
    if repair.end < log.end:
        logger.warning(
            "Truncating %s at offset %d: its last %d bytes follow writes that other shards lost",
            *log.locate(repair.end),
            log.end - repair.end,
        )
