"""Checks that the files in a data directory are all there and belong together.

The check runs at startup, when a crashed shard restarts, and in shardctl restore, import and
doctor. It reads only manifests and file headers. The data itself is checked when it is loaded.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from persistence.aof import log_layout
from persistence.aof import manifest as manifests
from persistence.aof.backup import files_of_logs, has_no_commands
from persistence.aof.signpost import is_signpost
from persistence.files import layout, merged_copy, slot_files, snapshot_set, superseded
from persistence.files.identity import dataset_in
from persistence.files.layout import LayoutError
from persistence.files.save_stamp import read_stamp
from persistence.rdb.merging import has_keys

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues


@dataclass(frozen=True, slots=True)
class Names:
    """The config directives that name the data files."""

    dbfilename: str = "dump.rdb"
    appenddirname: str = "appendonlydir"
    appendfilename: str = "appendonly.aof"

    @classmethod
    def of(cls, values: ConfigValues) -> Names:
        return cls(values["dbfilename"], values["appenddirname"], values["appendfilename"])

    def read_manifest(self, log: Path) -> manifests.Manifest:
        return manifests.read(log, self.appendfilename)


def validate(
    directory: Path, names: Names, *, aof: bool, shards: int = 0, own: Path | None = None
) -> list[str]:
    """Check that the data files are all there and belong together, and return any warnings.

    Check the AOFs if `aof` is set, and otherwise the snapshot. `shards` is the shard count, or 0 if
    unknown. To check only one shard's AOF, pass its directory as `own`. Raises LayoutError,
    ManifestError, OSError.
    """
    if not aof:
        return snapshot_set.check(directory, names.dbfilename)
    if own is None:
        logs = expected_logs(directory, names, shards)
        _require_manifests(directory, names, logs)
    elif names.read_manifest(own).parts:
        logs = [own]  # one shard is restarting, and the other shards' AOFs are in use
    else:
        raise LayoutError(f"{manifests.path_of(own, names.appendfilename)} is missing or empty")
    found = {log: names.read_manifest(log) for log in logs}
    _require_one_dataset(directory, found, with_map=own is not None)
    _require_parts(directory, found)
    _require_one_rewrite(found)
    return [] if own else list(_ignored_logs(directory, names, logs))


def deleted_copy(directory: Path, name: str) -> str:
    """Return an error message if the merged copy of the shards' RDB files is gone, or else "".

    `name` is dbfilename. Raises OSError.
    """
    if directory.resolve().name.startswith(superseded.PREFIX):  # it has only the shards' files
        return ""
    try:
        manifest = layout.read_manifest(directory)
    except LayoutError:  # `validate` reports it
        return ""
    if manifest is None or not merged_copy.is_deleted(directory, name, manifest):
        return ""
    return (
        f"{directory / name} was deleted or moved, but {directory}/shard-*/{name} still have the "
        "data. To keep it, put that file back, or start once with --rdb-merged-copy no. To start "
        f"empty, also delete those files and {directory / layout.MANIFEST}"
    )


def stored_dataset(logs: Path, directory: Path, names: Names) -> str:
    """Return the ID that marks the stored files as one dataset, or "" if they have none.

    `logs` is the directory with the AOFs and the slot map, and `directory` the one with the
    snapshot. If their IDs differ, return the AOF's.
    """
    unreadable = contextlib.suppress(OSError, LayoutError, manifests.ManifestError)
    # The AOF comes first even if the snapshot will be loaded: the slot map must have the AOF's ID.
    for folder in layout.shard_folders(logs):
        with unreadable:
            if dataset := names.read_manifest(folder / names.appenddirname).dataset:
                return dataset
    for path in (logs / slot_files.SLOT_MAP, directory / layout.MANIFEST):
        with unreadable:
            if dataset := dataset_of(path):
                return dataset
    with unreadable:
        if (path := directory / names.dbfilename).is_file() and (stamp := read_stamp(path)):
            return stamp.dataset
    return ""


def dataset_of(path: Path) -> str:
    """Return the dataset ID in a slot map or snapshot manifest. Raises LayoutError, OSError.

    Return "" if the file is missing or has no ID.
    """
    try:
        return dataset_in(path.read_text("utf-8", "replace").splitlines(), path)
    except FileNotFoundError:
        return ""


def require_released_map(directory: Path, log: Path, manifest: manifests.Manifest) -> None:
    """Raise LayoutError if the slot map is in a newer format than the AOF in `log`.

    Call this before deleting loaded keys that the map assigns to other shards. Such keys are
    normally left over from a slot migration, but with a mismatched map they could be live data. May
    also raise OSError.
    """
    path = directory / slot_files.SLOT_MAP
    if dataset_of(path) and not manifest.dataset:  # older releases write no dataset ID
        raise LayoutError(
            f"{path} is newer than the AOF in {log}, and would drop some of its keys. Restore the "
            "slot map that was saved with the AOF, or delete this one if there was none"
        )


def expected_logs(directory: Path, names: Names, shards: int) -> list[Path]:
    return log_layout.active_aofs(directory, names.appenddirname, shards, names.read_manifest)[0]


def _require_manifests(directory: Path, names: Names, logs: list[Path]) -> None:
    """Raise LayoutError if an AOF's manifest is missing or empty although AOF data exists.

    A crash during the very first start also leaves manifests missing, but then no file has data.
    """
    folder, name = names.appenddirname, names.appendfilename
    if logs == [directory / folder] and (directory / name).is_file():  # from Redis before 7.0
        return
    files = files_of_logs(directory, folder, name)
    files = [path for path in files if not logs or path.parent in logs]
    for log in logs or sorted({path.parent for path in files}):
        if not names.read_manifest(log).parts and any(map(has_data, files)):
            where = folder if log.parent == directory else f"shard-*/{folder}"
            raise LayoutError(
                f"{manifests.path_of(log, name)} is missing or empty, but AOF files with data "
                f"exist. Restore it or a backup, or move {where} away to start empty"
            )


def has_data(path: Path) -> bool:
    """Whether a file of an AOF has any key or command. Raises OSError."""
    if path.suffix == ".rdb":
        return has_keys(path)
    return path.suffix == ".aof" and not has_no_commands(path)


def _require_one_dataset(
    directory: Path, logs: dict[Path, manifests.Manifest], *, with_map: bool
) -> None:
    ids = {manifests.path_of(log, one.name): one.dataset for log, one in logs.items()}
    path = directory / slot_files.SLOT_MAP
    # Startup ignores a slot map that was written for another shard count.
    if with_map or len(slot_files.read_slot_map(directory) or ()) == len(logs):
        ids[path] = dataset_of(path)
    if len(set(ids.values()) - {""}) > 1:
        files = "; ".join(f"{path} is from dataset {one}" for path, one in ids.items() if one)
        raise LayoutError(
            f"The AOF files do not belong together: {files}. Restore all files from one backup "
            "into an empty directory"
        )


def _require_parts(directory: Path, logs: dict[Path, manifests.Manifest]) -> None:
    for log, manifest in logs.items():
        for part in manifest.parts:
            is_moving_in = part.name == manifest.name and (directory / part.name).is_file()
            if not (log / part.name).exists() and not is_moving_in:
                raise LayoutError(
                    f"the append log file {part.name} can't be read: No such file or directory. "
                    f"{manifests.path_of(log, manifest.name)} lists it"
                )


def _require_one_rewrite(logs: dict[Path, manifests.Manifest]) -> None:
    """Raise LayoutError if AOFs that have only a base file come from different rewrites.

    A rewrite with `appendonly no` leaves only base files, which then act as a snapshot.
    """
    bases = [log / one.base.name for log, one in logs.items() if one.base and not one.increments]
    # A missing base is a single-file AOF that has not been moved into its AOF directory yet.
    stamps = {path: stamp for path in bases if path.exists() and (stamp := read_stamp(path))}
    if len({stamp.save for stamp in stamps.values()}) > 1:
        files = "; ".join(f"{path} is {stamp}" for path, stamp in stamps.items())
        raise LayoutError(f"The AOF files do not belong together: {files}. Restore a backup")


def _ignored_logs(directory: Path, names: Names, logs: list[Path]) -> Iterator[str]:
    if slot_files.read_began(directory):  # the next start moves removed shards' AOFs aside
        return
    for place in (directory, *layout.shard_folders(directory)):
        log = place / names.appenddirname
        manifest = manifests.path_of(log, names.appendfilename)
        if log in logs or not logs or not manifest.exists() or is_signpost(manifest):
            continue
        if place == directory:
            yield (
                f"Ignoring the AOF in {log} because the shards have their own. To load it "
                "instead, stop the server and move the shard-* directories away"
            )
        else:
            yield f"Ignoring the AOF in {log}, which is not part of the one in {logs[0]}"
