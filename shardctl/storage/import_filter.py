"""Copies the input of `shardctl import`, leaving out keys of unsupported types.

This module needs the compiled extensions.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from persistence.aof.backup import BackupError, mapped
from persistence.aof.stored import MANIFEST_ENDING
from persistence.files.rdb_header import has_signature
from persistence.rdb.loader import RdbError
from persistence.rdb.merging import PIECE_BYTES, is_rdb
from protocol.client.requests import encode
from protocol.errors import ProtocolError
from protocol.resp import Scanner
from shardctl.common.left_out import LeftOut
from shardctl.common.type_filter import TypeFilter
from shardctl.storage.aof_import import aof_files
from shards.durability.log_loading import replayable_sizes

ARGUMENT_BYTES_MAX: Final = 4 << 30


def without_unsupported(source: Path, directory: Path, left_out: LeftOut) -> Path:
    """Copy the RDB file or AOF `source` into a new `directory`, without keys of unsupported types.

    Record the skipped keys in `left_out`, and return the path to import instead of `source`. Raises
    BackupError, OSError.
    """
    directory.mkdir()
    types, parts = TypeFilter(left_out.add), aof_files(source)
    if not parts:
        if not is_rdb(source):
            raise BackupError(f"{source} is not an RDB file")
        _copy(source, 0, directory / source.name, types)
        return directory / source.name
    lines: list[str] = []
    for number, (part, size) in enumerate(zip(parts, replayable_sizes(parts), strict=True), 1):
        name = f"{number}.{'incr' if lines else 'base'}.aof"
        _copy(part, size, directory / name, types)
        lines.append(f"file {name} seq {number} type {'i' if lines else 'b'}\n")
    (directory / f"filtered{MANIFEST_ENDING}").write_text("".join(lines))
    return directory


def _copy(path: Path, commands_end: int, target: Path, types: TypeFilter) -> None:
    """Copy the RDB or AOF file `path` to `target`, without keys of unsupported types.

    `commands_end` is the offset at which an AOF's commands end, or 0 for an RDB file.
    """
    scanner = Scanner(bulk_bytes_max=ARGUMENT_BYTES_MAX)
    with mapped(path) as data, target.open("wb") as output:
        try:
            start = types.copy_snapshot(data, output) if has_signature(data) else 0
            types.translate([b"SELECT", b"0"])
            for at in range(start, commands_end, PIECE_BYTES):
                for words in scanner.feed(data[at : min(at + PIECE_BYTES, commands_end)]):
                    if not words[0].startswith(b"#"):  # skip AOF annotations
                        output.writelines(map(encode, types.translate(words)))
        except (RdbError, ProtocolError) as error:
            raise BackupError(f"{path} cannot be loaded: {str(error).splitlines()[-1]}") from None
        # Copy any truncated command or trailing NUL bytes as they are, for the import to handle.
        output.write(data[max(start, commands_end) - scanner.pending :])
