"""Merges the shards' snapshots into one RDB file, for `shardctl export`.

If necessary, the file is converted for the Redis or Valkey version that is to load it. This module
needs the compiled extensions.
"""

from __future__ import annotations

import contextlib
import mmap
import os
import re
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from struct import pack
from typing import BinaryIO, Final

from persistence.files.rdb_length import pack_length
from persistence.rdb.definitions import libraries_in, search_commands, search_fields
from persistence.rdb.dump import dump_to_send
from persistence.rdb.loader import RdbError
from persistence.rdb.merging import (
    LIBRARY,
    SELECTDB,
    SIGNATURE_BYTES,
    MergeError,
    Output,
    merge,
    replacing,
)
from persistence.rdb.pack_forms import OtherForm, narrowed_records
from persistence.rdb.validation import DATABASES_MAX, validate
from shardctl.storage.export_formats import MODULES, RDB_70, RDB_72, RDB_74, RDB_VALKEY, Format
from shardctl.storage.export_modules import definitions_of, module_keys, series_counting_nan
from shards.keyspace.keyspace import Keyspace
from shards.lane.context import Context, Settings
from shards.modules.search.schema.serialized import expanded
from shards.views.hash import HashView

AUX: Final = b"\xfa"
EXPIRY: Final = b"\xfc"
HASH: Final = b"\x04"
VALKEY_TIMED_HASH: Final = b"\x16"
TYPE_MAX: Final = 21
"""The highest RDB value type that both Redis 7.2 and Valkey know."""
TIMED_HASHES: Final = (24, 25)
READERS: Final = {RDB_74: "Redis 7.4 or later", RDB_VALKEY: "Valkey 9"}
EXPIRY_BYTES: Final = 8
FOOTER_BYTES: Final = 10
STEP_US: Final = 100_000
TWO_FORMS: Final = (
    "Some elements have a size that Redis 8.8 and Valkey 9.1 encode differently from others. "
    "Make sure that --for names the release that will load the file, as in --for redis-8.8."
)
VALKEY_API: Final = re.compile(rb"(?<![\w.])server\.(?:register_function|p?call)\b")


@dataclass(frozen=True, slots=True)
class Export:
    size: int
    version: int
    dropped_ttls: int = 0
    warning: str = ""


def write_export(
    files: Sequence[BinaryIO], path: Path, wanted: Format | None, *, drop_field_ttls: bool
) -> Export:
    """Combine the shards' RDB `files` into one RDB file, which replaces `path` atomically.

    If `wanted` is given, convert the data as needed for that Redis or Valkey version. Raise
    MergeError if that version cannot hold the data. `drop_field_ttls` discards unsupported hash
    field TTLs instead of failing. Also raises OSError.
    """
    modules_warning = _check_modules(files, wanted)
    written = _write(files, path, wanted, drop_field_ttls=drop_field_ttls)
    written = replace(written, warning=_joined(written.warning, _lost_indexes(files)))
    # `--for redis-8` means 8.0, but may be meant for any release of Redis 8.
    is_vague = wanted is None or "." not in wanted.server
    if is_vague and _has_other_form(files, narrow=True):
        written = replace(written, warning=_joined(written.warning, TWO_FORMS))
    if wanted is not None and wanted.is_valkey:
        return written
    # Only a warning, because `server` may be a variable of the library itself.
    warnings = [
        f"The function library that begins with {code.splitlines()[0].decode(errors='replace')!r} "
        "uses Valkey's `server` object. Redis lacks it, and may refuse the whole file. "
        "Load the library with `redis` instead, and export again."
        for code in libraries_in(definitions_of(files))
        if VALKEY_API.search(code)
    ]
    return replace(written, warning=_joined(written.warning, modules_warning, *warnings))


def _joined(*warnings: str) -> str:
    return " ".join(filter(None, warnings))


def _check_modules(files: Sequence[BinaryIO], wanted: Format | None) -> str:
    """Raise MergeError if the RDB `files` have a module type that the format `wanted` lacks.

    If `wanted` is None, return a warning that names any module types found. Otherwise return "".
    """
    has_all = wanted is not None and set(MODULES) <= set(wanted.modules)
    found = {} if has_all else module_keys(files)
    for info, (key, database) in found.items():
        if wanted is not None and info.category not in wanted.modules:
            raise MergeError(
                f"{wanted.server} cannot hold {_name(key, database)}, which has the type "
                f"{info.name}. If it has a module for that, pass --with-module {info.category}."
            )
    counting = None if wanted is not None and wanted.has_nan else series_counting_nan(files)
    if wanted is not None and counting:
        raise MergeError(
            f"{wanted.server} cannot hold {_name(*counting)}, which has a countnan or countall "
            "rule. That needs Redis 8.6. Remove it with TS.DELETERULE, or pass --for redis-8.6."
        )
    if wanted is not None or not found:
        return ""
    names = " and ".join(info.name for info in found)
    release = "8.6" if counting else "8"
    return (
        f"The file has {names} values. It needs Redis {release}, or a server with modules for them."
    )


def _lost_indexes(files: Sequence[BinaryIO]) -> str:
    """Return a warning that names the search indexes in the RDB `files`, if they have any."""
    try:
        commands = expanded(search_commands(definitions_of(files)))
    except ValueError:
        raise MergeError(f"{files[0].name} has corrupt search index definitions") from None
    names = [repr(one[1].decode(errors="replace")) for one in commands if one[0] == b"FT.CREATE"]
    return bool(names) * (
        f"Only shardis reads the file's search indexes: {', '.join(names)}. On Redis or Valkey, "
        "create them again, with their aliases and synonyms."
    )


def _write(
    files: Sequence[BinaryIO], path: Path, wanted: Format | None, *, drop_field_ttls: bool
) -> Export:
    version = max(map(_version, files), default=RDB_72)
    if wanted is None:
        return Export(merge(files, path), version, warning=_requirement(version))
    newest = min(wanted.version, RDB_72 if wanted.version == RDB_VALKEY else RDB_74)
    if version <= newest and not _has_other_form(files, narrow=wanted.has_narrow_packs):
        return Export(merge(files, path), version)
    with replacing(path) as output:
        converter = _Converter(output, wanted, drop_field_ttls=drop_field_ttls)
        converter.convert(files)
    dropped = converter.dropped_ttls
    warning = f"{dropped} hash fields lost their TTL and will never expire." if dropped else ""
    return Export(path.stat().st_size, wanted.label, dropped, warning)


def _has_other_form(files: Sequence[BinaryIO], *, narrow: bool) -> bool:
    """Return whether a server that expects `narrow` listpacks, or wide ones, would misread any."""

    def has_any(data: mmap.mmap) -> bool:
        scan = OtherForm(DATABASES_MAX, data, narrow=narrow)
        with contextlib.suppress(RdbError):  # writing the file reports it
            while not (scan.is_found or scan.step(STEP_US)):
                pass
        return scan.is_found

    for file in filter(_version, files):
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
            if has_any(data):
                return True
    return False


def describe_file(path: Path) -> Export:
    """Return the size, RDB version and warnings for an RDB file that is exported as it is.

    Raises MergeError, OSError.
    """
    with path.open("rb") as file:
        version = _version(file)
        warning = _joined(
            _requirement(version), _check_modules([file], None), _lost_indexes([file])
        )
        return Export(os.fstat(file.fileno()).st_size, version, warning=warning)


def _version(file: BinaryIO) -> int:
    """Return a file's RDB version, or 0 if it has no RDB signature (it is refused later)."""
    digits = os.pread(file.fileno(), SIGNATURE_BYTES, 0)[-3:]
    return int(digits) if digits.isdigit() else 0


def _requirement(version: int) -> str:
    if version <= RDB_72:
        return ""
    readers = READERS.get(version, "a server as new as the one that wrote it")
    reason = ", because hash fields have TTLs" if version == RDB_74 else ""
    return (
        f"The file is RDB {version}{reason}. It needs {readers}. For another server, pass its "
        "name, as in --for redis-7.2 or --for valkey-9."
    )


class _Converter:
    """Rewrites RDB files in the `wanted` format, decoding and encoding a few keys at a time.

    LRU and LFU data is not kept.
    """

    def __init__(self, output: Output, wanted: Format, *, drop_field_ttls: bool) -> None:
        self._write = output.write
        self._wanted = wanted
        self._drop_field_ttls = drop_field_ttls
        self._now_ms = time.time_ns() // 1_000_000
        self.dropped_ttls = 0

    def convert(self, files: Sequence[BinaryIO]) -> None:
        self._write(self._wanted.signature)
        for name, value in search_fields(definitions_of(files)):
            self._write(AUX + _string(name) + _string(value))
        for index, file in enumerate(files):
            try:
                with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
                    libraries = validate(data, self._write_database)
            except (RdbError, ValueError) as error:
                raise MergeError(f"{file.name} is corrupt: {str(error).splitlines()[-1]}") from None
            for code in libraries if index == 0 else ():  # every shard has them all
                self._write(bytes([LIBRARY]) + _string(code))

    def _write_database(self, keyspace: Keyspace, database: int) -> None:
        context = Context(keyspace, Settings({}), None, DATABASES_MAX)  # type: ignore[arg-type]
        context.database = database
        self._write(SELECTDB + pack_length(database))
        for key in list(keyspace.keys(database)):
            dumped = dump_to_send(context, key, self._wanted.version == RDB_70)
            assert dumped is not None
            expiry, value = dumped[:EXPIRY_BYTES], dumped[EXPIRY_BYTES:-FOOTER_BYTES]
            if value[0] in TIMED_HASHES and self._wanted.version != RDB_74:
                value = self._timed_hash(HashView.open(context, key), database)
            elif value[0] > TYPE_MAX and value[0] not in TIMED_HASHES:
                raise MergeError(f"{self._wanted.server} cannot hold {_name(key, database)}.")
            if value:
                label = EXPIRY + expiry if any(expiry) else b""
                record = label + value[:1] + _string(key) + value[1:]
                is_narrowed = self._wanted.has_narrow_packs and value[:1] != VALKEY_TIMED_HASH
                self._write(narrowed_records(record) if is_narrowed else record)

    def _timed_hash(self, view: HashView, database: int) -> bytes:
        """Encode a hash with field TTLs as an RDB type byte and value.

        Return b"" if all its fields have expired. If the output format has no field TTLs, raise
        MergeError, unless --drop-field-ttls was given.
        """
        fields = []
        for name, value in view.items():
            deadline, pair = view.deadline(name) or 0, _string(name) + _string(value)
            if 0 < deadline <= self._now_ms:
                continue
            if self._wanted.has_field_ttls:
                pair += pack("<q", deadline or -1)
            elif deadline and not self._drop_field_ttls:
                raise MergeError(
                    f"{self._wanted.server} cannot hold hash field TTLs, which "
                    f"{_name(view.name, database)} has. Use --drop-field-ttls to export such "
                    "fields without their TTLs."
                )
            elif deadline:
                self.dropped_ttls += 1
            fields.append(pair)
        kind = VALKEY_TIMED_HASH if self._wanted.has_field_ttls else HASH
        return kind + pack_length(len(fields)) + b"".join(fields) if fields else b""


def _name(key: bytes, database: int) -> str:
    return f"key '{key.decode(errors='surrogateescape')}' in database {database}"


def _string(data: bytes) -> bytes:
    return pack_length(len(data)) + data
