"""Edits the AOF files as crash recovery has planned, and keeps a copy of all that it discards.

The bytes to be discarded and the list of edits are first saved in dir/aof-recovery-TIME-ID/. The
list is named plan.pending until all edits are durable, and an interrupted repair resumes from that
list. A half-done repair could otherwise look like corruption, or like files that were copied at
different times.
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
    """An idempotent edit of one AOF file.

    A file that needs no change still gets an edit, which does nothing. Its size and checksum let a
    resumed repair check that none of the files has changed since the plan was made.
    """

    path: str  # relative to the data directory
    size: int  # before the edit
    keep: int
    blanks: list[tuple[int, int]] = field(default_factory=list)  # offset, length
    append: str = ""
    checksum: int = 0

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
        """Back up the bytes that this edit will discard, in a file in `folder`.

        An edit discards bytes in two ways: it overwrites some ranges with blank comment lines, and
        it cuts off the file's tail. The backup holds those ranges, then the tail. `root` is the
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
    """Apply the repairs to the AOF files, after saving the bytes that they discard.

    Return the folder with those bytes, or None if nothing was saved. With `is_copy`, the files are
    a scratch copy, and nothing is saved. Raises LogError, OSError.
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
    """Finish applying the AOF edits of any crash recovery that was interrupted.

    `root` is the directory with the aof-recovery-* folders, each of which lists one recovery's
    edits. A recovery is skipped if it edits any file outside `directories`. Raises LogError,
    OSError.
    """
    for path in sorted(root.glob(f"{FOLDER_PREFIX}*/{PENDING}")):
        try:
            edits = [FileEdit(**fields) for fields in json.loads(path.read_bytes())]
            if not all((root / edit.path).parent in directories for edit in edits):
                continue
            fits = all(edit.fits(root) for edit in edits)
        except FileNotFoundError:  # another shard has just finished this repair
            continue
        except (ValueError, TypeError):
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
    """Save the repair plan and return its folder, freeing space first if the disk is full.

    A full disk must not block startup. Space is freed by cutting preallocated space and torn writes
    off the AOFs. Return None if that completes the repair, so that no plan is needed.
    """
    try:
        try:
            return _save_plan(root, edits)
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
        _make_room(root, repairs, edits)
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
