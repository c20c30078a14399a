"""Records how large each shard's AOF should be, so that lost writes can be detected.

A shard updates its record before it acknowledges a write. The record is in shared memory, so it
survives if the shard crashes. Before the restarted shard serves clients, the router checks the AOF
against the record (router/control/durability/aof/audit.py).
"""

from __future__ import annotations

from typing import Final

from actors.ipc.page import ROOM_FOR_SHARDS
from actors.ipc.vitals import shared_words

LOG_LOST: Final = "log-lost"
"""The status note (actors/ipc/notes.py) of a shard whose AOF may be missing writes.

The shard clears it once the router has replied to its report of the loss.
"""

_SEQUENCE, _SIZE, _OPENED_SIZE, _HAS_GAP, _FIELDS = range(5)
_RECORD_WORDS: Final = 8  # a cache line


class AofRecord:
    """Which incremental AOF file a shard is writing, and how large that file should be."""

    def __init__(self, words: memoryview | None = None) -> None:
        self._words = shared_words(_FIELDS) if words is None else words
        # The incr file's size, updated by the AOF writer.
        self.size = self._words[_SIZE : _SIZE + 1]

    @property
    def sequence(self) -> int:
        """The sequence number of the incremental AOF file being written, or 0 if there is none."""
        return self._words[_SEQUENCE]

    @property
    def opened_size(self) -> int:
        """The size of the incr file when the shard opened it for appending."""
        return self._words[_OPENED_SIZE]

    @property
    def has_gap(self) -> bool:
        """Whether any acknowledged writes are missing from the incr file."""
        return bool(self._words[_HAS_GAP])

    @has_gap.setter
    def has_gap(self, has_gap: bool) -> None:
        self._words[_HAS_GAP] = has_gap

    def begin_file(self, sequence: int, size: int = 0) -> None:
        self.size[0] = self._words[_OPENED_SIZE] = size
        self._words[_SEQUENCE] = sequence


class AofRecords:
    """The expected state of each shard's AOF, in shared memory and indexed by shard number.

    Create it before the first fork.
    """

    def __init__(self) -> None:
        self._words = shared_words(ROOM_FOR_SHARDS * _RECORD_WORDS)

    def __getitem__(self, shard: int) -> AofRecord:
        return AofRecord(self._words[shard * _RECORD_WORDS : (shard + 1) * _RECORD_WORDS])
