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
from persistence.rdb.merging import CHECKSUM_BYTES, PIECE_BYTES
from persistence.rdb.unsupported import payload_type
from persistence.rdb.validation import DATABASES_MAX, STEP_US
from protocol.unsupported import data_type
from router.table import full_table

CHECKSUM_VERSION: Final = 5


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
        """
        match [name := words[0].upper(), *words[1:]]:
            case [b"SELECT", database] if database.isdigit():
                self._database = int(database)
            case [b"RESTORE" | b"RESTORE-ASKING", key, _, payload, *_] if (
                what := payload_type(payload)
            ) and what != METADATA:
                self._leave_out(key, what)
                return [[b"DEL", key]]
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
                    self._leave_out(key, what)
                    return []
                # Any other unknown command may be a newer one for a supported type, and must not be
                # lost. Drop it only if its key was left out or it is a known module command.
                if "." not in text and (key in self.names or text.lower() in self._module_commands):
                    self._leave_out(key, f"data of the command {text!r}")
                    return []
        return [words]

    def _leave_out(self, key: bytes, what: str) -> None:
        if key not in self.names:  # report a name once, not for every command that uses it
            self.names.add(key)
            self._report(self._database, key.decode(errors="surrogateescape"), what)
