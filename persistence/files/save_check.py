"""Checks that the shards' RDB files all come from the same SAVE or BGSAVE.

Each save has a unique ID, which every shard writes into its RDB file. The IDs must match the one in
shards.manifest, which has a line like this for each recent dbfilename:

    save dump.rdb 12 18f3...    the dbfilename, the snapshot's number and the save ID

Files from older shardis releases have no save ID. They pass the check if they were created at about
the same time.
"""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path
from typing import Final
from urllib.parse import quote

from persistence.files import identity
from persistence.files.layout import MANIFEST, Manifest, is_number, unfinished
from persistence.files.save_stamp import Stamp, read_stamp

KEYWORD: Final = "save"
NAMES_MAX: Final = 16
SKEW_SECONDS_USUAL: Final = 1
SKEW_SECONDS_MAX: Final = 60
"""How far the creation times of one save's files may differ, if the files have no save ID."""


def name_key(name: str) -> str:
    """Percent-encode a dbfilename, so that it can be stored as one word in shards.manifest."""
    return quote(os.fsencode(name), safe="") or "/"


def _recorded(manifest: Manifest, name: str) -> tuple[int, str]:
    for line in manifest.others:
        match line.split():
            case ["save", key, number, save] if key == name_key(name) and is_number(number):
                return int(number), save
    return 0, ""


def with_save(manifest: Manifest, name: str, save: str) -> Manifest:
    """Return a copy of `manifest` that records `save` as the ID of its snapshot.

    `name` is the snapshot's dbfilename. The copy also gets this server's dataset ID. If `save` is
    "", return the manifest unchanged.
    """
    if not save:
        return manifest
    prefix = f"{KEYWORD} {name_key(name)} "
    lines = [one for one in manifest.others if not one.startswith((prefix, f"{identity.KEYWORD} "))]
    saves = [line for line in lines if line.startswith(f"{KEYWORD} ")]
    rest = [line for line in lines if line not in saves]
    saves.append(f"{prefix}{manifest.saving} {save}")
    return replace(manifest, others=(*identity.identity_lines(), *saves[-NAMES_MAX:], *rest))


def listed_files(directory: Path, name: str, manifest: Manifest) -> list[Path]:
    """Return the path of each shard's RDB file in the manifest's snapshot.

    `name` is dbfilename. A file may be missing, or still have its temporary name. Raises OSError.
    """
    paths = []
    for index in range(len(manifest.shards)):
        pending = directory / f"shard-{index}" / unfinished(manifest.saving)
        paths.append(pending if _is_committed(pending, manifest) else pending.with_name(name))
    return paths


def _is_committed(pending: Path, manifest: Manifest) -> bool:
    """Whether the temporary RDB file `pending` belongs to the snapshot in `manifest`."""
    try:
        stamp = read_stamp(pending)
    except FileNotFoundError, NotADirectoryError:
        return False
    # Compare save IDs, since the snapshot number in the file's name is not enough. A manifest from
    # a backup may have the same number as the leftovers of an unrelated save.
    lines = (line.split() for line in manifest.others if line.startswith(f"{KEYWORD} "))
    saves = [words[-1] for words in lines if words[2:3] == [str(manifest.saving)]]
    return (stamp.save if stamp else "") in (saves or [""])


def disagreement(
    directory: Path, name: str, manifest: Manifest, skew_seconds: int = SKEW_SECONDS_MAX
) -> str:
    """Return an error message if the shards' RDB files are from different saves, or else "".

    `name` is dbfilename. Files without a save ID may differ in creation time by up to
    `skew_seconds`. Raises OSError.
    """
    paths = listed_files(directory, name, manifest)
    stamps = {
        index: stamp
        for index, path in enumerate(paths)
        if path.is_file() and (stamp := read_stamp(path))
    }
    number, save = _recorded(manifest, name)
    # Older releases increment the snapshot number without updating the "save" line.
    if number == manifest.saving or any(stamp.save for stamp in stamps.values()):
        agree = all(
            (stamp.save, stamp.index, stamp.shards) == (save, index, len(paths))
            for index, stamp in stamps.items()
        )
    else:
        agree, save = _skew(list(stamps.values())) <= skew_seconds, ""
    if agree:
        return ""
    files = "; ".join(f"{paths[index]} is {stamp}" for index, stamp in stamps.items())
    return (
        f"The snapshot files do not belong together: {directory / MANIFEST} lists {len(paths)} "
        f"shards of save {save or manifest.saving}; {files}"
    )


def _skew(stamps: list[Stamp]) -> int:
    times = [stamp.created for stamp in stamps if stamp.created]
    return max(times, default=0) - min(times, default=0)
