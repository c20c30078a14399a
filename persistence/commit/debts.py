"""Records in shared memory how a dead shard must resolve its unfinished cross-shard transactions.

A shard can die before answering its part of a transaction, after other shards have executed theirs.
The worker (the I/O process that coordinates the transaction) records the outcome here before it
releases the other shards' locks. The shard's replacement fetches the records before it serves
clients (router/control/durability/aof/recovery). The memory outlives the worker, which may have
died too by then. The code calls these pending outcomes "debts".

    debts.owe(shard, number, time_ms, database, raw)    redo: this part must be applied
    debts.disown(shard, number)                         abort: this part must be discarded
    debts.doubt(shard, number)                          in doubt: may have run, cannot be redone
    debts.forget(shard)                                 the shard has applied its outcomes
    debts.read()                                        {shard: Owed}

Only the worker writes, except for the supervisor's `mark_redone`. The writer may die at any time;
`read` returns only complete records.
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
    """One shard's part of a committed transaction, which it must redo unless its AOF has it."""

    shard: int
    number: int
    time_ms: int
    database: int
    commands: bytes


def release_command(debts: Iterable[Sequence[Any]]) -> list[bytes]:
    """Build a SHARDIS.RELEASE command that carries a dead shard's unfinished transaction parts.

    The surviving shard that receives the command writes those parts (`debts`) to its AOF before it
    unlocks its keys.
    """
    return [b"SHARDIS.RELEASE", *(msgpack.packb(list(debt)) for debt in debts)]


def debts_in(release: Sequence[bytes]) -> list[Debt]:
    """Decode from a SHARDIS.RELEASE command the committed writes that dead shards must redo."""
    return [Debt(*msgpack.unpackb(argument)) for argument in release[1:]]


@dataclass(slots=True)
class Owed:
    """The transactions that a dead shard's replacement must redo, discard or resolve."""

    parts: list[list[Any]] = field(default_factory=list)
    """The parts to redo, each as [number, time in ms, database, commands in RESP]."""
    disowned: list[int] = field(default_factory=list)
    """The numbers of aborted transactions."""
    doubted: list[int] = field(default_factory=list)
    """The numbers of in-doubt transactions, which only all shards' AOFs together can resolve."""


class Debts:
    """One worker's records of the transactions that dead shards left unfinished.

    The records are in a memory file, which is shared across a fork.
    """

    def __init__(self) -> None:
        self._file = memory_file(NAME)
        fcntl.fcntl(self._file, fcntl.F_SETFL, os.O_APPEND)
        self._has_new_doubt = False  # local to the writing process

    def __del__(self) -> None:
        os.close(self._file)

    def fileno(self) -> int:
        """Return the descriptor of the in-memory file that holds the records.

        A forked process must keep it open.
        """
        return self._file

    def owe(self, shard: int, number: int, time_ms: int, database: int, raw: bytes) -> None:
        """Record that `shard` may have missed its writes in the committed transaction `number`.

        `raw` has the commands to redo, in RESP, and `time_ms` is the transaction's timestamp. If
        the commands cannot be stored, record the transaction as in doubt instead.
        """
        try:
            self._note(shard, OWED, [number, time_ms, database, raw])
        except OSError:  # out of space
            self.doubt(shard, number)

    def disown(self, shard: int, number: int) -> None:
        """Record that transaction `number` aborted, so `shard` must discard its writes for it."""
        self._note(shard, DISOWNED, number)

    def doubt(self, shard: int, number: int) -> None:
        """Record that `shard` may or may not have run its commands of transaction `number`.

        They cannot be redone, so the other shards keep the transaction's keys locked.
        """
        self._note(shard, DOUBTED, number)
        self._has_new_doubt = True

    def take_new_doubt(self) -> bool:
        """Return whether this process has recorded an in-doubt transaction since the last call.

        The result is True even if that record has been dropped since.
        """
        found, self._has_new_doubt = self._has_new_doubt, False
        return found

    def forget(self, shard: int) -> None:
        """Drop a shard's unfinished transactions, once it has resolved them and is serving again.

        O(bytes) if it had any.
        """
        if not os.fstat(self._file).st_size:
            return
        left = self.read()
        owed = left.pop(shard, None)
        if not left:
            self.clear()
        elif owed is not None:
            self._note(shard, PAID, None)

    def mark_redone(self, shard: int) -> None:
        """Mark a shard's unfinished transactions as resolved, so that `read` omits them. O(bytes)

        The supervisor calls this when the shard has restarted, because the worker may not get to
        call `forget` until much later.
        """
        if shard in self.read():
            self._note(shard, PAID, None)

    def clear(self) -> None:
        """Drop all records."""
        os.ftruncate(self._file, 0)

    def read(self) -> dict[int, Owed]:
        """Return {shard: its unfinished transactions}. O(bytes)"""
        size = os.fstat(self._file).st_size
        if not size:
            return {}
        found: dict[int, Owed] = {}
        notes = msgpack.Unpacker(max_buffer_size=0)
        at = 0
        while piece := os.pread(self._file, size - at, at):
            notes.feed(piece)
            at += len(piece)
        for shard, kind, what in notes:  # stops before a truncated record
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
    """Merge `more` into `to`. Both map each shard to its unfinished transactions."""
    for shard, owed in more.items():
        known = to.setdefault(shard, Owed())
        known.parts += owed.parts
        known.disowned += owed.disowned
        known.doubted += owed.doubted
