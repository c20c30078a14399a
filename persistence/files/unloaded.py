"""Tracks data on disk that the server has not loaded because of `appendonly`.

shardctl import and restore leave dir/unloaded-data, since file times cannot show that an old
backup is the wanted data. It holds "rdb" or "aof" and a fingerprint of those files, and applies
until they are loaded, overwritten or deleted.
"""

from __future__ import annotations

import contextlib
import hashlib
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from persistence.files.layout import MANIFEST, shard_folders
from persistence.files.merged_copy import fingerprint

MARKER: Final = "unloaded-data"
RDB: Final = "rdb"
AOF: Final = "aof"


@dataclass(frozen=True, slots=True)
class DataFiles:
    """The snapshot or the AOF of a directory. `name` is dbfilename or appenddirname."""

    directory: Path
    kind: str
    name: str

    def fingerprint(self) -> str:
        """Return a line of text with a hash that changes when the files are replaced or deleted."""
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
        """Record that the next start is meant to load these files. Raises OSError."""
        (self.directory / MARKER).write_text(self.fingerprint())

    def is_marked(self) -> bool:
        try:
            return (self.directory / MARKER).read_bytes() == self.fingerprint().encode()
        except OSError:
            return False
