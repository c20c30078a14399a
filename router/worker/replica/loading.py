"""Loads the primary's RDB file into the shards' staging databases, which clients cannot see.

full_sync.py then has the router swap them in.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from actors.ipc.control import ControlFailure
from actors.ipc.messages import ResyncAnswer, ResyncRequest
from persistence.rdb import blessed
from persistence.rdb.definitions import definitions_in, search_commands
from persistence.rdb.loader import RdbLoader
from protocol.errors import CommandError
from replication.replica.errors import BadData, LinkError, printable
from replication.replica.rdb_splitter import RdbSplitter
from router.worker.transactions.shard_client import ShardLost

if TYPE_CHECKING:
    from router.worker.host import Host

PROGRESS_SECONDS: Final = 0.1
INTERRUPTED: Final = "The full sync was interrupted: a shard is unavailable"

logger = logging.getLogger("shardis")


async def ask_router(host: Host, request: ResyncRequest) -> bool:
    """Have the router perform one step for this replica, such as committing a full sync.

    Return True, except that the steps "is-empty" (no keys?), "fsync" (all AOFs fsynced?) and
    "has-aof-error" return their answer. Raises LinkError if the request fails.
    """
    assert host.control is not None
    try:
        answer: ResyncAnswer = await host.control.request(request)
    except ControlFailure as error:
        answer = {"error": str(error), "result": False}
    if answer["error"]:
        raise LinkError(f"The full sync was interrupted: {answer['error']}")
    return answer["result"]


def new_splitter(
    host: Host, ranges: Iterable[tuple[int, int, int]] = (), *, checked: bool
) -> RdbSplitter:
    relaxed = host.settings["rdb-version-check"] == "relaxed"
    return RdbSplitter(host.databases, ranges, checked=checked, relaxed=relaxed)


def check_metadata(host: Host, rdb: RdbLoader) -> int:
    """Validate a parsed RDB file's functions, search indexes, BLESS flags and repl-stream-db.

    Return the database that is selected in the replication stream. Raises BadData.
    """
    if blessed.must_refuse(rdb.blessed, host.settings):
        raise BadData(blessed.REFUSAL)
    if rdb.libraries:
        functions = host.new_interpreter().functions
        functions.limited = False
        try:
            functions.restore(rdb.libraries, b"FLUSH")
        except CommandError as error:
            raise BadData(f"Failed loading library, {printable(error.message)}") from None
    try:
        search_commands(definitions_in(rdb))
    except ValueError:
        raise BadData("The search index definitions are corrupt") from None
    text = dict(rdb.aux).get(b"repl-stream-db", b"0")
    if text not in (b"%d" % number for number in range(-1, host.databases)):
        raise BadData(f"repl-stream-db is {printable(text)}, but 'databases' is {host.databases}")
    return max(int(text), 0)


class Loading:
    """Loads the primary's RDB file into temporary databases on the shards, during a full sync.

    Create it only after the router has begun the sync, which keeps slots from moving between
    shards. `total_bytes` is the file's size, or 0 if unknown. `checked` says whether to verify its
    checksum.
    """

    def __init__(self, host: Host, total_bytes: int, *, checked: bool) -> None:
        self._host = host
        self._total_bytes = total_bytes
        self._in_flight: list[tuple[int, asyncio.Future[bytes]]] = []
        self._reported_at = 0.0
        self.rdb = new_splitter(host, host.shard_client.ranges, checked=checked)

    async def feed(self, data: bytes) -> None:
        """Send the keys in the next chunk of the RDB file to the shards. Pass b"" at the end.

        Raises LinkError, RdbError.
        """
        before = self.rdb.loaded
        self.rdb.feed(data)  # while the shards load the previous chunk
        while pieces := self.rdb.take_pieces():
            await self._wait_for_shards()
            for shard, piece, is_last in pieces:
                self._stage(shard, piece, is_last=is_last)
        await asyncio.sleep(0)
        await self._report()
        await self._delay(self.rdb.loaded - before)
        if not data:
            await self._wait_for_shards()
            logger.info("Done loading RDB, keys loaded: %d, keys expired: 0.", self.rdb.loaded)

    def _stage(self, shard: int, piece: bytes, *, is_last: bool) -> None:
        stage = [b"SHARDIS.STAGE", piece, b"%d" % is_last]
        self._in_flight.append((shard, self._host.shard_client.call(shard, stage)))

    async def _wait_for_shards(self) -> None:
        while self._in_flight:
            shard, call = self._in_flight.pop(0)
            try:
                reply = await call
            except ShardLost:
                raise LinkError(INTERRUPTED) from None
            if reply == b":1\r\n":  # the shard paused the load to serve its clients; resume it
                self._stage(shard, b"", is_last=True)
            if reply.startswith(b"-ERR "):
                raise BadData(printable(reply[5:-2]))
            if reply.startswith(b"-"):
                raise LinkError(INTERRUPTED)

    async def _report(self) -> None:
        if time.monotonic() - self._reported_at > PROGRESS_SECONDS:
            self._reported_at = time.monotonic()
            request: ResyncRequest = {
                "op": "resync",
                "step": "progress",
                "loaded_bytes": self.rdb.position,
                "total_bytes": self._total_bytes,
            }
            await ask_router(self._host, request)

    async def _delay(self, keys: int) -> None:
        """Sleep for key-load-delay per key. Tests may change that setting during a load."""
        while keys > 0 and (seconds := self._host.settings["key-load-delay"] / 1e6) > 0:
            batch = min(keys, int(PROGRESS_SECONDS / seconds) + 1)
            await asyncio.sleep(batch * seconds)
            keys -= batch
