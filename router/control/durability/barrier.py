"""Pauses all shards at one point in time, with no transaction half done, as for a snapshot.

Workers number their batches of requests from one shared counter, and shards admit the batches in
that order (actors/ipc/rounds). The router sends no batches, so the pause takes its position in this
order as follows:

1. The router picks a position far ahead of the counter, and announces it to every shard.
2. Once all shards know the position, the router advances the counter to it.
3. When a shard reaches the position, it requests a lock on all its keys.
4. The pause is complete when every shard has its lock.

The pause waits only for earlier requests, which never wait for it. So traffic can neither deadlock
with it nor starve it.

Paused commands wait inside their shard. To pause commands that may have to go to another shard
afterwards, use router/control/topology/slot_pauses instead.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from actors.ipc.control import ControlClosed, ControlFailure
from actors.ipc.messages import Hold, ToChild
from actors.system.stall_timer import StallTimer
from router.common.log import logger
from router.control.clients.client_pause import ClientPause
from router.control.durability.errors import NotNow, SaveError, ShardDown, StillRunning
from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor

HOLD_SECONDS_MAX: Final = 5.0
"""How long the requests ahead of the barrier may make no progress before it gives up."""
POLL_SECONDS: Final = 0.25
POSITIONS_AHEAD: Final = 1 << 28
"""How far ahead of the workers' batch counter the barrier takes its position.

If the workers reach that position before all shards are notified, the barrier retries.
"""


def _not_now(why: NotNow) -> NotNow:
    logger.warning("Can't save the DB: %s", why)
    return why


def _discard(future: asyncio.Future[Any]) -> None:
    future.cancel()
    future.add_done_callback(lambda _: future.cancelled() or future.exception())


class Barrier:
    """Pauses all shards at one point in time. The caller must hold Resource.DATASET."""

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self.client_pause = ClientPause()

    def release(self, *, abandon: bool = False) -> None:
        """Resume all shards. With `abandon`, also abort the snapshots that they are writing."""
        for shard in self._supervisor.shards:
            if shard.link is not None:
                shard.link.notify({"op": "release", "abandon": abandon})

    @property
    def epochs(self) -> list[int]:
        """Each shard's epoch, a counter that increases whenever the shard's process exits."""
        return [shard.epoch for shard in self._supervisor.shards]

    async def ask_while_paused(
        self,
        *questions: ToChild | Callable[[list[Any]], ToChild],
        alone: bool = False,
        epochs: Sequence[int] | None = None,
    ) -> list[Any]:
        """Pause all shards, send them `questions` in turn, and return their last replies.

        A question is a request, or a function that builds one from the previous replies. The pause
        blocks writes, and also reads if `alone`. It ends before this returns.

        Raises SaveError if a request fails or a shard restarts. To also detect restarts before this
        call, pass an earlier value of `self.epochs` as `epochs`.
        """
        answers: list[Any] = []
        epochs = epochs or self.epochs
        try:
            await self.hold(alone=alone)
            for question in questions:
                if self.epochs != epochs:  # a new process is unpaused, and missed earlier requests
                    raise SaveError("a shard restarted during the operation")
                answers = await self.ask_all(question(answers) if callable(question) else question)
        finally:
            self.release()
            await self.pause(False)
        return answers

    async def ask_all(self, question: ToChild, *, to_the_end: bool = False) -> list[Any]:
        """Send a request to all shards, and return their replies. Raises SaveError.

        A failure is raised immediately, or with `to_the_end` only after all shards have finished.
        """
        answers = await asyncio.gather(
            *(self.ask(shard, question) for shard in self._supervisor.shards),
            return_exceptions=to_the_end,
        )
        for answer in answers:
            if isinstance(answer, BaseException):
                raise answer
        return answers

    async def hold(self, alone: bool) -> None:
        """Pause writes on all shards at one point in time; with `alone`, pause reads too.

        If the server uses replication, that and key expiry also stop. To resume, call `release` for
        the commands and `pause(False)` for replication and expiry. Raises SaveError.
        """
        try:
            while not await self._try_hold(alone):
                self.release()
        except BaseException:
            self.release()
            raise

    async def _try_hold(self, alone: bool) -> bool:
        shards, rounds = self._supervisor.shards, self._supervisor.plan.rounds
        living = self._living
        position = rounds.latest() + POSITIONS_AHEAD
        hold: Hold = {"op": "hold", "alone": alone, "position": position}
        granted = asyncio.gather(*[self.ask(shard, hold) for shard in shards])
        try:
            await asyncio.sleep(0)  # let the "hold" requests above be sent first
            # Wait for busy shards here, while no client is paused yet.
            await self._while_progressing(self.ask_all({"op": "heartbeat"}))
            await self.pause(True)
            if not rounds.skip_to(position):
                return False
            self._supervisor.notify(shards, {"op": "seek-hold"})
            await self._while_progressing(granted)
        finally:
            _discard(granted)
        # If a process died meanwhile, its replacement is not paused, so the caller must retry.
        return living == self._living

    async def _while_progressing(self, answers: Awaitable[object]) -> None:
        """Wait for the shards' `answers` for as long as the shards work through their queues.

        Raises SaveError if the queued requests make no progress for HOLD_SECONDS_MAX.
        """
        future = asyncio.ensure_future(answers)
        progress, stall = None, StallTimer(HOLD_SECONDS_MAX)
        try:
            while not (await asyncio.wait([future], timeout=POLL_SECONDS))[0]:
                progress = await self._progress(progress)
                if stall.has_expired(progress) and not future.done():
                    raise _not_now(StillRunning("timed out waiting for a running command"))
            future.result()
        finally:
            _discard(future)

    async def _progress(self, before: list[Any] | None) -> list[Any]:
        """Return one value per shard, which changes as the shard runs its queued requests.

        `before` is the previous result, or None on the first call. An unchanged result means that
        the shards have come no closer to pausing.
        """
        shards = self._supervisor.shards
        answers = await self._supervisor.ask(shards, {"op": "hold-progress"}, patient=False)
        # A shard that does not reply, as during a slow script, counts as making no progress.
        return before if before is not None and None in answers else answers

    @property
    def _living(self) -> list[int]:
        replicator = self._supervisor.replicator
        return [0 if replicator is None else replicator.epoch, *self.epochs]

    async def pause(self, paused: bool) -> None:
        """Pause or resume incoming replication and key expiry, to freeze the replication offset.

        While `paused`, a replica does not apply its primary's writes, and reads do not delete
        expired keys. Resuming does not end a CLIENT PAUSE.
        """
        supervisor, replicator = self._supervisor, self._supervisor.replicator
        if replicator is None and not self.client_pause.for_snapshot:
            return
        self.client_pause.for_snapshot = paused
        message = self.client_pause.announcement()
        # Only the shards need to pause. But the workers may receive this state with another pause
        # announcement, so the end of the pause is sent to all processes.
        told = supervisor.shards if paused else supervisor.everyone
        supervisor.notify(told, {**message, "at_once": True})
        if replicator is not None:
            await supervisor.ask([replicator], message, HOLD_SECONDS_MAX, patient=paused)

    async def ask(self, shard: Child, message: ToChild) -> Any:
        epoch = shard.epoch
        if shard.link is None or not shard.ready:
            raise self._gone(shard, epoch, was_ready=False)
        try:
            return await shard.link.start_request(message)
        except ControlClosed:
            raise self._gone(shard, epoch, was_ready=True) from None
        except ControlFailure as error:
            logger.warning("%s failed to handle %r: %s", shard.name, message["op"], error)
            raise SaveError(str(error)) from None

    def _gone(self, shard: Child, epoch: int, *, was_ready: bool) -> NotNow:
        if self._supervisor.stopping:
            return NotNow("the server is stopping")
        return _not_now(ShardDown(shard, epoch, was_ready))
