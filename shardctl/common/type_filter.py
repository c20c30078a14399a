"""Removes keys of unsupported data types from an RDB snapshot and the commands that follow it.

This module needs the compiled extensions.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from mmap import mmap
from struct import pack
from typing import BinaryIO, Final

from persistence.files.crc64 import checksum
from persistence.rdb.filtering import METADATA, UnsupportedRecords
from persistence.rdb.loader import RdbError
from persistence.rdb.merging import CHECKSUM_BYTES, PIECE_BYTES
from persistence.rdb.unsupported import payload_type
from persistence.rdb.validation import DATABASES_MAX, STEP_US
from protocol.introspection.key_specs import key_positions
from protocol.introspection.unsupported import (
    BITMAP,
    COMPRESSION_MAX,
    LARGE_DIGEST,
    TIMED_SET,
    data_type,
    written_key,
)
from protocol.modules import module_category
from protocol.numbers import parse_int64
from router.table import full_table

CHECKSUM_VERSION: Final = 5
LOOKALIKES: Final = (TIMED_SET, BITMAP, LARGE_DIGEST)
"""The unsupported types that commands such as SADD and SETBIT also work on."""
KEEPS_VALUE: Final = (b"EXPIRE", b"EXPIREAT", b"PEXPIRE", b"PEXPIREAT", b"PERSIST")


class TypeFilter:
    """Removes keys of unsupported types from one server's snapshot and replication stream.

    Pass the snapshot to `copy_snapshot`, then each command in order to `translate`. Removed keys
    are passed to `report(database, key, description)`. `module_commands` are the lower-case names
    of the commands that the server's modules add.
    """

    def __init__(
        self,
        report: Callable[[int, str, str], None] = lambda *_: None,
        module_commands: Collection[str] = (),
    ) -> None:
        self._report = report
        self._module_commands = module_commands
        self._table = full_table()
        self._database = 0
        self._lookalikes: set[tuple[int, bytes]] = set()  # the left-out keys of those types
        self.names: set[bytes] = set()
        """Every key name that may hold, or has held, an unsupported value in some database."""

    def copy_snapshot(self, data: bytes | mmap, output: BinaryIO) -> int:
        """Copy the RDB file at the start of `data` to `output`, leaving out unsupported types.

        Return the length of the original RDB file. Raises RdbError.
        """
        records, copied, crc = UnsupportedRecords(DATABASES_MAX, data), 0, 0

        def copy_until(end: int) -> None:
            nonlocal crc
            for at in range(copied, end, PIECE_BYTES):
                piece = data[at : min(at + PIECE_BYTES, end)]
                crc = checksum(piece, crc)
                output.write(piece)

        try:
            while not records.done:
                records.step(STEP_US)
                for start, end, database, key, what in records.found:
                    copy_until(start)
                    copied = end
                    if what == METADATA:
                        what = f"only its {METADATA}"
                    else:
                        self.names.add(key)
                    if what in LOOKALIKES:
                        self._lookalikes.add((database, key))
                    self._report(database, key.decode(errors="surrogateescape"), what)
                records.found.clear()
            has_checksum = records.version >= CHECKSUM_VERSION
            copy_until(records.position - CHECKSUM_BYTES * has_checksum)
            output.write(pack("<Q", crc) * has_checksum)
            return records.position
        finally:
            del records  # it would keep the caller from closing the mmap

    def translate(self, words: list[bytes]) -> list[list[bytes]]:
        """Return the commands to run in place of `words`, given that unsupported keys are left out.

        Most commands are returned unchanged. A write to an unsupported type yields no command.
        Raises RdbError if the result depends on a key that was left out.
        """
        if self._lookalikes and self._changes_lookalike(words):
            return []
        match [name := words[0].upper(), *words[1:]]:
            case [b"SELECT", database] if database.isdigit():
                self._database = int(database)
            case [b"RESTORE" | b"RESTORE-ASKING", key, _, payload, *_] if (
                what := payload_type(payload)
            ) and what != METADATA:
                self._leave_out(key, what)
                return [[b"DEL", key]]
            case [b"TDIGEST.CREATE", key, _, size] if (parse_int64(size) or 0) > COMPRESSION_MAX:
                self._leave_out(key, LARGE_DIGEST)
                return []
            # The source key may have been left out, or its name reused for a supported type.
            # The replacement commands work in both cases.
            case [b"RENAME" | b"RENAMENX", source, key] if source in self.names and source != key:
                self.names.add(key)
                return [[b"DEL", key], [b"COPY", source, key], [b"DEL", source]]
            case [b"COPY", source, key, *options] if source in self.names:
                self.names.add(key)
                own = b"%d" % self._database
                other = next(filter(bytes.isdigit, reversed(options)), own)
                return [[b"SELECT", other], [b"DEL", key], [b"SELECT", own], words]
            case [_, key, *_] if (text := name.decode(errors="replace")) not in self._table:
                if what := data_type(text):
                    self._leave_out(key := written_key(words), what)
                    return [[b"DEL", key]] if what in LOOKALIKES else []
                # Any other unknown command may be a newer one for a supported type, and must not be
                # lost. Drop it only if its key was left out or it is a known module command.
                if "." not in text and (key in self.names or text.lower() in self._module_commands):
                    self._leave_out(key, f"data of the command {text!r}")
                    return []
        return [words]

    def _changes_lookalike(self, words: list[bytes]) -> bool:
        """Whether a command such as SADD changes a left-out key, and would recreate a part of it.

        This also forgets the keys that the command deletes or replaces. Raises RdbError.
        """
        name = words[0].upper()
        if name in (b"FLUSHALL", b"FLUSHDB"):
            kept = {one for one in self._lookalikes if one[0] != self._database}
            self._lookalikes = kept if name == b"FLUSHDB" else set()
        elif name == b"SWAPDB" and all(map(bytes.isdigit, words[1:3])) and len(words) == 3:
            other = {int(words[1]): int(words[2]), int(words[2]): int(words[1])}
            self._lookalikes = {(other.get(one, one), key) for one, key in self._lookalikes}
        text = name.decode(errors="replace")
        if text not in self._table or name in KEEPS_VALUE:
            return False
        command = self._table[text]
        positions = (len(words) >= abs(command.arity) and key_positions(command, words)) or []
        found = [one for one in positions if (self._database, words[one[0]]) in self._lookalikes]
        is_shared = command.group in ("set", "bitmap") or module_category(text) == "tdigest"
        for at, spec in found:
            if is_shared and len(positions) == 1:
                return True
            moves = name in (b"RENAME", b"RENAMENX", b"COPY", b"MOVE", b"SORT") and at == 1
            if moves or (is_shared and "OW" not in spec.flags.upper().split()):
                key = words[at].decode(errors="replace")
                raise RdbError(f"{text} needs the key {key!r}, which was left out")
        self._lookalikes -= {(self._database, words[at]) for at, _ in found}
        return False

    def _leave_out(self, key: bytes, what: str) -> None:
        if what in LOOKALIKES:
            self._lookalikes.add((self._database, key))
        if key not in self.names:  # report a name once, not for every command that uses it
            self.names.add(key)
            self._report(self._database, key.decode(errors="surrogateescape"), what)
