"""Migrate slots between two in-process shards. The test acts as the router."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any

from actors.ipc.passage import Passage
from protocol.slots import SLOTS
from shards.migration.moving import Moving
from tests.support.envelopes import RUN_MULTI
from tests.support.shard import Shard, run

ALL = list(range(SLOTS))


class Side:
    """The source or target shard of a slot migration.

    `owned` has one byte per slot, which is nonzero if this shard owns the slot. `passage` is the
    shared buffer through which the keys are transferred.
    """

    def __init__(self, owned: bytes, passage: Passage, number: int = 0) -> None:
        self.shard = Shard()
        self.passage = passage
        self.call = self.shard.call
        self.soon: list[Callable[[], None]] = []
        executor = self.shard.executor
        executor.runner.set_slots(owned)
        self.moving = Moving(
            executor.runner,
            executor,
            owned,
            moved=lambda slot, session: b"MOVED",
            call_later=lambda _, call: self.soon.append(call),
            on_released=lambda: None,
            passage=passage,
            shard=number,
        )

    def ask(self, op: str, **message: Any) -> Any:
        return self.moving.answer({"op": op, **message})

    def read(self, *, seals: bool = False) -> dict[str, Any]:
        found: dict[str, Any] = self.ask("slots-read", place=0, seals=seals)
        return found

    def rest(self) -> None:
        """Run all callbacks that the shard has scheduled, such as background deletions."""
        while self.soon:
            self.soon.pop(0)()


class Pair:
    """The two shards of a slot migration. At first, `source` owns all slots."""

    def __init__(self) -> None:
        self.passage = Passage()
        self.source = Side(b"\1" * SLOTS, self.passage)
        self.target = Side(bytes(SLOTS), self.passage, 1)

    def begin(self) -> None:
        assert asyncio.run(self.target.ask("slots-await", slots=ALL)) == 0
        self.source.ask("slots-leave", slots=ALL, keys=0)

    def copy(self, between: Callable[[], object] = lambda: None) -> None:
        """Copy all remaining keys to the target shard, in chunks. Call `between` between chunks."""
        while True:
            found = self.source.read()
            assert not found["void"]
            assert self.target.ask("slots-put", **found)
            if found["done"]:
                return
            between()

    def seal(self) -> None:
        found = self.source.read(seals=True)
        assert found["sealed"]
        assert self.target.ask("slots-put", **found)

    def flip(self) -> None:
        self.seal()
        self.target.moving.own(b"\1" * SLOTS)
        self.source.moving.own(bytes(SLOTS))

    # Interleaving a migration with one client's commands

    database = 0

    def run_some(self, given: Iterator[Sequence[bytes]], count: int) -> bool:
        """Run the next `count` commands of `given` on the source shard.

        Return False if `given` had fewer than `count` left.
        """
        some = list(islice(given, count))
        for args in some:
            if args[0].upper() == b"SELECT":
                self.database = int(args[1])
                continue
            shard = self.source.shard
            shard.send(run([args], flags=RUN_MULTI, database=self.database))
            shard.parts()
            while shard.bulk[0].fetch() is not None:
                pass
        return len(some) == count

    def copy_some(self, messages: int) -> bool:
        """Copy the next `messages` batches of keys from the source shard to the target shard.

        Return True on success, or False if the migration must start over, for example after a flush
        or SWAPDB.
        """
        for _ in range(messages):
            found = self.source.read()
            if found["void"] or not self.target.ask("slots-put", **found):
                return False
        return True

    def give_up(self) -> None:
        self.source.ask("slots-stay")
        self.target.ask("slots-drop", slots=ALL)
        self.target.rest()

    def turn(self) -> None:
        """Swap the source and target after a cutover, so that the slots can migrate back."""
        self.source.rest()
        self.source, self.target = self.target, self.source
