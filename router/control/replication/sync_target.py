"""Coordinates the shards of a replica during a full sync.

The replication process receives the primary's snapshot, and sends the keys straight to the shards.
It asks this module to carry out the steps that involve the whole server:

- "begin" stops any save or AOF rewrite. Saves and slot moves then wait until the sync ends.
- "flush" deletes the old data, if the sync is not loading the new data alongside it.
- "commit" switches all shards to the new data, and "abort" discards it.

The old AOF stays valid until the end, so a crash during the load brings back the old dataset.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from actors.ipc.messages import ResyncAnswer, ResyncRequest, SyncStage, SyncStep, ToChild
from actors.system.disk_queue import DATA_DISK
from router.common.log import logger
from router.config import Config
from router.control.clients.refusals import Refusals
from router.control.durability.aof.rewriting import Rewriter
from router.control.durability.errors import SaveError
from router.control.durability.snapshots.saving import Saver
from router.control.maintenance.scheduler import Operation, Scheduler
from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor

POLL_SECONDS: Final = 0.05
BRIEF_SECONDS: Final = 1.0
"""How long commands wait during a full sync before they get LOADING errors.

Redis does not reply with that error during a small sync either.
"""
SHUTTING_DOWN: Final = "the server is shutting down"


def _step(step: SyncStage, libraries: Sequence[bytes] = ()) -> SyncStep:
    return {"op": "resync", "step": step, "libraries": list(libraries)}


@dataclass(eq=False, repr=False)
class SyncTarget:
    """Coordinates a replica's full sync.

    `on_loss` is called if a failed sync, or a failed batch of the primary's commands, leaves the
    dataset incomplete. `on_replaced` is called once a sync has replaced the dataset.
    """

    _config: Config
    _supervisor: Supervisor
    _scheduler: Scheduler
    _saver: Saver
    _rewriter: Rewriter
    refusals: Refusals
    _on_loss: Callable[[str], None]
    _on_replaced: Callable[[], None]

    def __post_init__(self) -> None:
        self._barrier = self._saver.barrier
        self._in_order = asyncio.Lock()
        self._epochs: list[int] = []  # the shards' epochs when the sync began
        self._waiting: asyncio.Task[None] | None = None  # waits until the sync may begin
        self._watch: asyncio.Task[None] | None = None
        self._indexing: asyncio.Task[None] | None = None
        self._changed = False  # the dataset no longer matches the files
        self.is_active = False
        self.serves_reads = False
        self._dropped_keys = False
        self.progress = {"started": 0.0, "total_bytes": 0, "loaded_bytes": 0, "used_memory": 0}

    async def answer(self, replicator: Child, request: ResyncRequest) -> ResyncAnswer:
        result = True
        try:
            match request["step"]:
                case "fsync":
                    if result := self._rewriter.is_whole.is_set():
                        synced = await self._supervisor.ask(
                            self._supervisor.shards, {"op": "sync-log"}
                        )
                        result = all(synced) and self._rewriter.is_whole.is_set()
                case "is-empty":
                    result = not await self._has_keys()
                case "has-aof-error":
                    result = self.refusals.has_aof_error
                case "damage":
                    self._on_loss("a command from the primary failed among others that ran")
                    await self.refusals.tell()
                case "progress":
                    self.progress["total_bytes"] = request["total_bytes"]
                    self.progress["loaded_bytes"] = request["loaded_bytes"]
                case _:
                    await self._advance(replicator, request)
        except SaveError as error:
            return {"error": str(error), "result": False}
        return {"error": "", "result": result}

    async def _has_keys(self) -> bool:
        return any(await self._barrier.ask_all(_step("count")))

    async def _advance(self, replicator: Child, request: ResyncRequest) -> None:
        step, epoch = request["step"], replicator.epoch
        if self._waiting is not None:
            self._waiting.cancel()
        async with self._in_order:
            if step in ("begin", "abort"):
                await self._end()
            elif not self.is_active or self._scheduler.is_ending:
                raise SaveError(SHUTTING_DOWN)
            if step == "begin":
                self.serves_reads = request["serves_reads"]
                await self._begin(replicator, epoch)
            elif step == "flush":
                flush = partial(self._flush, await self._has_keys())
                await self._barrier.ask_while_paused(
                    lambda _: flush(), alone=True, epochs=self._epochs
                )
            elif step == "commit":
                self._changed = True
                commit = _step("commit", request["libraries"])
                await self._barrier.ask_while_paused(
                    lambda _: self._stop_log(), commit, alone=True, epochs=self._epochs
                )
                self._dropped_keys = False
                if request["path"]:
                    await self._saver.files.adopt(Path(request["path"]))
                if self._barrier.epochs == self._epochs:
                    self._on_replaced()
                    await DATA_DISK.drain()  # wait until any damage marker file is deleted
                if not self.serves_reads and self._awaits_indexes():
                    self.refusals.awaits_indexes = True
                    self._indexing = asyncio.create_task(self._end_when_indexed())
                    await asyncio.wait([self._indexing], timeout=BRIEF_SECONDS)
                await self._end()

    def _awaits_indexes(self) -> bool:
        return bool(
            self._config["search-wait-on-load"] and self._supervisor.plan.page.index_builds()
        )

    async def _end_when_indexed(self) -> None:
        """Wait until the search indexes are built after a full sync, then stop refusing clients.

        Commands from the primary are applied in the meantime.
        """
        while self._awaits_indexes():  # noqa: ASYNC110
            await asyncio.sleep(POLL_SECONDS)
        self.refusals.awaits_indexes = False
        await self.refusals.tell()

    async def _begin(self, replicator: Child, epoch: int) -> None:
        waiting = self._waiting = asyncio.create_task(self._take_turn())
        await asyncio.wait([waiting])
        if waiting.cancelled():
            raise SaveError("it was cancelled")
        self.is_active = True
        self._epochs = self._barrier.epochs
        self.progress.update(started=time.time(), total_bytes=0, loaded_bytes=0)
        self._watch = asyncio.create_task(self._end_if_abandoned(replicator, epoch))
        briefly = not self._config["key-load-delay"]
        await self.refusals.set_loading(True, serves_reads=self.serves_reads, briefly=briefly)
        await self._barrier.ask_all(_step("begin"), to_the_end=True)

    async def _take_turn(self) -> None:
        while not all(shard.ready for shard in self._supervisor.shards):  # noqa: ASYNC110
            await asyncio.sleep(POLL_SECONDS)
        self._saver.abandon()
        self._rewriter.abandon()
        await self._scheduler.begin(Operation.LOAD_SYNC)

    async def _end_if_abandoned(self, replicator: Child, epoch: int) -> None:
        """Watch the running full sync, and end it if `replicator` dies or a shutdown begins.

        `epoch` is the value of `replicator.epoch` when the sync began. Once the sync has lasted
        BRIEF_SECONDS, also make client commands fail with LOADING instead of waiting.
        """
        refuses_at = time.monotonic() + BRIEF_SECONDS
        while replicator.epoch == epoch:
            if time.monotonic() > refuses_at:
                await self.refusals.set_loading(True, serves_reads=self.serves_reads)
            # A shutdown ends the sync only while the old dataset is still there to be saved.
            if self._scheduler.is_ending and not self._saver.is_flushed_for_sync:
                break
            await asyncio.sleep(POLL_SECONDS)
        async with self._in_order:
            self._watch = None
            await self._end()

    def _flush(self, has_keys: bool) -> ToChild:
        """Mark the old dataset as deleted, and return the request that makes the shards delete it.

        Call this only once the shards are paused, so that a failed pause cannot leave a false mark.
        `has_keys` says whether the old dataset has any keys.
        """
        if self._scheduler.is_ending:
            raise SaveError(SHUTTING_DOWN)
        self._saver.is_flushed_for_sync = self._changed = True
        self._dropped_keys = has_keys  # if so, a failed sync counts as data loss
        return _step("flush")

    def _stop_log(self) -> ToChild:
        if self._rewriter.is_on:
            self._rewriter.switched(True)
        return _step("stop-log")

    async def _end(self) -> None:
        """End the full sync. If it did not complete, discard the keys received so far.

        If the dataset has changed, start an AOF rewrite or schedule a save.
        """
        if not self.is_active or (self._saver.is_flushed_for_sync and self._scheduler.is_ending):
            return
        if self._dropped_keys:
            self._dropped_keys = False
            self._on_loss("a full sync failed after the old data was flushed")
        changed, self._changed = self._changed, False
        for message in [_step("abort"), *([self._stop_log()] if changed else [])]:
            with contextlib.suppress(SaveError):  # a shard that is down needs neither step
                await self._barrier.ask_all(message, to_the_end=True)
        self._saver.is_flushed_for_sync = False
        self._scheduler.end(Operation.LOAD_SYNC)
        if changed and self._rewriter.is_on:
            try:
                await self._rewriter.begin_log(in_exec=False)
            except SaveError as error:
                self._rewriter.scheduled = True
                logger.warning("Failed enabling the AOF after the full sync, will retry: %s", error)
        elif changed and self._config["save"]:
            self._saver.scheduled = True
        # Cancel this task last: if the steps above stall, it gives waiting clients LOADING errors.
        if self._watch is not None:
            self._watch.cancel()
        await self.refusals.set_loading(False)
        self.is_active = False
