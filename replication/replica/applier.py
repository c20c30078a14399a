"""Applies the primary's stream round by round. The offset only covers rounds that committed."""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final

from replication.replica.errors import BadData, LinkError, printable
from replication.replica.loading import ask_router
from replication.replica.rounds import NotStarted, RoundRunner
from replication.replica.routing import Routing
from replication.replica.splitter import Splitter
from replication.replica.tasks import uninterrupted
from router.worker.transactions.shard_client import ShardLost

if TYPE_CHECKING:
    from replication.history import History
    from replication.replica.round import Round
    from replication.status import LinkStatus
    from router.worker.host import Host

RETRY_SECONDS: Final = 0.002
DIVERGED: Final = (
    *(b"WRONGTYPE", b"NOGROUP", b"BUSYGROUP", b"BUSYKEY", b"INVALIDOBJ"),
    b"ERR no such key",
    b"ERR index out of range",
    b"ERR value is not an integer",
    b"ERR hash value is not",
    b"ERR increment or decrement would overflow",
    b"ERR One or more scores",
    b"ERR could not decode requested zset member",
    b"ERR Library not found",
    b"ERR The ID specified in",
    b"ERR The XGROUP subcommand requires the key to exist",
)
"""Errors that local writes or eviction can cause. Others mean that a command was not understood."""

logger = logging.getLogger("shardis")


class Applier:
    """Lives as long as one connection's stream. Feed its `splitter`."""

    def __init__(self, host: Host, history: History, status: LinkStatus) -> None:
        self._host = host
        self._history = history
        self._status = status
        self._routing = Routing(host.native_table, host.databases)
        self._ranges: list[tuple[int, int, int]] = []
        self._logged: set[bytes] = set()  # names of commands that have failed
        self._awaits_disk = False
        self.splitter = Splitter(self._routing, max(history.database, 0))
        self.running: asyncio.Task[None] | None = None

    async def apply_next(self) -> Round | None:
        """Apply one round; None if more input is needed. Raises LinkError."""
        while self.splitter.pending:
            if not self._history.resumable:
                raise LinkError("The dataset no longer matches the stream, a full sync is needed")
            if self._may_start():
                round = self._split()
                if round is None or await self._try(round):
                    return round
            await asyncio.sleep(RETRY_SECONDS)
        return None

    async def check_disk(self) -> None:
        """Hold back the stream while the AOF cannot be written. Redis exits instead."""
        settings, failed = self._host.settings, False
        if settings["appendonly"] and not settings["replica-ignore-disk-write-errors"]:
            failed = await ask_router(self._host, {"op": "resync", "step": "has-aof-error"})
        if failed and not self._awaits_disk:
            logger.warning("Not applying the master's stream until the AOF can be written again")
        self._awaits_disk = failed

    def _may_start(self) -> bool:
        """Rounds wait like a client's writes, and while a key could be in either of two shards."""
        clients = self._host.clients
        is_paused = clients.timer is not None or self._awaits_disk
        return not (is_paused or clients.held or self._host.dispatcher.open_slots)

    def _split(self) -> Round | None:
        shards = self._host.shard_client
        if shards.ranges is not self._ranges:  # every topology brings a new list
            self._ranges = shards.ranges
            self._routing.set_slots(shards.ranges, len(shards.epochs))
        return self.splitter.split()

    async def _try(self, round: Round) -> bool:
        if not round.shards:
            await self._run(round)  # does not suspend
            return True
        # Pauses and slot moves wait for the host's barriers.
        task = self.running = self._host.spawn(self._run(round))
        self._host.barriers.add(task)
        task.add_done_callback(self._host.barriers.discard)
        try:
            await uninterrupted(task)
        except NotStarted:
            return False
        return True

    async def _run(self, round: Round) -> None:
        runner = RoundRunner(self._host.transactions, round)
        try:
            await runner.run()
            for name, error in runner.failures:
                self._failed(name, error)
        except NotStarted:
            raise
        except Exception as error:
            self._history.invalidate()
            if isinstance(error, ShardLost):
                raise LinkError("A shard failed while applying the master's stream") from None
            raise
        dispatcher = self._host.dispatcher
        source = self._status.address.encode()
        self.splitter.report(round, dispatcher.counts, dispatcher.feed, source)
        self.splitter.consume(round)
        self._history.database = round.database
        self._history.append(round.raw)
        self._status.rounds += 1
        self._status.dependent_rounds += runner.is_dependent

    def _failed(self, name: bytes, error: bytes) -> None:
        command, text = name.decode().lower(), printable(error)
        self._status.error_replies += 1
        if name not in self._logged:
            self._logged.add(name)
            logger.warning(
                "== CRITICAL == This replica is sending an error to its master: '-%s' after "
                "processing the command '%s'",
                text,
                command,
            )
        settings = self._host.settings
        tolerated = settings["propagation-error-behavior"] == "ignore"
        tolerated |= not settings["replica-read-only"]
        has_diverged = error.startswith(DIVERGED) or error.endswith(b" already exists")
        if not (tolerated and has_diverged):
            raise BadData(f"'{command}' failed: {text}")
