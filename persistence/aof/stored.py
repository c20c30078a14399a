"""Finds a directory's AOF as startup would, for tools that have no server configuration."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Final, NamedTuple

from persistence.aof import log_layout
from persistence.aof.manifest import Manifest, read
from persistence.aof.signpost import is_signpost
from persistence.files.layout import MANIFEST, LayoutError, shard_folders
from persistence.files.replacement import COMMITTED

MANIFEST_ENDING: Final = ".manifest"


class AofName(NamedTuple):
    folder: str = "appendonlydir"  # appenddirname
    file: str = "appendonly.aof"  # appendfilename

    def __str__(self) -> str:
        return f"--appenddirname {self.folder} --appendfilename {self.file}"

    def read_manifest(self, log: Path) -> Manifest:
        return read(log, self.file)


def stored_names(directory: Path) -> list[AofName]:
    """Return the appenddirname and appendfilename of each AOF in `directory`.

    If there is no manifest, return the names of single-file AOFs from before Redis 7.
    """
    found = {
        AofName(path.parent.name, path.name.removesuffix(MANIFEST_ENDING))
        for place in (directory, *shard_folders(directory))
        for path in place.glob(f"*/*{MANIFEST_ENDING}")
        if path.name != MANIFEST and not _is_temporary(path) and not is_signpost(path)
    }
    old_files = (path for path in directory.glob("*.aof") if not path.name.startswith("temp-"))
    return sorted(found or {AofName(file=path.name) for path in old_files})


def _is_temporary(manifest: Path) -> bool:
    """Whether `manifest` is a temp- file that a crash has left beside the real manifest."""
    name = manifest.name.removeprefix("temp-")
    return name != manifest.name and manifest.with_name(name).exists()


def choose_name(
    directory: Path, default: AofName, folder: str | None = None, file: str | None = None
) -> AofName:
    """Return the appenddirname and appendfilename of the AOF in a data directory.

    If `folder` or `file` is given, only AOFs with that name count. If no AOF is found, `default`
    supplies the names that were not given. Raises LayoutError if several AOFs are found.
    """
    with contextlib.suppress(LayoutError):  # a restore must work despite a broken log-elsewhere
        directory = log_layout.place_of(directory)
    found = [
        name
        for name in stored_names(directory)
        if folder in (None, name.folder) and file in (None, name.file)
    ]
    if len(found) > 1:
        listed = ", ".join(f"{name.folder}/{name.file}" for name in found)
        raise LayoutError(
            f"{directory} contains several AOFs: {listed}. Move away those that the server does "
            "not use"
        )
    return found[0] if found else AofName(folder or default.folder, file or default.file)


def unfinished_change(root: Path) -> Path | None:
    """Return the path left by an interrupted restore, AOF rewrite or resharding, or None.

    Start a server on the data directory `root` to finish or discard that change.
    """
    names = COMMITTED, log_layout.BEGINS, log_layout.BEGUN, log_layout.COUNTS
    return next((root / name for name in names if (root / name).exists()), None)
