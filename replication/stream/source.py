"""The replicator's source of commands and snapshots."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from actors.ipc.boot import Boot
from actors.ipc.control import ControlFailure, Message
from replication.stream.collector import Collector
from replication.stream.endpoint import SnapshotReply, SnapshotRequest, Switch, listen, stream_path
from replication.stream.snapshot import Rdb, SyncError, receive, spool

OnCut = Callable[[], Awaitable[tuple[str, int, int]]]
"""Yields the replication id, offset and selected database that a snapshot corresponds to."""


class Cursors(NamedTuple):
    """The state of a merger."""

    rings: dict[int, int]  # by inode: how many of its bytes have been merged
    split: dict[int, tuple[int, bool]]  # see Merger.cursors


class Stream:
    """The merged stream of all shards' writes.

    `emit` gets whole commands and transactions. `ask` sends a request to the router.

    If records are lost, the stream stops and calls `broken` with the reason.
    """

    def __init__(
        self,
        boot: Boot,
        loop: asyncio.AbstractEventLoop,
        emit: Callable[[bytes], None],
        broken: Callable[[str], None],
        ask: Callable[[Message], Awaitable[Any]],
    ) -> None:
        self._directory = boot.directory
        self._rounds = boot.rounds
        self._shards = len(boot.topology.shards)
        self._loop = loop
        self._emit = emit
        self._broken = broken
        self._ask = ask
        self._collector: Collector | None = None
        self._is_urgent = self._outlasts_shards = False
        self.cursors: Cursors | None = None  # after all that has been emitted, while it is urgent
        self.on_cursors: Callable[[], None] = lambda: None  # called when `cursors` changes
        self._on_poll: Callable[[], None] | None = None
        self._snapshot_names = (f"rdb.{boot.epoch}.{number}" for number in itertools.count())
        self._cuts: dict[str, OnCut] = {}  # by socket path

    @property
    def running(self) -> bool:
        return self._collector is not None

    @property
    def has_gap(self) -> bool:
        """Whether a shard has crashed. The writes of its successor are not recorded."""
        return self._collector is not None and self._collector.has_gap

    async def start(self) -> None:
        """Record in all shards. No cross-shard write may commit until this returns."""
        try:
            if self._collector is None:
                self._open()
            await self._ask({**Switch(op="stream-switch", on=True)})
        except (OSError, ControlFailure) as error:
            self._break(f"can't start the replication stream: {error}")

    async def take_over(self, cursors: Cursors | None) -> bool:
        """Collect the rings of a replicator that has crashed, or have the shards discard them.

        After True, nothing is emitted until `resume`.
        """
        with contextlib.suppress(OSError, ControlFailure):
            if cursors is not None and await self._rewind(cursors):
                return True
        self._close()
        stream_path(self._directory).unlink(missing_ok=True)
        await self._ask({**Switch(op="stream-switch", on=False)})
        return False

    async def _rewind(self, cursors: Cursors) -> bool:
        self._is_urgent = True  # as in the predecessor, so that turning it off drops the cursors
        collector = self._open()
        collector.is_suspended = True
        await self._ask({**Switch(op="stream-switch", on=True)})
        rings = collector.rings
        if collector.closed or rings.keys() != cursors.rings.keys():
            return False
        collector.merger.rewind(*cursors)
        # After this round trip, a write that has overlapped with the copy is visible.
        await self._ask({**Switch(op="stream-switch", on=True)})
        is_intact = all(rings[id].still_has(position) for id, position in cursors.rings.items())
        self.cursors = cursors
        return is_intact and not collector.closed

    def resume(self) -> None:
        if self._collector is not None:
            self._collector.resume()

    def _open(self) -> Collector:
        path = stream_path(self._directory)
        self._collector = Collector(
            path, self._rounds, self._shards, self._loop, self._emit, self._break
        )
        self._configure(self._collector)
        return self._collector

    def _configure(self, collector: Collector) -> None:
        collector.is_urgent, collector.outlasts_shards = self._is_urgent, self._outlasts_shards
        collector.on_poll = self._on_poll
        collector.keep_rings(self._merged if self._is_urgent else None)

    def _merged(self, data: bytes) -> None:
        collector = self._collector
        cursors = None if collector is None or self.has_gap else collector.merger.cursors()
        self.cursors = None if cursors is None else Cursors(*cursors)
        if data:
            self._emit(data)
        else:
            self.on_cursors()

    async def stop(self) -> None:
        """Stop recording, and discard what has not been emitted."""
        self._close()
        path = stream_path(self._directory)
        from_boot = path.is_file()
        path.unlink(missing_ok=True)
        if from_boot:  # the shards have no connection that could close
            await self._ask({**Switch(op="stream-switch", on=False)})

    def after_drain(self, callback: Callable[[], None]) -> None:
        """Call back when every write so far has been emitted, or the stream has stopped."""
        if self._collector is None:
            callback()
        else:
            self._collector.after_drain(callback)

    async def drain(self) -> None:
        drained = asyncio.Event()
        self.after_drain(drained.set)
        await drained.wait()

    def poll(self) -> None:
        """Emit what can be merged now."""
        if self._collector is not None:
            self._collector.poll()

    def set_on_poll(self, callback: Callable[[], None] | None) -> None:
        """Call back whenever the rings have been read."""
        self._on_poll = callback
        if self._collector is not None:
            self._collector.on_poll = callback

    def expect_write(self) -> None:
        """Emit the next write at once, without batching it."""
        if self._collector is not None:
            self._collector.request_wakeups()

    def set_urgent(self, is_urgent: bool, *, outlasts_shards: bool = False) -> None:
        """Whether writes soon pass a stalled shard, and the stream can outlast this process.

        With `outlasts_shards`, the crash of a shard breaks it only after some seconds.
        """
        if (is_urgent, outlasts_shards) == (self._is_urgent, self._outlasts_shards):
            return
        self._is_urgent, self._outlasts_shards = is_urgent, outlasts_shards
        if self._collector is not None:
            self._configure(self._collector)
        if is_urgent:
            self._merged(b"")
        else:
            self._forget_cursors()

    def _forget_cursors(self) -> None:
        self.cursors = None
        self.on_cursors()

    def reselect(self) -> None:
        """Put a SELECT before the next command."""
        if self._collector is not None:
            self._collector.merger.reselect()

    def topology_changed(self, shards: int) -> None:
        self._shards = shards
        if self._collector is None:
            return
        self._collector.shards = shards
        if not (self.has_gap or stream_path(self._directory).exists()):  # a new shard needs it
            self._break("the socket of the replication stream was deleted")

    def _close(self) -> None:
        if self._collector is not None:
            self._forget_cursors()
            self._collector.close()
            self._collector = None

    def _break(self, reason: str) -> None:
        self._close()
        self._broken(reason)

    @asynccontextmanager
    async def snapshot(
        self, *, diskless: bool, only_functions: bool, on_cut: OnCut, record: bool = True
    ) -> AsyncIterator[Rdb]:
        """One RDB of all shards. Leaving the block aborts it. Raises SyncError.

        `on_cut` is called while the shards are held, after every write in the snapshot has been
        emitted. With `record`, the stream starts then if it is off.
        """
        await self.drain()  # so that little is left to wait for while the shards are held
        path = Path(self._directory, next(self._snapshot_names))
        request = SnapshotRequest(
            op="stream-snapshot",
            path=str(path),
            diskless=diskless,
            only_functions=only_functions,
            starts_stream=record and not self.running,
        )
        async with AsyncExitStack() as stack:
            self._cuts[str(path)] = partial(self._at_cut, on_cut, record)
            stack.callback(self._cuts.pop, str(path))
            stack.callback(path.unlink, missing_ok=True)
            try:
                listener = stack.enter_context(listen(path))
                reply: SnapshotReply = await self._ask({**request})
                if reply["error"]:
                    if request["starts_stream"] and self.running:  # perhaps after the hold ended
                        self._break(reply["error"])
                    raise SyncError(reply["error"])
                rdb = await stack.enter_async_context(receive(listener, reply))
                if not diskless:
                    rdb = await stack.enter_async_context(spool(rdb, reply["directory"]))
            except (OSError, ControlFailure) as error:
                raise SyncError(str(error)) from None
            yield rdb

    async def cut(self, path: str) -> tuple[str, int, int] | None:
        """Answer the router's `Cut`."""
        try:
            return await self._cuts[path]() if path in self._cuts else None
        except SyncError:
            return None

    async def _at_cut(self, on_cut: OnCut, record: bool) -> tuple[str, int, int]:
        if record and not self.running:
            await self.start()
        await self.drain()
        if self.has_gap or (record and not self.running):
            raise SyncError("the replication stream has stopped")
        self.reselect()
        return await on_cut()
