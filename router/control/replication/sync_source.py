"""On a primary, turns the replication stream on or off, and takes snapshots for full syncs.

The snapshot for a full sync is treated like a BGSAVE until the shards have sent it. So slots cannot
move meanwhile, and whatever aborts a BGSAVE also aborts this snapshot.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable
from dataclasses import dataclass
from typing import Any

from actors.ipc.control import ControlClosed
from actors.ipc.messages import Cut, Export, SnapshotRequest, Switch
from replication.stream.endpoint import SnapshotReply
from router.common.log import logger
from router.config import Config
from router.control.durability.barrier import HOLD_SECONDS_MAX
from router.control.durability.errors import SaveError
from router.control.durability.snapshots.saving import Saver
from router.control.maintenance.scheduler import Operation, Scheduler
from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor


@dataclass(eq=False, repr=False)
class SyncSource:
    """Handles requests from the replicator, the process that feeds this server's replicas.

    A request either turns the replication stream on or off, or asks for a snapshot for a full sync.
    """

    _config: Config
    _supervisor: Supervisor
    _scheduler: Scheduler
    _saver: Saver
    _replicator: Child

    def answer(self, message: Switch | SnapshotRequest) -> Awaitable[Any]:
        if message["op"] == "stream-switch":
            return self._switch(message)
        return self._supervisor.to_its_end(self._snapshot(message))

    async def _switch(self, message: Switch) -> None:
        """Forward a request to turn the replication stream on or off to all live shards.

        A shard that is down learns the state of the replication stream when it starts. Raises
        ControlFailure.
        """
        for shard in list(self._supervisor.shards):
            if shard.link is not None:
                with contextlib.suppress(ControlClosed):
                    await shard.link.start_request(message)

    async def _snapshot(self, request: SnapshotRequest) -> SnapshotReply:
        reply = SnapshotReply(
            error="",
            directory=str(self._config["dir"]),
            checked=bool(self._config["rdbchecksum"]),
            sizes=[],
        )
        await self._scheduler.begin(Operation.SEND_SYNC)
        try:
            reply["sizes"] = await self._cut(request)
        except BaseException as error:
            self._scheduler.end(Operation.SEND_SYNC)
            if not isinstance(error, SaveError):
                raise
            reply["error"] = str(error)
        else:
            self._saver.run_in_background(Operation.SEND_SYNC, self._finish(request["diskless"]))
        return reply

    async def _cut(self, request: SnapshotRequest) -> list[Any]:
        barrier = self._saver.barrier
        if self._scheduler.is_ending:
            raise SaveError("the server is shutting down")
        try:
            # Pause reads too if the stream starts here. It must record either all of a cross-shard
            # transaction's subtransactions or none, even if the transaction is read-only.
            await barrier.hold(alone=request["starts_stream"])
            self._saver.require_intact()
            epochs = barrier.epochs
            cut = Cut(op="stream-cut", path=request["path"])
            (position,) = await self._supervisor.ask([self._replicator], cut, HOLD_SECONDS_MAX)
            if position is None or barrier.epochs != epochs:
                raise SaveError("the replication offset is not available")
            exports = [
                Export(
                    op="export",
                    path=request["path"],
                    position=position if shard.index == 0 else None,
                    only_functions=request["only_functions"],
                )
                for shard in self._supervisor.shards
            ]
            return await asyncio.gather(
                *map(barrier.ask, self._supervisor.shards, exports, strict=False)
            )
        except BaseException:
            barrier.release(abandon=True)
            raise
        finally:
            await barrier.pause(False)

    async def _finish(self, diskless: bool) -> None:
        kind = "RDB transfer" if diskless else "saving"
        logger.info("Background %s started by pid %d", kind, self._supervisor.shards[0].pid)
        with contextlib.suppress(SaveError):
            outcomes = await self._saver.barrier.ask_all({"op": "saved"}, to_the_end=True)
            if not any(outcome["error"] for outcome in outcomes):
                logger.info("Background %s terminated with success", kind)
                return
        logger.warning("Background %s error", "transfer" if diskless else "saving")
