"""Prepares the server to shut down after a signal or the SHUTDOWN command.

1. Pause writes, and wait for the replicas to catch up. SHUTDOWN ABORT can cancel this step.
2. If the AOF is on, check that it has all acknowledged writes. NOSAVE and FORCE skip this step.
3. Save a snapshot if SAVE is given, or if save points are configured and NOSAVE is not given.
4. Set the `begun` event, which makes the server stop.

If step 2 or 3 fails, the server keeps running. With FORCE, it stops even if the save fails.
A slow command is no failure: the save waits for it, because a service manager asks only once.

With handover-on-sigterm, SIGTERM makes a primary fail over to a replica before these steps.
"""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from typing import Final

from actors.system.disk_queue import DATA_DISK
from router.common.log import logger
from router.config import Config
from router.control.durability.aof.rewriting import Rewriter
from router.control.durability.errors import SaveError, ShardDown, StillRunning
from router.control.durability.snapshots.saving import Saver
from router.control.replication.continuity import Continuity
from router.control.supervisor.tasks import Tasks

NOW_SECONDS: Final = 1.0
"""The minimum time that child processes get to exit cleanly, even with SHUTDOWN NOW."""
SAVE_RETRIES_MAX: Final = 6
"""The limit on retries of the final save that one shard can cause by dying.

With this limit, a shard that keeps crashing makes the shutdown fail instead of hang.
"""
RESTART_SECONDS_MAX: Final = 30.0
"""How long the final save waits for a dead shard to start loading."""
POLL_SECONDS: Final = 0.02
DIRECTIVES: Final = {
    signal.SIGINT: "shutdown-on-sigint",
    signal.SIGTERM: "shutdown-on-sigterm",
}


class ShutdownRefused(Exception):
    """The shutdown would lose data, or was aborted. The reason has been logged."""


@dataclass(eq=False, repr=False)
class Shutdown:
    """Handles shutdown requests, up to and including the final save.

    The `begun` event is set at the point of no return. router/control/server.py then stops the
    child processes.
    """

    _config: Config
    _saver: Saver
    _rewriter: Rewriter
    continuity: Continuity
    stop_others: Callable[[], Awaitable[None]]  # stops operations that would delay the final save
    _on_leaving: Callable[[bool], None]
    _hand_over: Callable[[], Awaitable[None]] | None  # on SIGTERM, fails over to a replica first

    def __post_init__(self) -> None:
        self._tasks = Tasks()
        self._ending = asyncio.Lock()
        self.saved = False  # the final save is done, so no more commands may run
        self._requested: signal.Signals | None = None
        self._paused = False
        self._now = False
        self._waited = 0.0  # the part of shutdown-timeout spent waiting for the AOF
        self.gives_up = False  # SHUTDOWN NOSAVE: also kill busy scripts
        self._signalled = False  # a shutdown requested by a signal is in progress
        self._resting = False
        self._catching_up: asyncio.Task[None] | None = None  # waits for the replicas
        self._hurry = asyncio.Event()
        self.blocked_clients = 0
        self._handing_over: asyncio.Future[None] | None = None
        self.begun = asyncio.Event()

    def signalled(self, number: signal.Signals) -> None:
        """Request a shutdown on a signal. If one is already pending, SIGINT exits immediately."""
        insists = self.begun.is_set() or self._requested is not None or self._signalled
        if insists and number is signal.SIGINT:
            logger.warning("You insist... exiting now.")
            self._saver.files.forget_unfinished()
            # The kernel kills the children when this process exits.
            self._exiting = asyncio.ensure_future(DATA_DISK.drain(NOW_SECONDS))
            self._exiting.add_done_callback(lambda _: os._exit(1))
            return
        logger.warning("Received %s scheduling shutdown...", number.name)
        if self.begun.is_set():
            return
        self._requested = number
        if not self._paused:
            self._begin_requested()

    def pause(self, paused: bool) -> None:
        """Defer shutdown signals while `paused` is true, as Redis does for DEBUG PAUSE-CRON.

        Passing False starts any shutdown that was requested meanwhile.
        """
        self._paused = paused
        if not paused and self._requested is not None:
            self._begin_requested()

    def abort(self) -> bool:
        """Abort a pending shutdown. Return False if there is none to abort."""
        if self._catching_up is not None and self._catching_up.cancel():
            self.continuity.cancel()
        elif self._handing_over is not None and self._handing_over.cancel():
            self._on_leaving(False)
        elif self._requested is None:
            return False
        self._requested = None
        logger.info("Shutdown manually aborted.")
        return True

    async def begin(self, flags: Collection[str]) -> None:
        """Wait for the replicas, save the dataset if needed, and tell the server to stop.

        `flags` are the options of SHUTDOWN in lower case, such as "nosave". Raises ShutdownRefused
        if the shutdown is aborted or would lose data.
        """
        logger.info("User requested shutdown...")
        self._on_leaving(True)
        try:
            await self._wait_for_replicas(flags)
            await self._begin_with_retries(flags)
        except ShutdownRefused:
            self._on_leaving(False)
            raise

    async def _wait_for_replicas(self, flags: Collection[str]) -> None:
        """Pause writes, and wait up to shutdown-timeout for the replicas to catch up.

        Skip the wait if `flags` contains "now". Raises ShutdownRefused if the shutdown is aborted.
        """
        # Concurrent shutdown requests share one wait, and NOW ends it for all of them.
        if self._catching_up is None or self._catching_up.done():
            seconds = 0 if "now" in flags else self._config["shutdown-timeout"]
            self._hurry.clear()
            waiting = self.continuity.wait_for_replicas(seconds, self._hurry)
            self._catching_up = asyncio.ensure_future(waiting)
        elif "now" in flags:
            self._hurry.set()
        task = self._catching_up
        await asyncio.wait([task])
        if task.cancelled():
            raise ShutdownRefused

    async def _begin_with_retries(self, flags: Collection[str]) -> None:
        retries: Counter[int] = Counter()  # by shard
        may_retry = True
        while True:
            try:
                async with self._ending:
                    if not self.begun.is_set():
                        await self._begin_now(flags, may_retry=may_retry)
                return
            except StillRunning:
                logger.warning("Waiting for a running command before the final save.")
            except ShardDown as down:
                # Wait without the lock, so that a long load does not block SHUTDOWN NOSAVE.
                may_retry = await self._wait_for(down, flags)
                retries[down.shard.index] += 1
                may_retry &= retries[down.shard.index] < SAVE_RETRIES_MAX
            except ShutdownRefused:
                logger.warning(
                    "Errors trying to shut down the server. Check the logs for more information."
                )
                self.continuity.cancel()
                raise

    async def _wait_for(self, down: ShardDown, flags: Collection[str]) -> bool:
        """Wait for a dead shard to restart, so that the final save can be retried.

        Return False on a timeout. While the shard is loading its data there is no timeout, unless
        `flags` has "force".
        """
        logger.warning("Waiting for %s to restart before the final save.", down.shard.name)
        is_forced = "force" in flags
        deadline = time.monotonic() + (self.timeout_seconds if is_forced else RESTART_SECONDS_MAX)
        while not down.may_retry and not self.begun.is_set():
            if time.monotonic() > deadline and (is_forced or not down.shard.loading):
                return False
            await asyncio.sleep(POLL_SECONDS)
        return True

    def note_children_stopped(self) -> None:
        """Record that an upgrade has put all data on disk and stopped the child processes.

        A shutdown that is requested from now on skips its save.
        """
        self._resting = True
        self.begun.clear()  # so that the upgrade can wait on it to notice a shutdown request

    def resume(self) -> None:
        """Reset the shutdown state after a failed upgrade, so that a shutdown saves as usual."""
        self._resting = self.saved = False
        self._on_leaving(False)
        self.begun.clear()

    async def _begin_now(self, flags: Collection[str], *, may_retry: bool) -> None:
        if self._resting or self._rewriter.is_starting:  # either way, all data is on disk
            self.begun.set()
            return
        self._now = "now" in flags
        if not self._rewriter.has_base:
            if "force" not in flags:
                logger.warning("Writing initial AOF, can't exit.")
                raise ShutdownRefused
            logger.warning("Writing initial AOF. Exit anyway.")
        insists = "force" in flags or "nosave" in flags
        must_log = self._config["appendonly"] and not insists
        begun = time.monotonic()
        if must_log and not await self._rewriter.is_complete(self.timeout_seconds):
            logger.warning("Error trying to write the append-only file, can't exit.")
            raise ShutdownRefused
        self._waited = time.monotonic() - begun
        if self.continuity.is_damaged:
            logger.warning("Not saving the final RDB snapshot: the dataset is damaged.")
        elif "save" in flags or (self._config["save"] and "nosave" not in flags):
            logger.info("Saving the final RDB snapshot before exiting.")
            try:
                await self._saver.save_final(self.stop_others)
                self.saved = True
            except SaveError as error:
                if may_retry and isinstance(error, ShardDown):
                    raise
                if isinstance(error, StillRunning) and "force" not in flags:
                    raise
                if "force" not in flags:
                    logger.warning("Error trying to save the DB, can't exit.")
                    raise ShutdownRefused from None
                logger.warning("Error trying to save the DB. Exit anyway.")
        else:
            self._saver.abandon()
        self.gives_up = "nosave" in flags
        self.begun.set()

    @property
    def timeout_seconds(self) -> float:
        """The number of seconds that commands in flight have to finish during this shutdown."""
        left = 0 if self._now else self._config["shutdown-timeout"] - self._waited
        return max(left, NOW_SECONDS)

    def _begin_requested(self) -> None:
        number, self._requested = self._requested, None
        assert number is not None
        flags = self._config.show(DIRECTIVES[number]).split()
        self._tasks.spawn(self._begin_for_signal(number, flags))

    async def _leave_group(
        self, hand_over: Callable[[], Awaitable[None]], flags: Collection[str]
    ) -> None:
        """Hand over, and wait for the AOF after a full sync, which the handover itself can cause.

        Without that AOF the shutdown is refused, and a supervisor sends SIGTERM only once.
        """
        deadline = time.monotonic() + self._config["handover-timeout"]
        await hand_over()
        while time.monotonic() < deadline:
            if self._rewriter.has_base or self._rewriter.is_starting or "force" in flags:
                return
            await asyncio.sleep(POLL_SECONDS)

    async def _begin_for_signal(self, number: signal.Signals, flags: Collection[str]) -> None:
        self._signalled = True
        try:
            if number is signal.SIGTERM and self._hand_over is not None:
                self._on_leaving(True)
                if self._handing_over is None or self._handing_over.done():
                    self._handing_over = asyncio.ensure_future(
                        self._leave_group(self._hand_over, flags)
                    )
                await self._handing_over
            await self.begin(flags)
        except ShutdownRefused:
            pass  # already logged
        finally:
            self._signalled = False
