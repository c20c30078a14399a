"""Commits the shards' RDB files together as one snapshot, and chooses which files to load.

A crash must never leave a mix of old and new files, so a save takes three steps:

1. Each shard writes shard-N/temp-12.rdb, where 12 is the new snapshot's number.
2. When all files are on disk, that number is written to shards.manifest. This commits the snapshot.
3. The files are renamed to shard-N/dump.rdb. After a crash, the next start finishes this step.

At startup, each shard loads the keys of its own slots. They are normally in its own file, but it
reads other shards' files too if keys have been reassigned since the save, as by a resize.

The single file dir/dump.rdb is loaded instead if there is no manifest, as with data from
redis-server, or if an operator has put a backup there (see merged_copy.py).
"""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

from persistence.files import merged_copy
from persistence.files.durable import replace_file, sync_directory
from persistence.files.group_file import remember_groups
from persistence.files.identity import dataset_in
from persistence.files.layout import (
    MANIFEST,
    LayoutError,
    Manifest,
    Ranges,
    read_manifest,
    shard_folders,
    slots_mask,
    unfinished,
)
from persistence.files.save_check import SKEW_SECONDS_USUAL, disagreement, listed_files, with_save
from persistence.files.save_stamp import is_newer, read_stamp
from protocol.slots import active_groups


def commit(directory: Path, name: str, manifest: Manifest) -> None:
    """Commit a snapshot: write `manifest`, then rename the shards' temporary files to `name`.

    Raises OSError. If the cause is a missing or overwritten temporary file, the previous snapshot
    stays current.
    """
    folders = (directory / f"shard-{index}" for index in range(len(manifest.shards)))
    stamps = [read_stamp(folder / unfinished(manifest.saving)) for folder in folders]
    saves = {stamp.save if stamp else "" for stamp in stamps}
    if len(saves) != 1:
        raise OSError(errno.EIO, "another process has overwritten a temporary file")
    replace_file(directory / MANIFEST, with_save(manifest, name, saves.pop()).text())
    settle(directory, name)


def commit_plain(directory: Path, name: str) -> None:
    """Make the single RDB file `name` the current snapshot, in place of a sharded snapshot.

    This deletes the sharded snapshot's manifest and RDB files. Raises OSError.
    """
    with contextlib.suppress(FileNotFoundError):
        os.unlink(directory / MANIFEST)
        sync_directory(directory)
        # If an old dump.rdb were restored, leftover shard files would look like a newer snapshot
        # that has lost its manifest.
        for path in shard_files(directory, name):
            with contextlib.suppress(OSError):
                path.unlink()


def replace_with_plain(source: Path, target: Path) -> None:
    """Rename the complete RDB file `source` to `target`, and delete any sharded snapshot.

    Raises OSError.
    """
    remember_groups(target.parent, even_none=True)  # else a plain RDB gets the default key groups
    os.rename(source, target)
    sync_directory(target.parent)
    commit_plain(target.parent, target.name)


def settle(directory: Path, name: str) -> Manifest | None:
    """Finish the last committed save, by renaming the shards' temporary RDB files to `name`.

    Temporary files from other saves are deleted. Return the snapshot's manifest, or None if there
    is none. Raises LayoutError, OSError.
    """
    manifest = read_manifest(directory)
    if manifest is None:
        return None
    for finished in listed_files(directory, name, manifest):
        folder = finished.parent
        if finished.name != name:
            os.rename(finished, folder / name)
            sync_directory(folder)
        for left in folder.glob("temp-*.rdb"):
            left.unlink()
    return manifest


def shard_files(directory: Path, name: str) -> list[Path]:
    """Return each existing shard-N/`name` RDB file, even if the manifest omits its shard."""
    return [folder / name for folder in shard_folders(directory) if (folder / name).is_file()]


def is_restored(directory: Path, name: str) -> bool:
    """Whether the RDB file `directory`/`name` overrides an existing per-shard snapshot.

    It does if an operator has put it there, or if it is the fallback for missing or mismatched
    shard files. Raises LayoutError, OSError.
    """
    manifest = read_manifest(directory)
    return (
        manifest is not None
        and merged_copy.standing(directory, name, manifest) is merged_copy.Standing.RESTORED
    )


def current_files(directory: Path, name: str) -> list[Path]:
    """Return the existing files of the snapshot that startup would load.

    `name` is dbfilename. Raises LayoutError, OSError.
    """
    manifest = read_manifest(directory)
    if manifest is None or is_restored(directory, name):
        paths = [directory / name]
    else:
        paths = listed_files(directory, name, manifest)
    return [path for path in paths if path.is_file()]


def check(directory: Path, name: str) -> list[str]:
    """Check that the snapshot's files are all there and belong together, and return warnings.

    `name` is dbfilename. Raises LayoutError, OSError.
    """
    require_accounted(directory, name)
    manifest = read_manifest(directory)
    if manifest is None or not manifest.saving:
        return []
    dataset_in(manifest.others, directory / MANIFEST)
    problem = _problem(directory, name, manifest)
    doubt = problem or disagreement(directory, name, manifest, SKEW_SECONDS_USUAL)
    if doubt and is_restored(directory, name):
        is_current = merged_copy.is_current(directory, name, manifest)
        age = "a complete copy of that save" if is_current else "complete, but from another save"
        return [f"{doubt}. Falling back to {directory / name}, which is {age}"]
    if problem:
        advice = fallback_advice(directory, name) or (
            f"Restore all files of one save, or put a complete RDB file at {directory / name}"
        )
        raise LayoutError(f"{problem}. {advice}")
    return [f"{doubt}. Loading them, because a stalled save looks the same"] if doubt else []


def _problem(directory: Path, name: str, manifest: Manifest) -> str:
    """Return why the snapshot files shard-N/`name` cannot be loaded, or "" if they can."""
    for path in listed_files(directory, name, manifest):
        if not path.exists():
            return f"{MANIFEST} lists {path}, which is missing"
    return disagreement(directory, name, manifest)


def require_accounted(directory: Path, name: str) -> None:
    """Raise LayoutError if the manifest is missing, incomplete or wrong for the shards' files.

    Startup would otherwise skip or misread the RDB files shard-N/`name`, and silently lose data.
    The check passes if `directory`/`name` overrides them, as a restored backup does.
    """
    if is_restored(directory, name):
        return
    manifest = read_manifest(directory)
    if manifest is None and (plain := directory / name).exists():
        for path in shard_files(directory, name):
            if is_newer(path, plain):
                raise LayoutError(
                    f"{path} is newer than {plain}, but {MANIFEST} is missing. Restore {MANIFEST} "
                    f"to load the shard files, or move shard-*/{name} away to load {plain}"
                )
        return
    if manifest is not None:
        _require_described(directory, name, manifest)
    listed = manifest.shards if manifest is not None and manifest.saving else ()
    if all(slots_mask(span for ranges in listed for span in ranges)):
        return
    known = {f"shard-{index}" for index in range(len(listed))}
    for path in shard_files(directory, name):
        if path.parent.name not in known:
            raise LayoutError(
                f"found {path}, but {MANIFEST} is missing or does not list it. Restore "
                f"{MANIFEST} to load these files, or move shard-*/{name} away to start without them"
            )


def _require_described(directory: Path, name: str, manifest: Manifest) -> None:
    """Raise LayoutError if the files shard-N/`name` may have other slots than `manifest` lists.

    That can happen after a save under another dbfilename. Loading them would then lose keys.
    """
    if not merged_copy.describes(manifest, name) and shard_files(directory, name):
        without = f"load {directory / name}" if (directory / name).is_file() else "start empty"
        raise LayoutError(
            f"{directory / MANIFEST} was written for another dbfilename, and may not match "
            f"shard-*/{name}. Use that dbfilename, or restore the {MANIFEST} of these files (look "
            f"in superseded-*), or move {MANIFEST} and shard-*/{name} away to {without}"
        )


def fallback_advice(directory: Path, name: str) -> str:
    """Return a message that tells the operator how to load `directory`/`name` instead.

    It is meant for when the shards' RDB files fail to load. Return "" if that file is not an
    alternative, for example because it is missing or is already the one being loaded.
    """
    try:
        manifest = read_manifest(directory)
        if manifest is None:
            return ""
        standing = merged_copy.standing(directory, name, manifest)
    except LayoutError, OSError:
        return ""
    if standing in (merged_copy.Standing.ABSENT, merged_copy.Standing.RESTORED):
        return ""
    is_current = standing is merged_copy.Standing.CURRENT
    return (
        f"{directory / name} {'is a complete copy of' if is_current else 'may be older than'} "
        f"this snapshot. To load it instead, move {directory / MANIFEST} and "
        f"{directory}/shard-*/{name} to another directory, then start the server again"
    )


@dataclass(frozen=True, slots=True)
class Source:
    """An RDB file that a shard loads keys from. If `whole`, all its keys belong to that shard."""

    path: Path
    whole: bool


def sources(
    directory: Path, name: str, slots: Sequence[Ranges], index: int, *, restored: bool = False
) -> list[Source]:
    """Return the RDB files that shard `index` must read to load all of its keys.

    `name` is dbfilename, and `slots` has each shard's slot ranges. With `restored`, use only the
    file `directory`/`name`, such as a restored backup. Raises LayoutError, OSError.
    """
    manifest = None if restored else read_manifest(directory)
    if manifest is None:
        plain = directory / name
        return [Source(plain, len(slots) == 1)] if plain.exists() else []
    if manifest.saving == 0:
        return []
    _require_described(directory, name, manifest)
    if _problem(directory, name, manifest) and merged_copy.is_current(directory, name, manifest):
        return [Source(directory / name, len(slots) == 1)]
    if mixed := disagreement(directory, name, manifest):
        raise LayoutError(mixed)
    paths = listed_files(directory, name, manifest)
    found = []
    regrouped = manifest.groups != active_groups()  # any file may have keys of any slot
    for number, ranges in enumerate(manifest.shards):
        # A shard without slots still needs the functions and search indexes, which every file has.
        for_definitions = not slots[index] and number == min(index, len(paths) - 1)
        # A slot that was saved during a key-by-key migration has keys in two files: read both.
        if regrouped or for_definitions or _overlap(ranges, slots[index]):
            path = paths[number]
            if not path.exists():
                raise LayoutError(f"{MANIFEST} lists {path}, which is missing")
            found.append(Source(path, not regrouped and ranges == slots[index]))
    return found


@contextlib.contextmanager
def open_snapshot(directory: Path, name: str) -> Iterator[Sequence[BinaryIO]]:
    """Open all RDB files of the current snapshot, retrying if a save replaces them meanwhile.

    `name` is dbfilename. Raises LayoutError, OSError.
    """
    require_accounted(directory, name)
    with contextlib.ExitStack() as files:
        manifest = read_manifest(directory)
        while True:
            found = [
                files.enter_context(file) for file in _open_counting(directory, name, manifest)
            ]
            mixed = disagreement(directory, name, manifest) if manifest and len(found) > 1 else ""
            before, manifest = manifest, read_manifest(directory)
            if manifest == before:
                break
            files.close()
        if mixed:
            raise LayoutError(mixed)
        yield found


def _open_counting(directory: Path, name: str, manifest: Manifest | None) -> Iterator[BinaryIO]:
    """Open and yield the RDB files that startup would load. Raises OSError.

    These are either the shards' files, or the single file `directory`/`name`.
    """
    if manifest is None or is_restored(directory, name):
        yield (directory / name).open("rb")
        return
    for path in listed_files(directory, name, manifest):
        try:
            yield path.open("rb")
        except FileNotFoundError:  # it has been renamed meanwhile
            yield path.with_name(name).open("rb")


def _overlap(some: Ranges, others: Ranges) -> bool:
    return any(a <= d and c <= b for a, b in some for c, d in others)
