"""Marks imported or restored data files, so that the server can warn if it does not load them.

For example, an operator may restore an RDB file, but the server has `appendonly yes` and loads its
old AOF instead. File times cannot reveal this mistake, since the backup may be older than the AOF.

So shardctl import and restore write dir/unloaded-data, which holds "rdb" or "aof" and a hash of the
new files. This marker is valid until those files are loaded, overwritten or deleted. A start that
creates the first AOF from a snapshot marks that too, so that a crash cannot change its choice.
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
        try:
            return (self.directory / MARKER).read_bytes() == self.fingerprint().encode()
        except OSError:
            return False
