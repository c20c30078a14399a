"""Decides whether the server wrote dir/dump.rdb, or an operator put it there.

A server with several shards saves one RDB file per shard, and can merge them into dir/dump.rdb (or
whatever dbfilename is). An operator restores a backup by putting it at that same path. Startup must
tell the two apart: a backup overrides the shards' files, but the server's own copy does not.

So shards.manifest lists the fingerprints (content hashes) of the files that the server knows. There
is one line for each recent dbfilename, with the number of its last snapshot:

    copy dump.rdb 12 current=9f... older=03...

1. A merged file's fingerprint is recorded before the file is renamed into place.
2. Each new snapshot records the fingerprint of the file that it makes obsolete.

Even after a crash, an unknown fingerprint therefore means that an operator put the file there.
Likewise, a missing file means that an operator removed it, unless the line has `changing=yes`.
Fingerprints depend only on content, so a copied directory loads like the original.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
from dataclasses import dataclass, replace
from enum import Enum, auto
from pathlib import Path
from typing import Final

from persistence.files.durable import put_in_place, replace_file, sync_directory
from persistence.files.layout import MANIFEST, Manifest, is_number, shard_folders
from persistence.files.save_check import (
    NAMES_MAX,
    SKEW_SECONDS_USUAL,
    disagreement,
    listed_files,
    name_key,
)
from persistence.files.save_stamp import is_newer

KEYWORD: Final = "copy"
FIELDS: Final = ("current", "older", "superseded", "layout", "changing")
SAMPLE_BYTES: Final = 64 << 10
"""How much is hashed at each end of a file, which covers its creation time and its checksum."""


class Standing(Enum):
    """The origin and age of dir/dbfilename, compared with the snapshot in the shard-N directories.

    For example, the file may have been merged from that snapshot, or put there by an operator.
    """

    ABSENT = auto()
    CURRENT = auto()  # our merged copy of that snapshot
    OLDER = auto()  # our merged copy of an earlier snapshot
    SUPERSEDED = auto()  # not our copy, and it was there before the snapshot
    UNRECORDED = auto()  # unknown: an older version wrote the snapshot
    RESTORED = auto()  # loaded instead: an operator put it there, or it is the only complete data


@dataclass(frozen=True, slots=True)
class _Record:
    """A "copy" line of the manifest: the fingerprints of the known files with one dbfilename."""

    saving: int  # the number of the last snapshot saved under this name
    current: str = ""  # the file that the server merged from that snapshot
    older: str = ""  # a file that the server merged earlier
    superseded: str = ""  # a file from elsewhere that predates the snapshot
    layout: str = ""  # a hash of the snapshot's slot layout, set once dbfilename changes
    changing: str = ""  # set while the server creates or deletes the file, so that it may be absent

    def line(self, key: str) -> str:
        known = (f"{kind}={value}" for kind in FIELDS if (value := getattr(self, kind)))
        return " ".join((KEYWORD, key, str(self.saving), *known))


def _records(manifest: Manifest) -> dict[str, _Record]:
    records = {}
    for line in manifest.others:
        match line.split():
            case [keyword, key, saving, *words] if keyword == KEYWORD and is_number(saving):
                files = dict(word.partition("=")[::2] for word in words)
                known = (files.get(kind, "") for kind in FIELDS)
                records[key] = _Record(int(saving), *known)
    return records


def _is_maintained(manifest: Manifest) -> bool:
    """Whether the "copy" lines are up to date. Older releases save without updating them."""
    return any(record.saving == manifest.saving for record in _records(manifest).values())


def _layout(manifest: Manifest) -> str:
    text = Manifest(manifest.shards, groups=manifest.groups).text()
    return hashlib.sha256(text.encode()).hexdigest()[:32]


def describes(manifest: Manifest, name: str) -> bool:
    """Whether the shards' RDB files called `name` were saved with `manifest`'s slot layout.

    They may not be if the server has since saved under another dbfilename. The layout is each
    shard's slot ranges, and the rules that assign keys to slots.
    """
    if not _is_maintained(manifest):  # older releases do not record the name, so assume a match
        return True
    record = _records(manifest).get(name_key(name))
    return record is not None and (
        record.saving == manifest.saving or record.layout == _layout(manifest)
    )


def _lines(manifest: Manifest, name: str, record: _Record | None) -> tuple[str, ...]:
    """Return `manifest.others` with the "copy" line for dbfilename `name` set to `record`.

    A `record` of None removes that line.
    """
    records = _records(manifest) if _is_maintained(manifest) else {}
    records.pop(name_key(name), None)
    for key, other in records.items():
        if other.saving == manifest.saving:
            # The shards' files with that other name stay on disk, but the manifest will list only
            # the newest slot ranges. Keep a hash of theirs, to tell whether they can be loaded.
            records[key] = replace(other, layout=_layout(manifest))
    if record is not None:
        records[name_key(name)] = record
    foreign = [line for line in manifest.others if line.split()[0] != KEYWORD]
    return (*foreign, *(one.line(key) for key, one in list(records.items())[-NAMES_MAX:]))


def _write(directory: Path, name: str, manifest: Manifest, record: _Record) -> None:
    changed = replace(manifest, others=_lines(manifest, name, record))
    replace_file(directory / MANIFEST, changed.text())


def fingerprint(path: Path, sample_bytes: int = SAMPLE_BYTES) -> str:
    """Return a hash of a file's size, start and end, or "" if it is not a regular file.

    Raises OSError.
    """
    if not path.is_file():
        return ""
    with path.open("rb") as file:
        size = os.fstat(file.fileno()).st_size
        digest = hashlib.sha256(b"%d\n" % size + file.read(sample_bytes))
        file.seek(max(0, size - sample_bytes))
        digest.update(file.read(sample_bytes))
    return digest.hexdigest()[:32]


def has_shard_files(directory: Path, name: str, manifest: Manifest) -> bool:
    """Whether every shard has its RDB file from the snapshot that `manifest` describes.

    `name` is dbfilename.
    """
    return (
        bool(manifest.saving)
        and describes(manifest, name)
        and all(path.is_file() for path in listed_files(directory, name, manifest))
        and not disagreement(directory, name, manifest)
    )


def is_current(directory: Path, name: str, manifest: Manifest) -> bool:
    """Whether the RDB file `name` in `directory` is an up-to-date merge of the shards' files.

    That is, the server itself merged it from the last snapshot saved under that name. Raises
    OSError.
    """
    record = _records(manifest).get(name_key(name), _Record(0))
    is_recorded = bool(record.current) and _is_maintained(manifest)
    return is_recorded and record.current == fingerprint(directory / name)


def is_deleted(directory: Path, name: str, manifest: Manifest) -> bool:
    """Whether someone else has removed the server's merged copy, and left the shards' files.

    Raises OSError.
    """
    record = _records(manifest).get(name_key(name), _Record(0))
    return (
        bool(record.current or record.older)
        and not record.changing
        and _is_maintained(manifest)
        and not (directory / name).exists()
        and has_shard_files(directory, name, manifest)
    )


def standing(directory: Path, name: str, manifest: Manifest) -> Standing:
    """Return where the RDB file `directory`/`name` came from, and whether it is up to date.

    For example, the result is CURRENT if the server merged it from the shards' latest files, and
    RESTORED if an operator put it there. Raises OSError.
    """
    if not (directory / name).is_file():
        return Standing.ABSENT
    record = _records(manifest).get(name_key(name))
    is_maintained = _is_maintained(manifest)
    is_complete = has_shard_files(directory, name, manifest)
    if record is None:
        # The manifest has no line for this name, so any such shard files lost their manifest.
        files = (folder / name for folder in shard_folders(directory))
        is_stale = any(path.is_file() and is_newer(path, directory / name) for path in files)
        return Standing.RESTORED if is_maintained and not is_stale else Standing.UNRECORDED
    found = fingerprint(directory / name)
    if found == record.current and is_maintained:
        # After a save under another name, the manifest no longer describes this name's files.
        is_latest = record.saving == manifest.saving
        is_suspect = disagreement(directory, name, manifest, SKEW_SECONDS_USUAL)
        is_usable = is_latest and is_complete and not is_suspect
        return Standing.CURRENT if is_usable else Standing.RESTORED
    if found in (record.current, record.older):
        is_mixed = describes(manifest, name) and disagreement(directory, name, manifest)
        return Standing.RESTORED if is_mixed else Standing.OLDER
    if found == record.superseded:
        return Standing.SUPERSEDED
    return Standing.RESTORED if is_maintained else Standing.UNRECORDED


def _obsolete(directory: Path, name: str, before: Manifest, saving: int) -> _Record:
    """Return a manifest record saying that the RDB file `name` predates snapshot `saving`.

    `before` is the previous manifest.
    """
    found = fingerprint(directory / name)
    known = _records(before).get(name_key(name), _Record(0))
    if found in (known.current, known.older):  # the server wrote this file
        return _Record(saving, older=found)
    return _Record(saving, superseded=found)


def lines_for_commit(
    directory: Path, name: str, before: Manifest | None, saving: int
) -> tuple[str, ...]:
    """Return the extra manifest lines (`Manifest.others`) for the new snapshot `saving`.

    They are copied from the previous manifest `before`, and updated to mark the RDB file
    `directory`/`name` as out of date.
    """
    before = before or Manifest(())
    try:
        return _lines(before, name, _obsolete(directory, name, before, saving))
    except OSError:  # with no record, startup prefers the shards' files to the unreadable one
        return _lines(before, name, None)


def install(directory: Path, name: str, manifest: Manifest, merged: Path) -> None:
    """Install `merged`, a merge of the shards' RDB files, as `directory / name`.

    The file is renamed, and the manifest records it as a copy of the current snapshot. `merged`
    must already be fsynced. Raises OSError.
    """
    current = fingerprint(merged)
    before = _obsolete(directory, name, manifest, manifest.saving)
    _write(directory, name, manifest, replace(before, current=current, changing="yes"))
    put_in_place(merged, directory / name)
    # From now on the previous copy is a backup like any other, which an operator may restore.
    _write(directory, name, manifest, _Record(manifest.saving, current))


def remove(directory: Path, name: str, manifest: Manifest) -> None:
    """Delete the server's own merged copy. Call `record_present` afterwards. Raises OSError."""
    with contextlib.suppress(OSError):  # the file may have to go because the disk is full
        record = _records(manifest)[name_key(name)]
        _write(directory, name, manifest, replace(record, changing="yes"))
    (directory / name).unlink()
    sync_directory(directory)


def record_present(directory: Path, name: str, manifest: Manifest) -> None:
    """Make the RDB file now at `directory`/`name` the only one that the manifest recognizes.

    Startup will treat any other file at that path as an operator's backup. Do not call this if the
    present file is itself such a backup. Raises OSError.
    """
    if standing(directory, name, manifest) is Standing.CURRENT:
        record = _Record(manifest.saving, fingerprint(directory / name))
    else:
        record = _obsolete(directory, name, manifest, manifest.saving)
    if _records(manifest).get(name_key(name)) != record:
        _write(directory, name, manifest, record)
