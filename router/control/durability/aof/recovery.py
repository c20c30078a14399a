"""Tells each starting shard how to load its AOF, so that the shards end up consistent.

After a crash, the shards' AOFs may end at different points. So when all shards start together,
shard 0 first repairs all the AOFs. This is called a joint recovery:

1. Each shard sends "recover" to the router, and waits for the reply.
2. Once all have asked, the router tells shard 0 to repair the AOFs.
3. Shard 0 does so, and sends "recovered".
4. The router replies to all shards, and each loads its own AOF.

A shard that restarts on its own is told the outcome of each transaction that was in flight when it
died. It redoes the committed writes that its AOF lacks, and discards the aborted ones.

The shards' side is in shards/durability/log_recovery.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from actors.ipc.aof_board import AofBoard
from actors.ipc.messages import Recovering, RecoveryResult
from persistence.aof.annotations import Generation
from persistence.commit.debts import Owed
from router.control.supervisor.child import Child
from router.control.supervisor.in_doubt import InDoubtResolver

LEADER: Final = 0


@dataclass(eq=False, repr=False)
class Recovery:
    """Coordinates the shards' AOF recovery, at startup or after all shards have restarted."""

    shards: int  # the shard count
    settlement: InDoubtResolver | None = None  # None if no process can have died
    board: AofBoard = field(default_factory=AofBoard)
    skip_serials: Callable[[int], object] = lambda used: None  # SharedPage.skip_serials

    def __post_init__(self) -> None:
        self.generation: Generation | None = None  # None: one shard, or no AOF yet
        self._last_number = 0  # the highest AOF generation number
        self.begin_anew()

    def begin_anew(self) -> None:
        """Reset the state, so that all shards' AOFs are recovered together, as at server startup.

        Call this before restarting all shards, once every shard process that has served clients has
        exited.
        """
        # The workers' pending transactions whose outcome the joint recovery decides.
        self._resolved: set[int] = set()
        self._repaired: set[int] = set()  # shards that can replay their AOF as it is
        self._is_released = False  # the AOFs were in an earlier format
        self._recovered = asyncio.Event()
        self._steps: dict[str, Step] = {}
        self._serving = False

    def begin_serving(self) -> None:
        """Record that the shards have finished recovering their AOFs together, as at startup.

        A shard that restarts after this recovers on its own.
        """
        self._serving = True
        self._recovered.set()

    def next_generation(self, positions: Iterable[Sequence[int] | None]) -> Generation | None:
        """Begin and return a new generation: a section that starts at the same point in all AOFs.

        All shards must be paused. `positions` says how far each shard's AOF is fsynced, with None
        for a new AOF. Return None if there is only one shard.
        """
        generation = Generation.after(self._last_number, positions, is_start=False)
        self._last_number = generation.number
        self.generation = generation if len(generation.checkpoint) > 1 else None
        return self.generation

    def answer(self, shard: Child, message: Recovering) -> Any:
        """Handle a shard's request during AOF recovery. Return the reply, or an awaitable of it."""
        match message["op"]:
            case "recover":
                return self._recover(shard)
            case "recovered":  # shard 0 has repaired all AOFs
                self._adopt(message)
                return self._outcome(shard.index)
            case _:  # "together": wait until all shards have finished the same startup step
                return None if self._serving else self._step(message["step"]).done(shard.index)

    def _step(self, name: str) -> Step:
        return self._steps.setdefault(name, Step(self.shards))

    async def _recover(self, shard: Child) -> dict[str, Any] | None:
        """Wait until a starting shard may load its AOF, and return instructions for doing so.

        If all shards are starting, shard 0 is instead told to repair all AOFs while the others
        wait. Return None if the shard dies meanwhile.
        """
        index, epoch = shard.index, shard.epoch
        if self.settlement is not None:
            await self.settlement.over()
            in_doubt = {*self._owed(index).doubted} - self._resolved
            if shard.epoch == epoch and self._recovered.is_set() and in_doubt:
                await self.settlement.ask_logs(index)
        if shard.epoch == epoch and not self._recovered.is_set():
            await self._step("recover").done(index)
            if index == LEADER and shard.epoch == epoch:
                return self._order()
            await self._recovered.wait()
        return self._outcome(index) if shard.epoch == epoch else None

    def _order(self) -> dict[str, Any]:
        debts = []
        for index in range(self.shards):
            owed = self._owed(index)
            debts += [[index, *part] for part in owed.parts if part[0] not in owed.disowned]
            self._resolved.update(owed.doubted, owed.disowned, (part[0] for part in owed.parts))
        return {"lead": self.shards, "debts": debts}

    def _adopt(self, result: RecoveryResult) -> None:
        self.generation = Generation.decode(result["generation"])
        assert self.generation is not None
        self._last_number = self.generation.number
        for index, position in enumerate(self.generation.checkpoint):
            self.board.resume(index, position.sequence)
        self.skip_serials(result["serial"])
        self._is_released = result["released"]
        self._repaired = set(range(self.shards)) - set(result["debtors"])
        self._recovered.set()

    def _outcome(self, index: int) -> dict[str, Any]:
        owed = self._owed(index)
        is_repaired = index in self._repaired
        self._repaired.discard(index)  # if the shard dies again, its AOF may be torn
        return {
            "generation": self.generation,
            "released": self._is_released and not self._serving,
            "scan": not is_repaired,
            "owed": [[index, *part] for part in owed.parts if part[0] not in self._resolved],
            "aborted": [number for number in owed.disowned if number not in self._resolved],
        }

    def _owed(self, index: int) -> Owed:
        return Owed() if self.settlement is None else self.settlement.owed_by(index)


class Step:
    """A barrier that all shards must reach before any of them continues."""

    def __init__(self, shards: int) -> None:
        self._missing = set(range(shards))
        self._all = asyncio.Event()

    async def done(self, index: int) -> None:
        """Record that shard `index` has finished this step, and wait until all shards have.

        Once all have finished, a restarted shard that repeats the step does not wait.
        """
        self._missing.discard(index)
        if not self._missing:
            self._all.set()
        await self._all.wait()
