"""Merges several RDB files or AOFs, for example from a cluster's primaries, into one snapshot.

It needs the compiled extensions, and as much memory as the dataset. The input is only read.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from persistence.aof.backup import BackupError, mapped
from persistence.rdb.definitions import definitions_in, libraries_in, search_fields
from persistence.rdb.loader import RdbLoader
from persistence.rdb.validation import DATABASES_MAX, STEP_US
from persistence.snapshot.snapshot import Snapshot
from protocol.errors import CommandError
from shardctl.storage.aof_import import aof_files, convert
from shardctl.storage.validation import check_rdb, index_commands
from shards.keyspace.keyspace import Keyspace
from shards.lane.context import Context, Settings
from shards.modules.search.schema.parser import parse_create

DUPLICATES_SHOWN_MAX: Final = 100
LIBRARY_NAME: Final = re.compile(rb"#![^\n]*?\sname=[\"']?(\w+)", re.IGNORECASE)
SEARCH_KINDS: Final = {b"FT.CREATE": "search index", b"FT.ALIASADD": "search alias"}


def merge_files(
    files: Sequence[Path], target: Path, duplicates: str, report: Callable[[str], None]
) -> None:
    """Merge RDB files or AOFs into the RDB file `target`. Raises BackupError, OSError.

    `duplicates` says what to do if several files have the same key or definition: "refuse"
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
        convert(parts, scratch)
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
        self._definitions: dict[tuple[str, bytes], tuple[object, Path]] = {}  # by kind and name
        self.duplicates = 0
        # The (database, key) of each duplicate to report.
        self.duplicate_keys: list[tuple[int, bytes]] = []

    def add(self, path: Path, shown: Path) -> None:
        def find_duplicates(keyspace: Keyspace, database: int) -> None:
            for key in keyspace.keys(database):
                if self.keyspace.exists(database, key) and self._count_duplicate():
                    self.duplicate_keys.append((database, key))

        check_rdb(path, shown, find_duplicates)
        for code in libraries_in(definitions := self._load(path)):
            found = LIBRARY_NAME.match(code)
            name = found[1] if found else code
            self._define("function library", name, code, shown)
            self.libraries[name] = code
        for field in search_fields(definitions):
            self.indexes[field] = self.indexes.pop(field, None)  # move it to the end, where it wins
        for command in index_commands(definitions):
            if kind := SEARCH_KINDS.get(command[0]):
                with suppress(CommandError):  # index_warnings reports an unsupported index
                    value = parse_create(command) if command[0] == b"FT.CREATE" else command
                    self._define(kind, command[1], value, shown)

    def _define(self, kind: str, name: bytes, value: object, file: Path) -> None:
        known, other = self._definitions.get((kind, name), (value, file))
        if known != value and self._count_duplicate():
            shown = name.decode(errors="replace")
            self._report(f"Duplicate: {kind} '{shown}' is in {other} and {file}.")
        self._definitions[kind, name] = value, file

    def _load(self, path: Path) -> list[bytes]:
        with mapped(path) as data:
            loader = RdbLoader(self.keyspace, data, preamble=True, replace=True, relaxed=True)
            try:
                while not loader.step(STEP_US):
                    pass
                return definitions_in(loader)
            finally:
                del loader  # it would keep the mmap from being closed

    def _count_duplicate(self) -> bool:
        """Count a duplicate key or definition, and return whether to report it by name.

        Only the first DUPLICATES_SHOWN_MAX duplicates are reported by name.
        """
        self.duplicates += 1
        return self.duplicates <= DUPLICATES_SHOWN_MAX
