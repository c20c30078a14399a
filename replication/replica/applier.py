"""Applies the primary's stream round by round. The offset only covers rounds that committed.

It is driven by callbacks, because every turn of the event loop delays the primary's WAIT.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from replication.replica.errors import BadData, LinkError, printable
from replication.replica.loading import ask_router
from replication.replica.rounds import (
    Failures,
    NotStarted,
    RoundRunner,
    SingleShardRunner,
    failures_in,
    is_dependent,
)
from replication.replica.routing import Routing
from replication.replica.splitter import Splitter
from router.worker.transactions.shard_client import ShardLost

if TYPE_CHECKING:
    from replication.history import History
    from replication.replica.connection import Connection
    from replication.replica.round import Round
    from replication.status import LinkStatus
    from router.worker.host import Host

RETRY_SECONDS: Final = 0.002
READ_AHEAD_BYTES: Final = 256 << 10
GATHER_SECONDS: Final = 0.001
GATHER_BYTES: Final = 32 << 10
"""A busy stream is left to pile up briefly, or tiny rounds would keep the shards locked."""
HURRY_SECONDS: Final = 1.0
"""Nothing is gathered for this long after a GETACK: clients of the primary are using WAIT."""
OUT_OF_STEP: Final = "The dataset no longer matches the stream, a full sync is needed"
SHARD_FAILED: Final = "A shard failed while applying the master's stream"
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
    """Lives as long as one connection's stream. `acknowledge` answers a GETACK."""

    def __init__(
        self,
        host: Host,
        history: History,
        status: LinkStatus,
        connection: Connection,
        acknowledge: Callable[[], object],
    ) -> None:
        self._connection = connection
        self._acknowledge = acknowledge
        self._host = host
        self._history = history
        self._status = status
        self._routing = Routing(host.native_table, host.databases)
        self._ranges: list[tuple[int, int, int]] = []
        self._logged: set[bytes] = set()  # names of commands that have failed
        self._awaits_disk = False
        self._splitter = Splitter(self._routing, max(history.database, 0))
        self._single = SingleShardRunner(host, self._answered)
        self._running: Round | None = None
        self._round_ended: asyncio.Event | None = None  # while anybody waits for that
        self._is_sleeping = False
        self._hurry_until = 0.0
        self._stopped: asyncio.Future[None] = host.loop.create_future()

    async def run(self) -> None:
        """Apply the stream until LinkError. If cancelled, it first finishes the current round."""
        self._connection.on_input = self._resume
        try:
            self._resume()
            await self._stopped
        except asyncio.CancelledError:
            await self.between_rounds()
            raise
        finally:
            self._single.close()

    async def between_rounds(self) -> None:
        if self._running is not None:
            self._round_ended = self._round_ended or asyncio.Event()
            await self._round_ended.wait()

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
        return self._splitter.split()

    def _resume(self) -> None:
        if self._running is None:
            self._advance()
            if self._running is not None:
                self._host.reactor.flush_sessions()

    def _advance(self) -> None:
        """Go on until a round is in flight, or there is something else to wait for."""
        try:
            while self._running is None and not self._is_sleeping and not self._stopped.done():
                round = self._next_round()
                if round is None:
                    break
                self._start(round)
        except NotStarted:
            self._sleep(RETRY_SECONDS)
        except Exception as error:
            self._stop(error)

    def _next_round(self) -> Round | None:
        """None if more input is needed. Raises NotStarted, LinkError."""
        connection, splitter = self._connection, self._splitter
        while connection.unread_bytes and splitter.pending < READ_AHEAD_BYTES:
            splitter.feed(connection.take())
        while True:
            if splitter.pending:
                if not self._history.resumable:
                    raise LinkError(OUT_OF_STEP)
                if not self._may_start():
                    raise NotStarted
                if (round := self._split()) is not None:
                    return round
            if not (data := connection.take()):
                return None
            splitter.feed(data)

    def _start(self, round: Round) -> None:
        if not round.shards:
            self._commit(round)
            return
        if len(round.shards) == 1 and not is_dependent(round):
            self._single.start(round)
        else:  # pauses and slot moves wait for the host's barriers
            task = self._host.spawn(self._run_transaction(round))
            self._host.barriers.add(task)
            task.add_done_callback(self._host.barriers.discard)
        self._running = round

    def _answered(self, reply: bytes) -> None:
        try:
            self._check(failures_in(reply))
        except Exception as error:
            self._finish(error)
        else:
            self._finish(None)

    async def _run_transaction(self, round: Round) -> None:
        try:
            self._check(await RoundRunner(self._host.transactions, round).run())
        except Exception as error:
            self._finish(error)
        else:
            self._status.dependent_rounds += is_dependent(round)
            self._finish(None)
        self._host.schedule_flush()

    def _finish(self, error: Exception | None) -> None:
        round, self._running = self._running, None
        assert round is not None
        if self._round_ended is not None:
            self._round_ended.set()
            self._round_ended = None
        if error is None:
            self._commit(round)
            self._advance()
        elif isinstance(error, NotStarted):
            self._sleep(RETRY_SECONDS)
        else:
            self._history.invalidate()
            self._stop(LinkError(SHARD_FAILED) if isinstance(error, ShardLost) else error)

    def _commit(self, round: Round) -> None:
        dispatcher, status, splitter = self._host.dispatcher, self._status, self._splitter
        splitter.report(round, dispatcher.counts, dispatcher.feed, status.address.encode())
        splitter.consume(round)
        self._history.database = round.database
        self._history.append(round.raw)
        status.rounds += 1
        if round.wants_ack:
            self._acknowledge()
            self._hurry_until = status.last_io + HURRY_SECONDS
        elif (
            status.last_io > self._hurry_until
            and 0 < self._connection.unread_bytes < GATHER_BYTES
            and not splitter.pending
        ):
            self._sleep(GATHER_SECONDS)

    def _sleep(self, seconds: float) -> None:
        self._is_sleeping = True
        self._host.loop.call_later(seconds, self._wake)

    def _wake(self) -> None:
        self._is_sleeping = False
        self._resume()

    def _stop(self, error: Exception) -> None:
        if not self._stopped.done():
            self._stopped.set_exception(error)

    def _check(self, failures: Failures) -> None:
        for name, error in failures:
            self._failed(name, error)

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
