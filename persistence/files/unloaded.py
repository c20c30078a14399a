"""Marks imported or restored data files, so that the next start loads them, or else warns.

For example, an operator may restore an RDB file, but the server has `appendonly yes` and loads its
old AOF instead. File times cannot reveal this mistake, since the backup may be older than the AOF.

So shardctl import writes dir/unloaded-data, which holds "rdb" and a hash of the new files. This
marker is valid until those files are loaded, overwritten or deleted. A start that creates the first
AOF from a snapshot marks that too, so that a crash cannot change its choice.

shardctl restore writes "restored" there, and a start then loads the AOF whatever `appendonly` is.
That marker has no hash, since the load may convert the AOF. Releases up to 0.10.0 wrote "aof" and a
hash instead. They ignored such an AOF under `appendonly no`, so a snapshot beside it may be newer.
"""

from __future__ import annotations

import contextlib
import hashlib
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from persistence.files.durable import replace_file
from persistence.files.layout import MANIFEST, shard_folders
from persistence.files.merged_copy import fingerprint

MARKER: Final = "unloaded-data"
RDB: Final = "rdb"
AOF: Final = "aof"
RESTORED: Final = "restored\n"


def mark_restored(directory: Path) -> None:
    """Make the next start in `directory` load its AOF. Raises OSError."""
    replace_file(directory / MARKER, RESTORED)


def is_restored(directory: Path) -> bool:
    return _marker(directory) == RESTORED.encode()


def _marker(directory: Path) -> bytes:
    try:
        return (directory / MARKER).read_bytes()
    except OSError:
        return b""


@dataclass(frozen=True, slots=True)
class DataFiles:
    """Identifies one set of files in a data directory: either its snapshot or its AOF.

    `kind` is RDB or AOF, and `name` is dbfilename or appenddirname respectively.
    """

    directory: Path
    kind: str
    name: str

    def fingerprint(self) -> str:
        """Return a one-line hash that changes when this snapshot or AOF is replaced or deleted."""
        if self.kind == RDB:
            paths = [self.directory / self.name, self.directory / MANIFEST]
        else:
            folders = [self.directory, *shard_folders(self.directory)]
            paths = [path for one in folders for path in (one / self.name).glob("*.manifest")]
        digest = hashlib.sha256()
        for path in paths:
            with contextlib.suppress(OSError):
                digest.update(fingerprint(path).encode())
        return f"{self.kind} {digest.hexdigest()}\n"

    def mark(self) -> None:
        """Write a marker file saying that the next start should load this snapshot or AOF.

        Raises OSError.
        """
        replace_file(self.directory / MARKER, self.fingerprint())

    def is_marked(self) -> bool:
        return bool(text := _marker(self.directory)) and text == self.fingerprint().encode()
