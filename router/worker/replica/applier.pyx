"""Applies the primary's stream round by round. The offset only covers rounds that committed.

It is driven by callbacks, because every turn of the event loop delays the primary's WAIT.
"""

import asyncio
import logging
from functools import partial

from actors.ipc.pressure import PRESSURE
from actors.system.redaction import redacted
from protocol.knobs import knob
from replication.replica.cluster_commands import NOTICES
from replication.replica.errors import BadData, LinkError, PartlyApplied, TooLarge, printable
from replication.replica.parts import APPLIED
from replication.replica.routing import Routing
from replication.replica.splitter import Splitter
from replication.replica.tasks import uninterrupted
from router.worker.replica.loading import ask_router
from router.worker.replica.rounds import (
    LargeOperands, NotStarted, RoundRunner, failures_in, is_dependent,
)
from router.worker.transactions.shard_client import ShardLost

cimport cython

from replication.replica.round cimport Round

RETRY_SECONDS = 0.002
READ_AHEAD_BYTES = knob("replica-read-ahead-bytes", 256 << 10, lowest=256)
GATHER_SECONDS = 0.001
GATHER_BYTES = 32 << 10
"""A busy stream is left to pile up briefly, or tiny rounds would keep the shards locked."""
HURRY_SECONDS = 1.0
"""Nothing is gathered for this long after a GETACK: clients of the primary are using WAIT."""
LARGE_SECONDS = 1.0
LARGE_KEYS_MAX = 4096
"""Keys that were too large to copy are remembered for so long, and up to so many."""
APPLY_HEAD = b"*2\r\n$13\r\nSHARDIS.APPLY\r\n$%d\r\n"
OUT_OF_STEP = "The dataset no longer matches the stream, a full sync is needed"
SHARD_FAILED = "A shard failed while applying the master's stream"
DIVERGED = (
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


@cython.final
cdef class Applier:
    """Lives as long as one connection's stream. `acknowledge` answers a GETACK.

    `on_handover` gets the offset after a round that ends with GETACK, once that round can only
    commit or end the history. `run` waits for either, even if it is cancelled.
    """

    cdef public object on_handover
    cdef readonly bint is_drained   # it has applied every whole command of a closed connection

    cdef object _host, _history, _status, _connection, _acknowledge
    cdef object _dispatcher, _routing, _ranges, _splitter
    cdef object _session        # for the rounds of a single shard, which need no locks
    cdef bytes _reply           # what has arrived on it
    cdef bytes _source          # for MONITOR
    cdef set _logged            # names of commands that have failed
    cdef bint _awaits_disk, _is_sleeping, _is_torn
    cdef bint _is_final         # the running round cannot be retried
    cdef double _hurry_until, _large_until
    cdef Round _running
    cdef object _round_ended    # an event, while anybody waits for that
    cdef object _stopped

    def __init__(self, host, history, status, connection, acknowledge):
        self._connection = connection
        self._acknowledge = acknowledge
        self._host = host
        self._history = history
        self._status = status
        self._routing = Routing(host.native_table, host.databases)
        self._logged = set()
        self._splitter = Splitter(self._routing, max(history.database, 0))
        self._splitter.old_json_rules = status.json_rules
        self._dispatcher = host.dispatcher
        self._session = host.dispatcher.open_session(0)
        self._session.driver = self
        self._reply, self._source = b"", status.address.encode()
        self._stopped = host.loop.create_future()

    async def run(self):
        """Apply the stream until LinkError. If cancelled, it first finishes the current round."""
        self._connection.on_input = self._resume
        try:
            self._resume()
            await self._stopped
        except asyncio.CancelledError:
            await self.between_rounds()
            if self._is_torn:
                await uninterrupted(ask_router(self._host, {"op": "resync", "step": "damage"}))
            raise
        finally:
            self._session.closed_by_driver()
            if self._running is None:   # reference cycles keep the rest until the next collection
                self._splitter.clear()

    @property
    def is_working(self):
        return not self._stopped.done() and (self._running is not None or self._may_start())

    @property
    def awaits_input(self):
        return self._running is None and not self._is_sleeping

    async def between_rounds(self):
        if self._running is not None:
            self._round_ended = self._round_ended or asyncio.Event()
            await self._round_ended.wait()

    async def check_disk(self):
        """Hold back the stream while the AOF cannot be written. Redis exits instead."""
        settings, failed = self._host.settings, False
        if settings["appendonly"] and not settings["replica-ignore-disk-write-errors"]:
            failed = await ask_router(self._host, {"op": "resync", "step": "has-aof-error"})
        if failed and not self._awaits_disk:
            logger.warning("Not applying the master's stream until the AOF can be written again")
        self._awaits_disk = failed

    cdef bint _may_start(self) except -1:
        """Rounds wait like a client's writes, and while a key could be in either of two shards."""
        clients = self._host.clients
        is_paused = clients.timer is not None or self._awaits_disk or PRESSURE.awaits_reclaim
        return not (is_paused or clients.held or self._dispatcher.open_slots)

    cdef Round _split(self):
        shards = self._host.shard_client
        if shards.ranges is not self._ranges:  # every topology brings a new list
            self._ranges = shards.ranges
            self._routing.set_slots(shards.ranges, len(shards.epochs))
        self._routing.is_ordered = self._host.coordinator.orders_events and len(shards.epochs) > 1
        return self._splitter.split()

    def _resume(self):
        if self._running is None:
            self._advance()
            if self._running is not None:
                self._host.reactor.flush_sessions()
            if self._is_final and self._running.wants_ack and self.on_handover is not None:
                self.on_handover(self._history.offset + self._running.length)

    cdef _advance(self):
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

    cdef Round _next_round(self):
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
            self.is_drained = bool(connection.failure) and not connection.unread_bytes
            if not (data := connection.take()):
                return None
            splitter.feed(data)

    cdef _start(self, Round round):
        if not round.shards:
            self._commit(round)
            return
        is_simple = not is_dependent(round) and not self._splitter.may_fail
        if is_simple and len(round.shards) == 1 and not round.is_large:
            if self._dispatcher.absence_of(round.shards) is not None:
                raise NotStarted
            self._session.pinned, part = round.parts(0).popitem()
            self._session.push(b"".join((APPLY_HEAD % len(part), part, b"\r\n")))
            self._is_final = True
        else:
            runner = RoundRunner(self._host, self._session, round, self._check,
                                 partial(self._consume, round), may_fail=self._splitter.may_fail)
            runner.start(partial(self._transaction_ended, runner))
        self._running = round

    def flush_session(self, session):
        self._reply += session.take_output()
        if self._reply and not session.unanswered and not session.output_bytes:
            reply, self._reply = self._reply, b""
            self._answered(reply)

    def close_session(self, session):
        """The shard has died."""
        session.closed_by_driver()
        self._host.loop.call_soon(self._answered, b"")

    cpdef _answered(self, bytes reply):
        try:
            if reply != APPLIED:
                self._check_committed(failures_in(reply))
        except Exception as error:
            self._finish(error)
        else:
            self._finish(None)

    def _transaction_ended(self, runner, error):
        if error is None:
            try:
                self._check_committed(runner.failures)
                self._status.dependent_rounds += is_dependent(self._running)
            except Exception as failure:
                error = failure
        self._finish(error)

    cdef _finish(self, error):
        round, self._running, self._is_final = self._running, None, False
        assert round is not None
        if self._round_ended is not None:
            self._round_ended.set()
            self._round_ended = None
        if error is None:
            self._commit(round)
            self._advance()
        elif isinstance(error, LargeOperands):
            if not self._routing.large:
                self._large_until = self._status.last_io + LARGE_SECONDS
            self._routing.large.update(error.keys)
            self._advance()
        elif isinstance(error, NotStarted):
            self._sleep(RETRY_SECONDS)
        else:
            self._history.invalidate()      # so that the next sync does not repeat the command
            self._stop(LinkError(SHARD_FAILED) if isinstance(error, ShardLost) else error)

    cpdef _consume(self, Round round):
        dispatcher = self._dispatcher
        self._splitter.report(round, dispatcher.counts, dispatcher.feed, self._source)
        if round.is_large:
            self._history.make_room(round.length)
            self._splitter.consume(round, self._history.bytes_needed(round.length))
        else:
            self._splitter.consume(round)

    cdef _commit(self, Round round):
        status, splitter = self._status, self._splitter
        if not round.is_large or round.raw is None:
            self._consume(round)
        if <size_t>len(round.raw) < round.length:
            self._history.skip(round.length - len(round.raw))
        self._history.database = round.database
        self._history.append(round.raw)
        status.rounds += 1
        if round.notices is not None:
            self._host.control.notify({"op": NOTICES, "notices": round.notices})
        large = self._routing.large
        if large and (status.last_io > self._large_until or len(large) > LARGE_KEYS_MAX):
            large.clear()
        if round.wants_ack:
            self._acknowledge()
            self._hurry_until = status.last_io + HURRY_SECONDS
        elif (
            status.last_io > self._hurry_until
            and 0 < self._connection.unread_bytes < GATHER_BYTES
            and not splitter.pending
        ):
            self._sleep(GATHER_SECONDS)

    def _sleep(self, seconds):
        self._is_sleeping = True
        self._host.loop.call_later(seconds, self._wake)

    def _wake(self):
        self._is_sleeping = False
        self._resume()

    def _stop(self, error):
        self._is_torn |= isinstance(error, PartlyApplied)
        if isinstance(error, TooLarge):
            self._history.invalidate()
        if not self._stopped.done():
            self._stopped.set_exception(error)

    cdef _check_committed(self, list failures):
        try:
            self._check(failures)
        except BadData as error:
            if len(self._running.shards) == 1 and b"\n*" not in self._running.raw:
                raise       # it was the only command
            raise PartlyApplied(str(error)) from None

    def _check(self, list failures):
        for name, error in failures:
            self._failed(name, error)

    def _failed(self, name, error):
        command, text = name.decode().lower(), redacted(printable(error))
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
