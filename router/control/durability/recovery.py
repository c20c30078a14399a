"""The shards' logs agree before any shard serves: persistence/aof/recovery.

    {"op": "parts", "parts"}            what its log has, as many times as it takes
    {"op": "recover", "era", "intact"}  -> {"era", "drop", "cut", "owed"}, once all have asked
    {"op": "together", "step"}          -> when all have done this step; "recovered": what they were
                                        told. The others: shards/durability/resharding

A shard that starts again alone has no one to agree with: the others have gone on. The workers have
noted what it owes to transactions that were under way when it died (persistence/commit/debts):
parts that must have run (`owed`), which it runs before it serves if its log lacks them, and others
that must not.
"""

from __future__ import annotations

import asyncio
from typing import Any, Final

from persistence.aof.recovery import PARTICIPANTS_MASK, Report, verdicts
from persistence.commit.debts import Owed
from router.control.supervisor.child import Child
from router.control.supervisor.settlement import Settlement

OPERATIONS: Final = frozenset({"parts", "recover", "together"})


class Recovery:
    """The agreement of one start of the server, or of all its shards."""

    settlement: Settlement | None = None  # None: nobody has died before

    def __init__(self, shards: int) -> None:
        self.shards = shards  # how many there are
        self._parts: dict[int, tuple[int, list[tuple[int, int]]]] = {}  # by shard, with its epoch
        self.begin_anew()
        self.era = 0  # the number of the present one

    def begin_anew(self) -> None:
        """All shards start, and have to agree. None may live that has served."""
        self._reports: dict[int, Report] = {}
        self._dropped: dict[int, set[int]] = {}  # by shard, numbers of transactions
        self._cut: dict[int, int] = {}  # by shard, the first one that does not count
        # Numbers of those whose other parts are before the era that begins with this agreement.
        self._earlier: set[int] = set()
        self._undoubted: set[int] = set()  # numbers of which this agreement has decided
        self._agreed = asyncio.Event()
        self._steps: dict[str, Step] = {}
        self._serving = False

    def begin_serving(self) -> None:
        """All are there, with logs or without: who starts from now on does so alone."""
        self._serving = True
        self._agreed.set()

    def shard_ready(self, index: int) -> None:
        """It has followed its verdict.

        The next workers give the same numbers again, and what has them then must not go when this
        shard starts alone.
        """
        self._dropped.pop(index, None)
        self._cut.pop(index, None)

    def answer(self, shard: Child, message: dict[str, Any]) -> Any:
        """The answer to a shard, or what yields it."""
        match message["op"]:
            case "parts":
                epoch, parts = self._parts.get(shard.index, (0, []))
                if epoch != shard.epoch:
                    parts = []
                    self._parts[shard.index] = shard.epoch, parts
                parts += [(number, count) for number, count in message["parts"]]
                return None
            case "recover":
                return self._report(shard, message)
            case _:
                if self._serving:
                    return None
                step = self._steps.setdefault(message["step"], Step(self.shards))
                return step.done(shard.index)

    async def _report(self, shard: Child, message: dict[str, Any]) -> dict[str, Any] | None:
        """What this shard is to do with its log; None if it has died meanwhile."""
        index, own_epoch = shard.index, shard.epoch
        epoch, parts = self._parts.pop(index, (0, []))
        if epoch != own_epoch:
            parts = []
        if self.settlement is not None:
            await self.settlement.over()
            doubted = {*self._owed(index).doubted} - self._undoubted
            if shard.epoch == own_epoch and self._agreed.is_set() and doubted:
                await self.settlement.ask_logs(index)
            if shard.epoch != own_epoch:
                return None
        if not self._agreed.is_set():
            # Should it die from here on, this is still what its successor will find.
            self._reports[index] = Report(message["era"], message["intact"], parts)
            if len(self._reports) == self.shards:
                self._agree()
            await self._agreed.wait()
        return self._verdict(index, parts)

    def _verdict(self, index: int, parts: list[tuple[int, int]]) -> dict[str, Any]:
        """By numbers, as a shard that died while it followed this has mended some of its log."""
        owed = self._owed(index)
        dropped = {*owed.disowned, *self._dropped.get(index, ())}
        numbers = [number for number, _ in parts]
        cut = self._cut.get(index)
        has = set(numbers)
        missing = [part for part in owed.parts if part[0] not in dropped and part[0] not in has]
        return {
            "era": self.era,
            "drop": [at for at, number in enumerate(numbers) if number in dropped],
            "cut": numbers.index(cut) if cut in has else None,
            "owed": [
                [alone(number) if number in self._earlier else number, *rest]
                for number, *rest in missing
                if alone(number) not in has
            ],
        }

    def _owed(self, index: int) -> Owed:
        return Owed() if self.settlement is None else self.settlement.owed_by(index)

    def _agree(self) -> None:
        indexes = sorted(self._reports)
        reports = [self._reports[index] for index in indexes]
        self.era = 1 + max(report.era for report in reports)
        for index, report in zip(indexes, reports, strict=True):
            owed = self._owed(index)
            self._undoubted.update(owed.doubted)
            # What it will have run counts as what it has.
            has = {number for number, _ in report.parts}
            missing = [number for number, *_ in owed.parts if number not in has]
            report.parts = report.parts + [(one, one & PARTICIPANTS_MASK) for one in missing]
            self._earlier.update(missing)
        for index, report, verdict in zip(indexes, reports, verdicts(reports), strict=True):
            self._dropped[index] = {report.parts[at][0] for at in verdict.drop}
            if verdict.cut is not None:
                self._cut[index] = report.parts[verdict.cut][0]
        self._reports.clear()
        self._agreed.set()


def alone(number: int) -> int:
    """The number of a transaction's part that counts by itself: the others are settled."""
    return number & ~PARTICIPANTS_MASK | 1


class Step:
    """Something that all shards do before any of them goes on."""

    def __init__(self, shards: int) -> None:
        self._missing = set(range(shards))
        self._all = asyncio.Event()

    async def done(self, index: int) -> None:
        """Return when all have done it; at once for one that starts again."""
        self._missing.discard(index)
        if not self._missing:
            self._all.set()
        await self._all.wait()
