"""Records what a crashed shard must do about its unfinished cross-shard transactions.

A shard can die during a transaction, after the other shards have already run their commands. To
keep the transaction atomic:

1. The worker (the process that coordinates the transaction) records the outcome here: redo the
   shard's commands, discard them, or not yet known. Such a record is called a "debt".
2. Once the outcome is known and recorded, the worker releases the locks on the other shards.
3. The restarted shard resolves its debts before it serves clients
   (router/control/durability/aof/recovery).

The records are in shared memory, so they survive even if the worker dies too.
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
WAITING: Final = -1
"""In place of a commit number: the shard will execute this bundle as soon as its keys are free."""
POSITION_TAG: Final = b"#AT "


class Debt(NamedTuple):
    """A redo record: one shard's commands from a committed cross-shard transaction.

    After a crash, the shard must run these commands unless they are already in its AOF.
    """

    shard: int
    number: int
    time_ms: int
    database: int
    commands: bytes

    @property
    def position(self) -> int:
        """The order in which a shard must redo its debts.

        Bundles commit without waiting for locks, so several can owe writes to one key. They are
        ordered by their position. Any other transaction held its locks, and so comes first, with 0.
        """
        if not self.commands.startswith(POSITION_TAG):
            return 0
        return int(self.commands[len(POSITION_TAG) : self.commands.index(b"\r\n")])


def position_line(position: int) -> bytes:
    """Return the AOF comment with which the commands of a bundle's debt begin."""
    return b"%b%d\r\n" % (POSITION_TAG, position)


def in_redo_order(debts: Iterable[Debt]) -> list[Debt]:
    return sorted(debts, key=lambda debt: debt.position)


def release_command(debts: Iterable[Sequence[Any]]) -> list[bytes]:
    """Build the SHARDIS.RELEASE command, which makes a shard unlock a transaction's keys.

    `debts` holds the transaction's writes that crashed shards may have missed, as `Debt` tuples.
    The receiving shard logs them to its own AOF before it unlocks the keys.
    """
    return [b"SHARDIS.RELEASE", *(msgpack.packb(list(debt)) for debt in debts)]


def debts_in(release: Sequence[bytes]) -> list[Debt]:
    """Decode the redo records that a SHARDIS.RELEASE command carries for dead shards."""
    return [Debt(*msgpack.unpackb(argument)) for argument in release[1:]]


@dataclass(slots=True)
class Owed:
    """The unfinished transactions of a dead shard, which its replacement process must resolve.

    They are grouped by outcome: those to redo, those to discard, and those still in doubt.
    """

    parts: list[list[Any]] = field(default_factory=list)
    """The parts to redo, each as [number, time in ms, database, commands in RESP]."""
    disowned: list[int] = field(default_factory=list)
    """The numbers of aborted transactions."""
    doubted: list[int] = field(default_factory=list)
    """The numbers of in-doubt transactions, which only all shards' AOFs together can resolve."""


class Debts:
    """One worker's record of the transactions that crashed shards must redo or discard.

    It is kept in an in-memory file that is shared across a fork. Only that worker writes to it,
    except that the router process calls `mark_redone` and `clear`.
    """

    def __init__(self) -> None:
        self._file = memory_file(NAME)
        fcntl.fcntl(self._file, fcntl.F_SETFL, os.O_APPEND)
        self._has_new_doubt = False  # local to the writing process

    def __del__(self) -> None:
        os.close(self._file)

    def fileno(self) -> int:
        """Return the descriptor of the in-memory file that stores the unfinished transactions.

        A forked process must keep it open.
        """
        return self._file

    def owe(self, shard: int, number: int, time_ms: int, database: int, raw: bytes) -> None:
        """Record that the crashed `shard` must redo its commands of transaction `number`.

        `raw` has those commands in RESP, and `time_ms` is the transaction's timestamp. If there is
        no space for them, record the outcome as unknown instead.
        """
        try:
            self._note(shard, OWED, [number, time_ms, database, raw])
        except OSError:  # out of space
            self.doubt(shard, number)

    def disown(self, shard: int, number: int) -> None:
        """Record that transaction `number` aborted, so `shard` must discard its writes for it."""
        self._note(shard, DISOWNED, number)

    def doubt(self, shard: int, number: int) -> None:
        """Record that it is unknown whether the crashed `shard` ran transaction `number`.

        Use this when there is no copy of the shard's commands to redo. The other shards keep the
        transaction's keys locked until the outcome is known.
        """
        self._note(shard, DOUBTED, number)
        self._has_new_doubt = True

    def take_new_doubt(self) -> bool:
        """Return whether this process has marked any transaction as in doubt since the last call.

        The result is True even if that transaction has been resolved in the meantime.
        """
        found, self._has_new_doubt = self._has_new_doubt, False
        return found

    def forget(self, shard: int) -> None:
        """Delete the records of the transactions that `shard` left unfinished when it died.

        Call this once the restarted shard has redone or discarded them, and is serving again.
        O(total size of all shards' records)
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
        """Mark all of `shard`'s unfinished transactions as resolved. O(size of all records)

        The router calls this as soon as the shard has restarted, because the worker may not call
        `forget` until much later.
        """
        if shard in self.read():
            self._note(shard, PAID, None)

    def clear(self) -> None:
        """Drop all recorded transaction outcomes, for every shard."""
        os.ftruncate(self._file, 0)

    def read(self) -> dict[int, Owed]:
        """Return {shard: the transactions that it must redo, discard or resolve}. O(bytes)

        These are the cross-shard transactions that were in flight when the shard died.
        """
        size = os.fstat(self._file).st_size
        if not size:
            return {}
        found: dict[int, Owed] = {}
        notes = msgpack.Unpacker(max_buffer_size=0)
        at = 0
        while piece := os.pread(self._file, size - at, at):
            notes.feed(piece)
            at += len(piece)
        for shard, kind, what in notes:  # skips a last record that its writer did not finish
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
