"""What CLIENT LIST reports about a session, and its share of maxmemory-clients."""

import logging

from protocol.version import REPORTED

cimport cython
from cpython.object cimport Py_TYPE
from libc.stdint cimport int64_t, uint32_t
from libc.string cimport strlen

from actors.ipc.page cimport (
    PROCESS_CLIENT_BYTES, PROCESS_LARGEST_CLIENT, atomic_load, atomic_store, page_sum,
)
from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from protocol.envelope cimport RUN_NO_TOUCH, TO_CHANNEL, TO_PATTERN, TO_SHARD_CHANNEL
from protocol.native cimport CLOCK_MONOTONIC, CLOCK_REALTIME, clock_ns
from protocol.numbers cimport format_int64
from sessions.buffers.input cimport input_free, input_size
from sessions.buffers.output cimport Block, output_bytes, output_empty
from sessions.buffers.ring cimport (
    Pending, ring_at, ring_count, ring_free, ring_is_empty, ring_unsent,
)
from sessions.core.rules cimport CLASS_PUBSUB, CLASS_REPLICA, ClientRules
from sessions.core.state cimport (
    ATTENTION_MULTI, ATTENTION_SUBSCRIBED, STATE_CLOSED, STATE_CLOSING, STATE_PAUSED,
    TRACKING_BCAST, TRACKING_BROKEN, TRACKING_ON, ClientState,
)

cdef enum:
    LINE_BYTES = 512                # enough for most lines of CLIENT LIST
    WATCHED_BYTES = 128             # approximate size of a watched key or a subscription
    UNTOUCHED_BYTES_MIN = 16384     # of a buffer's end: less may be no pages of its own
    READ_AHEAD_BYTES_MAX = 80 << 10     # SHORT_INPUT_BYTES_MAX and one more read
    GROWTH_BYTES_MIN = 16 << 10     # between two weighings, for a client to count as growing

logger = logging.getLogger("shardis")


cdef inline size_t touched(const Buffer *buffer) noexcept nogil:
    """Resident size of a buffer. A large one grows by doubling, and its end is not mapped yet."""
    return min(buffer.size, buffer.used + <size_t>UNTOUCHED_BYTES_MIN)


cdef size_t charged_input(ClientState client) noexcept:
    """Its input buffer, unless that only has what the server has read before it could use it."""
    if client.waits_for_server() and input_size(&client.input) <= READ_AHEAD_BYTES_MAX:
        return 0
    return touched(&client.input.buffer)


cdef size_t coordinated_bytes(ClientState client) noexcept:
    """The requests and partial replies that its cross-shard transactions hold here. O(ring)"""
    cdef const Pending *pending
    cdef size_t total = 0
    cdef uint32_t i
    for i in range(ring_count(&client.ring)):
        pending = ring_at(&client.ring, client.ring.head + i)
        if pending.shard < 0:
            total += pending.bytes
    return total


cdef void add_field(Buffer *line, const char *name, const char *value, size_t n) noexcept:
    if line.used:
        buffer_append(line, b" ", 1)
    buffer_append(line, name, strlen(name))
    buffer_append(line, b"=", 1)
    buffer_append(line, value, n)


cdef void add_number(Buffer *line, const char *name, int64_t value) noexcept:
    cdef char digits[32]
    add_field(line, name, digits, format_int64(digits, value))


cdef int add_text(Buffer *line, const char *name, text) except -1:
    cdef bytes value = (<str>text).encode("utf-8", "surrogateescape") if type(text) is str else text
    add_field(line, name, value, len(value))
    return 0


cdef inline void add_flag(Buffer *line, char letter, bint is_set) noexcept:
    if is_set:
        buffer_append(line, &letter, 1)


cdef int add_flags(Buffer *line, ClientListEntry client) except -1:
    cdef bint is_link = client.output_class == CLASS_REPLICA
    cdef int tracking = 0 if client.tracker is None else client.tracking
    add_field(line, b"flags", b"", 0)
    cdef size_t start = line.used
    add_flag(line, c"O", client.monitoring is not None)
    add_flag(line, c"S", is_link and client.kind == "replica")
    add_flag(line, c"M", is_link and client.kind == "master")
    add_flag(line, c"P", client.attention & ATTENTION_SUBSCRIBED)
    add_flag(line, c"x", client.attention & ATTENTION_MULTI)
    add_flag(line, c"b", client.state & STATE_PAUSED or client.blocked or client.waits_for_keys)
    add_flag(line, c"t", tracking & TRACKING_ON)
    add_flag(line, c"R", tracking & TRACKING_BROKEN)
    add_flag(line, c"B", tracking & TRACKING_BCAST)
    add_flag(line, c"d", client.watched_changed)
    add_flag(line, c"c", client.state & STATE_CLOSING)
    add_flag(line, c"U", client.transport == "unix")
    add_flag(line, c"r", client.reads_replica)
    add_flag(line, c"e", client.no_evict and not is_link)
    add_flag(line, c"T", client.run_flags & RUN_NO_TOUCH)
    add_flag(line, c"N", line.used == start)
    return 0


cdef Py_ssize_t subscription_count(ClientListEntry client, int kind) except -1:
    return 0 if client.subscribed is None else len(client.subscribed.by_kind[kind])


cdef int add_fields(Buffer *line, ClientListEntry client, str command) except -1:
    cdef bint tracks = client.tracker is not None and client.tracking & TRACKING_ON
    cdef int64_t age_ms = clock_ns(CLOCK_REALTIME) // 1_000_000 - client.created_ms
    add_number(line, b"id", client.id)
    add_text(line, b"addr", client.address)
    add_text(line, b"laddr", client.local_address)
    add_number(line, b"fd", client.fd)
    add_text(line, b"name", client.name)
    add_number(line, b"age", max(age_ms, 0) // 1000)
    add_number(line, b"idle", client.idle_seconds)
    add_flags(line, client)
    add_number(line, b"db", client.database)
    add_number(line, b"sub", subscription_count(client, TO_CHANNEL))
    add_number(line, b"psub", subscription_count(client, TO_PATTERN))
    add_number(line, b"ssub", subscription_count(client, TO_SHARD_CHANNEL))
    add_number(line, b"multi", client.queued)
    if REPORTED.has_74:
        add_number(line, b"watch", len(client.watched or ()))
    for field, size in (<dict>client.buffer_figures()).items():
        name = (<str>field).encode()
        add_number(line, name, size)
    add_text(line, b"events", client.events)
    add_text(line, b"cmd", command or client.last_command_name)
    add_text(line, b"user", client.user)
    add_number(line, b"redir", client.tracker.redirect if tracks else -1)
    add_number(line, b"resp", client.resp)
    add_text(line, b"lib-name", client.library_name)
    add_text(line, b"lib-ver", client.library_version)
    if client.handshake is not None and client.handshake.relayed_for:
        add_text(line, b"relayed-for", client.handshake.relayed_for)
    return 0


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

    def describe(self, str command=None):
        """Its line in CLIENT LIST, without the newline. O(blocks of output)

        command: what it is running, if the session has yet to record that.
        """
        cdef Buffer line = Buffer(NULL, 0, 0)
        buffer_reserve(&line, LINE_BYTES)
        try:
            add_fields(&line, self, command)
            return line.data[:line.used]
        finally:
            buffer_free(&line)

    def description(self):
        """As CLIENT LIST shows it."""
        return self.describe().decode(errors="replace")

    # -- memory

    cdef size_t unsent(self) noexcept:
        """Bytes of buffered replies, including those that are out of order. O(blocks + ring)"""
        return output_bytes(&self.output) + ring_unsent(&self.ring)

    cdef size_t memory(self):
        return (
            <size_t>Py_TYPE(self).tp_basicsize + charged_input(self) + self.unsent()
            + self.output.sent + touched(&self.output.tail) - self.output.tail.used
            + coordinated_bytes(self)
            # Small arguments are free, so that setting the limit does not exceed it.
            + (self.argument_bytes if self.argument_bytes > UNTOUCHED_BYTES_MIN else 0)
            + (0 if self.waiting is None
               else touched(&self.waiting.raw) + touched(&self.waiting.headers))
            + len(self.name) + len(self.library_name) + len(self.library_version)
            + (0 if self.fieldsets is None else <size_t>self.fieldsets.size)
            + (0 if not self.watched else len(self.watched) * <size_t>WATCHED_BYTES)
            + (0 if self.subscribed is None
               else <size_t>sum(map(len, self.subscribed.by_kind)) * <size_t>WATCHED_BYTES)
            + (0 if self.tracker is None else len(self.tracker.prefixes) * <size_t>WATCHED_BYTES)
        )

    cdef int weigh(self) except -1:
        """Update the client's share of maxmemory-clients, and evict if the total is exceeded."""
        cdef ClientRules rules = self.rules
        cdef int64_t size = 0 if self.state & STATE_CLOSED else <int64_t>self.memory()
        cdef int64_t change = size - self.weighed
        self.weighed = size
        # First, or another process could see the excess and take its own client for the largest.
        if size > atomic_load(rules.figures + <int>PROCESS_LARGEST_CLIENT) and not self.no_evict:
            atomic_store(rules.figures + <int>PROCESS_LARGEST_CLIENT, size)
        rules.note_client_bytes(change)
        cdef int64_t total = page_sum(rules.page, PROCESS_CLIENT_BYTES) if size else 0
        if total <= <int64_t>rules.client_limit:
            return 0
        if 2 * size > total and not self.no_evict:      # so it is the largest
            self.evict()
        elif not rules.evicts:
            rules.evicts = True        # not now: others may be in the middle of something
            rules.host.loop.call_soon(rules.evict_clients, change >= GROWTH_BYTES_MIN)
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
