"""Merges several RDB files or AOFs, for example from a cluster's primaries, into one snapshot.

It needs the compiled extensions, and as much memory as the dataset. The input is only read.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from persistence.aof.backup import BackupError, mapped
from persistence.rdb.definitions import definitions_in, search_fields
from persistence.rdb.loader import RdbLoader
from persistence.rdb.validation import DATABASES_MAX, STEP_US
from persistence.snapshot.snapshot import Snapshot
from shardctl.storage.aof_import import aof_files, convert
from shardctl.storage.validation import check_rdb
from shards.keyspace.keyspace import Keyspace
from shards.lane.context import Context, Settings

DUPLICATES_SHOWN_MAX: Final = 100
LIBRARY_NAME: Final = re.compile(rb"#![^\n]*?\sname=[\"']?(\w+)", re.IGNORECASE)


def merge_files(
    files: Sequence[Path], target: Path, duplicates: str, report: Callable[[str], None]
) -> None:
    """Merge RDB files or AOFs into the RDB file `target`. Raises BackupError, OSError.

    `duplicates` says what to do if several files have the same key or function library: "refuse"
    fails, and "first" or "last" keeps that file's copy. `report` receives messages about
    duplicates.
    """
    merged = _Merged(report)
    for file in reversed(files) if duplicates == "first" else files:  # later loads overwrite
        merged.add(_as_rdb(file, target), shown=file)
    if merged.duplicate_keys:
        _report_keys(merged.duplicate_keys, files, target, report)
    if merged.duplicates and duplicates == "refuse":
        raise BackupError(
            f"duplicates in the files: {merged.duplicates}. Pass one file for each primary, or "
            "choose which copy to keep with --duplicates first or --duplicates last"
        )
    if merged.duplicates:
        report(f"Duplicates in the files: {merged.duplicates}. Kept the {duplicates} of each.")
    with target.open("wb") as output:
        aux, libraries = [(b"ctime", b"%d" % time.time())], merged.libraries.values()
        aux += merged.indexes
        Snapshot(merged.keyspace, output.write, aux=aux, libraries=libraries).step(0)
    check_rdb(target, shown=Path("The merged file"))  # two libraries may define one function


def _as_rdb(file: Path, scratch: Path) -> Path:
    if parts := aof_files(file):
        convert(parts, scratch, is_import=True)
    return scratch if parts else file


def _report_keys(
    keys: Sequence[tuple[int, bytes]],
    files: Sequence[Path],
    scratch: Path,
    report: Callable[[str], None],
) -> None:
    """Report which of `files` contain each of the duplicate `keys`, given as (database, name).

    `scratch` is a path for a temporary file.
    """
    holders: dict[tuple[int, bytes], list[str]] = {one: [] for one in keys}

    def find(file: Path, keyspace: Keyspace, database: int) -> None:
        for (wanted, key), names in holders.items():
            if wanted == database and keyspace.exists(database, key):
                names.append(str(file))

    # Read the files again, so that the merge need not remember the origin of every key.
    for file in files:
        check_rdb(_as_rdb(file, scratch), file, partial(find, file))
    for (database, key), names in holders.items():
        name = key.decode(errors="surrogateescape")
        report(f"Duplicate: key '{name}' in database {database} is in {' and '.join(names)}.")


class _Merged:
    def __init__(self, report: Callable[[str], None]) -> None:
        self._report = report
        self.keyspace = Keyspace(DATABASES_MAX)
        # Creating a Context attaches the write hooks to the keyspace, which Snapshot needs.
        self._context = Context(self.keyspace, Settings({}), None, DATABASES_MAX)  # type: ignore[arg-type]
        self.libraries: dict[bytes, bytes] = {}
        self.indexes: dict[tuple[bytes, bytes], None] = {}  # the distinct aux fields, in order
        self._library_files: dict[bytes, Path] = {}
        self.duplicates = 0
        # The (database, key) of each duplicate to report.
        self.duplicate_keys: list[tuple[int, bytes]] = []

    def add(self, path: Path, shown: Path) -> None:
        def find_duplicates(keyspace: Keyspace, database: int) -> None:
            for key in keyspace.keys(database):
                if self.keyspace.exists(database, key) and self._count_duplicate():
                    self.duplicate_keys.append((database, key))

        check_rdb(path, shown, find_duplicates)
        for code in self._load(path):
            found = LIBRARY_NAME.match(code)
            name = found[1] if found else code
            if self.libraries.get(name, code) != code and self._count_duplicate():
                self._report(
                    f"Duplicate: function library '{name.decode(errors='replace')}' is in "
                    f"{self._library_files[name]} and {shown}."
                )
            self.libraries[name], self._library_files[name] = code, shown

    def _load(self, path: Path) -> list[bytes]:
        with mapped(path) as data:
            loader = RdbLoader(self.keyspace, data, preamble=True, replace=True, relaxed=True)
            try:
                while not loader.step(STEP_US):
                    pass
                self.indexes |= dict.fromkeys(search_fields(definitions_in(loader)))
                return loader.libraries
            finally:
                del loader  # it would keep the mmap from being closed

    def _count_duplicate(self) -> bool:
        """Count a duplicate key or function library, and return whether to report it by name.

        Only the first DUPLICATES_SHOWN_MAX duplicates are reported by name.
        """
        self.duplicates += 1
        return self.duplicates <= DUPLICATES_SHOWN_MAX
