"""Reads all shards' writes as one replication stream, and gets their snapshots for full syncs."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

from actors.ipc.boot import Boot
from actors.ipc.control import ControlFailure
from actors.ipc.messages import SnapshotRequest, ToRouter
from protocol.table import NativeTable
from replication.stream.collector import Collector
from replication.stream.endpoint import SnapshotReply, listen, stream_path
from replication.stream.snapshot import Rdb, SyncError, receive, spool
from sessions.net.poller import Poller

OnCut = Callable[[], Awaitable[tuple[str, int, int]]]
"""A callback that returns the replication ID, offset and selected database at a snapshot point."""
Cursors = tuple[dict[int, int], dict[int, tuple[int, bool]]]
"""How far the shards' ring buffers have been merged into the stream; see `Merger.cursors`."""


class Stream:
    """Merges all shards' writes into one replication stream, and passes it to `emit`.

    `emit` always gets whole commands and transactions. If a write is lost, the stream stops, and
    `broken` is called with the reason. `ask` sends a request to the router.
    """

    def __init__(
        self,
        boot: Boot,
        table: NativeTable,
        loop: asyncio.AbstractEventLoop,
        emit: Callable[[bytes], None],
        broken: Callable[[str], None],
        ask: Callable[[ToRouter], Awaitable[Any]],
    ) -> None:
        self._directory = boot.directory
        self._table = table
        self._rounds = boot.rounds
        self._shards = len(boot.topology.shards)
        self._loop = loop
        self._emit = emit
        self._broken = broken
        self._ask = ask
        self.collector: Collector | None = None
        self.poller: Poller | None = None  # gets the shards' wake-ups sooner than the event loop
        self._is_urgent = self._outlasts_shards = False
        self.cursors: Cursors | None = None  # matches what was emitted; see `set_urgent`
        self.on_cursors: Callable[[], None] = lambda: None  # called when `cursors` changes
        self._on_poll: Callable[[], None] | None = None
        self._snapshot_names = (f"rdb.{boot.epoch}.{number}" for number in itertools.count())
        self._cuts: dict[str, OnCut] = {}  # by socket path

    @property
    def running(self) -> bool:
        return self.collector is not None

    @property
    def has_gap(self) -> bool:
        """Whether the replication stream is missing writes because a shard has crashed.

        The crashed shard is restarted, but the new process's writes do not reach this stream.
        """
        return self.collector is not None and self.collector.has_gap

    @property
    def queued_bytes(self) -> int:
        """The writes that wait behind a slow shard, except each shard's largest."""
        return 0 if self.collector is None else self.collector.merger.queued_bytes

    @property
    def emitted_bytes(self) -> int:
        """A counter that grows while the merger makes progress."""
        return 0 if self.collector is None else self.collector.merger.emitted_bytes

    def shed(self) -> None:
        """End the stream, to free `queued_bytes`."""
        self._break("too little memory is left for the writes that are queued behind a slow shard")

    async def start(self) -> None:
        """Make all shards record their writes for the replication stream.

        No cross-shard write may commit until this returns, unless the shards have recorded since
        they started. Their rings then arrive one by one, and must be merged together.
        """
        try:
            if self.collector is None:
                from_boot = stream_path(self._directory).is_file()
                self._open().lacks_rings = from_boot
            await self._ask({"op": "stream-switch", "on": True})
            if self.collector is not None and self.collector.lacks_rings:
                self.collector.lacks_rings = False
                self.collector.poll()
        except (OSError, ControlFailure) as error:
            self._break(f"can't start the replication stream: {error}")

    async def take_over(self, cursors: Cursors | None) -> bool:
        """Continue reading the shards' writes where a crashed replication process left off.

        `cursors` are the read positions that it saved, if any. On success, return True; the caller
        must then call `resume`. Otherwise, make the shards discard their buffered writes, and
        return False.
        """
        with contextlib.suppress(OSError, ControlFailure):
            if cursors is not None and await self._rewind(cursors):
                return True
        self._close()
        stream_path(self._directory).unlink(missing_ok=True)
        await self._ask({"op": "stream-switch", "on": False})
        return False

    async def _rewind(self, cursors: Cursors) -> bool:
        self._is_urgent = True  # as before the crash, so that turning it off drops the cursors
        collector = self._open()
        collector.is_suspended = True
        await self._ask({"op": "stream-switch", "on": True})
        rings = collector.rings
        if collector.closed or rings.keys() != cursors[0].keys():
            return False
        collector.merger.rewind(*cursors)
        # A shard may have been overwriting its ring while `rewind` copied from it. After this round
        # trip, `still_has` detects that.
        await self._ask({"op": "stream-switch", "on": True})
        is_intact = all(rings[id].still_has(position) for id, position in cursors[0].items())
        self.cursors = cursors
        return is_intact and not collector.closed

    def resume(self) -> None:
        if self.collector is not None:
            self.collector.resume()

    def _open(self) -> Collector:
        path = stream_path(self._directory)
        self.collector = Collector(
            self._table,
            path,
            self._rounds,
            self._shards,
            self._loop,
            self._emit,
            self._break,
            self.poller,
        )
        self._configure(self.collector)
        return self.collector

    def _configure(self, collector: Collector) -> None:
        collector.is_urgent, collector.outlasts_shards = self._is_urgent, self._outlasts_shards
        collector.on_poll = self._on_poll
        collector.keep_rings(self._merged if self._is_urgent else None)

    def _merged(self, data: bytes) -> None:
        collector = self.collector
        is_whole = collector is not None and not collector.has_gap
        self.cursors = collector.merger.cursors() if collector and is_whole else None
        if data:
            self._emit(data)
        else:
            self.on_cursors()

    async def stop(self) -> None:
        """Make the shards stop recording writes, and discard any not yet added to the stream."""
        self._close()
        path = stream_path(self._directory)
        from_boot = path.is_file()
        path.unlink(missing_ok=True)
        if from_boot:  # the shards have no connection that could close
            await self._ask({"op": "stream-switch", "on": False})

    def after_drain(self, callback: Callable[[], None], *, is_cut: bool = False) -> None:
        """Call `callback` once all of the shards' writes so far are in the replication stream.

        It is also called if the stream stops, or is not running. Pass `is_cut` while all shards are
        paused for a snapshot.
        """
        if self.collector is None:
            callback()
        else:
            self.collector.after_drain(callback, is_cut)

    async def drain(self, *, is_cut: bool = False) -> None:
        drained = asyncio.Event()
        self.after_drain(drained.set, is_cut=is_cut)
        await drained.wait()

    def poll(self) -> None:
        """Read new writes from the shards' ring buffers, merge them in order, and call `emit`.

        A write is held back until its position in the merged stream is certain.
        """
        if self.collector is not None:
            self.collector.poll()

    def set_on_poll(self, callback: Callable[[], None] | None) -> None:
        """Set or clear the callback that runs after each read of the shards' ring buffers."""
        self._on_poll = callback
        if self.collector is not None:
            self.collector.on_poll = callback

    def expect_write(self) -> None:
        """Ask the shards to wake the replicator as soon as they next write.

        Otherwise that write would wait until the replicator next polls the shards.
        """
        if self.collector is not None:
            self.collector.request_wakeups()

    def set_urgent(self, is_urgent: bool, *, outlasts_shards: bool = False) -> None:
        """Set how hard the stream tries to deliver writes to replicas despite stalls and crashes.

        With `is_urgent`, it skips a stalled shard after a short wait, and can survive a crash of
        the replication process. With `outlasts_shards`, it delivers the remaining writes for some
        seconds after a shard has crashed, up to the first transaction that lacks a part.
        """
        if (is_urgent, outlasts_shards) == (self._is_urgent, self._outlasts_shards):
            return
        self._is_urgent, self._outlasts_shards = is_urgent, outlasts_shards
        if self.collector is not None:
            self._configure(self.collector)
        if is_urgent:
            self._merged(b"")
        else:
            self._forget_cursors()

    def _forget_cursors(self) -> None:
        self.cursors = None
        self.on_cursors()

    def reselect(self) -> None:
        """Put a SELECT before the next command."""
        if self.collector is not None:
            self.collector.merger.reselect()

    def topology_changed(self, shards: int) -> None:
        self._shards = shards
        if self.collector is None:
            return
        self.collector.shards = shards
        if not (self.has_gap or stream_path(self._directory).exists()):  # new shards need it
            self._break("the socket of the replication stream was deleted")

    def _close(self) -> None:
        if self.collector is not None:
            self._forget_cursors()
            self.collector.close()
            self.collector = None

    def _break(self, reason: str) -> None:
        self._close()
        self._broken(reason)

    @asynccontextmanager
    async def snapshot(
        self, *, diskless: bool, only_functions: bool, on_cut: OnCut, record: bool = True
    ) -> AsyncIterator[Rdb]:
        """Snapshot all shards, and yield the result as one RDB stream. Raises SyncError.

        Unless `diskless`, the RDB is first written to a temporary file. With `only_functions`, it
        has the function libraries but no keys. Leaving the block aborts the snapshot.

        The shards pause briefly at the start. During that pause, `record` starts the replication
        stream if it is off. `on_cut` is then called to get the offset that matches the snapshot.
        """
        await self.drain()  # so that little is left to drain while the shards are paused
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
                reply: SnapshotReply = await self._ask(request)
                if reply["error"]:
                    # The stream may have started after the shards resumed, and so lack writes.
                    if request["starts_stream"] and self.running:
                        self._break(reply["error"])
                    raise SyncError(reply["error"])
                rdb = await stack.enter_async_context(receive(listener, reply))
                if not diskless:
                    rdb = await stack.enter_async_context(spool(rdb, reply["directory"]))
            except (OSError, ControlFailure) as error:
                raise SyncError(str(error)) from None
            yield rdb

    async def cut(self, path: str) -> tuple[str, int, int] | None:
        """Return the (replication ID, offset, selected database) to store in a snapshot.

        The router asks for this while it has paused all shards. `path` is the socket that will
        receive the snapshot. Return None if that snapshot is unknown or has failed.
        """
        try:
            return await self._cuts[path]() if path in self._cuts else None
        except SyncError:
            return None

    async def _at_cut(self, on_cut: OnCut, record: bool) -> tuple[str, int, int]:
        if record and not self.running:
            await self.start()
        await self.drain(is_cut=True)
        if self.has_gap or (record and not self.running):
            raise SyncError("the replication stream has stopped")
        self.reselect()
        return await on_cut()
