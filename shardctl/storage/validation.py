"""Checks the input of import and restore before it replaces any data.

This module needs the compiled extensions, so the commands import it only when they run.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Container, Iterator, Sequence
from mmap import mmap
from pathlib import Path

from cluster.slot_map import first_slots
from persistence.aof.backup import BackupError, check, logs_in, mapped
from persistence.aof.parts import LogError
from persistence.aof.recovery import plan_recovery, scan_all, stored_slot_map
from persistence.directory import Names
from persistence.directory import validate as validate_directory
from persistence.files.group_file import read_groups
from persistence.files.rdb_header import COMPRESSED, has_signature, read_fields
from persistence.files.save_stamp import COPY_FIELD, read_stamp
from persistence.files.slot_files import read_began
from persistence.rdb.blessed import FIRST_VERSION
from persistence.rdb.definitions import RESTORE, SKIPPED, definitions_in, search_commands
from persistence.rdb.loader import RdbError, RdbLoader
from persistence.rdb.merging import CHECKSUM_BYTES, END, SIGNATURE_BYTES, is_rdb
from persistence.rdb.records import end_of_head
from persistence.rdb.validation import DATABASES_MAX, STEP_US, validate_preamble
from protocol.errors import CommandError
from protocol.slots import SLOTS
from shards.keyspace.keyspace import Keyspace
from shards.modules.search.schema.parser import parse_create
from shards.modules.search.schema.serialized import expanded


def check_rdb(path: Path, shown: Path, visit: Callable[[Keyspace, int], None] | None = None) -> int:
    """Check that the server can load the RDB file `path`, and return where its RDB data ends.

    Keys are loaded in batches, and `visit(keyspace, database)` is called for each batch. Raises
    OSError, or BackupError with `shown` as the file's name.
    """
    if not is_rdb(path):
        raise BackupError(f"{shown} is not an RDB file")
    try:
        with mapped(path) as data:
            libraries, end = validate_preamble(data, visit)
            if has_signature(data[end : end + SIGNATURE_BYTES]):
                raise BackupError(f"{shown} holds several RDB files. Import them as separate files")
        if libraries:
            _compile(libraries)
    except RdbError as error:
        raise BackupError(f"{shown} cannot be loaded: {str(error).splitlines()[-1]}") from None
    except CommandError as error:
        reason = error.message.decode(errors="replace")
        raise BackupError(f"{shown} has an invalid function library: {reason}") from None
    return end


def check_signature(path: Path, *, relaxed: bool) -> None:
    """Raise BackupError if `path` is an RDB file that must be refused for its first bytes alone."""
    with path.open("rb") as file:
        signature = file.read(SIGNATURE_BYTES)
    if has_signature(signature) or signature.startswith(COMPRESSED):
        empty = signature + END + bytes(CHECKSUM_BYTES)
        try:
            RdbLoader(Keyspace(1), empty, relaxed=relaxed).step(STEP_US)
        except RdbError as error:
            reason = str(error).replace("rdb-version-check", "shardctl import --rdb-version-check")
            raise BackupError(f"{path} cannot be loaded: {reason}") from None


def check_backup(directory: Path, torn: Container[Path] = ()) -> None:
    """Validate a backup's AOF files and slot map. Raises BackupError, LayoutError, OSError.

    The files in `torn` may end in the middle of a command. They are checked only as leniently as
    crash recovery would check them.
    """
    check(directory, skipped=torn)
    logs = logs_in(directory)
    names = Names(appenddirname=logs[0][0].name, appendfilename=logs[0][1].name)
    validate_directory(directory, names, aof=True)
    for log, manifest in logs:
        if manifest.base is not None and is_rdb(base := log / manifest.base.name):
            check_signature(base, relaxed=False)
            check_rdb(base, base)
    first_slots(directory, len(logs))
    read_began(directory)
    read_groups(directory)
    try:
        scanned = scan_all(logs)
    except LogError as error:
        raise BackupError(f"{directory} is corrupt: {error}") from None
    try:
        if len(logs) > 1:
            plan_recovery(scanned, stored_slot_map(directory, len(logs))).require_consistent(
                directory
            )
    except LogError as error:
        raise BackupError(str(error)) from None


def import_warnings(files: Sequence[Path]) -> Iterator[str]:
    """Yield a warning for each of `files` that belongs to an incomplete snapshot.

    A sharded snapshot has one RDB file per shard, and is incomplete unless all of them are in
    `files`. Raises OSError.
    """
    stamps = {
        path: stamp
        for path in files
        if path.is_file()
        and (stamp := read_stamp(path))
        and COPY_FIELD not in (read_fields(path) or {})
    }
    for path, stamp in stamps.items():
        if len({one.index for one in stamps.values() if one.save == stamp.save}) < stamp.shards:
            yield f"{path} is only {stamp}, and other files of that save are not being imported"


def has_blessed_keys(path: Path) -> bool:
    """Return whether BLESS has protected a key in an RDB file or preamble. Raises OSError."""
    with mapped(path) as data:
        if not has_signature(data):
            return False
        loader = RdbLoader(
            Keyspace(DATABASES_MAX), data, slots=bytes(SLOTS), checked=False, relaxed=True
        )
        with contextlib.suppress(RdbError):  # the import reports it
            while not loader.step(STEP_US) and loader.version >= FIRST_VERSION:
                pass
        is_blessed = bool(loader.blessed)
        del loader  # it would keep the mmap from being closed
    return is_blessed


def load_head(path: Path) -> RdbLoader:
    """Load only an RDB file's aux fields and function libraries, and return the loader.

    Raises RdbError, OSError.
    """
    with mapped(path) as data:
        return head_of(data)


def head_of(data: bytes | mmap) -> RdbLoader:
    head = data[: end_of_head(data)] + END + bytes(CHECKSUM_BYTES)
    loader = RdbLoader(Keyspace(1), head, relaxed=True)
    while not loader.step(STEP_US):
        pass
    return loader


def index_commands(definitions: list[bytes]) -> Iterator[list[bytes]]:
    try:
        return expanded(search_commands(definitions))
    except ValueError:
        raise BackupError("The search index definitions are corrupt") from None


def index_warnings(path: Path) -> Iterator[str]:
    """Yield a warning for each search index in a valid RDB file that the server will not load.

    Raises OSError.
    """
    for command in index_commands(definitions_in(load_head(path))):
        name, reason = command[2], command[-1] if command[:2] == [RESTORE, SKIPPED] else b""
        if command[0] == b"FT.CREATE":
            try:
                parse_create(command)
            except CommandError as error:
                name, reason = command[1], error.message
        if reason:
            text = b"The search index '%b' is left out: %b" % (name, reason.removeprefix(b"ERR "))
            yield text.decode(errors="replace")


def _compile(libraries: list[bytes]) -> None:
    from lua.hosted import HostedScripts
    from protocol.table import NativeTable
    from router.table import full_table
    from router.worker.host import INTERPRETER_BYTES_MAX

    scripts = HostedScripts(NativeTable(full_table()), INTERPRETER_BYTES_MAX)
    scripts.functions.restore(libraries, b"REPLACE")
