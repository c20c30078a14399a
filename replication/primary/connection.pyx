"""See connection.pxd."""

import asyncio
import contextlib
import logging
import time

from protocol.commands import F
from protocol.errors import ProtocolError
from protocol.resp import Scanner
from replication.primary.request import enable_nagle
from replication.status import ReplicaStatus
from sessions.host.direct_input import DirectInput

cimport cython
from libc.string cimport strlen, strncasecmp

from protocol.native_knobs cimport Knob, exceeds, knob
from protocol.numbers cimport parse_int64

cdef enum:
    COMMAND_BYTES_MAX = 64 << 10    # replicas send only acknowledgements

cdef double KEEPALIVE_SECONDS_MAX = 3   # between the newlines of a replica that is loading

# Copied out of the backlog ahead of what the socket takes.
cdef Knob CHUNK_BYTES = knob("replica-send-bytes", 256 << 10, lowest=512)

_log = logging.getLogger("shardis")


@cython.final
cdef class Replica:
    """A cursor into the backlog, and what the replica has acknowledged. An asyncio protocol.

    `unread` is input that came with the request. `worker` is the connection to the worker that has
    passed the replica's socket; None if it relays.
    """

    def __init__(self, owner, request, unread, worker):
        self._owner = owner
        self._history = owner.history
        self.request = request
        self._unread = unread
        self._worker = worker
        self._scanner = Scanner(bulk_bytes_max=COMMAND_BYTES_MAX)
        self.state = "wait_bgsave"
        self.acked = self.fsynced = self.received = -1
        self.connected_at = self.acked_at = time.monotonic()

    @property
    def name(self):
        handshake = self.request.handshake
        host = f"[{handshake.ip}]" if ":" in handshake.ip else handshake.ip
        return f"{host}:{handshake.port or '<unknown-replica-port>'}"

    @property
    def acknowledges(self):
        return self.request.replid is not None and not self.request.handshake.rdb_only

    @property
    def acked_offset(self):
        """-1 until its first acknowledgement."""
        return self.acked

    @property
    def lag_seconds(self):
        return int(time.monotonic() - self.acked_at) if self.state == "online" else 0

    @property
    def silent_seconds(self):
        """A replica sends something every second, unless it is waiting for its snapshot."""
        return 0.0 if self.state == "wait_bgsave" else time.monotonic() - self.acked_at

    @property
    def pending_bytes(self):
        """The part of the stream that is kept for it."""
        return 0 if self.cursor is None else self._history.offset - self.cursor

    @property
    def buffered_bytes(self):
        return self._transport.get_write_buffer_size()

    def stalled_seconds(self, double now):
        """How long the socket has taken nothing. Progress is sampled, so call this regularly."""
        if self.full_since is None:
            return 0.0
        cdef int64_t flushed = self.written_bytes - self.buffered_bytes
        if flushed != self.flushed_bytes:
            self.flushed_bytes, self.flushed_at = flushed, now
        return now - max(self.full_since, self.flushed_at)

    def is_stalled(self, double now, double seconds):
        """Whether it has made no progress for so long. Loading its snapshot counts as progress."""
        if self.state == "online" and self.acked < 0:
            if now - self.acked_at <= max(seconds, KEEPALIVE_SECONDS_MAX):
                return False
            if not self.streams:
                return True
        return self.stalled_seconds(now) > seconds

    def status(self):
        return ReplicaStatus(
            client=self.request.client,
            ip=self.request.handshake.ip,
            port=self.request.handshake.port,
            state=self.state,
            offset=max(self.acked, 0),
            lag_seconds=self.lag_seconds,
            pending_bytes=self.pending_bytes,
            acknowledges=self.acknowledges,
            is_synced=self.state == "online" and self.acked >= 0,
            can_promise=self.request.handshake.sync,
        )

    # Output

    cpdef send(self, bytes data):
        if not self._transport.is_closing():
            self._transport.write(data)
            self.written_bytes += len(data)
            stats = self._owner.stats
            stats.output_bytes += len(data)
            if self._worker is not None:
                stats.direct_bytes += len(data)

    def feed(self, bytes data not None):
        """`data` has just been appended to the history. Returns whether nothing is pending."""
        offset = self._history.offset
        if self.streams and self.full_since is None:
            if <int64_t>offset - <int64_t>self.cursor == len(data) and not exceeds(
                    len(data), CHUNK_BYTES):
                self.cursor = offset
                self.send(data)
                return True
            self._catch_up()
        return not self.pending_bytes

    def put_online(self, *, awaits_ack):
        """After an RDB of unknown length, the replica must see the end marker before any more."""
        self.state, self.acked_at = "online", time.monotonic()
        self.streams = not awaits_ack
        self._catch_up()

    def _catch_up(self):
        backlog = self._history.backlog
        while self.streams and self.full_since is None and self.pending_bytes:
            assert backlog is not None
            assert self.cursor is not None
            if self.is_fetching:
                return
            if self.cursor < backlog.memory_start:
                self.is_fetching = True
                self._owner.memory.read_spilled(self.cursor).add_done_callback(self._fetched)
                return
            data = backlog.read(self.cursor, CHUNK_BYTES.value)
            self.cursor += len(data)
            self.send(data)

    def _fetched(self, job):
        self.is_fetching = False
        if job.exception() is not None:
            self._reject("Can't read the replica's output from disk (%s)", job.exception())
        elif self.streams:
            self.cursor += len(job.result())
            self.send(job.result())
            self._catch_up()

    def finish(self):
        """Close the connection once all output is sent."""
        self.full_since = time.monotonic()  # so that repl-timeout applies
        if self._worker is not None:
            self._transport.close()
        elif not self._transport.is_closing():
            self._transport.write_eof()

    def drop(self):
        if not self.closed:
            self.closed, self.streams, self.cursor = True, False, None
            self._transport.abort()
            if self._direct_input is not None:
                self._direct_input.close()
            if self._worker is not None:
                asyncio.get_running_loop().remove_reader(self._worker.fileno())
                self._worker.close()
            self._owner.detach(self)

    def read_directly(self, poller):
        if self._direct_input is None:
            self._direct_input = DirectInput(poller, self._transport, self.data_received)

    def report_activity(self, since):
        """Reset `idle` in CLIENT LIST if there was input that the worker has not seen."""
        if self._worker is not None and self.acked_at > since:
            with contextlib.suppress(OSError):
                self._worker.send(b"!")

    # asyncio.Protocol

    def connection_made(self, transport):
        self._transport = transport
        self._transport.set_write_buffer_limits(CHUNK_BYTES.value)
        if self._worker is not None:
            asyncio.get_running_loop().add_reader(self._worker.fileno(), self.drop)
            if self.request.nagle:  # the event loop has just turned it off
                enable_nagle(transport.get_extra_info("socket").fileno())
        self._owner.attach(self)
        self.data_received(self._unread)

    def eof_received(self):
        return False

    def connection_lost(self, exc):
        self.drop()

    def pause_writing(self):
        self.full_since = time.monotonic()

    def resume_writing(self):
        self.full_since = None
        self._catch_up()
        self._owner.has_room()

    def data_received(self, data):
        self.acked_at = time.monotonic()  # a replica that is loading sends only newlines
        try:
            for args in self._scanner.feed(data):
                self._handle(args)
        except ProtocolError:
            self._reject("Protocol error from replica %s, disconnecting it", self.name)
        if self._scanner.pending > COMMAND_BYTES_MAX:
            self._reject("Oversized command from replica %s, disconnecting it", self.name)

    cdef int _handle(self, list args) except -1:
        if not args or has_word(args, 0, b"sync") or has_word(args, 0, b"psync"):
            return 0
        cdef bint is_replconf = has_word(args, 0, b"replconf")
        if is_replconf and has_word(args, 1, b"ack") and len(args) > 2:
            if not self.request.handshake.is_backup:
                self.acked = max(self.acked, parse_offset(args[2]))
                if has_word(args, 3, b"fack") and len(args) > 4:
                    self.fsynced = max(self.fsynced, parse_offset(args[4]))
                elif has_word(args, 3, b"received") and len(args) > 6:
                    self.received = max(self.received, parse_offset(args[4]))
                    self.input_us, self.receipt_at = max(parse_offset(args[6]), 0), self.acked_at
                self.received = max(self.received, self.acked)
            elif has_word(args, 3, b"stored") and len(args) > 4:
                self._owner.record_backup(self, parse_offset(args[2]), parse_offset(args[4]))
            if not self.streams and not self.closed and self.state == "online":
                self.put_online(awaits_ack=False)
            self._owner.on_ack(self)
        elif not (is_replconf and has_word(args, 1, b"getack")):
            self._reject_command(args)
        return 0

    def _reject_command(self, args):
        id, name = self._owner.table.lookup(args), args[0][:128].lower().decode(errors="replace")
        if id >= 0 and not self.closed:
            command = self._owner.table.table.by_id[id]
            name = command.name.lower()
            if command.flags & (F.WRITE | F.READONLY | F.MAY_REPLICATE):
                _log.warning(
                    "== CRITICAL == This master is sending an error to its replica: 'Replica can't "
                    "interact with the keyspace' after processing the command %r", name)
        self._reject("Replica generated a reply to command %r, disconnecting it", name)

    def _reject(self, message, detail):
        if not self.closed:
            _log.warning(message + ": %s", detail, self.request.description)
            self.drop()


cdef bint has_word(list args, Py_ssize_t at, const char *word) except -1:
    cdef bytes found = args[at] if at < len(args) else b""
    return <size_t>len(found) == strlen(word) and strncasecmp(found, word, len(found)) == 0


cdef int64_t parse_offset(bytes word) noexcept:
    cdef int64_t offset = 0
    return offset if parse_int64(word, len(word), &offset) else -1
