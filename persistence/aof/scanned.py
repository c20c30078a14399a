"""Scans one shard's incremental AOF files once, for the metadata that recovery needs.

It finds the length of the valid data, and the comment lines described in
persistence/aof/annotations: generation headers, and redo records of cross-shard transactions.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from persistence.aof import scanner
from persistence.aof.annotations import Generation, Position, boot_id, decode_data
from persistence.aof.manifest import Manifest
from persistence.aof.parts import LogError
from persistence.aof.scanner import Scanner
from persistence.commit.debts import Debt

LINE_BYTES_SHOWN: Final = 100
BAD_FORMAT: Final = (
    "Bad file format reading the append only file {}: make a backup of your AOF file, then use "
    "./redis-check-aof --fix <filename.manifest>"
)
NOT_LAST: Final = (
    "Fatal error: the truncated file is not the last file. Later files depend on the missing "
    "data. Replace {} with an intact copy, or restore a backup"
)
UNEXPECTED_END: Final = (
    "Unexpected end of file reading the append only file {}. Back up the data directory, then "
    "start once with 'aof-load-truncated yes'. That drops the incomplete write, and any later "
    "writes of other shards."
)


class Header(NamedTuple):
    """A header found in one shard's AOF: the comment lines that start a generation.

    A generation is a period of writes that all shards begin together. A shard that restarts repeats
    the current header, so one generation can have several.
    """

    generation: Generation
    offset: int  # the offset of its last line
    start: int  # the offset of its first line
    sequence: int
    before: Position  # the AOF's position just before this header

    @property
    def position(self) -> Position:
        return Position(self.generation.id, self.sequence)


class MapAnnotation(NamedTuple):
    start: int  # the offset of the write or header that contains the #MAP line
    in_force: int
    proposed: int


class DebtAnnotation(NamedTuple):
    offset: int
    shard: int
    number: int
    time_ms: int
    database: int
    assigned: int  # the last sequence number of `shard` when this line was logged
    size: int  # the size of the #DATA lines before `offset`


class ScannedLog:
    """Scans the incr files of one shard's AOF, and holds what crash recovery needs from them.

    All offsets treat the files as one concatenated file. The constructor does the scan, in
    O(commands), and raises LogError or OSError.
    """

    def __init__(
        self,
        directory: Path,
        manifest: Manifest,
        shards: int,  # the shard count
        *,
        limit: int | None = None,  # ignore the data from this offset on
        wanted: Collection[int] = (),  # the numbers of cross-shard transactions to locate
    ) -> None:
        self.directory, self.manifest, self._shards = directory, manifest, shards
        self.paths = [directory / part.name for part in manifest.increments]
        self.sizes = [path.stat().st_size for path in self.paths]
        self.size = sum(self.sizes)
        self.headers: list[Header] = []
        self.maps: list[MapAnnotation] = []
        self.debts: list[DebtAnnotation] = []  # transaction parts that other shards may have missed
        self.is_intact = True  # formats before 4: False if a reboot may have lost writes
        self._redo: list[DebtAnnotation] = []
        self._paid: dict[int, int] = {}  # {transaction number: offset of its #PAID line}
        self._checkpoint: list[Position] = []  # from the header being read
        reader = self.scanner(0, limit)
        # `parts` maps each wanted transaction that is in this AOF to its (start, end) offsets.
        notes, self.parts = reader.read_all(wanted)
        self._require_undamaged(reader)
        # Each comment line is at `offset`, inside a write or header that begins at `start`.
        # `sequence` is the number of the last write before that.
        for offset, start, sequence, line in notes:
            try:
                self._record_annotation(offset, start, sequence, line.split())
            except ValueError, TypeError:
                raise self._invalid_annotation(offset) from None
        self.position = Position(self.generation.id, reader.sequence)
        self.fsynced, self.last_number = reader.fsynced, reader.last_number
        self.end = reader.end
        self.is_torn = limit is None and self.end < self.size

    @property
    def generation(self) -> Generation:
        """The generation that this AOF's last header began, or generation 0 if it has no header.

        A generation is a numbered period of writes. Every shard marks its start with the same
        header in its own AOF.
        """
        return self.headers[-1].generation if self.headers else Generation(0, 0, False, ())

    @property
    def first_header(self) -> Header:
        """The first copy of this AOF's newest header, which a shard repeats when it restarts."""
        entered = (
            one for one in reversed(self.headers) if one.before.generation != self.generation.id
        )
        return next(entered, self.headers[0])

    @property
    def name(self) -> Path:
        """The path of the incr file in which this AOF ends, to identify the AOF in messages."""
        return self.locate(self.size - 1)[0]

    def scanner(self, start: int, limit: int | None) -> Scanner:
        return Scanner(self.paths, self._shards, start, limit)

    def until(self, limit: int) -> ScannedLog:
        return ScannedLog(self.directory, self.manifest, self._shards, limit=limit)

    def spans(self, start: int, end: int) -> Iterator[tuple[Path, int, int]]:
        """Map a byte range of this AOF to its files: yield (file, offset in file, length).

        `start` and `end` (exclusive) are offsets into the incremental files, taken end to end.
        """
        for path, size in zip(self.paths, self.sizes, strict=True):
            if max(start, 0) < min(end, size):
                yield path, max(start, 0), min(end, size) - max(start, 0)
            start, end = start - size, end - size

    def locate(self, offset: int) -> tuple[Path, int]:
        """Convert an offset in the concatenated incr files to (file, offset in that file)."""
        for path, at, _ in self.spans(offset, offset + 1):
            return path, at
        return self.paths[-1] if self.paths else self.directory, 0

    def unpaid(self, end: int) -> list[DebtAnnotation]:
        """Return the #REDO records in the AOF's first `end` bytes that still need replaying.

        A #REDO record holds writes that this shard missed. A later #PAID line marks it as replayed.
        """
        pending = (note for note in self._redo if note.offset < end)
        return [note for note in pending if not note.offset < self._paid.get(note.number, 0) < end]

    def read_debt(self, note: DebtAnnotation) -> Debt:
        with contextlib.suppress(ValueError):
            commands = decode_data(self._read(note.offset - note.size, note.offset))
            return Debt(note.shard, note.number, note.time_ms, note.database, commands)
        raise self._invalid_annotation(note.offset)

    def _read(self, start: int, end: int) -> bytes:
        pieces = []
        for path, offset, length in self.spans(start, end):
            with path.open("rb") as file:
                file.seek(offset)
                pieces.append(file.read(length))
        return b"".join(pieces)

    def _record_annotation(
        self, offset: int, start: int, sequence: int, words: list[bytes]
    ) -> None:
        """Parse and record an AOF comment line such as "#LOG ...", given as `words`.

        Raises ValueError or TypeError if the line is malformed.
        """
        before = Position(self.generation.id, sequence)
        if words[0] == b"#ERA":
            _, era, boot, policy = words
            generation = Generation(_number(era), _number(era), False, ())
            self.headers.append(Header(generation, offset, offset, 0, before))
            self.is_intact = boot == boot_id() or policy == b"always"
            return
        numbers = [_number(word) for word in words[1:]]
        match words[0]:
            case b"#CHECKPOINT":
                shard, *position = numbers
                self._checkpoint[shard:] = [Position(*position)]
            case b"#LOG":
                _, number, id, first, is_start = numbers
                generation = Generation(number, id, bool(is_start), tuple(self._checkpoint))
                self.headers.append(Header(generation, offset, start, first, before))
                self._checkpoint = []
            case b"#MAP":
                self.maps.append(MapAnnotation(start, *numbers))
            case b"#OWE":
                self.debts.append(DebtAnnotation(offset, *numbers))
            case b"#REDO":
                self._redo.append(DebtAnnotation(offset, *numbers))
            case b"#PAID":
                (number,) = numbers
                self._paid[number] = offset

    def _require_undamaged(self, reader: Scanner) -> None:
        path, offset = self.locate(reader.stopped_at)
        if reader.damage == scanner.BAD_ANNOTATION:
            raise self._invalid_annotation(reader.stopped_at)
        if reader.damage == scanner.BAD_FORMAT:
            raise LogError(f"{path} is corrupt at offset {offset}. {BAD_FORMAT.format(path.name)}")
        if reader.damage == scanner.INNER_FILE_TRUNCATED:
            raise LogError(f"{path} is truncated. {NOT_LAST.format(path.name)}")

    def _invalid_annotation(self, offset: int) -> LogError:
        line = self._read(offset, offset + LINE_BYTES_SHOWN).splitlines()[0]
        path, at = self.locate(offset)
        return LogError(f"{path} has an invalid annotation at offset {at}: {line!r}")


def _number(word: bytes) -> int:
    if not word.isdigit() or int(word) >> 64:
        raise ValueError(word)
    return int(word)
