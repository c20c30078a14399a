"""Holds all shards at one point in time, with no transaction half done.

Writes pause in the workers first, as with CLIENT PAUSE, until no transaction is in flight.
Otherwise the barrier could deadlock with a transaction, which waits for its locks in all shards
at once. One shard needs no pause.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Sequence
from typing import Any, Final

from actors.ipc.control import ControlClosed, ControlFailure, Message
from router.control.clients.client_pause import ClientPause
from router.control.durability.errors import NotNow, SaveError, ShardDown
from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor

HOLD_SECONDS_MAX: Final = 5.0
"""How long shards may take to end what they have begun before saving is given up."""
HOLD_ATTEMPT_SECONDS: Final = 0.5
"""After so long all are let go, and asked again."""

_log = logging.getLogger("shardis")


def _not_now(why: NotNow) -> NotNow:
    _log.warning("Can't save the DB: %s", why)
    return why


class Barrier:
    """Shared by saves, AOF rewrites and reloads, which take turns through `Saver.busy`."""

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self.client_pause = ClientPause()

    def let_go(self, *, abandon: bool = False) -> None:
        """Let all shards go on, and maybe give up what they write."""
        for shard in self._supervisor.shards:
            if shard.link is not None:
                shard.link.notify({"op": "release", "abandon": abandon})

    @property
    def epochs(self) -> list[int]:
        """Of all shards: they change when one dies."""
        return [shard.epoch for shard in self._supervisor.shards]

    async def at_one_moment(
        self,
        *questions: Message | Callable[[], Message],
        alone: bool = False,
        epochs: Sequence[int] | None = None,
    ) -> list[Any]:
        """What all shards answer to the last one, while nothing changes. Raises SaveError.

        A question that depends on the moment is made then.
        alone: nothing is read meanwhile, either.
        epochs: of shards that were told before what this needs. One that has started since then
        knows nothing of that, and is not held.
        """
        answers: list[Any] = []
        epochs = epochs or self.epochs
        try:
            await self.hold(alone=alone)
            for question in questions:
                if self.epochs != epochs:
                    raise SaveError("a shard restarted during the operation")
                answers = await self.ask_all(question() if callable(question) else question)
        finally:
            self.let_go()
            await self.pause(False)
        return answers

    async def ask_all(self, question: Message, *, to_the_end: bool = False) -> list[Any]:
        """What all shards answer. Raises SaveError if one doesn't: at once, or when all have."""
        answers = await asyncio.gather(
            *(self.ask(shard, question) for shard in self._supervisor.shards),
            return_exceptions=to_the_end,
        )
        for answer in answers:
            if isinstance(answer, BaseException):
                raise answer
        return answers

    async def hold(self, alone: bool) -> None:
        """Hold all shards, while writes are paused; the caller ends the pause. Raises SaveError."""
        deadline = time.monotonic() + HOLD_SECONDS_MAX
        paused: list[int] | None = None
        await self._all_answer(deadline)
        while True:
            living = self._living
            if living != paused:
                paused = living
                await self.pause(True)
            try:
                async with asyncio.timeout(HOLD_ATTEMPT_SECONDS):
                    for shard in self._supervisor.shards:
                        await self.ask(shard, {"op": "hold", "alone": alone})
                # Had one died meanwhile, its successor would be neither paused nor held.
                if paused == self._living:
                    return
            except TimeoutError:
                pass
            except BaseException:
                self.let_go()
                raise
            self.let_go()
            if time.monotonic() > deadline:
                raise _not_now(NotNow("timed out waiting for a running command"))

    async def _all_answer(self, deadline: float) -> None:
        """Wait for a shard that is busy before others are held up for it. Raises SaveError."""
        try:
            async with asyncio.timeout(deadline - time.monotonic()):
                for shard in self._supervisor.shards:
                    await self.ask(shard, {"op": "heartbeat"})
        except TimeoutError:
            raise _not_now(NotNow("timed out waiting for a running command")) from None

    @property
    def _living(self) -> list[int]:
        return [worker.epoch for worker in self._supervisor.coordinators] + self.epochs

    async def pause(self, paused: bool) -> None:
        """Pause writes, or go back to what clients have asked for (CLIENT PAUSE)."""
        everyone = [*self._supervisor.coordinators, *self._supervisor.shards]
        if len(self._supervisor.shards) == 1:
            if self._supervisor.replicator is None:
                return
            everyone = [self._supervisor.replicator]  # a replica's offset must match its data
        mode, until = self.client_pause.state
        if paused:
            mode = mode or "write"
            until = max(until, time.monotonic() + HOLD_SECONDS_MAX + HOLD_ATTEMPT_SECONDS)
        message = {"op": "pause", "mode": mode, "until": until}
        await self._supervisor.ask(everyone, message, HOLD_SECONDS_MAX, patient=paused)

    async def ask(self, shard: Child, message: Message) -> Any:
        epoch = shard.epoch
        if shard.link is None or not shard.ready:
            raise _not_now(ShardDown(shard, epoch, was_ready=False))
        try:
            return await shard.link.start_request(message)
        except ControlClosed:
            raise _not_now(ShardDown(shard, epoch, was_ready=True)) from None
        except ControlFailure as error:
            _log.warning("%s failed to handle %r: %s", shard.name, message["op"], error)
            raise SaveError(str(error)) from None
