"""Pauses the commands that use given slots, in every process that serves clients."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from actors.ipc.messages import HandoverStep, ToChild
from protocol.slots import mask_of
from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.retry import Again, Lost, ask, in_time
from sessions.core.dispatcher import SHARD_AWAY, WRITES_HELD

HELD_SECONDS_MAX: Final = 0.2
"""How long a pause waits for commands in flight, or for a shard's reply, before it is aborted."""
REQUEUE_SECONDS_MAX: Final = 1.0
"""How long a pause waits for the workers to resubmit blocked commands.

After that, other commands resume, and may overtake the blocked clients of a slow worker.
"""
PREPARE_SECONDS_MAX: Final = 10.0
"""The timeout for the workers' preparation before a pause."""
SLACK_FACTOR: Final = 8
SLACK_SECONDS_MAX: Final = 2.0
"""The most time added to a pause's timeouts, which would always expire with many blocked clients.

The added time is SLACK_FACTOR times as long as it took to list those clients.
"""
KEYS_PER_CLIENT: Final = 64
"""The fixed cost of moving a blocked or watching client to another shard, measured in keys."""
SHORT_HANDOVER_KEYS_MAX: Final = 32_768


class PauseBudget:
    """An adaptive limit on how long an automatic resize may pause clients at a time.

    The limit grows after each timeout, so that even a slow server finishes its resize eventually.
    It shrinks after each success.
    """

    SECONDS_MIN: Final = 0.05
    SECONDS_MAX: Final = 10.0

    def __init__(self) -> None:
        self.seconds = self.SECONDS_MIN

    def missed(self) -> None:
        self.seconds = min(self.seconds * 1.3, self.SECONDS_MAX)

    def met(self) -> None:
        self.seconds = max(self.seconds * 0.9, self.SECONDS_MIN)


class SlotPauses:
    """Pauses and resumes the client commands that use given slots.

    Callers hold Resource.SLOT_MAP, so there is only one pause at a time.
    """

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self.held: bytes | None = None  # a mask of the paused slots
        self.deadline = math.inf  # loop time at which this pause's steps time out
        self._slack_seconds = 0.0
        self._held_since = math.inf
        self.longest = 0.0  # the longest pause in seconds, since a resize last reset this

    @property
    def awaits_shard(self) -> bool:
        """Whether commands are currently paused to wait for a shard to restart.

        Unlike other slot pauses, this one also delays PUBLISH.
        """
        return self.held is not None and SHARD_AWAY in self.held

    def limit_pause(self, seconds: float) -> None:
        """Set a deadline, `seconds` from now, for the work that is done while slots are paused.

        All remaining steps share this deadline. `release` clears it.
        """
        self.deadline = asyncio.get_running_loop().time() + seconds

    @contextlib.contextmanager
    def budgeted(self, budget: PauseBudget | None) -> Iterator[None]:
        """Limit the client pause in the `with` block to `budget.seconds`, unless `budget` is None.

        Steps in the block that run out of time raise Again or Lost. Either error increases the
        budget for the next attempt, and success lowers it.
        """
        if budget is None:
            yield
            return
        self.limit_pause(budget.seconds)
        try:
            yield
        except Again, Lost:
            budget.missed()
            raise
        else:
            budget.met()
        finally:
            self.deadline = math.inf

    def timeout(self, seconds_max: float) -> float:
        """Return the timeout, in seconds, for one step that runs while clients are paused.

        This is normally `seconds_max`. It is longer if there are blocked clients to move to another
        shard, but never extends past `self.deadline`.
        """
        left = self.deadline - asyncio.get_running_loop().time()
        return max(min(seconds_max + self._slack_seconds, left), 0.0)

    async def hold(
        self, slots: Iterable[int], shard: int = -1, how: int = 1, *, idle: Sequence[Child] = ()
    ) -> None:
        self._held_since = min(self._held_since, asyncio.get_running_loop().time())
        self.held = mask_of(slots, how)  # processes that start during the pause inherit this
        await self.settle({"op": "hold-slots", "slots": self.held, "shard": shard}, idle)

    async def hold_for_move(self, slots: list[int], giver: Child, taker: Child) -> None:
        """Pause the commands on `slots`, which are about to move from shard `giver` to `taker`.

        WATCHes on their keys are copied to `taker`. Raises Again if this call can be retried, and
        Lost if the whole migration must start over.
        """
        mask = mask_of(slots)
        await self._ask_workers({"op": "handover", "step": "idle"}, PREPARE_SECONDS_MAX)
        clock = asyncio.get_running_loop().time
        began = clock()
        awaited = await self._awaited(mask, giver)
        if awaited:
            self._slack_seconds = min(SLACK_FACTOR * (clock() - began), SLACK_SECONDS_MAX)
        # A client in `BLPOP a b` may also wait on a slot that is not moving. Pause that slot too,
        # so that the client keeps its place in both wait queues.
        others = [slot for slot in awaited if not mask[slot]]
        if not self.timeout(HELD_SECONDS_MAX):
            raise Again("a worker or shard is busy")
        await self.hold([*slots, *others], -1 if others else giver.index, idle=(giver, taker))
        await self.settle({"op": "handover", "step": "watch", "slots": mask, "shard": taker.index})

    async def _awaited(self, mask: bytes, giver: Child) -> set[int]:
        """Find the clients blocked on the slots in `mask`, and return the slots of all their keys.

        For example, `BLPOP a b` adds the slots of both keys if either is in `mask`. `mask` has a
        nonzero byte for each selected slot, and `giver` is the shard that owns them.
        """
        question: HandoverStep = {"op": "handover", "step": "awaited", "slots": mask}
        answers = await self._ask_workers(question, PREPARE_SECONDS_MAX)
        answers.append(await ask(giver, {"op": "slots-awaited", "slots": mask}))
        return {slot for answer in answers for slot in answer or ()}

    async def require_short_handover(self, slots: list[int], giver: Child) -> None:
        """Check that moving `slots` from their shard, `giver`, would pause clients only briefly.

        Raise Again (retry later) if too many clients are watching or blocked on keys in these
        slots. The check itself pauses nothing.
        """
        mask = mask_of(slots)
        held = mask_of([*slots, *await self._awaited(mask, giver)])
        question: HandoverStep = {"op": "handover", "step": "count", "slots": held}
        counts = await self._ask_workers(question, PREPARE_SECONDS_MAX)
        if None in counts:
            raise Again("a worker is busy")
        counts.append(await ask(giver, {"op": "slots-blocked", "slots": mask}))
        clients, keys = map(sum, zip(*counts, strict=True))
        if clients * KEYS_PER_CLIENT + keys > SHORT_HANDOVER_KEYS_MAX:
            raise Again(f"{clients} clients are blocked on these slots or watch them")

    async def requeue(self, sources: Iterable[Child]) -> None:
        """Make blocked commands, such as BLPOP, wait on their keys' new shard after a slot move.

        Those whose keys have data are woken. `sources` are the shards that they waited on before.
        Call this before `release` ends the pause.
        """
        shards = [shard.index for shard in sources]
        message: HandoverStep = {"op": "handover", "step": "requeue", "shards": shards}
        if any(await self._ask_workers(message, REQUEUE_SECONDS_MAX)):
            await self._ask_workers({"op": "handover", "step": "resume"}, REQUEUE_SECONDS_MAX)

    async def _ask_workers(self, message: ToChild, seconds_max: float) -> list[Any]:
        workers = self._supervisor.coordinators
        return await self._supervisor.ask(workers, message, self.timeout(seconds_max))

    async def hold_writes(self, slots: set[int]) -> None:
        """Pause only the commands that name keys in `slots` and may write them.

        This replaces the current pause, or ends it if `slots` is empty.
        """
        if slots:
            await self.hold(slots, how=WRITES_HELD)
        else:
            await self.release()

    async def drain_shard(self, shard: Child, mask: bytes) -> None:
        try:
            self.held = mask
            await self.settle({"op": "hold-slots", "slots": mask, "shard": -1})
            # Return the shard's blocked commands to the workers, where they are paused too.
            async with in_time(HELD_SECONDS_MAX):
                await ask(shard, {"op": "hand-back"})
            await self.settle({"op": "leave-shard", "shard": shard.index})
        except Again, Lost:
            await self.release()  # let commands run until the next attempt
            raise

    async def settle(self, message: ToChild, idle: Sequence[Child] = ()) -> None:
        """Send `message` to every process that serves clients, and wait briefly for all to reply.

        Each replies once its commands in flight have finished. The shards in `idle` must also
        answer a heartbeat before the timeout, to show that they are not busy. Raises Again (retry
        later) on a timeout or if a process has exited.
        """
        links = [process.link for process in self._supervisor.client_holders]
        asked = [link.start_request(message) for link in links if link is not None]
        if not asked:
            raise Again("no worker is running")
        for link in (shard.link for shard in idle):
            links.append(link)
            if link is not None:
                asked.append(link.start_request({"op": "heartbeat"}))
        done, late = await asyncio.wait(asked, timeout=self.timeout(HELD_SECONDS_MAX))
        for answer in late:
            answer.cancel()
        if late:
            raise Again("timed out waiting for commands in flight")
        if len(asked) < len(links) or any(answer.exception() for answer in done):
            raise Again("a worker or shard exited")

    async def release(self) -> None:
        self.held, self.deadline, self._slack_seconds = None, math.inf, 0.0
        holders = self._supervisor.client_holders
        await self._supervisor.ask(holders, {"op": "hold-slots", "slots": None, "shard": -1})
        self.longest = max(self.longest, asyncio.get_running_loop().time() - self._held_since)
        self._held_since = math.inf
