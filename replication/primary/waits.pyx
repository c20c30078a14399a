"""WAIT and WAITAOF in the replicator; sessions/host/acks is the other end.

A client's earlier commands have finished when its WAIT arrives, so draining the shards' rings gives
an offset that covers them. It may cover other clients' writes too.

While a single client keeps calling WAIT, the next write goes out at once with a GETACK behind it.
The replicas' round trip then overlaps the client's. A wrong guess costs one GETACK.
"""

from protocol.client.requests import encode

cimport cython
from libc.stdint cimport int64_t

from protocol.native_knobs cimport Knob, exceeds, knob
from replication.primary.connection cimport Replica
from sessions.host.wait_link cimport ENDED, HOLDER, WaitLink, WaitMessage

GETACK = encode([b"REPLCONF", b"GETACK", b"*"])

cdef enum:
    STREAK_MIN = 16             # WAITs without an idle tick before the next one is expected

# Of writes that are copied to share a packet with GETACK.
cdef Knob JOINED_BYTES_MAX = knob("getack-joined-bytes", 256 << 10, lowest=32)


@cython.final
@cython.internal
cdef class Wait:
    cdef WaitMessage request
    cdef int64_t drain          # the number of the one that covers its writes
    cdef int64_t offset         # known after that drain
    cdef int64_t count


@cython.final
cdef class Waits:
    """Counts the acknowledgements for each blocked client, and sends GETACK."""

    cdef object replicas, history, stream, on_drained
    cdef list links
    cdef public int64_t write_offset    # after the last write; PING and GETACK do not count
    cdef public bint is_frozen          # only writes may move the offset
    cdef readonly int64_t asked_offset  # after the last GETACK
    # For replication/primary/confirmer:
    cdef public bint always_asks        # every write is followed by GETACK
    cdef public int64_t asked_us        # by `clock`, before the last one was sent
    cdef public object clock, on_nudge
    cdef int64_t drains_begun, drains_ended
    cdef int64_t drains_at_tick, streak_start
    cdef bint expects_wait              # after the next write

    def __init__(self, replicas, stream):
        self.replicas = replicas
        self.history = replicas.history
        self.stream = stream
        self.on_drained = self._drained
        self.links = []
        self.write_offset = self.history.offset
        self.asked_offset = -1
        self.clock = self.on_nudge = int

    @property
    def pending(self):
        """The number of blocked clients."""
        return sum([len((<ClientsLink>link).waits) for link in self.links])

    def append_writes(self, bytes data not None):
        """Add to the history. If a WAIT needs these writes, its GETACK shares their packet."""
        if (self.always_asks and self.history.backlog is not None) or (
                (self.expects_wait or self.drains_begun > self.drains_ended) and self._may_ask()):
            self.expects_wait = False
            self._ask(data)
            self.write_offset = self.asked_offset - len(GETACK)
        else:
            self.history.append(data)
            self.write_offset = self.history.offset

    cpdef int64_t count(self, int64_t offset, bint fsynced) except -1:
        """How many replicas have everything up to this offset."""
        cdef Replica one
        cdef int64_t count = 0
        for one in <tuple?>self.replicas.all:
            if (one.fsynced if fsynced else one.acked) >= offset and one.state == "online":
                count += 1
        return count

    cpdef recount(self):
        """Report the counts that have changed. O(waits * replicas)"""
        cdef ClientsLink link
        cdef Wait wait
        cdef int64_t count
        for link in self.links:
            if not link.waits:
                continue
            if len(link.waits) > 1:
                link.cork()
            for wait in list(link.waits.values()):
                count = self.count(wait.offset, wait.request.fsynced)
                if count != wait.count and wait.drain <= self.drains_ended:
                    wait.count = count
                    link.send(wait.request.id, count, wait.request.fsynced)
                    if count >= wait.request.replicas:
                        del link.waits[wait.request.id]
            link.uncork()

    def ask(self):
        self._ask(b"")

    def wake_holders(self, is_waiting):
        cdef ClientsLink link
        for link in self.links:
            if link.holder >= 0 and (is_waiting is None or is_waiting(link.holder)):
                link.send(HOLDER, is_waiting is None, False)

    def tick(self):
        if self.drains_at_tick == self.drains_begun:
            self.streak_start, self.expects_wait = self.drains_begun, False
        self.drains_at_tick = self.drains_begun

    def fail_all(self):
        """The history has ended, so its offsets mean nothing any more."""
        cdef ClientsLink link
        for link in self.links:
            for id in link.waits:
                link.send(id, ENDED, False)
            link.waits.clear()

    cdef _begin_drain(self):
        if self.replicas.is_chained or self.stream.has_gap:     # they crossed a demotion or crash
            self.fail_all()
        else:
            self.drains_begun += 1
            self.stream.after_drain(self.on_drained)

    def _drained(self):
        cdef ClientsLink link
        cdef Wait wait
        cdef int64_t count, blocked = 0
        cdef bint has_acks = False, needs_acks = False
        self.drains_ended += 1
        for link in self.links:
            blocked += len(link.waits)
            for wait in link.waits.values():
                if wait.drain == self.drains_ended:
                    wait.offset = self.write_offset
                    count = self.count(wait.offset, wait.request.fsynced)
                    has_acks |= count > 0
                    needs_acks |= count < wait.request.replicas
        if needs_acks and self.asked_offset != self.history.offset and self._may_ask():
            self._ask(b"")
        if needs_acks:
            self.replicas.send_deferred()
        self.expects_wait = blocked == 1 and self.drains_ended - self.streak_start >= STREAK_MIN
        if self.expects_wait:
            self.stream.expect_write()
        if has_acks:
            self.recount()

    cdef bint _may_ask(self) except -1:
        return not (self.is_frozen or self.replicas.is_chained or self.history.backlog is None)

    cdef _ask(self, bytes writes):
        self.asked_us = self.clock()
        if exceeds(len(writes), JOINED_BYTES_MAX):
            self.history.append(writes)
            writes = b""
        self.history.append(writes + GETACK)
        self.asked_offset = self.history.offset


@cython.final
cdef class ClientsLink(WaitLink):
    """From one process that has clients. Requests that arrive together share a drain."""

    cdef Waits owner
    cdef dict waits             # by id; one for each blocked client
    cdef int64_t holder         # the index of a worker that holds replies; -1: it does not

    def __init__(self, Waits waits not None):
        self.owner = waits
        self.waits = {}
        self.holder = -1
        waits.links.append(self)

    cdef int received(self, const WaitMessage *messages, size_t count) except -1:
        cdef Wait wait = None
        cdef size_t i
        for i in range(count):
            if messages[i].id == HOLDER:
                if self.holder < 0:
                    self.holder = messages[i].replicas
                    self.send(HOLDER, True, False)
                self.owner.on_nudge()
            elif messages[i].replicas == ENDED:
                self.waits.pop(messages[i].id, None)
            else:
                wait = self.waits[messages[i].id] = Wait.__new__(Wait)
                wait.request = messages[i]
                wait.drain = self.owner.drains_begun + 1
        if wait is not None:
            self.owner._begin_drain()
        return 0

    def connection_lost(self, exc):
        self.owner.links.remove(self)
