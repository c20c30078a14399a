"""One client connection, sans-IO: bytes in, commands out, replies in order. See session.pxd."""

import logging
import sys
import time
from collections import deque
from operator import itemgetter

from protocol.commands import F, Place
from protocol.errors import (
    BUSY, INTERNAL_ERROR, LOADING, OUT_OF_MEMORY, STUCK, CommandError, quoted, unknown_command,
    unknown_subcommand, wrong_count,
)
from sessions.acl.accounts import Accounts, sort_denial
from sessions.stats.description import describe

cimport cython
from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memset
from posix.strings cimport strncasecmp

from actors.ipc.page cimport (
    PROCESS_CLIENT_BYTES, PROCESS_SCRIPT, SCRIPT_RUNS, SHARED_BUSY, SharedPage, atomic_load, atomic_store,
    page_largest_client, page_memory_full, page_shard, page_shards, page_shared, page_sum, page_worker,
    page_workers,
)
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.envelope cimport (
    CANCEL_ENDED, CLUSTER_ASKING, CLUSTER_CLIENT, CLUSTER_READONLY, CLUSTER_TLS, RUN_NO_TOUCH, RUN_REPLY_OFF,
)
from protocol.native cimport CLOCK_MONOTONIC, clock_ns, likely, unlikely
from protocol.reply cimport Reply
from protocol.resp cimport (
    Limits, Progress, SCAN_COMMAND, Scan, SCAN_MORE, ScanResult, scan, scan_free, scan_init,
)
from protocol.table cimport (
    UNKNOWN_COMMAND, UNKNOWN_SUBCOMMAND, CommandSpec, NativeTable, has_one_key, takes,
)
from sessions.cluster.gate cimport Gate
from sessions.stats.counts cimport CommandCounts
from sessions.stats.feed cimport Feed
from sessions.buffers.input cimport (
    input_data, input_detach, input_free, input_insert, input_settle, input_size,
)
from sessions.buffers.output cimport (
    Block, Output, output_bytes, output_clear_tail, output_empty, output_free, output_is_whole, output_pop_block,
)
from sessions.acl.permissions cimport PERMITTED, Permissions
from sessions.buffers.queue cimport CommandQueue
from sessions.buffers.ring cimport (
    Pending, ring_at, ring_clear_outputs, ring_complete, ring_count, ring_free, ring_is_empty, ring_is_whole, ring_last,
    ring_open, ring_unsent,
)

cdef enum:
    GATHERED_MIN = 4            # scripts, by the size of the first one
    SESSION_BYTES_IN_FLIGHT_MAX = 1 << 20
    OUTPUT_FREE_BYTES = 16384       # so much output is nobody's excess: redis-server's static buffer
    # Beyond it, so much is for a client that has never said AUTH: as Redis since April 2025.
    OUTPUT_UNAUTHENTICATED_BYTES_MAX = 1024
    OUTPUT_UNCHECKED_BYTES_MAX = 65536  # of replies made here between two looks at the limits
    LOGGED_INPUT_BYTES_MAX = 64
    HTTP_WARNING_MS = 60000
    INTERNAL_BULK_BYTES_MAX = 0x7FFFFFFF    # an envelope's lengths are 32 bits; parcels go in pieces
    WATCHED_BYTES = 128             # about what a client's entry for a watched key or a channel takes
    WEIGHED_BYTES_MIN = 65536       # of input: a client with more is weighed before it is served
    UNTOUCHED_BYTES_MIN = 16384     # of a buffer's end: less may be no pages of its own

cdef uint8_t PLACE_SESSION = Place.SESSION.value
cdef uint8_t PLACE_SHARD = Place.SHARD.value
cdef uint8_t PLACE_FANOUT = Place.FANOUT.value
cdef uint8_t PLACE_HOST = Place.HOST.value
cdef uint32_t FLAG_INTERNAL = F.INTERNAL
cdef uint32_t FLAG_ASKING = F.ASKING                # the second half of a MIGRATE, which has begun
cdef uint32_t FLAG_ALLOW_BUSY = F.ALLOW_BUSY
cdef uint32_t FLAG_NO_AUTH = F.NO_AUTH
cdef uint32_t FLAGS_PAUSED = F.WRITE | F.MAY_REPLICATE
cdef uint32_t FLAGS_KEYSPACE = F.WRITE | F.READONLY | F.MAY_REPLICATE
cdef bytes NOT_AUTHENTICATED = b"NOAUTH Authentication required."
cdef uint32_t FLAG_PUBSUB = F.PUBSUB
cdef bytes SUBSCRIBED_ONLY = (
    b"ERR Can't execute '%b': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this "
    b"context"
)
cdef uint32_t FLAG_PROTECTED = F.PROTECTED
cdef uint32_t FLAG_WRITE = F.WRITE
cdef uint32_t FLAG_LOADING = F.LOADING
cdef uint32_t FLAG_STALE = F.STALE
cdef uint32_t FLAG_NO_ASYNC_LOADING = F.NO_ASYNC_LOADING
cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS     # EVAL, FCALL and their relatives have it
cdef uint32_t FLAG_NO_MULTI = F.NO_MULTI
cdef uint32_t FLAG_DENYOOM = F.DENYOOM
cdef bytes NOT_INSIDE_MULTI = b"ERR Command not allowed inside a transaction"
cdef bytes EXEC_ABORTED = b"EXECABORT Transaction discarded because of previous errors."
cdef bytes EXEC_REFUSED = b"EXECABORT Transaction discarded because of: %b"
cdef tuple REDIRECTIONS = (b"MOVED ", b"ASK ", b"CROSSSLOT ", b"CLUSTERDOWN ", b"TRYAGAIN ")
cdef bytes WATCH_INSIDE = b"ERR WATCH inside MULTI is not allowed"
cdef bytes NO_MULTI = b"ERR EXEC without MULTI"
cdef bytes VIEWER_ONLY = b"ERR Replica can't interact with the keyspace"     # Redis takes it for one

time_of = itemgetter(0)

logger = logging.getLogger("shardis")


cdef inline bint is_suspended(Session session) noexcept:
    """Whether another client's EXEC has the server to itself; see `Dispatcher.set_pause`."""
    return not session.attention & ATTENTION_PAUSE_WRITE and session.attention & ATTENTION_PAUSE_ALL


cdef bint refuse_busy(Session session, const CommandSpec *spec) except -1:
    """Refuse PING and transactions while any script is past busy-reply-threshold, as Redis does.

    If it runs in the only shard, refuse all other commands too.
    """
    cdef SharedPage page = session.dispatcher.page
    cdef int64_t state = 0
    cdef int i
    if likely(page is None or atomic_load(page_shared(page, SHARED_BUSY)) <= 0):
        return False
    if <int32_t>spec.id == session.dispatcher.ping_id or session.attention & ATTENTION_MULTI:
        for i in range(page_shards(page)):
            state |= atomic_load(page_shard(page, i) + <int>PROCESS_SCRIPT)
        for i in range(page_workers(page)):
            state |= atomic_load(page_worker(page, i) + <int>PROCESS_SCRIPT)
    elif page_shards(page) == 1:
        state = atomic_load(page_shard(page, 0) + <int>PROCESS_SCRIPT)
    if state == 0 or spec.flags & FLAG_ALLOW_BUSY or session.pinned >= 0:
        return False
    session.dispatcher.finish(session)
    session._refuse(spec.id, BUSY % (b"SCRIPT" if state & SCRIPT_RUNS else b"FUNCTION"))
    return True


cdef bint all_have_flag(Session session, const CommandSpec *spec, uint32_t flag) noexcept:
    """Whether a command has this flag; for EXEC, whether all queued commands have it."""
    cdef uint32_t i
    if session.attention & ATTENTION_MULTI and <int32_t>spec.id == session.dispatcher.exec_id:
        for i in range(session.waiting.count):
            if not session.dispatcher.table.specs[session.waiting.header(i).id].flags & flag:
                return False
    return spec.flags & flag != 0


cdef bint only_reads(Session session, const CommandSpec *spec, const char *raw) except -1:
    """Whether a command that may write is a script that says it does not, or an EXEC of such. O(bytes)"""
    cdef const CommandSpec *specs = session.dispatcher.table.specs
    cdef uint32_t flags
    if spec.flags & FLAG_SCRIPT:
        arguments = session._arguments(raw)
        session.argument_bytes = 0
        return session.dispatcher.host.only_reads(arguments)
    if spec.id != <uint32_t>session.dispatcher.exec_id or session.waiting.flags & FLAG_WRITE:
        return False
    for id, arguments in session.waiting.commands():
        flags = specs[<int32_t>id].flags
        if flags & FLAGS_PAUSED and not (flags & FLAG_SCRIPT and session.dispatcher.host.only_reads(arguments)):
            return False
    return True


cdef bint queues_writing_script(Session session, const CommandSpec *spec,
                                const char *raw) except -1:
    """Whether this is an EVAL in MULTI whose shebang allows writes, or the EXEC of one."""
    if spec.flags & FLAG_SCRIPT:
        commands = [(spec.id, session._arguments(raw))]
        session.argument_bytes = 0
    elif spec.id == <uint32_t>session.dispatcher.exec_id and session.waiting.flags & FLAG_SCRIPT:
        commands = session.waiting.commands()
    else:
        return False
    for id, arguments in commands:
        if (session.dispatcher.table.table.by_id[id].name == "EVAL"
                and session.dispatcher.host.declares_writes(arguments[1])):
            return True
    return False


cdef int release_after_barrier(Session session) except -1:
    """Send the pushes that had to wait for a barrier."""
    pushes = b"".join(session.after_barrier)
    session.after_barrier = None
    buffer_append(&session.output.tail, PyBytes_AS_STRING(pushes), PyBytes_GET_SIZE(pushes))
    return 0


cdef class DispatcherBase:
    """What a session knows of its dispatcher: whom it asks, and the rules that hold for all clients."""

    def __cinit__(self, NativeTable table, *args, **kwargs):
        self.table = table
        scan_init(&self.scan)
        self.limits.bulk_bytes_max = 512 << 20
        self.limits.inline_bytes_max = 64 << 10
        self.limits.unauthenticated = 0
        self.no_limits = self.limits
        self.no_limits.bulk_bytes_max = INTERNAL_BULK_BYTES_MAX
        self.query_buffer_max = 1 << 30
        self.counts = CommandCounts(table)
        self.feed = Feed(table)
        self.accounts = Accounts(table)
        self.dirty = []
        self.paused = []
        self.refused_writes = b""
        self.now_ms = clock_ns(CLOCK_MONOTONIC) // 1_000_000
        self.slow_us = 1 << 62
        self.ping_id = table.table["PING"].id if "PING" in table.table else -1
        self.multi_id = table.table["MULTI"].id if "MULTI" in table.table else -1
        self.exec_id = table.table["EXEC"].id if "EXEC" in table.table else -1
        self.watch_id = table.table["WATCH"].id if "WATCH" in table.table else -1
        self.passes_queue = {
            table.table[name].id
            for name in ("MULTI", "EXEC", "DISCARD", "WATCH", "QUIT", "RESET") if name in table.table
        }

        self.subscriber_ids = {
            table.table[name].id for name in (
                "SUBSCRIBE", "UNSUBSCRIBE", "PSUBSCRIBE", "PUNSUBSCRIBE", "SSUBSCRIBE", "SUNSUBSCRIBE", "PING",
                "QUIT", "RESET",
            ) if name in table.table
        }

    def __dealloc__(self):
        scan_free(&self.scan)

    cdef int submit(self, Session session, const CommandSpec *spec, const char *raw, size_t length) except -1:
        raise NotImplementedError

    cdef int queue(self, Session session, const CommandSpec *spec, const char *raw, size_t length) except -1:
        raise NotImplementedError

    def run_returned(self, Session session not None):
        """Its last command is back, and all else is answered: run it otherwise, until `complete_barrier`."""
        raise NotImplementedError

    cdef int submit_exec(self, Session session, const char *raw) except -1:
        return HOLD

    cdef bint follows(self, Session session, const CommandSpec *spec, const char *raw) except -1:
        return False

    def set_memory_limit(self, SharedPage page not None, uint64_t maximum):
        """Apply maxmemory, which the shards keep; 0: none."""
        self.page = page
        self.memory_maximum = maximum

    cdef bint memory_full(self) except -1:
        return self.memory_maximum != 0 and page_memory_full(self.page, self.memory_maximum)

    cdef bint holds(self, Session session, const CommandSpec *spec, const char *raw) except -1:
        return False

    cdef int submit_watch(self, Session session, const CommandSpec *spec, const char *raw) except -1:
        return HOLD

    cdef int unwatch(self, Session session) except -1:
        return 0

    cdef int finish(self, Session session) except -1:
        return 0

    cdef int cancel(self, Session session) except -1:
        return 0

    cdef int end_blocking(self, Session session, uint8_t action) except -1:
        return 0

    cdef int remove(self, Session session) except -1:
        raise NotImplementedError

    cdef int note_client_bytes(self, int64_t more) noexcept:
        self.client_bytes += more
        atomic_store(self.figures + <int>PROCESS_CLIENT_BYTES, self.client_bytes)
        return 0

    cdef int note_slow(self, Session session, int32_t id, list args, int64_t microseconds) except -1:
        """Tell the monitor of a slow command that ran in this process."""
        self.monitor.note(
            args, microseconds, session.id, session.address, session.name,
            fast=F.FAST in self.table.table.by_id[id].flags,
        )
        return 0

    cdef int warn_of_http(self, str address) except -1:
        """Log a client that speaks HTTP, not more often than once in a minute."""
        if self.http_seen_ms == 0 or self.now_ms - self.http_seen_ms > HTTP_WARNING_MS:
            self.http_seen_ms = self.now_ms
            logger.warning(
                "Possible SECURITY ATTACK detected: %s sent an HTTP request (POST or Host:). A web page "
                "may be attacking this server through a browser. Connection closed.",
                address,
            )
        return 0


cdef inline size_t touched(const Buffer *buffer) noexcept nogil:
    """What a buffer takes. A large one grows by doubling, and has no memory for what it has not used yet."""
    return min(buffer.size, buffer.used + <size_t>UNTOUCHED_BYTES_MIN)


cdef bint redirect(Session session, const CommandSpec *spec, const char *raw) except -1:
    """Answer the scanned command if this cluster node does not serve its keys."""
    cdef DispatcherBase dispatcher = session.dispatcher
    cdef Gate gate = <Gate>dispatcher.gate
    cdef CommandQueue queue = session.waiting if session.attention & ATTENTION_MULTI else None
    cdef uint8_t client = cluster_flags(session)
    cdef bytes error
    if queue is not None and <int32_t>spec.id == dispatcher.exec_id:
        error = gate.check_exec(queue, session.watched, client, dispatcher.now_ms)
    else:
        if <int32_t>spec.id == dispatcher.watch_id:
            queue = None
        error = gate.check_command(spec, raw, &dispatcher.scan, client, dispatcher.now_ms, queue)
    if likely(error is None):
        return False
    dispatcher.finish(session)
    session._refuse(spec.id, error)
    return True


cdef inline uint8_t cluster_flags(Session session) noexcept:
    return (
        <uint8_t>CLUSTER_CLIENT
        | (<uint8_t>CLUSTER_ASKING if session.attention & ATTENTION_ASKING else 0)
        | (<uint8_t>CLUSTER_READONLY if session.reads_replica else 0)
        | (<uint8_t>CLUSTER_TLS if session.transport == "tls" else 0)
    )


cdef class Subscribed:
    def __cinit__(self):
        self.by_kind = [{}, {}, {}]


@cython.final
@cython.no_gc_clear
cdef class Session:
    """Made by Dispatcher.open_session (sessions/core/dispatcher). The Python attributes are those of session.pyi."""

    def __cinit__(self):
        self.resp = 2
        self.name = b""
        self.library_name = b""
        self.library_version = b""
        self.address = ""
        self.local_address = ""
        self.transport = ""
        self.fd = -1
        self.pinned = -1
        self.last_command = -1

    def __dealloc__(self):
        input_free(&self.input)
        output_free(&self.output)
        ring_free(&self.ring)

    # -- what handlers see

    @property
    def table(self):
        return self.dispatcher.table.table

    @property
    def renames(self):
        """rename-command: see DispatcherBase."""
        return self.dispatcher.renames

    @property
    def now_us(self):
        return time.time_ns() // 1000

    @property
    def databases(self):
        return self.dispatcher.host.databases

    @property
    def settings(self):
        return self.dispatcher.host.settings

    @property
    def accounts(self):
        return self.dispatcher.accounts

    @property
    def cluster(self):
        return self.dispatcher.cluster

    @property
    def trackers(self):
        return self.dispatcher.trackers

    @property
    def subscriptions(self):
        return self.dispatcher.subscriptions

    @property
    def subscribes(self):
        """Whether it has subscribed to anything."""
        return bool(self.attention & ATTENTION_SUBSCRIBED)

    @property
    def asking(self):
        """Whether its command may use keys of a slot on its way here."""
        return bool(self.attention & ATTENTION_ASKING)

    @property
    def cluster_flags(self):
        """The envelope.ClusterFlag bits of its current command."""
        return cluster_flags(self)

    @property
    def closed(self):
        return bool(self.state & STATE_CLOSED)

    @property
    def has_left(self):
        """Whether the client has closed the connection, or its sending side."""
        return bool(self.input_ended or self.state & STATE_CLOSED)

    @property
    def waits_indefinitely(self):
        """Whether it is blocked or paused. As in Redis, its commands are dropped if it leaves."""
        return bool(
            self.blocked or self.waits_for_keys or self.reader is not None
            or (self.state & STATE_PAUSED and self.attention & ATTENTION_PAUSE_WRITE)
        )

    @property
    def has_commands_due(self):
        """Whether commands that Redis would have run by now are held up; see net/orphans."""
        return bool(
            self.state & (STATE_BARRIER | STATE_PAUSED)
            and not self.state & (STATE_CLOSING | STATE_CLOSED)
            and (input_size(&self.input) or self.attention & ATTENTION_MULTI)
            and not self.is_link and not self.waits_indefinitely
        )

    @property
    def input_bytes(self):
        return input_size(&self.input)

    @property
    def output_bytes(self):
        return output_bytes(&self.output)

    @property
    def waits(self):
        """Whether a large reply has still to arrive, or to be sent."""
        return self.output.first != NULL

    @property
    def unanswered(self):
        """How many places of the ring are open, without that of a command that waits in a shard."""
        return ring_count(&self.ring) - (1 if self.blocked else 0)

    def close_after_reply(self):
        self.state |= STATE_CLOSING
        self.mark_dirty()

    @property
    def user(self):
        return self.permissions.name

    def authenticate(self, Permissions permissions not None):
        """The client has shown who it is; it may run commands."""
        self.permissions = permissions
        self.authenticated = True
        self.ever_authenticated = True
        self.dispatcher.limits.unauthenticated = False
        self.heed_user()

    def heed_user(self):
        """Its user is another one, or may do other things than before."""
        cdef uint32_t heeded = ATTENTION_ACL if self.permissions.limited else 0
        if self.dispatcher.attention & ATTENTION_AUTH and not self.authenticated:
            heeded |= ATTENTION_AUTH
        self.attention = self.attention & ~(ATTENTION_AUTH | ATTENTION_ACL) | heeded
        if self.attention & ATTENTION_MULTI:
            self.waiting.rechecks = True

    def reset(self):
        """RESET: back to the state after connecting. The library's name stays."""
        self.resp = 2
        self.database = 0
        self.name = b""
        self.permissions = self.dispatcher.accounts.default.permissions
        self.authenticated = not self.dispatcher.attention & ATTENTION_AUTH
        self.attention &= ~(ATTENTION_SKIP_NEXT | ATTENTION_ASKED | ATTENTION_ASKING)
        self.discard()
        if self.subscribed is not None:
            self.dispatcher.subscriptions.leave(self)
        self.heed_user()
        self.reply_off = False
        self.run_flags = RUN_REPLY_OFF if self.attention & ATTENTION_SKIP else 0
        self.no_evict = False
        self.reads_replica = False
        self.viewer = None
        if self.tracker is not None:
            self.dispatcher.trackers.leave(self)

    @property
    def no_touch(self):
        """CLIENT NO-TOUCH: its reads leave LRU and LFU alone."""
        return bool(self.run_flags & RUN_NO_TOUCH)

    @no_touch.setter
    def no_touch(self, bint value):
        self.run_flags = self.run_flags & ~RUN_NO_TOUCH | (RUN_NO_TOUCH if value else 0)

    def set_replies(self, bint wanted):
        """CLIENT REPLY ON or OFF, from this command's own reply on."""
        self.reply_off = not wanted
        if wanted:
            self.attention &= ~ATTENTION_SKIP
            self.run_flags &= ~RUN_REPLY_OFF
        else:
            self.run_flags |= RUN_REPLY_OFF

    def ask(self):
        """ASKING: see ATTENTION_ASKED."""
        self.attention |= ATTENTION_ASKED

    def skip_next_reply(self):
        """CLIENT REPLY SKIP; without effect while no reply is sent at all."""
        if not self.reply_off:
            self.attention |= ATTENTION_SKIP_NEXT

    # -- what is shown of it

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
        return self.dispatcher.table.table.by_id[self.last_command].name.lower()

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

    cdef size_t unsent(self) noexcept:
        """Bytes of replies that are here, in turn or not. O(blocks, places)."""
        return output_bytes(&self.output) + ring_unsent(&self.ring)

    cdef size_t memory(self):
        return (
            sys.getsizeof(self) + touched(&self.input.buffer) + self.unsent()
            + touched(&self.output.tail) - self.output.tail.used
            + self.ring.size * sizeof(Pending)
            # Who sets the limit is not to be beyond it for the words that say so.
            + (self.argument_bytes if self.argument_bytes > UNTOUCHED_BYTES_MIN else 0)
            + (0 if self.waiting is None else touched(&self.waiting.raw) + touched(&self.waiting.headers))
            + len(self.name) + len(self.library_name) + len(self.library_version)
            + (0 if not self.watched else len(self.watched) * <size_t>WATCHED_BYTES)
            + (0 if self.subscribed is None else sum(map(len, self.subscribed.by_kind)) * <size_t>WATCHED_BYTES)
            + (0 if self.tracker is None else len(self.tracker.prefixes) * <size_t>WATCHED_BYTES)
        )

    cpdef bint close_over_limit(self) except -1:
        """Close the connection if its unsent replies are beyond what its class may have; whether it was."""
        if likely(not self.exceeds_output_limit()):
            return False
        logger.warning(
            "Client %s scheduled to be closed ASAP for overcoming of output buffer limits.",
            self.description(),
        )
        self.abort()
        return True

    cdef bint exceeds_output_limit(self) noexcept:
        """Whether its unsent replies are beyond what its class may have, now or for too long."""
        cdef DispatcherBase dispatcher = self.dispatcher
        cdef uint64_t hard = dispatcher.output_hard[self.output_class]
        cdef uint64_t soft = dispatcher.output_soft[self.output_class]
        cdef bint stranger = self.attention & ATTENTION_AUTH and not self.ever_authenticated
        cdef size_t unsent
        if likely(hard == 0 and soft == 0 and not stranger) or self.output_class == CLASS_REPLICA:
            return False
        unsent = self.unsent()
        if unsent <= OUTPUT_FREE_BYTES:
            unsent = 0
        if unlikely(stranger and unsent > OUTPUT_UNAUTHENTICATED_BYTES_MAX):
            return True
        if hard and unsent >= hard:
            return True
        if soft == 0 or unsent < soft:
            self.over_soft_ms = 0
        elif self.over_soft_ms == 0:
            self.over_soft_ms = dispatcher.now_ms
        else:
            return dispatcher.now_ms - self.over_soft_ms > dispatcher.output_soft_ms[self.output_class]
        return False

    cdef int _check_output(self) except -1:
        """Look at the limits after a reply that was made here, as one read may ask for many.

        Nothing that this process answers by itself ends the parser otherwise. For a client that has
        to say AUTH each reply counts; for others not each is worth the count of what is unsent.
        """
        if unlikely(self.attention & ATTENTION_AUTH or self.unchecked > OUTPUT_UNCHECKED_BYTES_MAX):
            self.unchecked = 0
            self.close_over_limit()
        return 0

    # -- input

    cdef size_t first_subscribe(self, const char *data, size_t n) noexcept:
        """How long the first command is if it is a SUBSCRIBE or a relative; else n. O(its arguments)"""
        cdef Scan *found = &self.dispatcher.scan
        cdef Progress progress
        memset(&progress, 0, sizeof(progress))
        if (
            scan(found, &progress, &self.dispatcher.limits, data, n) == SCAN_COMMAND and found.argc
            and not found.is_inline and found.spans[0].length >= 9
            and strncasecmp(data + found.spans[0].offset + found.spans[0].length - 9, b"subscribe", 9) == 0
        ):
            return found.length
        return n

    cdef int note_arrival(self, size_t n) except -1:
        """So many bytes of a subscriber, which came at `arrived_ns`, are about to be fed."""
        cdef Subscribed mine = self.subscribed
        if self.input.buffer.used == 0 or mine.arrivals is None:
            mine.arrivals = deque()
            mine.arrived_bytes = 0
        mine.arrivals.append((n, self.arrived_ns))
        mine.arrived_bytes += n
        return 0

    cdef int64_t _arrival(self, const char *end) except -1:
        """When the command came that ends here, which is the first one in the input. O(1), amortised"""
        cdef Subscribed mine = self.subscribed
        cdef size_t behind, n
        cdef int64_t time_ns = self.arrived_ns
        if (
            time_ns == 0 or mine is None or mine.arrivals is None
            or end < self.input.buffer.data or end > self.input.buffer.data + self.input.buffer.used
        ):
            return time_ns
        behind = self.input.buffer.data + self.input.buffer.used - end
        while mine.arrivals:
            n, time_ns = mine.arrivals[0]
            if behind + n >= mine.arrived_bytes:
                break
            mine.arrivals.popleft()
            mine.arrived_bytes -= n
        return time_ns

    cdef int feed(self, const char *data, size_t n) except -1:
        """Bytes have arrived. `data` is not kept."""
        cdef size_t consumed = 0
        self.is_active = True
        if unlikely(self.attention & ATTENTION_SUBSCRIBED):
            self.dispatcher.subscriptions.speaks(self)
        if likely(self.input.buffer.used == 0 and self.state == 0):
            self._consume(data, n, &consumed)
            if consumed < n and not self.state & (STATE_CLOSING | STATE_CLOSED):
                buffer_append(&self.input.buffer, data + consumed, n - consumed)
        elif not self.state & (STATE_CLOSING | STATE_CLOSED):
            buffer_append(&self.input.buffer, data, n)
            if unlikely(self.dispatcher.client_limit and self.input.buffer.used > WEIGHED_BYTES_MIN) and self.id:
                self.weigh()        # a large command counts as long as it is here
                if self.state & STATE_CLOSED:
                    return 0
            if self.state == 0:
                self._drain_input()
            elif unlikely(self.reader is not None):
                self.reader.wake()
        self.active_ms = self.dispatcher.now_ms
        if (
            # Of a command that comes in, only the argument that is not complete counts. Who has to wait
            # is not read from without end: WAITING_INPUT_BYTES_MAX.
            unlikely(input_size(&self.input) > self.dispatcher.query_buffer_max)
            and self.state == 0 and self.pinned < 0
            and input_size(&self.input) - self.input.progress.taken > self.dispatcher.query_buffer_max
        ):
            # As redis-server: no reply, the connection is closed.
            begin = PyBytes_FromStringAndSize(
                input_data(&self.input),
                min(input_size(&self.input), <size_t>LOGGED_INPUT_BYTES_MAX),
            )
            logger.warning(
                "Closing client that reached max query buffer length: %s (qbuf initial bytes: %s)",
                self.description(), ascii(begin)[1:],
            )
            self.abort()
        elif unlikely(self.dispatcher.client_limit) and self.id:
            self.weigh()
        return 0

    cdef size_t trim(self) noexcept:
        """Give back the buffers that are empty; how many bytes that were."""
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

    def push(self, bytes data):
        """`feed` for drivers in Python."""
        self.feed(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))

    def push_from(self, data):
        """`feed` from any buffer, which may be used again at once; for drivers in Python."""
        cdef Py_buffer view
        PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
        try:
            self.feed(<const char *>view.buf, view.len)
        finally:
            PyBuffer_Release(&view)

    def end_input(self):
        """The client will send no more; it still gets the replies to what it has sent."""
        self.input_has_ended()

    cdef int input_has_ended(self) except -1:
        if not self.input_ended:
            self.input_ended = True
            if self.state & (STATE_BLOCKED | STATE_BARRIER):
                # As in Redis it is gone: nothing is taken for it. What is answered already it gets.
                self.dispatcher.end_blocking(self, CANCEL_ENDED)
            if self.state & STATE_PAUSED and self.attention & ATTENTION_PAUSE_WRITE:
                self.forget_postponed()
        return 0

    @property
    def wants_input(self):
        """Whether a driver should read on; see `reads_on`."""
        return bool(self.reads_on())

    cdef bint reads_on(self) noexcept:
        """Whether to read more: not at the end, and not too far ahead of a session that waits."""
        return not self.input_ended and not (
            self.state & STATE_WAITS
            and input_size(&self.input) > WAITING_INPUT_BYTES_MAX
        )

    cdef int _drain_input(self) except -1:
        cdef size_t consumed
        while self.state == 0 and self.input.buffer.used > self.input.start:
            consumed = 0
            self._consume(
                input_data(&self.input), input_size(&self.input), &consumed
            )
            if unlikely(self.state & STATE_CLOSED):
                return 0            # closing has freed the buffer
            if likely(not self.input_replaced):
                self.input.start += consumed
                break
            self.input_replaced = False
        input_settle(&self.input)
        return 0

    cdef char *detach_input(self, const char *raw, size_t length) noexcept:
        """Give away the buffer that holds the command `raw`: see input_detach."""
        cdef char *data = input_detach(&self.input, raw, length)
        if data != NULL:
            self.input_replaced = True
        return data

    cdef int _consume(self, const char *data, size_t n, size_t *consumed) except -1:
        """Parse and hand over commands until the input, or the session's leave to go on, ends."""
        cdef DispatcherBase dispatcher = self.dispatcher
        # What the process itself sends has passed a client's limits, or come from another shard.
        cdef const Limits *limits = &dispatcher.limits if likely(self.pinned < 0) else &dispatcher.no_limits
        cdef size_t position = 0
        cdef size_t length
        cdef const char *raw
        cdef ScanResult result
        cdef const CommandSpec *spec
        cdef int32_t id = self.last_command
        cdef int admission, submitted
        cdef bint gated = dispatcher.gate is not None and self.id != 0
        self.chunk = data
        self.wanted = 0
        dispatcher.limits.unauthenticated = self.attention & ATTENTION_AUTH
        if unlikely(self.attention & ATTENTION_SCRIPT) and ring_is_empty(&self.ring):
            self.attention &= ~ATTENTION_SCRIPT
        while position < n and self.state == 0:
            result = scan(&dispatcher.scan, &self.input.progress, limits, data + position, n - position)
            if unlikely(result != SCAN_COMMAND):
                if result == SCAN_MORE:
                    self.wanted = dispatcher.scan.wanted
                elif unlikely(self.attention & ATTENTION_SCRIPT) and self._waits_for_script(-1, NULL):
                    memset(&self.input.progress, 0, sizeof(self.input.progress))
                else:
                    dispatcher.finish(self)
                    self._protocol_error()
                    position = n
                break
            if unlikely(dispatcher.scan.is_inline):
                raw = dispatcher.scan.inline_.data
                length = dispatcher.scan.inline_.used
            else:
                raw = data + position
                length = dispatcher.scan.length
            if unlikely(dispatcher.scan.argc == 0):
                position += dispatcher.scan.length
                if self.attention:
                    self._command_ended()
                continue
            id = dispatcher.table.lookup(raw, dispatcher.scan.spans, dispatcher.scan.argc)
            if unlikely(dispatcher.renames is not None) and self.pinned < 0 and (
                id < 0 or dispatcher.table.specs[id].renamed
            ):
                id = self._translate(id, &raw, &length)
            if unlikely(self.attention & ATTENTION_SCRIPT) and self._waits_for_script(id, raw):
                # With more after it, its host may run all of these together: no other one is waited for.
                self.gathers_scripts = (
                    id >= 0 and self.attention == ATTENTION_SCRIPT and dispatcher.renames is None and not gated
                    and dispatcher.table.specs[id].flags & FLAG_SCRIPT != 0
                    and n - position > <size_t>GATHERED_MIN * dispatcher.scan.length
                )
                break
            if unlikely(id < 0):
                dispatcher.finish(self)
                self._reject_unknown(raw, id)
                self._check_output()
                position += dispatcher.scan.length
                if self.attention:
                    self._command_ended()
                continue
            spec = &dispatcher.table.specs[id]
            if unlikely(
                not takes(spec, dispatcher.scan.argc)
                or (spec.flags & FLAG_INTERNAL and self.pinned < 0)
            ):
                dispatcher.finish(self)
                self._reject(spec, raw)
                self._check_output()
            elif unlikely(self.attention or (gated and not has_one_key(spec))) and (
                    admission := self._admit(spec, raw, length)) != ADMITTED:
                if admission == POSTPONED or (admission == HOSTED and self._barrier(spec, raw) == HOLD):
                    break
                self._check_output()
            elif likely(
                spec.place == PLACE_SHARD
                or (
                    spec.place == PLACE_FANOUT
                    # What is protected (DEBUG) has to be allowed by the host first.
                    and (self.pinned >= 0 or (dispatcher.single and not spec.flags & FLAG_PROTECTED))
                )
            ):
                submitted = dispatcher.submit(self, spec, raw, length)
                if unlikely(submitted != TAKEN):
                    if submitted == WAIT or self._barrier(spec, raw) == HOLD:
                        break
                elif unlikely(self.input_replaced):
                    if self.attention:
                        self._command_ended()
                    break
                elif unlikely(dispatcher.scan.is_inline):
                    dispatcher.finish(self)
            elif unlikely(refuse_busy(self, spec)):
                self._check_output()
            elif (
                id == dispatcher.ping_id and dispatcher.scan.argc == 1 and dispatcher.slow_us > 0
                and not self.attention & ATTENTION_SUBSCRIBED
            ):
                # Too fast to be timed, unless the slow log wants every command.
                dispatcher.finish(self)
                dispatcher.counts.calls[id] += 1
                dispatcher.counts.commands += 1
                self.reply_here(b"+PONG\r\n", 7)
            elif id == dispatcher.multi_id and not self.attention & ATTENTION_MULTI:
                dispatcher.finish(self)
                if unlikely(self.state & STATE_CLOSING):
                    break
                dispatcher.counts.calls[id] += 1
                dispatcher.counts.commands += 1
                self.begin_multi()
                self.reply_here(b"+OK\r\n", 5)
            elif spec.place == PLACE_SESSION:
                dispatcher.finish(self)
                if unlikely(self.state & STATE_CLOSING):
                    break       # a command in front of this one was its last
                self._run_here(spec, raw)
                self._check_output()
            elif spec.place == PLACE_HOST:
                if self._host(spec, raw) == HOLD:
                    break
                self._check_output()
            elif self._barrier(spec, raw) == HOLD:
                break
            position += dispatcher.scan.length
            if unlikely(self.attention):
                self._command_ended()
        dispatcher.finish(self)
        if unlikely(self.attention & ATTENTION_FEED):
            dispatcher.feed.retract()       # of the command at which it has stopped
        self.last_command = id
        consumed[0] = position
        return 0

    cdef bint _waits_for_script(self, int32_t id, const char *raw) except -1:
        """Whether the next command has to wait for a script that may come back, and stops the session.

        Else its reply, or what it does, could come before the script's. id: negative if it is wrong.
        """
        cdef DispatcherBase dispatcher = self.dispatcher
        cdef const CommandSpec *spec
        if id >= 0 and self.attention == ATTENTION_SCRIPT:
            spec = &dispatcher.table.specs[id]
            if spec.place == PLACE_SHARD and dispatcher.follows(self, spec, raw):
                return False
        dispatcher.finish(self)
        if ring_is_empty(&self.ring):
            self.attention &= ~ATTENTION_SCRIPT
            return False
        self.waits_for_barrier = True
        self.state |= STATE_BARRIER
        return True

    def put_back(self, bytes data not None):
        """Parse these commands before the rest of the input."""
        if not self.state & STATE_CLOSED:
            input_insert(&self.input, 0, PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))

    cdef void take_back(self, const char *data, size_t n) noexcept:
        if self.state & STATE_CLOSED:
            return              # what has not run need not
        input_insert(&self.input, self.returned, data, n)
        self.returned += n
        self.waits_for_barrier = True
        self.state |= STATE_BARRIER
        if self.input_ended:
            self.state &= ~STATE_CLOSING        # it had seemed to be at its end

    cdef int32_t _translate(self, int32_t id, const char **raw, size_t *length) except? -3:
        """Give a command that clients know by another name (rename-command) its own. Its id."""
        cdef DispatcherBase dispatcher = self.dispatcher
        cdef Buffer *out = &dispatcher.scan.inline_
        cdef list words = self._arguments(raw[0])
        cdef bytes name = dispatcher.renames.get(words[0].upper()), word
        cdef uint32_t i
        self.argument_bytes = 0
        if name is None:
            return id
        if not name:
            return UNKNOWN_COMMAND
        words[0] = name
        # From here on it is as if it had come inline: its bytes are in that buffer.
        dispatcher.finish(self)
        out.used = 0
        head = b"*%d\r\n" % len(words)
        buffer_append(out, PyBytes_AS_STRING(head), PyBytes_GET_SIZE(head))
        for i in range(dispatcher.scan.argc):
            word = words[i]
            head = b"$%d\r\n" % len(word)
            buffer_append(out, PyBytes_AS_STRING(head), PyBytes_GET_SIZE(head))
            dispatcher.scan.spans[i].offset = out.used
            dispatcher.scan.spans[i].length = PyBytes_GET_SIZE(word)
            buffer_append(out, PyBytes_AS_STRING(word), PyBytes_GET_SIZE(word))
            buffer_append(out, b"\r\n", 2)
        dispatcher.scan.is_inline = True
        raw[0] = out.data
        length[0] = out.used
        return dispatcher.table.lookup(out.data, dispatcher.scan.spans, dispatcher.scan.argc)

    cdef int weigh(self) except -1:
        """Count what the client takes, and let clients go when all together take too much."""
        cdef DispatcherBase dispatcher = self.dispatcher
        cdef int64_t size = 0 if self.state & STATE_CLOSED else <int64_t>self.memory()
        cdef int64_t change = size - self.weighed
        self.weighed = size
        dispatcher.note_client_bytes(change)
        if (
            unlikely(size and page_sum(dispatcher.page, PROCESS_CLIENT_BYTES) > <int64_t>dispatcher.client_limit)
            and not dispatcher.evicts
        ):
            if size >= page_largest_client(dispatcher.page) and not self.no_evict:
                self.evict()
            else:
                dispatcher.evicts = True        # not now: others may be in the middle of something
                dispatcher.host.loop.call_soon(dispatcher.evict_clients)
        return 0

    def evict(self):
        """Disconnect it, as the clients take too much memory."""
        logger.info("Evicting client: %s", self.description())
        self.dispatcher.evicted_clients += 1
        self.abort()

    cdef int _admit(self, const CommandSpec *spec, const char *raw, size_t length) except -1:
        """What a password, a pause or MULTI says to this command, which is complete and known."""
        cdef uint32_t flags = spec.flags
        if unlikely(is_suspended(self)):
            self.state |= STATE_PAUSED
            self.dispatcher.paused.append(self)
            return POSTPONED
        if self.attention & ATTENTION_MULTI and spec.id == <uint32_t>self.dispatcher.exec_id:
            flags |= self.waiting.flags
        if self.attention & ATTENTION_AUTH and not spec.flags & FLAG_NO_AUTH:
            self.dispatcher.finish(self)
            self._refuse(spec.id, NOT_AUTHENTICATED)
            return REFUSED
        if self.attention & ATTENTION_ACL and self._check_user(spec, raw) != ADMITTED:
            return REFUSED
        if unlikely(self.dispatcher.gate is not None) and self.id and redirect(self, spec, raw):
            return REFUSED
        if unlikely(self.attention & ATTENTION_SUBSCRIBED) and self.resp == 2 and (
            <int32_t>spec.id not in self.dispatcher.subscriber_ids
        ):
            self.dispatcher.finish(self)
            name = self.dispatcher.table.table.by_id[spec.id].name.lower().encode()
            self._refuse(spec.id, SUBSCRIBED_ONLY % name)
            return REFUSED
        if unlikely(self.attention & ATTENTION_REFUSE):
            if self.dispatcher.loads_briefly and not flags & FLAG_LOADING:
                self.state |= STATE_PAUSED
                self.dispatcher.paused.append(self)
                return POSTPONED
            if (self.attention & ATTENTION_MULTI and self.dispatcher.refused_writes
                    and queues_writing_script(self, spec, raw)):
                flags |= FLAG_WRITE
            if (flags & FLAG_SCRIPT and flags & FLAGS_PAUSED
                    and self.dispatcher.refused_writes.startswith(STUCK)):
                flags |= FLAG_WRITE     # it could wait in a stuck shard, and write after the fault
            if self._refuse_for_now(spec, flags):
                return REFUSED
        if unlikely(self.viewer is not None):
            if flags & FLAGS_KEYSPACE:
                self.dispatcher.finish(self)
                self._refuse(spec.id, VIEWER_ONLY)
                return REFUSED
        elif not flags & FLAG_ASKING and (self.attention & ATTENTION_PAUSE_ALL or (
            self.attention & ATTENTION_PAUSE_WRITE and flags & FLAGS_PAUSED
            and not only_reads(self, spec, raw)
        ) or (self.attention & ATTENTION_HELD and self.dispatcher.holds(self, spec, raw))):
            self.state |= STATE_PAUSED
            self.dispatcher.paused.append(self)
            return POSTPONED
        if self.attention & ATTENTION_MULTI and self._queue(spec, raw, length) != ADMITTED:
            return REFUSED
        if unlikely(self.attention & ATTENTION_FEED) and spec.id != <uint32_t>self.dispatcher.exec_id:
            self._note(spec, raw)
        if self.attention & ATTENTION_CACHING and self.dispatcher.table.table.by_id[spec.id].container == "CLIENT":
            self.attention |= ATTENTION_CLIENT
        if self.attention & ATTENTION_DEBUG and self.dispatcher.table.table.by_id[spec.id].name.startswith("EVAL"):
            return HOSTED
        return ADMITTED

    # -- SCRIPT DEBUG

    @property
    def can_debug(self):
        """Whether scripts can be debugged here; not at a shard's own port."""
        return self.dispatcher.debugs

    def debug_scripts(self, int how):
        """Have its next script debugged: 0 not, 1 and what it changes put back, 2 and that kept."""
        self.debugs = how
        self.attention = self.attention & ~ATTENTION_DEBUG | (ATTENTION_DEBUG if how else 0)

    def take_input(self):
        """What has arrived after the barrier that runs; it is not parsed."""
        taken = PyBytes_FromStringAndSize(input_data(&self.input), input_size(&self.input))
        self.forget_input()
        return taken

    def say(self, bytes data not None):
        """Send something ahead of the reply of the barrier that runs."""
        if not self.state & STATE_CLOSED:
            buffer_append(&self.output.tail, PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))
            self.mark_dirty()

    # -- users

    cdef int _check_user(self, const CommandSpec *spec, const char *raw) except -1:
        """Refuse the scanned command if its user may not run it."""
        cdef DispatcherBase dispatcher = self.dispatcher
        cdef uint32_t at = 0
        cdef int verdict = self.permissions.check(
            spec, raw, dispatcher.scan.spans, dispatcher.scan.argc, &at)
        if likely(verdict == PERMITTED and not spec.incomplete):
            return ADMITTED
        if self.attention & ATTENTION_MULTI and spec.flags & FLAG_NO_MULTI:
            return ADMITTED         # it is refused for that
        if verdict == PERMITTED:
            if self.attention & ATTENTION_MULTI:
                self.waiting.rechecks = True        # its error belongs into the reply of EXEC
                return ADMITTED
            message = sort_denial(self.permissions, self._arguments(raw))
            self.argument_bytes = 0
            if message is None:
                return ADMITTED
            dispatcher.finish(self)
            self._fail(spec.id, message)
            return REFUSED
        subject = PyBytes_FromStringAndSize(
            raw + dispatcher.scan.spans[at].offset, dispatcher.scan.spans[at].length)
        message = dispatcher.accounts.refuse(self, dispatcher.table.table.by_id[spec.id], verdict, subject)
        dispatcher.finish(self)
        self._refuse(spec.id, message)
        return REFUSED

    def denial_in_exec(self, int32_t id, list arguments not None):
        """The error of a queued command that its user may not run any more; None: it may."""
        if not self.permissions.limited:
            return None
        return self.dispatcher.accounts.refuse_queued(self, self.dispatcher.table.table.by_id[id], arguments)

    cdef bint _refuse_for_now(self, const CommandSpec *spec, uint32_t flags) except -1:
        """Whether the state of the server rules it out: then it is answered."""
        cdef DispatcherBase dispatcher = self.dispatcher
        cdef bytes error
        if dispatcher.refused_ping and <int32_t>spec.id == dispatcher.ping_id:
            error = dispatcher.refused_ping
        elif dispatcher.refused_writes and flags & FLAG_WRITE:
            error = dispatcher.refused_writes
            if self.follows_redirects and self.pinned < 0 and error.startswith(b"READONLY"):
                primary = dispatcher.host.settings["replicaof"]
                if primary:
                    error = b"REDIRECT " + b":".join(primary.encode(errors="replace").split())
        elif dispatcher.refused_data and not all_have_flag(self, spec, FLAG_STALE):
            error = dispatcher.refused_data
        elif dispatcher.loading and not all_have_flag(self, spec, FLAG_LOADING):
            error = LOADING
        elif dispatcher.loads_async and flags & FLAG_NO_ASYNC_LOADING:
            error = LOADING
        else:
            return False
        dispatcher.finish(self)
        self._refuse(spec.id, error)
        return True

    # -- MONITOR

    cdef int _note(self, const CommandSpec *spec, const char *raw) except -1:
        """Note the scanned command, which is about to run, in the feed."""
        self.dispatcher.feed.retract()
        self.dispatcher.feed.note(
            spec.id, self.feed_source, self.database, raw, self.dispatcher.scan.spans, self.dispatcher.scan.argc)
        return 0

    @property
    def feed_source(self):
        """How MONITOR names the client."""
        if self.source is None:
            address = self.address
            if self.transport == "unix":
                address = "unix:" + address.removesuffix(":0")
            self.source = address.encode("utf-8", "surrogateescape")
        return self.source

    def note_exec(self, list commands not None, list args not None):
        """Note an EXEC, after the queued commands that it runs: (id, arguments) each."""
        cdef Feed feed = self.dispatcher.feed
        for id, arguments in commands:
            feed.note_arguments(id, self.feed_source, self.database, arguments)
        feed.note_arguments(self.dispatcher.exec_id, self.feed_source, self.database, args)

    def show(self, bytes lines not None):
        """Append lines of the feed to its output; after the reply of a command that still runs."""
        self.push_after_reads(-1, PyBytes_AS_STRING(lines), PyBytes_GET_SIZE(lines), NULL, 0)
        self.close_over_limit()

    # -- pushes

    cdef int push_after_reads(self, int32_t shard, const char *head, size_t n, const char *rest, size_t m) except -1:
        cdef Output *output
        if self.state & STATE_CLOSED:
            return 0
        if self.state & STATE_BARRIER and not self.waits_for_barrier and not self.waits_for_keys:
            if self.after_barrier is None:
                self.after_barrier = []
            self.after_barrier.append(PyBytes_FromStringAndSize(head, n) + (PyBytes_FromStringAndSize(rest, m) if m else b""))
            return 0
        if unlikely(self.attention & ATTENTION_SUBSCRIBED):
            self.dispatcher.subscriptions.settle()
        output = self.push_output(shard)
        buffer_append(&output.tail, head, n)
        buffer_append(&output.tail, rest, m)
        return 0

    cdef Output *push_output(self, int32_t shard) noexcept:
        """Where a push goes: after all replies of this shard that are here, and what is put together of several.

        -1: after those of all shards.

        The ring has a place for each stretch of commands. One of this shard from which something has come
        ends at the end of a reply, so the push goes there, and what its shard answers later comes after it.
        """
        cdef uint32_t sequence = self.ring.tail
        cdef Pending *pending
        while sequence != self.ring.head:
            pending = ring_at(&self.ring, sequence - 1)
            if pending.shard < -1:
                # A coordinator's, which may hold an answer of this shard: its reply is written at its end.
                if pending.done:
                    return self.output_for(sequence - 1)
                if sequence == self.ring.tail:
                    self.open_pending(-1, 0, 0, False).done = True
                return &ring_at(&self.ring, sequence).output
            if (pending.shard == shard or shard < 0) and (
                pending.output.first != NULL or pending.output.tail.used or pending.done
            ):
                return self.output_for(sequence - 1)
            sequence -= 1
        return self.output_for(self.ring.head)

    # -- client-side caching

    cdef void decide_tracks(self) noexcept:
        """Whether the keys that its next command reads are remembered for it."""
        cdef uint8_t flags = self.tracking
        cdef bint caching = flags & TRACKING_CACHING != 0
        self.tracks = (
            flags & TRACKING_ON != 0 and not flags & TRACKING_BCAST
            and (not flags & TRACKING_OPTIN or caching) and not (flags & TRACKING_OPTOUT and caching)
        )

    # -- MULTI and EXEC

    cdef int _queue(self, const CommandSpec *spec, const char *raw, size_t length) except -1:
        """Queue a command inside of MULTI; ADMITTED: it is one that runs at once."""
        if <int32_t>spec.id in self.dispatcher.passes_queue:
            return ADMITTED
        self.dispatcher.finish(self)
        if unlikely(refuse_busy(self, spec)):
            return REFUSED
        if spec.flags & FLAG_NO_AUTH:
            self.waiting.rechecks = True            # AUTH or HELLO: those after it are another user's
        if unlikely(spec.flags & FLAG_NO_MULTI):
            self._refuse(spec.id, NOT_INSIDE_MULTI)
        elif unlikely(self.dispatcher.memory_maximum) and self.dispatcher.memory_full():
            # Whatever it is: a queue takes memory, too.
            self._refuse(spec.id, OUT_OF_MEMORY)
        elif likely(self.dispatcher.queue(self, spec, raw, length) == TAKEN):
            self.reply_here(b"+QUEUED\r\n", 9)
        return REFUSED

    cdef int _host(self, const CommandSpec *spec, const char *raw) except -1:
        """EXEC or WATCH: what the dispatcher can't do at once is a barrier. HOLD: it stays in the input."""
        cdef int submitted
        self.dispatcher.finish(self)
        if unlikely(self.state & STATE_CLOSING):
            return HOLD
        if spec.flags & FLAG_PUBSUB:
            return self._barrier(spec, raw)
        self.last_command = spec.id
        if <int32_t>spec.id == self.dispatcher.exec_id:
            return self._exec(spec, raw)
        if self.attention & ATTENTION_MULTI:
            self._fail(spec.id, WATCH_INSIDE)
            return TAKEN
        if unlikely(<int32_t>spec.id != self.dispatcher.watch_id):
            return self._barrier(spec, raw)
        submitted = self.dispatcher.submit_watch(self, spec, raw)
        if submitted == HOLD:
            return self._barrier(spec, raw)
        return HOLD if submitted == WAIT else TAKEN

    cdef int _exec(self, const CommandSpec *spec, const char *raw) except -1:
        cdef int submitted
        cdef bint noted = self.attention & ATTENTION_FEED != 0
        if unlikely(noted):
            self._note(spec, raw)
        if not self.attention & ATTENTION_MULTI:
            self._fail(spec.id, NO_MULTI)
            return TAKEN
        if unlikely(self.waiting.failed and not self.waiting.crosses_slots):
            self.discard()
            self._fail(spec.id, EXEC_ABORTED)
            return TAKEN
        if self.waiting.flags & FLAG_DENYOOM and self.dispatcher.memory_full():
            self._refuse(spec.id, OUT_OF_MEMORY)
            return TAKEN
        if unlikely(noted):
            self.dispatcher.feed.retract()
            self.note_exec(self.waiting.commands(), self._arguments(raw))
            self.argument_bytes = 0
        submitted = self.dispatcher.submit_exec(self, raw)
        if submitted == HOLD:
            if unlikely(noted):
                self.dispatcher.feed.retract()      # the host notes what it runs
            return self._barrier(spec, raw)
        if submitted == WAIT:
            return HOLD
        self.dispatcher.counts.calls[spec.id] += 1
        self.dispatcher.counts.commands += 1
        return TAKEN

    cdef int _fail(self, int32_t id, bytes message) except -1:
        """Answer with an error of a command that has run here."""
        cdef bytes data = b"-%b\r\n" % message
        self.dispatcher.counts.calls[id] += 1
        self.dispatcher.counts.commands += 1
        self.dispatcher.counts.count_failure(id, message)
        self.reply_here(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))
        return 0

    @property
    def in_multi(self):
        return bool(self.attention & ATTENTION_MULTI)

    @property
    def queued(self):
        """How many commands wait for EXEC; -1: it is not in MULTI."""
        return self.waiting.count if self.attention & ATTENTION_MULTI else -1

    cpdef begin_multi(self):
        if self.waiting is None:
            self.waiting = CommandQueue.__new__(CommandQueue)
        self.attention |= ATTENTION_MULTI

    cdef int end_multi(self) except -1:
        """Forget what is queued, and leave MULTI."""
        self.attention &= ~ATTENTION_MULTI
        self.waiting.clear()
        return 0

    cpdef discard(self):
        """Forget what is queued, and what is watched."""
        if self.attention & ATTENTION_MULTI:
            self.end_multi()
        self.unwatch()

    cpdef unwatch(self):
        if self.watched:
            self.dispatcher.unwatch(self)
            self.end_watches()

    cdef int end_watches(self) except -1:
        """What it has watched it watches no more; the shards know."""
        self.watched.clear()
        self.watched_changed = False
        self.dispatcher.trackers.watching.pop(self.id, None)
        return 0

    def note_watched(self, dict shards):
        """Keys that are watched from now on: (database, key) and the shard that does it."""
        if self.watched is None:
            self.watched = {}
        self.watched.update(shards)
        self.dispatcher.trackers.watching[self.id] = self

    def take_queue(self):
        """For whoever runs EXEC: the commands, each as id and arguments; MULTI is over, as are its watches."""
        commands = self.waiting.commands()
        watched = {} if not self.watched else dict(self.watched)
        self.end_multi()
        if self.watched:
            self.end_watches()
        return commands, watched

    def run_inside(self, int32_t id, list arguments):
        """Run a command of the session's own as part of EXEC; its raw reply."""
        cdef Reply reply = Reply(self.resp)
        cdef int64_t started = clock_ns(CLOCK_MONOTONIC)
        self._call(self.dispatcher.table.table.by_id[id], arguments, reply)
        self._count_here(id, clock_ns(CLOCK_MONOTONIC) - started, arguments)
        return reply.take()

    cdef int forget_postponed(self) except -1:
        """The client has gone while a pause held its next command, which will never run.

        What came before that is still answered, and then the connection ends.
        """
        self.state &= ~STATE_PAUSED
        self.dispatcher.paused.remove(self)
        input_free(&self.input)
        self.close_after_reply()
        return 0

    cdef int _command_ended(self) except -1:
        """CLIENT REPLY SKIP holds for exactly one command: the one after it."""
        if self.attention & ATTENTION_FEED:
            self.dispatcher.feed.settle()
        if unlikely(self.attention & ATTENTION_ASKED):
            self.attention = self.attention & ~ATTENTION_ASKED | ATTENTION_ASKING
        elif unlikely(self.attention & ATTENTION_ASKING) and not self.attention & ATTENTION_MULTI and not (
            self.state & STATE_BARRIER and not self.waits_for_barrier
        ):
            self.dispatcher.finish(self)    # its run carries the flag
            self.attention &= ~ATTENTION_ASKING
        if self.attention & ATTENTION_CACHING and not self.attention & ATTENTION_MULTI and not (
            self.state & STATE_BARRIER and not self.waits_for_barrier
        ):
            if not self.attention & ATTENTION_CLIENT:
                self.dispatcher.finish(self)
                self.attention &= ~ATTENTION_CACHING
                self.tracking &= ~<uint8_t>TRACKING_CACHING
                self.decide_tracks()
            self.attention &= ~ATTENTION_CLIENT
        if self.attention & (ATTENTION_SKIP | ATTENTION_SKIP_NEXT) and not (
            self.state & STATE_BARRIER and not self.waits_for_barrier
        ):
            self.dispatcher.finish(self)
            self.attention &= ~ATTENTION_SKIP
            self.run_flags &= ~RUN_REPLY_OFF
            if self.attention & ATTENTION_SKIP_NEXT:
                self.attention &= ~ATTENTION_SKIP_NEXT
                self.attention |= ATTENTION_SKIP
            if self.reply_off or self.attention & ATTENTION_SKIP:
                self.run_flags |= RUN_REPLY_OFF
        return 0

    cdef list _arguments(self, const char *raw):
        cdef uint32_t i
        self.argument_bytes = 0
        for i in range(self.dispatcher.scan.argc):
            self.argument_bytes += self.dispatcher.scan.spans[i].length
        return [
            PyBytes_FromStringAndSize(
                raw + self.dispatcher.scan.spans[i].offset, self.dispatcher.scan.spans[i].length
            )
            for i in range(self.dispatcher.scan.argc)
        ]

    cdef int _barrier(self, const CommandSpec *spec, const char *raw) except -1:
        """A command that needs everything before it answered, and holds everything after it.

        HOLD: the ring is not empty yet; the command stays in the input.
        """
        cdef list arguments
        self.dispatcher.finish(self)
        if unlikely(self.state & STATE_CLOSING):
            return HOLD         # a command in front of this one was its last
        if not ring_is_empty(&self.ring) or raw != self.chunk:
            self.arrived_ns = 0         # what its client has sent before counts as earlier
        if not ring_is_empty(&self.ring):
            self.waits_for_barrier = True
            self.state |= STATE_BARRIER
            return HOLD
        arguments = self._arguments(raw)
        self.state |= STATE_BARRIER
        self.last_command = spec.id
        self.running_bytes = self.dispatcher.scan.length
        self.asked_ns = self._arrival(raw + self.dispatcher.scan.length)
        if (
            unlikely(self.subscribed is not None) and <int32_t>spec.id == self.dispatcher.exec_id
            and self.subscribed.after_reply is None
        ):
            self.subscribed.after_reply = []       # what an EXEC publishes comes after its reply
        self.dispatcher.host.run_barrier(self, self.dispatcher.table.table.by_id[spec.id], arguments)
        return TAKEN

    def complete_barrier(self, bytes reply):
        """The reply of the command that run_barrier was given; the session goes on."""
        if self.state & STATE_CLOSED:
            self.dispatcher.remove(self)
            return
        self.reply_here(PyBytes_AS_STRING(reply), PyBytes_GET_SIZE(reply))
        if self.subscribed is not None:
            self._release_pushes()
        self.state &= ~STATE_BARRIER
        if unlikely(self.after_barrier is not None):
            release_after_barrier(self)
        self.running_bytes = 0
        self.argument_bytes = 0
        if self.arrived_ns and self.last_command not in self.dispatcher.subscriber_ids:
            self.arrived_ns = 0
        if self.attention:
            self._command_ended()
        self.mark_dirty()
        self.resume()

    def begin_waiting(self):
        """The command that runs waits, maybe for ever, and pushes no longer wait for its end.

        Those that came while it was tried are sent; a flush is due.
        """
        self.waits_for_keys = True
        self.arrived_ns = 0
        if self.after_barrier is not None and not self.state & STATE_CLOSED:
            release_after_barrier(self)
            self.mark_dirty()

    def resume(self):
        """Parse on after a hold or a throttle has ended."""
        if self.state == 0 and self.input.buffer.used:
            self._drain_input()
            self.mark_dirty()       # the driver may want to read again

    cdef int _ring_empty(self) except -1:
        """Everything sent elsewhere has been answered."""
        cdef bint is_back = self.state & STATE_BARRIER and not self.waits_for_barrier
        if self.state & STATE_CLOSED and not is_back:
            self.dispatcher.remove(self)
            return 0
        if self.state & STATE_BLOCKED:
            if self.input_ended and self.blocked:
                self.forget_input()
            self.unblocked()
        if is_back:                 # the last command, which a shard could not run
            self.dispatcher.run_returned(self)
            return 0
        if self.waits_for_barrier:
            self.waits_for_barrier = False
            self.state &= ~STATE_BARRIER
            self.returned = 0
        self.resume()
        return 0

    def forget_input(self):
        """Its client has gone while it was blocked: as in Redis, no command behind is executed."""
        input_free(&self.input)

    cdef int unblocked(self) except -1:
        """The command that waited, or might have, is answered."""
        self.state &= ~STATE_BLOCKED
        if self.blocked:
            self.blocked = False
            self.arrived_ns = 0
        return 0

    # -- commands that run here

    cdef int _run_here(self, const CommandSpec *spec, const char *raw) except -1:
        cdef DispatcherBase dispatcher = self.dispatcher
        cdef Reply reply = Reply(self.resp)
        cdef int64_t started = clock_ns(CLOCK_MONOTONIC)
        cdef list arguments = self._arguments(raw)
        cdef int database = self.database
        command = dispatcher.table.table.by_id[spec.id]
        self.last_command = spec.id
        self.running_bytes = 0 if self.input.buffer.used else dispatcher.scan.length
        self._call(command, arguments, reply)
        if unlikely(self.attention & ATTENTION_CACHING) and command.container == "CLIENT":
            self.attention |= ATTENTION_CLIENT
        if unlikely(self.attention & ATTENTION_FEED and self.database != database):
            self._note(spec, raw)       # anew: as in Redis, SELECT is shown in the database it has chosen
        self._count_here(spec.id, clock_ns(CLOCK_MONOTONIC) - started, arguments)
        self.running_bytes = 0
        self.argument_bytes = 0
        data = reply.take()
        self.reply_here(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))
        return 0

    cdef int _call(self, command, list arguments, Reply reply) except -1:
        """Run a handler; what it says, or an error, is in the reply."""
        try:
            command.handler(self, arguments, reply)
        except CommandError as error:
            self.dispatcher.counts.count_failure(command.id, error.message)
            reply.error(error.message)
        except Exception:
            # A mistake of ours. The client must not wait for ever, nor the others suffer.
            logger.exception("%s failed", command.name)
            self.dispatcher.counts.count_failure(command.id, INTERNAL_ERROR)
            reply.take()
            reply.error(INTERNAL_ERROR)
        return 0

    cdef int _count_here(self, int32_t id, int64_t nanoseconds, list arguments) except -1:
        self.dispatcher.counts.count_call(id, nanoseconds)
        if nanoseconds // 1000 >= self.dispatcher.slow_us:
            self.dispatcher.note_slow(self, id, arguments, nanoseconds // 1000)
        return 0

    cdef int _refuse(self, int32_t id, bytes message) except -1:
        """Answer with an error before the command has run. Inside of MULTI, EXEC will do nothing then."""
        cdef bytes data
        if unlikely(self.attention & ATTENTION_FEED):
            if id == self.dispatcher.exec_id:
                self.dispatcher.feed.keep_last()    # it ends the MULTI that was shown
            else:
                self.dispatcher.feed.retract()
        if unlikely(id >= 0 and id == self.dispatcher.exec_id):
            self.discard()
            if not message.startswith(REDIRECTIONS):     # which a cluster client must recognize
                message = EXEC_REFUSED % (message[4:] if message.startswith(b"ERR ") else message)
        elif unlikely(self.attention & ATTENTION_MULTI):
            self.waiting.failed = True
        data = b"-" + message.replace(b"\r", b" ").replace(b"\n", b" ") + b"\r\n"
        if self.pinned < 0:         # an internal call's error is counted with the command it is part of
            if id >= 0:
                self.dispatcher.counts.rejected[id] += 1
            self.dispatcher.counts.count_error(PyBytes_AS_STRING(message), PyBytes_GET_SIZE(message))
        self.argument_bytes = 0     # an unknown command's were looked at
        self.reply_here(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))
        return 0

    cdef int _reject(self, const CommandSpec *spec, const char *raw) except -1:
        command = self.dispatcher.table.table.by_id[spec.id]
        if F.INTERNAL in command.flags and self.pinned < 0:
            return self._reject_unknown(raw, UNKNOWN_COMMAND)
        if unlikely(self.attention & ATTENTION_FEED) and <int32_t>spec.id == self.dispatcher.exec_id:
            self._note(spec, raw)           # it ends its MULTI all the same
        return self._refuse(spec.id, wrong_count(command.name.encode()).message)

    cdef int _reject_unknown(self, const char *raw, int32_t id) except -1:
        cdef list arguments = self._arguments(raw)
        if quoted(arguments[0]).lower() in (b"post", b"host:"):
            # A browser was made to speak to us: whoever did that may not learn or change anything.
            self.dispatcher.warn_of_http(self.address)
            self.abort()
            return 0
        if id != UNKNOWN_SUBCOMMAND:
            return self._refuse(-1, unknown_command(arguments).message)
        return self._refuse(-1, unknown_subcommand(arguments).message)

    def _protocol_error(self):
        message = PyBytes_FromStringAndSize(
            self.dispatcher.scan.error, self.dispatcher.scan.error_length
        )
        self._refuse(-1, message)
        self.close_after_reply()

    # -- output

    cdef void mark_dirty(self) noexcept:
        if not self.is_dirty:
            self.is_dirty = True
            self.dispatcher.dirty.append(self)

    cdef void reply_here(self, const char *data, size_t n) noexcept:
        """Queue a reply that was made in this process, after all that is still open."""
        cdef Pending *last
        if unlikely(n == 0 or self.run_flags & RUN_REPLY_OFF):
            return
        self.unchecked += n
        if ring_is_empty(&self.ring):
            buffer_append(&self.output.tail, data, n)
            self.mark_dirty()
            return
        last = ring_last(&self.ring)
        if last.shard >= 0 or not last.done:
            last = self.open_pending(-1, 0, 0, False)
            last.done = True
        buffer_append(&last.output.tail, data, n)

    cdef Pending *open_pending(self, int32_t shard, uint32_t commands, uint32_t bytes, bint writes) noexcept:
        """Take the next place of the ring; its sequence is the `tail` before the call."""
        cdef Pending *pending = ring_open(&self.ring, shard, commands, bytes, writes)
        pending.muted = self.run_flags & RUN_REPLY_OFF != 0
        if unlikely(self.ring.bytes > SESSION_BYTES_IN_FLIGHT_MAX) and self.pinned < 0:
            self.state |= STATE_THROTTLED
        return pending

    cdef Output *output_for(self, uint32_t sequence) noexcept:
        """Where replies for this place go now: straight out, or after its turn."""
        if likely(sequence == self.ring.head):
            if not self.is_dirty:
                self.mark_dirty()
            return &self.output
        return &ring_at(&self.ring, sequence).output

    cdef int _release_pushes(self) except -1:
        """The reply that they had to wait for has been made."""
        cdef list pushes = self.subscribed.after_reply
        cdef bytes push
        if pushes is not None:
            self.subscribed.after_reply = None
            if self.subscribed.catches_up:
                self.subscribed.catches_up = False
                pushes.sort(key=time_of)
            for _, push in pushes:
                buffer_append(&self.output.tail, PyBytes_AS_STRING(push), PyBytes_GET_SIZE(push))
        return 0

    cdef int complete_pending(self, uint32_t sequence) except -1:
        """All replies of this place are in; let out what has its turn now."""
        if ring_complete(&self.ring, sequence, &self.output):
            if not self.is_dirty:
                self.mark_dirty()
            if unlikely(ring_is_empty(&self.ring) and (self.waits_for_barrier or self.state & (STATE_CLOSED | STATE_BLOCKED))):
                self._ring_empty()
        if unlikely(self.state & STATE_THROTTLED and self.ring.bytes <= SESSION_BYTES_IN_FLIGHT_MAX // 2):
            self.state &= ~STATE_THROTTLED
            self.resume()
        return 0

    cdef bint finished(self) noexcept:
        """Nothing is left to answer or to send."""
        return (
            ring_is_empty(&self.ring)
            and output_empty(&self.output)
            and not self.state & STATE_BLOCKED
            and not (self.state & STATE_BARRIER and not self.waits_for_barrier)
        )

    cdef bint ends(self) noexcept:
        """Whether to close now: nothing more will come, and everything is answered and sent."""
        if self.input_ended and not self.state & STATE_WAITS:
            self.state |= STATE_CLOSING
        return self.state & STATE_CLOSING and self.finished()

    @property
    def ended(self):
        """Whether a driver should close the connection; see `ends`."""
        return bool(self.ends())

    def abort(self):
        """Close the connection now, with whatever is unsent."""
        if not self.state & STATE_CLOSED and self.driver is not None:
            self.driver.close_session(self)

    def closed_by_driver(self):
        """The connection has gone; the slot stays taken until all that is open is answered.

        Nothing of its output stays: a large reply that arrives later finds that its block is an
        orphan, and so never looks for the session, whose slot may be another's by then.
        """
        if self.state & STATE_CLOSED:
            return
        self.state |= STATE_CLOSED
        if self.state & STATE_PAUSED:
            self.state &= ~STATE_PAUSED
            self.dispatcher.paused.remove(self)
        input_free(&self.input)
        output_free(&self.output)
        ring_clear_outputs(&self.ring)
        self.after_barrier = None
        if self.tracker is not None:
            self.dispatcher.trackers.leave(self, True)
        if self.weighed:
            self.weigh()
        self.dispatcher.host.closed(self)
        if self.subscribed is not None:
            self.dispatcher.subscriptions.leave(self)
        if not ring_is_empty(&self.ring) or self.state & STATE_BLOCKED:
            self.dispatcher.cancel(self)
        if ring_is_empty(&self.ring) and (not self.state & STATE_BARRIER or self.waits_for_barrier):
            self.dispatcher.remove(self)

    def take_output(self, size_t bytes_max=<size_t>-1):
        """What can be sent now, up to so many bytes; for drivers in Python. O(bytes)."""
        cdef Output *output = &self.output
        cdef list parts = []
        cdef const char *data
        cdef size_t size, n
        while bytes_max:
            if output.first != NULL:
                if not output.first.ready:
                    break
                data = output.first.data
                size = output.first.size
            else:
                data = output.tail.data
                size = output.tail.used
                if size == 0:
                    break
            n = min(size - output.sent, bytes_max)
            parts.append(PyBytes_FromStringAndSize(data + output.sent, n))
            bytes_max -= n
            output.sent += n
            if output.sent < size:
                break
            if output.first != NULL:
                output_pop_block(output)
            else:
                output_clear_tail(output)
        if parts:
            self.active_ms = self.dispatcher.now_ms
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def check(self):
        """Raise AssertionError if an invariant is broken. O(ring)"""
        assert self.input.start <= self.input.buffer.used <= self.input.buffer.size
        assert output_is_whole(&self.output) and ring_is_whole(&self.ring)
        if self.waiting is not None:
            self.waiting.check()
