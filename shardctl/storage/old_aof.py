"""Sets a data directory's AOF aside, so that the next start loads an imported snapshot."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from persistence.aof import log_layout
from persistence.aof.backup import files_of_logs
from persistence.aof.recency import ENDED
from persistence.aof.skipped import link_aof
from persistence.aof.stored import AofName, stored_names
from persistence.files import superseded
from persistence.files.durable import link_or_copy
from persistence.files.slot_files import LOGGED_MAP

STATE: Final = (log_layout.BEGINS, log_layout.ELSEWHERE, ENDED, LOGGED_MAP)
"""The files that describe the old AOF, and would be wrong without it."""


def has_aof(directory: Path) -> bool:
    root = log_layout.root_in(directory)
    return bool(stored_names(root)) or (directory / log_layout.ELSEWHERE).exists()


def stage_removal(directory: Path, staged: Path) -> tuple[Path | None, list[Path]]:
    """Stage a copy of the AOF in a superseded-* folder, for `replacement.commit`.

    Return where that folder will be, if there is an AOF, and the paths to delete. An AOF that
    CONFIG SET dir has left in another directory stays there. Raises OSError.
    """
    root = log_layout.root_in(directory)
    log_layout.install_first_rewrite(root)  # otherwise the next start would bring an AOF back
    if (root / log_layout.COUNTS).exists():
        log_layout.settle(root)
    names = stored_names(root)
    if AofName() in names:  # the others are probably an operator's copies
        names = [AofName()]
    kept = staged / f"{superseded.PREFIX}{superseded.timestamp()}"
    obsolete = [directory / one for one in STATE]
    for name in names:
        link_aof(root, name.folder, kept)
        if (single := root / name.file).is_file():  # from Redis before 7.0
            link_or_copy(single, kept / name.file)
        obsolete += [*files_of_logs(directory, *name), single]
    if root != directory:
        obsolete.append(root)
    return directory / kept.name if names else None, obsolete
