"""What shards that have died owe to transactions, in memory that outlives the worker: `Debts`.

A transaction over several shards may have been executed in some when another one dies with its part
unanswered. Its worker notes that here before it lets go of the others' keys. The shard's successor
asks for it before it serves (router/control/durability/recovery), and by then the worker may have
died as well.

    debts.owe(shard, number, time_ms, database, raw)    this part must have run
    debts.disown(shard, number)                         this one must not
    debts.doubt(shard, number)                          one may have run, and can't be run again
    debts.forget(shard)                                 it serves again, and has paid
    debts.read()                                        {shard: Owed}

One process writes, but for what the supervisor says (`note_paid`). It may die at any time: what
`read` finds then is what was noted as a whole.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

import msgpack

from actors.system.memory_file import memory_file

NAME: Final = "shardis-debts"
OWED, DISOWNED, DOUBTED, PAID = "owed", "disowned", "doubted", "paid"


class Debt(NamedTuple):
    """A subtransaction that a shard must redo unless its AOF has it."""

    shard: int
    number: int
    time_ms: int
    database: int
    commands: bytes


def release_command(debts: Iterable[Sequence[Any]]) -> list[bytes]:
    """A RELEASE that has a surviving participant log these debts before it unlocks its keys."""
    return [b"SHARDIS.RELEASE", *(msgpack.packb(list(debt)) for debt in debts)]


def debts_in(release: Sequence[bytes]) -> list[Debt]:
    """The inverse of `release_command`."""
    return [Debt(*msgpack.unpackb(argument)) for argument in release[1:]]


@dataclass(slots=True)
class Owed:
    """By one shard."""

    parts: list[list[Any]] = field(default_factory=list)
    """[number, time in ms, database, commands in RESP] of parts that must have run."""
    disowned: list[int] = field(default_factory=list)
    """Numbers of transactions that have not happened."""
    doubted: list[int] = field(default_factory=list)
    """Numbers of those of which only the logs of all shards can tell."""


class Debts:
    """Those that one worker knows of. A forked process shares them."""

    def __init__(self) -> None:
        self._file = memory_file(NAME)
        fcntl.fcntl(self._file, fcntl.F_SETFL, os.O_APPEND)
        self._has_new_doubt = False  # local to the writing process

    def __del__(self) -> None:
        os.close(self._file)

    def fileno(self) -> int:
        """The descriptor that a forked process must keep open."""
        return self._file

    def owe(self, shard: int, number: int, time_ms: int, database: int, raw: bytes) -> None:
        """A transaction has happened, and nobody knows whether this shard's part of it has."""
        try:
            self._note(shard, OWED, [number, time_ms, database, raw])
        except OSError:  # there is no room for it
            self.doubt(shard, number)

    def disown(self, shard: int, number: int) -> None:
        """A transaction has not happened, though this shard may have run its part."""
        self._note(shard, DISOWNED, number)

    def doubt(self, shard: int, number: int) -> None:
        """The same, but the part can't be run again. What the others have locked stays locked."""
        self._note(shard, DOUBTED, number)
        self._has_new_doubt = True

    def take_new_doubt(self) -> bool:
        """Whether this process has recorded a doubt since the last call, even a forgotten one."""
        found, self._has_new_doubt = self._has_new_doubt, False
        return found

    def forget(self, shard: int) -> None:
        """This shard serves again. O(bytes) if it had any."""
        if not os.fstat(self._file).st_size:
            return
        left = self.read()
        owed = left.pop(shard, None)
        if not left:
            self.clear()
        elif owed is not None:
            self._note(shard, PAID, None)

    def note_paid(self, shard: int) -> None:
        """The same, said by the supervisor, as the worker may hear of it much later. O(bytes)"""
        if shard in self.read():
            self._note(shard, PAID, None)

    def clear(self) -> None:
        """Forget all."""
        os.ftruncate(self._file, 0)

    def read(self) -> dict[int, Owed]:
        """What is noted and not forgotten, by shard. O(bytes)"""
        size = os.fstat(self._file).st_size
        if not size:
            return {}
        found: dict[int, Owed] = {}
        notes = msgpack.Unpacker(max_buffer_size=0)
        at = 0
        while piece := os.pread(self._file, size - at, at):
            notes.feed(piece)
            at += len(piece)
        for shard, kind, what in notes:  # ends before one that was cut off
            if kind == PAID:
                found.pop(shard, None)
            elif kind == OWED:
                found.setdefault(shard, Owed()).parts.append(what)
            elif kind == DISOWNED:
                found.setdefault(shard, Owed()).disowned.append(what)
            else:
                found.setdefault(shard, Owed()).doubted.append(what)
        return found

    def _note(self, shard: int, kind: str, what: Any) -> None:
        left = memoryview(msgpack.packb([shard, kind, what]))
        begin = os.fstat(self._file).st_size
        try:
            while left:
                left = left[os.write(self._file, left) :]
        except OSError:
            os.ftruncate(self._file, begin)
            raise


def add(to: dict[int, Owed], more: Mapping[int, Owed]) -> None:
    """Add what is owed according to another worker."""
    for shard, owed in more.items():
        known = to.setdefault(shard, Owed())
        known.parts += owed.parts
        known.disowned += owed.disowned
        known.doubted += owed.doubted
