"""Notes about an index's build, for the AOF, snapshots and the replication stream.

A note is one word, `\\0shardis KIND A B NAME`. It travels in commands that do nothing in Redis and
in earlier releases:

    FT._ALIASDELIFX note                   in the AOF and the stream: no such alias exists
    FT._RESTOREIFNX PENDING name note      in a snapshot: no such field exists

| KIND    | A, B                                     | Written to                           |
| verdict | those of `Verdict`, with -1 for None     | every shard's files, and the stream  |
| size    | bytes, and the slots that the shard had  | every shard's files                  |
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from persistence.rdb.definitions import RESTORE
from protocol.modules import PENDING

VERDICT: Final = b"verdict"
SIZE: Final = b"size"
FORMAT: Final = re.compile(rb"\0shardis ([a-z]+) (-1|\d{1,18}) (-1|\d{1,18}) (.*)", re.DOTALL)


class Note(NamedTuple):
    kind: bytes
    first: int
    second: int
    name: bytes

    @classmethod
    def parse(cls, word: bytes) -> Note | None:
        match = FORMAT.fullmatch(word)
        return cls(match[1], int(match[2]), int(match[3]), match[4]) if match else None

    def as_command(self) -> list[bytes]:
        return [b"FT._ALIASDELIFX", b"\0shardis %b %d %d %b" % self]

    def as_hint(self) -> list[bytes]:
        return [RESTORE, PENDING, self.name, self.as_command()[1]]


class Verdict(NamedTuple):
    """What a primary says of an index that is not known to fit. Fields count from the first."""

    built_fields: int | None = None  # how many have been complete; None means all
    kept_fields: int | None = None  # how many remain after a stop; None if nothing is stopped

    @classmethod
    def in_note(cls, note: Note) -> Verdict:
        return cls(*(None if count < 0 else count for count in (note.first, note.second)))

    def as_note(self, name: bytes) -> Note:
        first, second = (-1 if count is None else count for count in self)
        return Note(VERDICT, first, second, name)


FITS: Final = Verdict()
