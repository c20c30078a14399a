"""Converts the AOF of Redis or Valkey to an RDB file, by replaying it in this process.

It needs the compiled extensions, and as much memory as the dataset. The input is only read.
"""

from __future__ import annotations

import shlex
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

from actors.system.container import free_memory_bytes
from persistence.aof import manifest as manifests
from persistence.aof.backup import BackupError, mapped
from persistence.aof.signpost import is_signpost
from persistence.aof.stored import MANIFEST_ENDING
from persistence.files.rdb_header import has_signature
from persistence.rdb.definitions import definitions_in, libraries_in, search_fields
from persistence.rdb.loader import RdbError, RdbLoader
from persistence.rdb.merging import END, is_rdb
from persistence.rdb.validation import DATABASES_MAX, STEP_US
from persistence.snapshot.snapshot import Snapshot
from protocol.errors import CommandError
from protocol.settings.json_rules import SHARDIS_0_2
from protocol.table import NativeTable
from router.table import full_table
from shardctl.storage.replay_settings import ReplaySettings
from shards.durability.aof_origin import json_rules_after, with_advice
from shards.durability.log_loading import replayable_sizes
from shards.execution.batch.replay import Replay, ReplayError
from shards.execution.call.runner import Runner
from shards.execution.scripts import scripts
from shards.keyspace.keyspace import Keyspace
from shards.lane.context import Context
from shards.lane.handler import NativeLane
from shards.modules import native
from shards.modules.definitions import current_definitions, restore_definitions
from shards.process.main import SCRIPT_BYTES_MAX

PREAMBLE_MARKS: Final = (b"\x0caof-preamble\xc0\x01", b"\x08aof-base\xc0\x01")
HEAD_BYTES: Final = 256
PLAIN_SHARE_MAX: Final = 1 / 4  # of the memory that is still free
CHECKSUM_BYTES: Final = 8  # the checksum that ends an RDB preamble, which may be all zeros


def aof_files(path: Path) -> list[Path]:
    """Return the files of the AOF at `path` in replay order, or [] if it is not an AOF.

    Raises BackupError.
    """
    if path.is_dir():
        found = list(path.glob(f"*{MANIFEST_ENDING}"))
        if len(found) != 1:
            raise BackupError(f"{path} is a directory without exactly one AOF manifest")
        return _listed(found[0])
    if path.name.endswith(MANIFEST_ENDING):
        return _listed(path)
    later = path.parent.glob("*.incr.aof") if path.name.endswith(".base.rdb") else ()
    if path.name.endswith((".base.aof", ".incr.aof")) or any(one.stat().st_size for one in later):
        raise BackupError(f"{path} is only part of an AOF. Pass its directory")
    with mapped(path) as data:
        head, tail = data[:HEAD_BYTES], data[-CHECKSUM_BYTES - 1 :]
    is_snapshot = path.suffix == ".rdb" and tail.startswith(END) and not tail.endswith(b"\r\n")
    has_preamble = not is_snapshot and any(mark in head for mark in PREAMBLE_MARKS)
    return [path] if has_preamble or head.startswith((b"*", b"#TS:")) else []


def _listed(path: Path) -> list[Path]:
    try:
        manifest = manifests.read(path.parent, path.name.removesuffix(MANIFEST_ENDING))
    except manifests.ManifestError as error:
        raise BackupError(f"{path}: {error}") from None
    if manifest.owner:
        raise BackupError(f"{path} holds only {manifest.owner}. Use shardctl restore")
    if is_signpost(path):
        raise BackupError(f"{path.parent} is the AOF of several shards. Use shardctl restore")
    if not manifest.parts:
        raise BackupError(f"{path} lists no files")
    return [path.parent / part.name for part in manifest.parts]


def zero_tail_warnings(sources: Sequence[Path]) -> Iterator[str]:
    """Yield a warning for each AOF file that ends in NUL bytes, as after a power failure.

    Raises BackupError, OSError.
    """
    for files in map(aof_files, sources):
        for path, size in zip(files, replayable_sizes(files), strict=True):
            if (zeros := path.stat().st_size - size) > (CHECKSUM_BYTES if is_rdb(path) else 0):
                yield (
                    f"{path} ends with {zeros:,} zero bytes, as after a power failure or an "
                    "interrupted copy. Any writes that they replace are not imported"
                )


def load(files: list[Path], *, compresses: bool = False) -> tuple[Keyspace, Context]:
    """Replay AOF files into a new keyspace, and return it with its command context.

    Module options come from --setting, with a warning if a command needs one that is missing.
    Strings are compressed with `compresses`, and otherwise once memory gets short. Raises
    BackupError if any command fails.
    """
    table, keyspace, lane = NativeTable(full_table()), Keyspace(DATABASES_MAX), NativeLane()
    keyspace.set_limits({"compress-strings": compresses})
    native.register(lane)
    scripts.register(lane)
    settings = ReplaySettings()
    context = settings.context = Context(keyspace, settings, table.table, DATABASES_MAX)
    runner = Runner(table, keyspace, context, lane)
    scripts.ShardScripts(runner, SCRIPT_BYTES_MAX)  # the context keeps a reference to it
    json_rules = SHARDIS_0_2
    for at, (path, size) in enumerate(zip(files, replayable_sizes(files), strict=True)):
        try:
            start, definitions, base_rules = _load_preamble(keyspace, files[at:])
            restore_definitions(context, definitions, b"REPLACE")
            json_rules = _replay(runner, settings, path, start, size, base_rules or json_rules)
        except (RdbError, ReplayError, CommandError) as error:
            reason = with_advice(str(error).splitlines()[-1])
            raise BackupError(f"{path} cannot be loaded: {reason}") from None
        finally:
            settings.warn()
    return keyspace, context


def convert(
    files: list[Path], target: Path, edit: Callable[[Keyspace], object] | None = None
) -> None:
    """Replay the AOF `files`, and save the result as the RDB file `target`.

    `edit`, if given, may modify the keyspace before it is saved. Raises BackupError if any command
    fails.
    """
    keyspace, context = load(files)
    if edit is not None:
        edit(keyspace)
    with target.open("wb") as output:
        definitions = current_definitions(context, with_hints=True)
        aux = [(b"ctime", b"%d" % time.time()), *search_fields(definitions)]
        Snapshot(keyspace, output.write, aux=aux, libraries=libraries_in(definitions)).step(0)


def _compress_if_short(keyspace: Keyspace) -> None:
    """The data of a server with compress-strings may fit into its machine only compressed."""
    if keyspace.used_memory > free_memory_bytes() * PLAIN_SHARE_MAX:
        keyspace.set_limits({"compress-strings": True})


def _load_preamble(keyspace: Keyspace, files: list[Path]) -> tuple[int, list[bytes], int]:
    """Load the RDB preamble of the first of `files`. Return (0, [], 0) if it has none.

    Otherwise return:

    - the offset at which the AOF's commands begin
    - the definitions of the preamble's function libraries and search indexes
    - flags for how those commands interpret JSON paths
    """
    with mapped(files[0]) as data:
        if not has_signature(data):
            return 0, [], 0
        loader = RdbLoader(keyspace, data, preamble=True, relaxed=True)
        try:
            while not loader.step(STEP_US):
                _compress_if_short(keyspace)
            json_rules = json_rules_after(loader, keyspace, files)
            return loader.position, definitions_in(loader), json_rules
        finally:
            del loader  # it would keep the mmap from being closed


def _replay(
    runner: Runner, settings: ReplaySettings, path: Path, start: int, written: int, json_rules: int
) -> int:
    """Replay the commands in an AOF file between the offsets `start` and `written`.

    `json_rules` are flags for how to interpret JSON paths. The AOF can change them, so return the
    flags in effect at the end. Raises BackupError if a command fails or the file is truncated.
    """
    with mapped(path) as data, memoryview(data)[: max(start, written)] as commands:
        has_zero_tail = len(commands) < len(data)
        replay = settings.replay = Replay(runner, commands, start)
        replay.json_rules = json_rules
        try:
            while not replay.step(STEP_US):
                _compress_if_short(runner.keyspace)
        finally:
            replay.close()
    # Trailing NUL bytes, as after a power failure, may cut a command short. That is not an error:
    # `zero_tail_warnings` reports it.
    if replay.truncated and not has_zero_tail:
        raise BackupError(
            f"{path} is truncated at offset {replay.valid}. To drop the incomplete write, back "
            f"up the file and run: truncate -s {replay.valid} {shlex.quote(str(path))}"
        )
    if replay.first_error is not None:
        reason = replay.first_error.decode(errors="replace")
        raise BackupError(f"{replay.errors} commands in {path} failed, the first with: {reason}")
    return replay.json_rules
