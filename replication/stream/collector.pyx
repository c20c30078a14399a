"""The replicator's end of the rings: accepts them from the shards and runs the merger.

While writes arrive it polls on a short timer, which batches them and costs the shards no system
calls. When the rings stay empty it asks for a wake-up instead.
"""

import contextlib
import mmap
import os
import select
import socket
from collections import deque
from functools import partial

from actors.ipc.pressure import PRESSURE, Level
from replication.stream.endpoint import listen, read_wakeups
from replication.stream.merger import Merger, StreamBroken
from replication.stream.ring import Ring

cimport cython
from libc.stdint cimport INT64_MAX, int64_t, uint64_t
from posix.unistd cimport read

cdef extern from "<poll.h>" nogil:
    struct pollfd:
        int fd
        short events
    int poll(pollfd *, unsigned long, int)
    const short POLLIN

POLL_SECONDS = 0.001
BUSY_POLL_PERIODS = 4
"""A busy stream is polled every so many POLL_SECONDS. Each poll wakes every process of a replica,
which costs more than applying a hundred writes. A drain, as for WAIT, suspends this."""
BUSY_BYTES_MIN = 128
BUSY_BYTES_MAX = 128 << 10
"""A stream is busy between these rates, per POLL_SECONDS. With more, the rings could fill up."""
BUSY_LEVEL = 8 << 10
BURST_BYTES_MAX = 2 << 10
"""Batches write in bursts, so a leaky bucket tells the rate. A poll adds no more than a burst."""
IDLE_POLL_SECONDS = 0.25
BLOCKED_POLLS_MAX = 60_000
"""After so many POLL_SECONDS, a transaction's missing part counts as lost."""
LATE_POLLS_MAX = 500
"""After so many, the stream stops waiting for a shard that admits no rounds, and for that shard's
transactions. It then goes as far as `Rounds.ordered`, which covers every acknowledged write."""
SHORT_POLLS_MAX = 50
SHORT_BYTES_MIN = 4 << 20
"""The same when memory is short, once so many bytes are queued."""
GAP_SECONDS_MAX = 10.0
"""For the replicas to get the remaining writes after a shard's crash, if `outlasts_shards`.
The stream ends sooner at a transaction that stays incomplete for LATE_POLLS_MAX."""
SHARD_EXITED = "a shard exited unexpectedly"


@cython.final
cdef class Collector:
    """One uninterrupted stream. After a loss it closes itself and calls `broken`."""

    cdef readonly object merger
    cdef readonly bint closed
    cdef public object shards
    cdef public bint is_urgent  # acknowledged writes must reach the replicas before a failover
    cdef public bint is_suspended   # it takes rings, but reads nothing
    cdef public bint lacks_rings    # likewise, because some with earlier records have yet to come
    cdef public bint outlasts_shards
    cdef public object on_poll  # called after each one, and before one for a wake-up; or None
    cdef object _poller         # watches the shards' connections; None: the loop does
    cdef uint64_t _polls
    cdef readonly bint has_gap  # it has outlasted one, and takes no more rings
    cdef double _gap_ends_at
    cdef object _on_merge
    cdef object _rounds, _path, _loop, _emit, _broken, _listener, _timer
    cdef pollfd _arrivals       # polling it is much cheaper than an accept() that fails
    cdef list _accepted         # connections whose rings have not arrived yet
    cdef dict _rings            # by connection
    cdef object _drains         # (stamp, callback), oldest first
    cdef int64_t _cut           # the stamp of a drain for which all shards are held; or INT64_MAX
    cdef bint _has_new_ring
    cdef bint _is_impatient     # memory was short during this stall; see SHORT_POLLS_MAX
    cdef bint _asleep, _wakeups_requested
    cdef bint _was_busy         # since the timer was set
    cdef uint64_t _blocked_on
    cdef int64_t _admitted, _blocked_polls, _late_polls
    cdef int64_t _periods       # of POLL_SECONDS, for which the timer was set
    cdef int64_t _emitted_bytes  # since then
    cdef double _paced_at, _level   # of the leaky bucket

    def __init__(self, table, path, rounds, shards, loop, emit, broken, poller=None):
        self._poller = poller
        self.merger = Merger(table)
        self.merger.shards_are_alive = self._shards_are_alive
        self.shards = shards
        self._rounds = rounds
        self._path = path
        self._loop = loop
        self._emit = emit
        self._broken = broken
        self._listener = listen(path)
        self._arrivals.fd, self._arrivals.events = self._listener.fileno(), POLLIN
        self._accepted = []
        self._rings = {}
        self._drains = deque()
        self._cut = INT64_MAX
        self._periods = 1
        loop.add_reader(self._listener.fileno(), self._poll)

    def close(self):
        if self.closed:
            return
        self.closed = True
        self.merger.shards_are_alive = bool     # so that no cycle keeps its queues
        for ring in self._rings.values():
            ring.kept = False
        self._stop_listening()
        for connection in self._rings:
            self._disconnect(connection)
        if self._timer is not None:
            self._timer.cancel()
        # Later, when the history has ended: a WAIT must not take the last offset for its own.
        self._loop.call_soon(self._end_drains)

    def _stop_listening(self):
        if self._arrivals.fd >= 0:
            self._path.unlink(missing_ok=True)
            for connection in (self._listener, *self._accepted):
                self._loop.remove_reader(connection.fileno())
                connection.close()
            self._arrivals.fd, self._accepted = -1, []

    def after_drain(self, callback, bint is_cut=False):
        """Call back when every write so far has been emitted, or the collector has closed.

        `is_cut`: all shards are held at one position, so no write has overtaken another.
        """
        latest = self._rounds.latest()
        self._drains.append((latest, callback))
        if is_cut:
            self._cut = min(self._cut, latest)
        self._poll()
        if self._drains and self._periods > 1 and self._timer is not None and not self.closed:
            self._timer.cancel()    # a shard is behind, and will not announce that it has caught up
            self._timer = None
            self._stay_awake()

    def keep_rings(self, on_merge):
        """`on_merge` is then called instead of `emit`, also without data. None turns this off."""
        self._on_merge = on_merge
        for ring in self._rings.values():
            ring.kept = on_merge is not None

    @property
    def rings(self):
        self._poll()
        return {ring.id: ring for ring in self._rings.values()}

    def poll(self):
        self._poll()

    def resume(self):
        self.is_suspended = False
        self._poll()

    def request_wakeups(self):
        """Have the shards announce their next records, instead of finding them by polling."""
        for ring in self._rings.values():
            ring.request_wakeup()

    def _on_wakeup(self, connection):
        cdef char wakeups[256]
        cdef uint64_t polls = self._polls
        if read(connection.fileno(), wakeups, sizeof(wakeups)) <= 0:
            self._poll(connection)
            return
        if self.on_poll is not None and not self.is_suspended:
            self.on_poll()      # it may begin a drain, for which a second poll would be needed
        if polls == self._polls:
            self._poll()
        if not (self.closed or self.is_suspended):
            self._request_spills()
            self._stay_awake()

    cpdef _poll(self, silent=None):
        """`silent` is a connection that was readable, but had no wake-up."""
        if self.closed:
            return
        self._polls += 1
        limit = self._watermark()  # first: a ring that arrives later has only later records
        try:
            if silent is not None:
                self._check(silent)
            if self._accepted or poll(&self._arrivals, 1, 0):
                self._accept()
            if self.is_suspended or self.lacks_rings:
                return
            self.merger.keeps_cursors = self._on_merge is not None
            # A crashed shard never ends its bridge.
            data = self.merger.merge(limit, self._defers(), -1 if self.has_gap else self._cut)
            self._check_progress()
        except (StreamBroken, OSError) as error:
            self.close()
            self._broken(str(error))
            return
        self._emitted_bytes += len(data)
        if self._on_merge is not None and (data or self._has_new_ring or not self.merger.idle):
            self._has_new_ring = False
            self._on_merge(data)
        elif data:
            self._emit(data)
        if not self.merger.idle or self._accepted or silent is not None:
            self._request_spills()
            self._stay_awake()
        self._end_drains()
        if self.on_poll is not None:
            self.on_poll()

    cdef int64_t _watermark(self) except -1:
        cdef int64_t latest = self._rounds.latest(), admitted = self._rounds.admitted(self.shards)
        if admitted != self._admitted or admitted >= latest:
            self._admitted, self._late_polls = admitted, 0
        self._check_memory()
        # A shard wakes us before it has marked its round as admitted. If that round has the only
        # open position, its records can overtake nothing, so a held reply need not wait for that.
        if self.has_gap or (latest == admitted + 1 and self.on_poll is not None):
            return latest
        if self._gives_up(self._late_polls):
            return max(admitted, self._rounds.ordered())
        return admitted

    cdef bint _gives_up(self, int64_t polls) noexcept:
        """Whether acknowledged writes have waited long enough, after so many polls."""
        return polls > LATE_POLLS_MAX or self._is_impatient

    cdef bint _defers(self) except -1:
        return self._gives_up(max(self._late_polls, self._blocked_polls))

    cdef _check_memory(self):
        polls = max(self._late_polls, self._blocked_polls)
        if polls <= SHORT_POLLS_MAX or self.is_urgent:
            self._is_impatient = False
        elif not self._is_impatient and self.merger.queued_bytes >= SHORT_BYTES_MIN:
            self._is_impatient = PRESSURE.poll() >= Level.GIVE_BACK

    def _shards_are_alive(self):
        """A shard's connection closes before the router reaps it, and so before workers know."""
        for connection in list(self._rings):
            self._check(connection)
        return not self.has_gap

    cpdef _end_drains(self):
        while self._drains and (self.closed or self._drains[0][0] <= self.merger.merged):
            self._drains.popleft()[1]()
        if self._cut != INT64_MAX and self._cut <= self.merger.merged:
            self._cut = INT64_MAX

    cdef _request_spills(self):
        for connection, ring in self._rings.items():
            if ring.behind:
                with contextlib.suppress(OSError):
                    connection.send(b"!")

    cdef _check_progress(self):
        if self.has_gap and self._loop.time() > self._gap_ends_at:
            raise StreamBroken(SHARD_EXITED)
        if not self._blocked_on or self.merger.blocked_on != self._blocked_on:
            self._blocked_on, self._blocked_polls = self.merger.blocked_on, 0
        elif self._blocked_polls > (LATE_POLLS_MAX if self.has_gap else BLOCKED_POLLS_MAX):
            raise StreamBroken("a cross-shard transaction did not commit on all its shards")

    cdef _stay_awake(self):
        self._wakeups_requested, self._was_busy = False, True
        if self._timer is not None and self._asleep:
            self._timer.cancel()
        if self._timer is None or self._asleep:
            self._asleep = self._was_busy = False
            self._set_pace()
            self._timer = self._loop.call_later(self._periods * POLL_SECONDS, self._on_timer)

    cdef _set_pace(self):
        cdef double now = self._loop.time()
        cdef double periods = max((now - self._paced_at) / <double>POLL_SECONDS, 1.0)
        left = max(self._level - periods * BUSY_BYTES_MIN, 0.0)
        self._level = min(left + min(self._emitted_bytes, BURST_BYTES_MAX), 2 * BUSY_LEVEL)
        is_busy = self._level >= BUSY_LEVEL and self._emitted_bytes <= periods * BUSY_BYTES_MAX
        self._paced_at = now
        self._periods = BUSY_POLL_PERIODS if is_busy and not self._drains else 1
        self._emitted_bytes = 0

    def _on_timer(self):
        self._timer = None
        self._blocked_polls += self._periods
        self._late_polls += self._periods
        if self._was_busy:      # drains keep the rings empty
            self._stay_awake()
        self._poll()
        if self._timer is not None or self.closed:
            return
        # A shard may miss the request while it writes a record, so poll once more before sleeping.
        self._asleep, self._wakeups_requested = self._wakeups_requested, True
        self.request_wakeups()
        delay = IDLE_POLL_SECONDS if self._asleep else POLL_SECONDS
        self._timer = self._loop.call_later(delay, self._on_timer)

    def _accept(self):
        with contextlib.suppress(BlockingIOError):
            while True:
                connection, _ = self._listener.accept()
                connection.setblocking(False)
                self._accepted.append(connection)
        for connection in self._accepted.copy():
            with contextlib.suppress(BlockingIOError):
                if not self.has_gap:
                    self._receive_ring(connection)

    def _receive_ring(self, connection):
        _, fds, _, _ = socket.recv_fds(connection, 1, 1)
        if not fds:
            raise StreamBroken("a shard failed to attach to the stream")
        try:
            ring = Ring(mmap.mmap(fds[0], 0))
            ring.id = os.fstat(fds[0]).st_ino
        finally:
            os.close(fds[0])
        if not self._shards_are_alive():    # the new shard may replace one that crashed
            return
        self._accepted.remove(connection)
        self._rings[connection] = ring
        self._has_new_ring = True
        ring.kept = self.is_suspended or self._on_merge is not None
        self.merger.add(ring)
        on_wakeup = partial(self._on_wakeup, connection)
        if self._poller is None:
            self._loop.add_reader(connection.fileno(), on_wakeup)
        else:
            self._poller.watch(connection.fileno(), select.EPOLLIN, on_wakeup)
        self._stay_awake()

    def _check(self, connection):
        """Consume a shard's wake-ups. Raises StreamBroken if it has crashed."""
        self._stay_awake()
        if read_wakeups(connection):
            return
        if not self._rings[connection].closed:
            if not self.outlasts_shards or self.is_suspended:
                raise StreamBroken(SHARD_EXITED)
            if not self.has_gap:
                self.has_gap, self._gap_ends_at = True, self._loop.time() + GAP_SECONDS_MAX
            self._stop_listening()
        del self._rings[connection]
        self._disconnect(connection)

    def _disconnect(self, connection):
        if self._poller is None:
            self._loop.remove_reader(connection.fileno())
        else:
            self._poller.unwatch(connection.fileno())
        connection.close()
