"""What CLIENT LIST reports about a session, and its share of maxmemory-clients."""

import logging
import sys

from sessions.stats.description import describe

cimport cython
from libc.stdint cimport int64_t

from actors.ipc.page cimport PROCESS_CLIENT_BYTES, page_largest_client, page_sum
from protocol.buffer cimport Buffer, buffer_free
from protocol.native cimport CLOCK_MONOTONIC, clock_ns
from sessions.buffers.input cimport input_free, input_size
from sessions.buffers.output cimport Block, output_bytes, output_empty
from sessions.buffers.ring cimport Pending, ring_free, ring_is_empty, ring_unsent
from sessions.core.rules cimport CLASS_PUBSUB, CLASS_REPLICA, ClientRules
from sessions.core.state cimport STATE_CLOSED, STATE_CLOSING, STATE_PAUSED, ClientState

cdef enum:
    WATCHED_BYTES = 128             # approximate size of a watched key or a subscription
    UNTOUCHED_BYTES_MIN = 16384     # of a buffer's end: less may be no pages of its own

logger = logging.getLogger("shardis")


cdef inline size_t touched(const Buffer *buffer) noexcept nogil:
    """Resident size of a buffer. A large one grows by doubling, and its end is not mapped yet."""
    return min(buffer.size, buffer.used + <size_t>UNTOUCHED_BYTES_MIN)


@cython.no_gc_clear
cdef class ClientListEntry(ClientState):
    """The layer of Session that describes and measures it; see session.pxd."""

    @property
    def kind(self):
        """Its class, by the names of CLIENT LIST TYPE."""
        if self.output_class == CLASS_REPLICA:
            return self.handshake.kind
        return "pubsub" if self.output_class == CLASS_PUBSUB else "normal"

    @property
    def is_link(self):
        return self.output_class == CLASS_REPLICA

    def become_link(self):
        """It carries replication from now on. The replicator applies the limits and timeouts."""
        self.output_class = CLASS_REPLICA
        self.no_evict = True

    def touch(self):
        """Count it as active now."""
        self.active_ms = clock_ns(CLOCK_MONOTONIC) // 1_000_000

    @property
    def last_command_name(self):
        if self.last_command < 0:
            return "NULL"
        return self.rules.table.table.by_id[self.last_command].name.lower()

    @property
    def idle_seconds(self):
        return max(0, (clock_ns(CLOCK_MONOTONIC) // 1_000_000 - self.active_ms) // 1000)

    @property
    def paused(self):
        """Whether its next command waits for the end of a CLIENT PAUSE."""
        return bool(self.state & STATE_PAUSED)

    @property
    def closing(self):
        return bool(self.state & STATE_CLOSING)

    @property
    def descriptor(self):
        """The file descriptor; -1 where a driver in Python has the socket."""
        return self.fd

    @property
    def events(self):
        """What is waited for on its socket: r to read, w to write."""
        if self.fd < 0:
            return "r"
        # The bits of EPOLLIN and EPOLLOUT.
        return ("r" if self.interest & 1 else "") + ("w" if self.interest & 4 else "")

    def buffer_figures(self):
        """What CLIENT LIST says about memory, by its names. O(blocks of output)."""
        cdef size_t unsent = self.unsent()
        cdef size_t blocks = 0
        cdef Block *block = self.output.first
        cdef bint fits = unsent <= OUTPUT_FREE_BYTES
        while block != NULL:
            blocks += 1
            block = block.next
        return {
            "qbuf": input_size(&self.input) - self.input.progress.taken + self.running_bytes,
            "qbuf-free": self.input.buffer.size - self.input.buffer.used,
            "argv-mem": self.argument_bytes,
            "multi-mem": 0 if self.waiting is None else self.waiting.argument_bytes,
            "rbs": self.output.tail.size,
            "rbp": self.output.tail.used,
            "obl": unsent if fits else 0,
            "oll": 0 if fits else blocks + (self.output.tail.used != 0),
            "omem": 0 if fits else unsent,
            "tot-mem": self.memory(),
        }

    def description(self):
        """As CLIENT LIST shows it."""
        return describe(self).decode(errors="replace")

    # -- memory

    cdef size_t unsent(self) noexcept:
        """Bytes of buffered replies, including those that are out of order. O(blocks + ring)"""
        return output_bytes(&self.output) + ring_unsent(&self.ring)

    cdef size_t memory(self):
        return (
            sys.getsizeof(self) + touched(&self.input.buffer) + self.unsent()
            + touched(&self.output.tail) - self.output.tail.used
            + self.ring.size * sizeof(Pending)
            # Small arguments are free, so that setting the limit does not exceed it.
            + (self.argument_bytes if self.argument_bytes > UNTOUCHED_BYTES_MIN else 0)
            + (0 if self.waiting is None
               else touched(&self.waiting.raw) + touched(&self.waiting.headers))
            + len(self.name) + len(self.library_name) + len(self.library_version)
            + (0 if not self.watched else len(self.watched) * <size_t>WATCHED_BYTES)
            + (0 if self.subscribed is None
               else sum(map(len, self.subscribed.by_kind)) * <size_t>WATCHED_BYTES)
            + (0 if self.tracker is None else len(self.tracker.prefixes) * <size_t>WATCHED_BYTES)
        )

    cdef int weigh(self) except -1:
        """Update the client's share of maxmemory-clients, and evict if the total is exceeded."""
        cdef ClientRules rules = self.rules
        cdef int64_t size = 0 if self.state & STATE_CLOSED else <int64_t>self.memory()
        cdef int64_t change = size - self.weighed
        self.weighed = size
        rules.note_client_bytes(change)
        if (
            size and page_sum(rules.page, PROCESS_CLIENT_BYTES) > <int64_t>rules.client_limit
            and not rules.evicts
        ):
            if size >= page_largest_client(rules.page) and not self.no_evict:
                self.evict()
            else:
                rules.evicts = True        # not now: others may be in the middle of something
                rules.host.loop.call_soon(rules.evict_clients)
        return 0

    def evict(self):
        """Disconnect the client to enforce maxmemory-clients."""
        logger.info("Evicting client: %s", self.description())
        self.rules.evicted_clients += 1
        self.abort()

    cdef size_t trim(self) noexcept:
        """Free the empty buffers. Returns the number of bytes freed."""
        cdef size_t before = self._buffers()
        if self.state & STATE_CLOSED:
            return 0
        if self.input.buffer.used == 0:
            input_free(&self.input)
        if output_empty(&self.output):
            buffer_free(&self.output.tail)
        if ring_is_empty(&self.ring):
            ring_free(&self.ring)
        return before - self._buffers()

    cdef size_t _buffers(self) noexcept:
        return self.input.buffer.size + self.output.tail.size + self.ring.size * sizeof(Pending)
