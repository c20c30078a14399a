"""Restarts workers or shards on request, one at a time, without losing data or commands.

A worker stops accepting connections, and disconnects each client between two commands. A client
that reconnects gets another worker, or waits for the new process.

A shard restarts in three steps:

1. Commands for the shard are paused.
2. The shard fsyncs its AOF. If the AOF is off, it saves its data to a temporary file instead.
3. The new process loads the data, and the commands resume.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from actors.ipc.control import ControlClosed, ControlFailure
from actors.ipc.messages import Drain
from actors.system.disk_queue import DATA_DISK
from router.common.log import logger
from router.config import Config
from router.control.durability.aof.rewriting import Rewriter
from router.control.durability.errors import SaveError
from router.control.durability.snapshots.saving import Saver
from router.control.lifecycle.shard_handover import save_for_successor
from router.control.maintenance.scheduler import Operation, Scheduler
from router.control.supervisor.child import Child, Role
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.retry import MoveError
from router.control.topology.slot_migration.mover import SlotMover
from sessions.host.draining import FAREWELL_SECONDS

HELD_SECONDS_MAX: Final = 30.0
"""How long commands stay paused for a restarting shard. After that, they fail with LOADING."""
JOBS_KEPT: Final = 100
"""The number of finished jobs kept for status queries."""


class RestartError(Exception):
    """The restart failed, and the old process is still running."""


@dataclass(slots=True)
class Job:
    """A request to restart some processes, and its progress."""

    id: int
    processes: list[Child]
    grace_seconds: float
    state: str = "waiting"  # "restarting", "done", "failed"
    error: str = ""
    done: list[dict[str, Any]] = field(default_factory=list)

    def figures(self) -> dict[str, Any]:
        """Return the status and progress of this restart request, for shardctl."""
        return {
            "id": self.id,
            "state": self.state,
            "error": self.error,
            "processes": [child.name for child in self.processes],
            "done": self.done,
        }


@dataclass(eq=False, repr=False)
class Restarts:
    """Restarts workers and shards on request, running one restart job at a time."""

    _config: Config
    _supervisor: Supervisor
    _scheduler: Scheduler
    _saver: Saver
    _rewriter: Rewriter
    _moves: SlotMover
    # With sentinel-group: fails over to a replica first if needed, and returns an error or "".
    # See router/control/group/membership/stepping_aside.
    step_aside: Callable[[], Awaitable[str]] | None

    def __post_init__(self) -> None:
        self._count = 0
        self.jobs: deque[Job] = deque(maxlen=JOBS_KEPT)

    def begin(self, processes: Sequence[Child], grace_seconds: float) -> Job:
        """Queue and return a job that restarts `processes` one by one.

        Clients that are blocked, subscribed or in a transaction get `grace_seconds` to finish.
        """
        self._count += 1
        job = Job(self._count, list(processes), grace_seconds)
        self.jobs.append(job)
        self._supervisor.spawn(self._run(job))
        return job

    async def _run(self, job: Job) -> None:
        async with self._scheduler.run(Operation.RESTART):
            job.state = "restarting"
            for child in job.processes:
                began = time.monotonic()
                try:
                    found = await self._restart(child, job.grace_seconds)
                except (MoveError, RestartError, SaveError) as error:
                    job.state, job.error = "failed", f"{child.name}: {error}"
                    logger.warning("Failed to restart %s: %s", child.name, error)
                    return
                except Exception:
                    job.state, job.error = "failed", "internal error, see the log"
                    logger.exception("Failed to restart %s", child.name)
                    return
                seconds = round(time.monotonic() - began, 3)
                job.done.append({"name": child.name, "seconds": seconds, **found})
            job.state = "done"

    async def _restart(self, child: Child, grace_seconds: float) -> dict[str, Any]:
        if not child.ready:
            raise RestartError("the process is down")
        if self.step_aside is not None and (refusal := await self.step_aside()):
            raise RestartError(refusal)
        if not child.ready:
            raise RestartError("the process has exited meanwhile")
        logger.info("Restarting %s", child.name)
        late = 0
        if child in self._supervisor.client_holders:
            others = [worker for worker in self._supervisor.workers if worker.ready]
            alone = child.role is Role.SHARD or others == [child]
            answers = await self.drain([child], grace_seconds, alone=alone)
            late = sum(answer["late"] for answer in answers)
        held_seconds = 0.0
        if child.role is Role.WORKER:
            await self._supervisor.replace(child, self._end_seconds)
        else:
            held_seconds = await self._restart_shard(child)
        return {"late_clients": late, "pause_ms": round(held_seconds * 1000, 1)}

    @property
    def _end_seconds(self) -> float:
        return max(float(self._config["shutdown-timeout"]), 1.0)

    async def drain(
        self, processes: Sequence[Child], grace_seconds: float, *, alone: bool
    ) -> list[dict[str, Any]]:
        """Make `processes` stop accepting connections, and disconnect clients between commands.

        Clients that are blocked, subscribed or in a transaction get `grace_seconds` to finish. Pass
        `alone` if no other process accepts connections on the port, so that they keep accepting for
        longer.

        Return {"since": when it stopped accepting, "late": how many clients did not finish in time}
        for each process that replied.
        """
        message: Drain = {"op": "drain", "grace": grace_seconds, "alone": alone}
        seconds_max = 2 * grace_seconds + FAREWELL_SECONDS + self._end_seconds
        answers = await self._supervisor.ask(processes, message, seconds_max)
        return [answer for answer in answers if answer]

    async def _restart_shard(self, shard: Child) -> float:
        """Restart a shard, and return how many seconds its commands were paused.

        Raises MoveError, RestartError or SaveError, in which case the old process keeps running.
        """
        async with self._rewriter.when_complete(Operation.RELOAD_SHARD):
            logged = self._rewriter.is_on
            unsaved = 0
            snapshot: Path | None = None
            if logged:
                await self._sync(shard)  # shortens the fsync during the pause
            replaced: asyncio.Task[None] | None = None
            began = time.monotonic()
            try:
                if logged:
                    await self._rewriter.require_loadable()
                async with self._moves.ownership.shard_held(shard):
                    began = time.monotonic()
                    if logged:
                        await self._sync(shard)
                    else:
                        snapshot, unsaved = await save_for_successor(self._saver, shard)
                        if self._supervisor.is_reloading:
                            raise RestartError("a shard has crashed meanwhile")
                        self._supervisor.plan.snapshots[shard.index] = str(snapshot)
                    replaced = asyncio.ensure_future(
                        self._supervisor.replace(shard, self._end_seconds)
                    )
                    await asyncio.wait([replaced], timeout=HELD_SECONDS_MAX)
            finally:
                held_seconds = time.monotonic() - began
                if replaced is not None:
                    await replaced
                self._supervisor.plan.snapshots.pop(shard.index, None)
            if snapshot is not None:
                self._saver.unsaved.take_over(shard, unsaved)
                with contextlib.suppress(OSError):
                    await DATA_DISK.run(snapshot.unlink)
            return held_seconds

    async def _sync(self, shard: Child) -> None:
        assert shard.link is not None
        try:
            synced = await shard.link.start_request({"op": "sync-log"})
        except (ControlClosed, ControlFailure) as error:
            raise RestartError(str(error)) from None
        if not synced:
            raise RestartError("its AOF can't be synced")
