"""Decides whether the AOF or the RDB snapshot has the newer data, from the files' contents.

Every snapshot records where each shard's AOF ended when it was taken, even if `appendonly` is off.
The AOF is newer if it has commands past that point, or has been rewritten since.

Snapshots from Redis or from older shardis releases lack that record. If such a snapshot exists when
the AOF is turned off, `record_end` saves its fingerprint in dir/log-ended, to mark it as the older
of the two. `outrank_snapshot` does the same for any snapshot that the AOF has taken over from.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
from typing import Final

from persistence.aof.manifest import ManifestError, read
from persistence.files.durable import replace_file
from persistence.files.layout import LayoutError, is_number, shard_folders
from persistence.files.merged_copy import fingerprint
from persistence.files.rdb_header import created
from persistence.files.save_stamp import read_stamp
from persistence.files.snapshot_set import current_files

ENDED: Final = "log-ended"
UNLOGGED: Final = "off"
"""Follows the AOFs' ends in a snapshot that was taken with `appendonly no`."""
BASE_SAMPLE_BYTES: Final = 512
LINE_BYTES_MAX: Final = 1024


class Newer(Enum):
    AOF = auto()
    SNAPSHOT = auto()  # also if both hold the same data
    UNKNOWN = auto()


@dataclass(frozen=True, slots=True)
class _Aof:
    key: str
    base: Path | None
    increments: list[Path]
    base_sequence: int

    @property
    def is_original(self) -> bool:
        """Whether its base is the one that a first start creates, and not that of a rewrite."""
        stamp = read_stamp(self.base) if self.base and self.base.suffix == ".rdb" else None
        return self.base_sequence <= 1 and not (stamp and stamp.save)

    def has_commands_after(self, offset: int) -> bool:
        for path in self.increments:
            with path.open("rb") as file:
                file.seek(offset)
                while line := file.readline(LINE_BYTES_MAX):
                    if not line.startswith((b"#", b"\0")):  # skip comments and trailing zeros
                        return True
            offset = max(0, offset - path.stat().st_size)
        return False


def _aofs(root: Path, folder: str, name: str, shard: int = 0, shards: int = 1) -> Iterator[_Aof]:
    for place in (root, *shard_folders(root)):
        index = 0 if place == root else int(place.name.removeprefix("shard-"))
        log = place / folder
        if index % shards == shard and (manifest := read(log, name)).parts:
            base = log / manifest.base.name if manifest.base else None
            digest = fingerprint(base, BASE_SAMPLE_BYTES)[:12] if base else ""
            increments = [log / part.name for part in manifest.increments]
            sequence = manifest.base_sequence
            yield _Aof(f"{index}:{sequence}.{digest}", base, increments, sequence)


def aof_ends(root: Path, folder: str, name: str, shard: int, shards: int) -> str:
    """Describe where a shard's AOF ends now, as text to store in the shard's snapshot.

    The text has a word `INDEX:BASE:BYTES` per AOF: its shard, an ID of its base file, and the size
    of its incr files. `folder` is appenddirname, and `name` is appendfilename.
    """
    words = []
    with contextlib.suppress(OSError, ManifestError):  # a broken AOF must not fail a save
        # With `appendonly no`, AOFs may be left over from a larger shard count. So each shard
        # describes every AOF with `INDEX % shards == shard`.
        for aof in _aofs(root, folder, name, shard, shards):
            size = sum(path.stat().st_size for path in aof.increments)
            words.append(f"{aof.key}:{size}")
    return " ".join(words)


def _recorded_ends(files: list[Path]) -> dict[str, int] | None:
    ends = {}
    for stamp in map(read_stamp, files):
        if stamp is None or stamp.shards != len(files):  # a merged copy has only shard 0's stamp
            return None
        for key, _, size in (word.rpartition(":") for word in stamp.aof.split()):
            if is_number(size):
                ends[key] = int(size)
    return ends


def _is_outranked(logs: Path, files: list[Path]) -> bool:
    return (logs / ENDED).is_file() and (logs / ENDED).read_bytes() == fingerprint(
        files[0]
    ).encode()


def which_is_newer(logs: Path, folder: str, file: str, directory: Path, name: str) -> Newer:
    """Determine which has the later data: the AOF in `logs` or the snapshot in `directory`.

    `folder`, `file` and `name` are appenddirname, appendfilename and dbfilename. Raises
    LayoutError, OSError.
    """
    try:
        aofs = list(_aofs(logs, folder, file))
    except ManifestError:
        return Newer.AOF  # loading it reports the error, and nothing is replaced until then
    if not aofs:
        return Newer.SNAPSHOT
    files = current_files(directory, name)
    if not files:
        return Newer.AOF
    if _is_outranked(logs, files):
        return Newer.AOF
    ends = _recorded_ends(files)
    if ends is not None and all(aof.key in ends for aof in aofs):
        has_grown = any(aof.has_commands_after(ends[aof.key]) for aof in aofs)
        return Newer.AOF if has_grown else Newer.SNAPSHOT
    saved = max(map(created, files))
    rewritten = max((created(aof.base) for aof in aofs if aof.base), default=0)
    if rewritten > saved or (ends is not None and rewritten in (0, saved)):
        return Newer.AOF
    return Newer.UNKNOWN


def is_outdated(logs: Path, folder: str, file: str, directory: Path, name: str) -> bool:
    """Whether the snapshot was taken after the AOF was turned off, and may have data that it lacks.

    The arguments and errors are those of `which_is_newer`.
    """
    stamps = filter(None, map(read_stamp, current_files(directory, name)))
    return (
        any(UNLOGGED in stamp.aof.split() for stamp in stamps)
        and which_is_newer(logs, folder, file, directory, name) is Newer.SNAPSHOT
    )


def is_never_rewritten(logs: Path, folder: str, file: str) -> bool:
    """Whether each shard's AOF has the base of a first start. Raises ManifestError, OSError."""
    return all(aof.is_original for aof in _aofs(logs, folder, file))


def outrank_snapshot(logs: Path, directory: Path, name: str) -> None:
    """Record that the AOF is newer than the present snapshot. Raises LayoutError, OSError."""
    replace_file(logs / ENDED, fingerprint(current_files(directory, name)[0]))


def record_end(logs: Path, folder: str, file: str, directory: Path, name: str) -> None:
    """Record that the AOF is newer than the snapshot, unless the files already tell.

    Call this when turning the AOF off. The arguments are those of `which_is_newer`, which reads the
    record. Errors are ignored.
    """
    with contextlib.suppress(LayoutError, OSError):  # the result then stays Newer.UNKNOWN
        if which_is_newer(logs, folder, file, directory, name) is Newer.UNKNOWN:
            outrank_snapshot(logs, directory, name)
