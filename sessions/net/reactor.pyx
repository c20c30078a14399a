"""TCP, TLS and Unix connections of one process, a worker or a shard; see reactor.pxd.

One tick: read what is readable, send each shard its batch, take what the shards have answered,
write it out. A worker sleeps in the reactor's epoll set (fused_loop.pyx). Other processes nest the
set in their event loop, which calls `tick` when it is readable.
"""

import errno as _errno
import logging
import os
import socket as _socket
import time
from functools import partial

from protocol.commands import F, Place
from sessions.net.admission import TOO_MANY
from sessions.net.orphans import Orphan

from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.ref cimport PyObject
from libc.errno cimport EAGAIN, EINTR, errno
from libc.stdint cimport SIZE_MAX, int32_t, int64_t, uint8_t, uint32_t, uint64_t
from libc.stdlib cimport free, malloc
from libc.string cimport memset
from posix.uio cimport iovec

from actors.ipc.page cimport atomic_load
from protocol.buffer cimport buffer_free, buffer_reserve
from protocol.native cimport CLOCK_MONOTONIC, CLOCK_REALTIME, clock_ns, likely, unlikely
from protocol.native_knobs cimport Knob, exceeds, knob
from sessions.buffers.arrival cimport (
    keep_arrivals_apart, peek_arrival, receive_stamped, stamp_arrivals,
)
from sessions.core.dispatcher cimport Dispatcher
from sessions.buffers.input cimport input_size
from sessions.buffers.output cimport Output, output_consume, output_limit_tail, output_peek
from sessions.buffers.ring cimport ring_is_empty
from sessions.core.exposure cimport armed_events, exposure
from sessions.core.session cimport (
    ATTENTION_SUBSCRIBED, CLASS_PUBSUB, CLASS_REPLICA, STATE_BARRIER, STATE_BLOCKED, STATE_CLOSED,
    STATE_CLOSING, STATE_UNREAD, Session, note_traffic,
)
from sessions.net.intake cimport Intake
from sessions.net.poller cimport EVENTS_MAX, Poller, epoll_event, epoll_wait
from sessions.net.send_budget cimport SendBudget
from sessions.net.socket_buffers cimport limit_received, limit_unsent
from sessions.net.tls_stream cimport TLS_ENDED, TLS_OPEN, TlsStream
from sessions.push.subscriptions cimport Subscriptions

cdef extern from "sys/socket.h" nogil:
    struct msghdr:
        iovec *msg_iov
        size_t msg_iovlen
    ssize_t sendmsg(int, const msghdr *, int)
    ssize_t c_send "send"(int, const void *, size_t, int)
    ssize_t c_recv "recv"(int, void *, size_t, int)
    int MSG_NOSIGNAL
    int MSG_DONTWAIT
    int MSG_PEEK
    int shutdown(int, int)
    int SHUT_RDWR

cdef extern from "unistd.h" nogil:
    int c_close "close"(int)

cdef extern from "sys/epoll.h" nogil:
    int epoll_ctl(int, int, int, epoll_event *)
    int EPOLLIN
    int EPOLLOUT
    int EPOLLHUP
    int EPOLLERR
    int EPOLL_CTL_ADD
    int EPOLL_CTL_MOD
    int EPOLL_CTL_DEL

cdef enum:
    READ_BYTES = 65536
    TLS_HEADER_BYTES = 5
    TLS_RECORD_BYTES = 16384    # `TlsStream.receive` reads this much less than it is offered
    DIRECT_READ_BYTES_MIN = 4096        # of a value's rest, which is then read into its buffer
    LARGE_VALUE_BYTES_MIN = 32768       # for a smaller value, a read of its own costs more
    READ_AHEAD_BYTES = 512              # for the options behind such a value
    LARGE_READ_BYTES_MAX = 1 << 20      # read at once of a large value
    SHORT_SAID_MS = 10000               # the log says so often that descriptors are short
    SEND_BYTES_MAX = 1 << 20            # to a client per turn: one that reads as fast is never full
    SOCKET_BYTES_MAX = 4 << 20          # Linux's default limit for a send buffer
    SEND_PARTS_MAX = 64                 # blocks in one system call
    WEIGHED_BYTES_MIN = 16384           # a larger client is weighed before and after each write
    BUSY_EVENTS_MIN = 4                 # fewer: the next ones are not worth another look yet
    LINGER_PERIODS_MAX = 4              # a round trip can take several under load
    HEARERS_MAX = 256                   # subscribers that are written to before others have a turn

# More output than this does not wait for further replies.
cdef Knob LINGER_BYTES_MAX = knob("linger-bytes", 16384, lowest=16)

cdef uint8_t PLACE_SHARD = Place.SHARD.value
cdef uint32_t FLAG_BLOCKING = F.BLOCKING
cdef str UNIX = "unix"

ACCEPT_BATCH = 64       # per tick and listener, so that clients are served meanwhile
SHORT_SECONDS = 0.01    # a pause where not even a spare descriptor is left
# Errors of a single pending connection, see accept(2). Stopping at them would let a flood of
# broken connections starve the good ones queued behind (CVE-2025-48367 in Redis).
ACCEPT_RETRY_ERRORS = frozenset({
    _errno.ECONNABORTED, _errno.EHOSTDOWN, _errno.EHOSTUNREACH, _errno.ENETDOWN, _errno.ENETUNREACH,
    _errno.ENONET, _errno.ENOPROTOOPT, _errno.EOPNOTSUPP, _errno.EPROTO,
})
EXHAUSTED_ERRORS = frozenset({_errno.EMFILE, _errno.ENFILE})

logger = logging.getLogger("shardis")


cdef inline bint is_waiting(Session session) noexcept:
    return session.state != 0 or not ring_is_empty(&session.ring)


cdef bint waits_briefly(Session session) noexcept:
    """Whether a pipeline has stopped only for a round trip to the shards."""
    cdef int32_t id = session.last_command
    if session.state & ~(STATE_BARRIER | STATE_BLOCKED) or session.blocked:
        return False
    if not ring_is_empty(&session.ring):
        return True
    return id >= 0 and not session.waits_for_keys and session.reader is None and (
        id == session.rules.exec_id or session.rules.table.specs[id].place == PLACE_SHARD)


cdef inline bint is_consumer(Session session) noexcept:
    return session.pinned < 0 and session.last_command >= 0 and (
        session.rules.table.specs[session.last_command].flags & FLAG_BLOCKING)


cdef list consumers_first(list sessions):
    """Answer blocking commands before the pushes that woke them, as Redis does.

    Each write takes microseconds, and it is the consumer that a job is waiting for.
    """
    cdef Py_ssize_t at
    for at in range(1, len(sessions)):
        if is_consumer(<Session>sessions[at]) and not is_consumer(<Session>sessions[at - 1]):
            return [one for one in sessions if is_consumer(<Session>one)] + [
                one for one in sessions if not is_consumer(<Session>one)]
    return sessions


cdef inline TlsStream tls_of(Reactor reactor, int fd):
    """The TLS layer of a connection, or None."""
    if <size_t>fd < <size_t>len(reactor.tls_streams):
        return <TlsStream>reactor.tls_streams[fd]
    return None


cdef inline char *overlap_of(Reactor reactor, int fd) noexcept:
    cdef size_t missing
    if unlikely(<size_t>fd >= reactor.overlaps.used):
        missing = <size_t>fd + 1 - reactor.overlaps.used
        memset(buffer_reserve(&reactor.overlaps, missing), 0, missing)
        reactor.overlaps.used += missing
    return reactor.overlaps.data + fd


cdef inline ssize_t send_parts(int fd, iovec *parts, int count) noexcept:
    cdef msghdr message
    if likely(count == 1):
        return c_send(fd, parts.iov_base, parts.iov_len, MSG_NOSIGNAL | MSG_DONTWAIT)
    memset(&message, 0, sizeof(message))
    message.msg_iov = parts
    message.msg_iovlen = count
    return sendmsg(fd, &message, MSG_NOSIGNAL | MSG_DONTWAIT)


cdef size_t burst_length(Session session, char *data, size_t n, int64_t arrived_ns) noexcept:
    """The length of the first peeked command, and of more if they arrived at this time too."""
    cdef size_t size = session.first_subscribe(data, n), end = size
    while end < n:
        while end < min(4 * size, n):
            end += session.first_subscribe(data + end, n - end)
        if peek_arrival(session.fd, data, end) != arrived_ns:
            break
        size = end
    return size


cdef size_t size_for_one_record(int fd) noexcept:
    """What to offer `TlsStream.receive`, so that the next record has its own time of arrival.

    After a partial record the length is arbitrary, which only moves the end of the read.
    """
    cdef uint8_t header[TLS_HEADER_BYTES]
    if c_recv(fd, header, sizeof(header), MSG_PEEK) != TLS_HEADER_BYTES:
        return READ_BYTES
    return <size_t>TLS_RECORD_BYTES + sizeof(header) + (header[3] << 8 | header[4])


cdef inline bint may_be_lone_subscribe(Session session, char *data, size_t n) noexcept:
    """False if this input has several commands."""
    if 7 < n and data[4] == c"$" and data[6] == c"\r" and data[5] != c"9":
        return False    # the name is too short, which spares most requests a second scan
    return session.first_subscribe(data, n) == n and session.dispatcher.scan.length == n


cdef inline bint is_in_large_value(Session session) noexcept:
    """Whether the input ends in a large value, of which much is missing."""
    return (
        session.input.buffer.used and session.wanted > DIRECT_READ_BYTES_MIN and session.state == 0
        and input_size(&session.input) + session.wanted
        >= session.input.progress.taken + <size_t>LARGE_VALUE_BYTES_MIN
    )


cdef bint awaits_value(Session session) noexcept:
    """Whether the next read would go straight into the buffer of a large value."""
    return session.fd >= 0 and is_in_large_value(session) and armed_events(session) & EPOLLIN


cdef int read_unix(Reactor reactor, Session session, size_t size) except -1:
    """Read from a Unix socket. A pipeline counts from now, as only its first byte has a time."""
    cdef int64_t began_ns = clock_ns(CLOCK_REALTIME)
    cdef ssize_t n = c_recv(session.fd, reactor.buffer, size, 0)
    if n > 0:
        session.arrived_ns = reactor.unread.take_arrival(session.id, began_ns)
        if session.input.buffer.used or not may_be_lone_subscribe(session, reactor.buffer, n):
            session.arrived_ns = clock_ns(CLOCK_REALTIME)
    return reactor._take(session, reactor.buffer, n, False)


cdef class Reactor(Poller):
    """`on_accept(connection, peer)` is asked about each new connection.

    `on_more()`, if set, must have `go_on` called once others have had their turn. Without it, a
    tick goes on until nothing more comes. Set `linger_ns` only if the event loop honors `due_ns`.
    """

    def __init__(self, Dispatcher dispatcher, on_accept):
        self.dispatcher = dispatcher
        self.on_accept = on_accept
        self.listening = []
        self.tls_streams = []
        self.lingering = {}
        self.hearers = []
        self.later_hearers = []
        self.hearers_max = HEARERS_MAX
        self.closed_meanwhile = []
        self._take_spare()
        self.buffer = <char *>malloc(READ_BYTES)
        if self.buffer == NULL:
            raise MemoryError

    def __cinit__(self, *args, **kwargs):
        self.spare = -1
        self.intake = Intake()
        self.send_budget = SendBudget()
        self.word = &self.word_value

    def __dealloc__(self):
        free(self.buffer)
        buffer_free(&self.overlaps)
        if self.spare >= 0:
            c_close(self.spare)

    def listen(self, listener, take=None):
        """Accept every connection of this non-blocking listening socket.

        If given, `take(connection, peer)` gets each one first, and may pass it to `adopt` later.
        """
        self.watch(listener.fileno(), EPOLLIN, partial(self._accept_all, listener, take))
        self.listening.append(listener.fileno())

    def wait_for(self, link, int32_t shard):
        """Look at this link to a shard along with the clients (ZmtpLink)."""
        link.join(self.epoll_fd, <uint64_t>shard << 2 | 2)

    def poll_word(self, word, on_change):
        """Call `on_change()` before any client is served once this shared word has changed."""
        cdef Py_buffer view
        PyObject_GetBuffer(word, &view, PyBUF_SIMPLE)
        self.word = <const int64_t *>view.buf
        PyBuffer_Release(&view)
        self.word_owner, self.word_value, self.on_word = word, word[0], on_change

    cdef int check_word(self) except -1:
        cdef int64_t value = atomic_load(self.word)
        if unlikely(value != self.word_value):
            self.word_value = value
            self.on_word()
        return 0

    def stop_listening(self):
        """Accept from nobody any more; the caller closes the listeners."""
        while self.listening:
            self.unwatch(self.listening.pop())

    cdef int serve(self, const epoll_event *events, int count) except -1:
        """One tick: do all that can be done now, without waiting.

        What clients have sent and what shards have answered since the last time is taken together,
        so that a shard gets one message for it.
        """
        cdef epoll_event more[EVENTS_MAX]
        cdef int64_t started = clock_ns(CLOCK_MONOTONIC)
        cdef int round = 0
        while True:
            self._handle(events, count)
            self.dispatcher.receive()
            self._flush_dirty()
            round += 1
            if count < BUSY_EVENTS_MIN or round >= self.rounds_max:
                break
            events, count = more, epoll_wait(self.epoll_fd, more, EVENTS_MAX, 0)
        if 0 < self.due_ns <= started:
            self.flush_lingering()
        self._end_cycle(started)
        return 0

    def go_on(self):
        """The tick that `on_more()` owes; any other leaves it due, or there would be ever more."""
        self.more_due = False
        self.tick()

    def collect(self):
        """Answers may have come: the tick without reading from clients."""
        cdef int64_t started = clock_ns(CLOCK_MONOTONIC)
        Reactor.check_word(self)
        self.dispatcher.receive()
        self._flush_dirty()
        self._end_cycle(started)

    cdef void _end_cycle(self, int64_t started) noexcept:
        cdef uint64_t elapsed = <uint64_t>(clock_ns(CLOCK_MONOTONIC) - started)
        self.cycles += 1
        self.cycle_ns += elapsed
        if unlikely(elapsed > self.cycle_ns_max):
            self.cycle_ns_max = elapsed

    cdef int _handle(self, const epoll_event *events, int count) except -1:
        cdef int i
        cdef Session session
        if count <= 0:
            return 0
        self.dispatcher.now_ms = clock_ns(CLOCK_MONOTONIC) // 1_000_000
        self.pumping = True
        try:
            Reactor.check_word(self)
            for i in range(count):
                if unlikely(events[i].data.u64 & 3):        # no Session is at such an address
                    if events[i].data.u64 & 1:
                        self.call_watcher(events[i].data.u64)
                    else:
                        self.dispatcher.link_due(<int32_t>(events[i].data.u64 >> 2))
                    continue
                session = <Session>events[i].data.ptr
                if session.state & STATE_CLOSED or unlikely(session.fd < 0):
                    continue
                if unlikely(session.input_ended and events[i].events & (EPOLLHUP | EPOLLERR)):
                    self._connection_lost(session)
                    continue
                if unlikely(events[i].events & EPOLLOUT):
                    session.mark_dirty()
                if likely(events[i].events & (EPOLLIN | EPOLLHUP | EPOLLERR)):
                    self._readable(session)
        finally:
            self.pumping = False
            if unlikely(len(self.closed_meanwhile) > 0):
                self.closed_meanwhile = []
        return 0

    def _accept_all(self, listener, take):
        for _ in range(ACCEPT_BATCH):
            try:
                if not self.accept(listener, take):
                    return
            except OSError:
                self.refuse(listener)
                return

    def accept(self, listener, take):
        """Accept one connection; False if none waits. Raises OSError if no descriptor is free."""
        try:
            connection, peer = listener.accept()
        except OSError as error:
            if error.errno in EXHAUSTED_ERRORS:
                raise
            return error.errno in ACCEPT_RETRY_ERRORS
        self.dispatcher.now_ms = clock_ns(CLOCK_MONOTONIC) // 1_000_000
        self._open(connection, peer, take)
        return True

    cdef int _open(self, connection, peer, take) except -1:
        cdef bint is_unix = connection.family == _socket.AF_UNIX
        try:
            connection.setblocking(False)
            if not is_unix:
                connection.setsockopt(_socket.IPPROTO_TCP, _socket.TCP_NODELAY, 1)
                stamp_arrivals(connection.fileno())
            if take is not None:
                take(connection, peer)
                return 0
            accepted = self.on_accept(connection, peer)
        except OSError:
            accepted = None     # the peer has gone already
        if accepted is None:
            connection.close()
        else:
            self.adopt(connection, accepted)
        return 0

    def adopt(self, connection, identity, TlsStream tls=None):
        """Take over a socket and return its session. `identity` is what `on_accept` returns."""
        cdef epoll_event event
        client_id, address, local_address = identity
        self.dispatcher.now_ms = clock_ns(CLOCK_MONOTONIC) // 1_000_000
        cdef Session session = self.dispatcher.open_session(client_id)
        session.address = address
        session.local_address = local_address
        session.driver = self
        session.transport = UNIX if connection.family == _socket.AF_UNIX else "tcp"
        session.fd = connection.detach()
        if self.send_budget.size:
            self.send_budget.limit(session)
        if self.receive_bytes:
            limit_received(session.fd, self.receive_bytes)
        if tls is not None:
            session.transport = "tls"
            while len(self.tls_streams) <= session.fd:
                self.tls_streams.append(None)
            self.tls_streams[session.fd] = tls
        elif session.transport is UNIX and self.unread is not None:
            self.unread.add(session.id, session.fd)
        session.interest = EPOLLIN
        event.events = EPOLLIN
        event.data.ptr = <void *>session
        if epoll_ctl(self.epoll_fd, EPOLL_CTL_ADD, session.fd, &event) < 0:
            self._close(session)
        return session

    def set_send_budget(self, int64_t size):
        """Call this several times a second, and flush the sessions afterwards. 0 means no limit."""
        cdef Session session
        for session in self.send_budget.review(size, self.dispatcher.sessions):
            session.mark_dirty()

    def set_receive_buffers(self, int size, listeners):
        """Fix the size of every connection's receive buffer. 0 leaves it to the kernel.

        A new connection inherits it from `listeners`, and so never offers a larger window.
        """
        cdef Session session
        self.receive_bytes = size
        for listener in listeners:
            limit_received(listener.fileno(), size)
        for session in self.dispatcher.sessions:
            if session is not None and session.fd >= 0:
                limit_received(session.fd, size)

    def flush_before_exit(self, int64_t size):
        """Let the kernel take the output that the send budget has kept here, up to `size` more."""
        cdef Session session
        size += self.send_budget.used
        if self.send_budget.size and size:
            for session in self.send_budget.review(size, self.dispatcher.sessions):
                if session.fd >= 0:
                    self._send(session)

    def read_now(self, Session session not None):
        """Read from a connection without waiting for epoll. The caller flushes the sessions."""
        Reactor.check_word(self)
        if session.fd >= 0:
            self._readable(session)

    def refuse(self, listener):
        """Reject one connection although no descriptor is free; False if none could be taken.

        The spare one is given up for that long. Should it be gone, nobody is accepted for a while.
        """
        refused = False
        if self.spare >= 0:
            c_close(self.spare)
            self.spare = -1
            try:
                connection, _ = listener.accept()
                refused = True
                with connection:
                    connection.send(TOO_MANY)
            except OSError:
                pass
        self._take_spare()
        if self.spare < 0:
            time.sleep(SHORT_SECONDS)
        if self.dispatcher.now_ms - self.short_said_ms >= SHORT_SAID_MS or self.short_said_ms == 0:
            self.short_said_ms = self.dispatcher.now_ms
            logger.warning("Accepting client connection: accept: Too many open files")
        return refused

    def _take_spare(self):
        try:
            self.spare = os.open("/dev/null", os.O_RDONLY | os.O_CLOEXEC)
        except OSError:
            self.spare = -1

    cdef int _readable(self, Session session) except -1:
        cdef char *target = self.buffer
        cdef size_t size = READ_BYTES
        cdef ssize_t n
        cdef TlsStream tls = tls_of(self, session.fd)
        cdef bint is_apart = False
        cdef bint direct = is_in_large_value(session) and (
            tls is None or session.wanted > READ_BYTES)
        if unlikely(self.intake.is_on):
            size = self.intake.allowance(session, self.dispatcher.now_ms)
            if size == 0:
                return self._arm(session)
            size = min(size, <size_t>READ_BYTES) + (0 if tls is None else <size_t>TLS_RECORD_BYTES)
            size = min(size, <size_t>READ_BYTES)
        if unlikely(direct):
            # The rest of a large value goes straight after what is there of it.
            size = min(session.wanted + <size_t>READ_AHEAD_BYTES, <size_t>LARGE_READ_BYTES_MAX)
            target = buffer_reserve(&session.input.buffer, size)
        elif session.transport is UNIX and self.unread is not None:
            return read_unix(self, session, size)
        elif unlikely(session.attention & ATTENTION_SUBSCRIBED):
            if tls is None:
                return self._read_apart(session)
            is_apart, size = True, min(size, size_for_one_record(session.fd))
        if unlikely(session.subscribed is not None) and not is_apart:
            session.subscribed.arrivals = None      # they would lend their times to these bytes
        if tls is None:
            n = receive_stamped(session.fd, target, size, &session.arrived_ns)
            self._take(session, target, n, direct)
            if unlikely(n == READ_BYTES) and not direct and awaits_value(session):
                return self._readable(session)  # while its beginning is in the CPU's cache
            return 0
        n = tls.receive(target, size, &session.arrived_ns)
        if likely(n > 0):
            if unlikely(is_apart):
                session.note_arrival(n)
                keep_arrivals_apart(session.fd)
            self._take(session, target, n, direct)
        if unlikely(tls.state != TLS_OPEN) and session.fd >= 0:
            if tls.state == TLS_ENDED:
                self._end_of_input(session)
            else:
                self._connection_lost(session)
        return 0

    cdef int _read_apart(self, Session session) except -1:
        """Read from a subscriber: each SUBSCRIBE alone, so that its time of arrival is its own."""
        cdef ssize_t n, there = c_recv(session.fd, self.buffer, READ_BYTES, MSG_PEEK)
        cdef char *data = self.buffer
        cdef size_t size
        cdef int64_t last_ns = -1
        cdef bint is_burst = False
        if there <= 0:
            return self._take(session, data, there, False)
        while there > 0 and session.fd >= 0:
            size = (burst_length(session, data, there, last_ns) if is_burst
                    else session.first_subscribe(data, there))
            n = receive_stamped(session.fd, data, size, &session.arrived_ns)
            is_burst, last_ns = session.arrived_ns == last_ns, session.arrived_ns
            if n > 0:
                session.note_arrival(n)
            self._take(session, data, n, False)
            if n <= 0:
                return 0
            data += n
            there -= n
            if not session.reads_on():
                break
        if session.fd >= 0:
            keep_arrivals_apart(session.fd)     # the kernel may have forgotten it
        return 0

    cdef int _take(self, Session session, char *data, ssize_t n, bint direct) except -1:
        """What `recv` has given."""
        cdef ssize_t skipped
        if unlikely(n <= 0):
            if n == 0:
                self._end_of_input(session)
            elif errno != EAGAIN and errno != EINTR:
                self._connection_lost(session)
            return 0
        self.reads += 1
        self.input_bytes += n
        if session.state & STATE_CLOSING:
            return 0            # read and forgotten, so that our last reply is not lost to a reset
        note_traffic(self.dispatcher, n)
        overlap_of(self, session.fd)[0] = is_waiting(session)
        if unlikely(direct):
            session.input.buffer.used += n
            session.feed(NULL, 0)
        elif unlikely(self.intake.is_on):
            skipped = self.intake.skip(session, data, n)
            session.feed(data + skipped, n - skipped)
        else:
            session.feed(data, n)
        if (unlikely(self.held is not None) and self.held.note_read(session, n)) or (
                unlikely(session.state) and not session.reads_on()):
            self._arm(session)
        return 0

    cdef int _end_of_input(self, Session session) except -1:
        """The client will send no more; it still gets the replies to what it has sent."""
        session.input_has_ended()
        if session.ends():
            self._close(session)
        else:
            if self.before_output is not None:
                self.before_output()
            self._flush_session(session)
        return 0

    cdef int _arm(self, Session session) except -1:
        """Tell epoll what this session waits for."""
        cdef epoll_event event
        cdef uint32_t interest = 0
        cdef bint writes = session.output.tail.used > 0
        if session.state & STATE_CLOSED:
            return 0
        if session.reads_on() and not (
                unlikely(self.intake.waiting) and self.intake.is_waiting(session)):
            interest = EPOLLIN
        # What is after a block that has yet to come can't be written before it.
        if session.output.first != NULL:
            writes = session.output.first.ready
        if unlikely(self.held is not None):
            writes = writes and not self.held.blocks_output(session)
            if self.held.blocks_input(session):
                interest = 0
        if writes:
            interest |= EPOLLOUT
        if interest != armed_events(session):
            session.interest = interest | exposure(session)
            event.events = interest
            event.data.ptr = <void *>session
            epoll_ctl(self.epoll_fd, EPOLL_CTL_MOD, session.fd, &event)
        return 0

    cdef int _write(self, Session session, size_t most) except -1:
        """Send up to `most` bytes. Return whether more is ready. The connection may be lost."""
        cdef Output *output = &session.output
        cdef ssize_t n
        cdef iovec parts[SEND_PARTS_MAX]
        cdef int count
        cdef size_t size
        cdef TlsStream tls = tls_of(self, session.fd)
        cdef size_t left = most if likely(self.held is None) else min(
            most, self.held.sendable(session))
        cdef bint is_capped = left == most
        while left:
            size = left
            count = output_peek(output, parts, SEND_PARTS_MAX if tls is None else 1, &size)
            if count == 0:
                return False
            if tls is None:
                n = send_parts(session.fd, parts, count)
            else:
                n = tls.send(<const char *>parts[0].iov_base, size)
            if unlikely(n < 0):
                if errno == EINTR:
                    continue
                if errno != EAGAIN:
                    self._connection_lost(session)
                    return False
                return True
            self.writes += 1
            self.output_bytes += n
            session.active_ms = self.dispatcher.now_ms
            session.sent_bytes += n
            output_consume(output, n)
            left -= n
            if unlikely(self.held is not None):
                self.held.note_sent(session, n)
            if likely(output.first == NULL and output.tail.used == 0):
                return False
            if <size_t>n < size:
                return True
        return is_capped

    cdef int _flush_session(self, Session session) except -1:
        cdef Output *output = &session.output
        cdef int64_t more
        if unlikely(session.close_over_limit()):
            return 0
        cdef bint is_weighed = unlikely(self.dispatcher.client_limit) and (
            output.first != NULL or output.tail.used + session.weighed > WEIGHED_BYTES_MIN)
        if is_weighed:
            session.weigh()
            if session.state & STATE_CLOSED:
                return 0
        if unlikely(self._write(session, SEND_BYTES_MAX)) and self.send_budget.size:
            more = self.send_budget.begin_write(session)
            if more:
                # As much as possible, because a reply that is only partly sent is in memory twice.
                self._write(session, min(more, <int64_t>SOCKET_BYTES_MAX))
                self.send_budget.end_write(session)
        if unlikely(session.fd < 0):
            return 0
        if is_weighed:
            session.weigh()
            if session.state & STATE_CLOSED:
                return 0
        if unlikely(session.ends()):
            self._close(session)
        elif unlikely(
            session.state or armed_events(session) != <uint32_t>EPOLLIN
            or output.tail.used or output.first != NULL
        ):
            output_limit_tail(output)
            if unlikely(session.state & STATE_UNREAD):
                session.heed_unread()
            self._arm(session)
        return 0

    cdef int _flush_dirty(self) except -1:
        cdef list dirty
        cdef Session session
        cdef bint gathered
        while True:
            if unlikely(self.held is not None) and self.held.is_polled:
                self.held.release()
            gathered = self._release()
            if not self.dispatcher.dirty and not self.dispatcher.receive_due:
                break
            dirty = consumers_first(self.dispatcher.dirty)
            self.dispatcher.dirty = []
            if unlikely(self.before_output is not None):
                self.before_output()
            for session in dirty:
                if unlikely(session.output_class == CLASS_PUBSUB) and self.on_more is not None:
                    self.later_hearers.append(session)
                    continue
                session.is_dirty = False
                if session.state & STATE_CLOSED:
                    continue
                if not (unlikely(is_waiting(session)) and self._lingers(session)):
                    self._send(session)
            # Sessions that went on (a throttle or barrier ended) have filled batches.
            if self.dispatcher.flush():
                self.dispatcher.receive()
            elif unlikely(self.dispatcher.receive_due):
                if self.on_more is not None:
                    # Much is coming for somebody; who has little to ask need not wait for its end.
                    self.dispatcher.receive_due = False
                    self._go_on_soon()
                else:
                    self.dispatcher.receive()
        if unlikely(len(self.hearers) + len(self.later_hearers) > 0):
            self._tell()
            if (gathered or self.dispatcher.dirty) and self.on_more is not None:
                # More was published; or one of them has gone, and others are told of that.
                self._go_on_soon()
        if unlikely(self.intake.is_on):
            for session in self.intake.advance(clock_ns(CLOCK_MONOTONIC) // 1_000_000):
                self._arm(session)
        return 0

    cdef bint _release(self) except -1:
        """Let subscribers have what was gathered for them; True: not all have been written to."""
        cdef Subscriptions subscriptions = self.dispatcher.subscriptions
        if subscriptions is None or subscriptions.gathered[0].used == 0:
            return False
        if len(self.hearers) + len(self.later_hearers) > 0 and self.on_more is not None:
            return True
        subscriptions.release()
        return False

    cdef int _tell(self) except -1:
        """Write to the next subscribers; when there are many, others have their turn in between.

        What is published meanwhile is written with the rest: the more there is to do, the fewer
        writes it takes. Those that wait are still marked as dirty, so each is in the lists once.
        """
        cdef Session session
        cdef int count = 0
        if unlikely(self.before_output is not None):
            self.before_output()
        while count < self.hearers_max or self.on_more is None:
            count += 1
            if self.told == len(self.hearers):
                self.hearers, self.later_hearers, self.told = self.later_hearers, [], 0
                if not self.hearers:
                    return 0
            session = self.hearers[self.told]
            self.told += 1
            session.is_dirty = False
            if not session.state & STATE_CLOSED:
                self._send(session)
        self._go_on_soon()
        return 0

    cdef int _go_on_soon(self) except -1:
        if not self.more_due:
            self.more_due = True
            self.on_more()
        return 0

    cdef int _send(self, Session session) except -1:
        if unlikely(len(self.lingering) > 0):
            self.lingering.pop(session, None)
            if not self.lingering:
                self.due_ns = 0
        if likely(session.fd >= 0):
            self._flush_session(session)
        elif likely(self.held is None) or self.held.sendable(session) == SIZE_MAX:
            session.driver.flush_session(session)
        return 0

    cdef bint _lingers(self, Session session) except -1:
        """Whether to hold a few replies back until the rest of their pipeline is answered.

        As in Redis, one read then costs one write. A client that sends more without waiting may be
        multiplexing. It gets its replies at once, so that it can work while the shards do.
        """
        if (
            self.linger_ns == 0
            or (session.fd >= 0 and overlap_of(self, session.fd)[0])
            or (session.state and not waits_briefly(session))
            or session.input_ended
            or session.pinned >= 0
            or session.output.first != NULL
            or session.output.sent
            or session.interest & EPOLLOUT      # it would wake the reactor until it is written to
            or exceeds(session.output.tail.used, LINGER_BYTES_MAX)
        ):
            return False
        if self.due_ns == 0:
            self.due_ns = clock_ns(CLOCK_MONOTONIC) + self.linger_ns
        self.lingering.setdefault(session, 0)
        return True

    def flush_lingering(self):
        """End a period, and write the replies that have waited long enough or need not wait."""
        cdef Session session
        cdef dict lingering = self.lingering
        cdef int periods
        self.lingering = {}
        self.due_ns = 0
        for session, periods in lingering.items():
            if session.state & STATE_CLOSED or not session.output.tail.used:
                continue
            if periods + 1 < LINGER_PERIODS_MAX and is_waiting(session) and self._lingers(session):
                self.lingering[session] = periods + 1
            else:
                self._send(session)

    def flush_sessions(self):
        """Write out what control paths have queued; batches go, too."""
        self.dispatcher.flush()
        self.dispatcher.receive()
        self._flush_dirty()

    cdef void _close(self, Session session):
        if self.pumping:
            self.closed_meanwhile.append(session)
        cdef int fd = session.fd
        if fd >= 0 and unlikely(session.output_class == CLASS_REPLICA):
            self._end_tls(fd)
            shutdown(fd, SHUT_RDWR)     # see `lend`
        session.fd = -1
        if unlikely(self.held is not None):
            self.held.forget(session)
        self.send_budget.forget(session)
        try:
            session.closed_by_driver()  # while the socket is open: see actors/ipc/departures
        finally:
            if fd >= 0:
                # Another process that polls the socket just now would keep it in this set.
                epoll_ctl(self.epoll_fd, EPOLL_CTL_DEL, fd, NULL)
                self._end_tls(fd)
                c_close(fd)

    cdef int _end_tls(self, int fd) except -1:
        cdef TlsStream tls = tls_of(self, fd)
        if tls is not None:
            self.tls_streams[fd] = None
            tls.close()
        return 0

    def _connection_lost(self, Session session):
        if not session.has_commands_due:
            self._close(session)
            return
        fd, session.fd = session.fd, -1
        epoll_ctl(self.epoll_fd, EPOLL_CTL_DEL, fd, NULL)
        Orphan(session, self.dispatcher.host.loop, self.close_session)
        self._end_tls(fd)
        c_close(fd)
        session.mark_dirty()

    def lend(self, Session session not None):
        """Stop polling a connection, because another process uses its socket from now on.

        Closing our descriptor would not remove it from the epoll set while the other one is open.
        """
        epoll_ctl(self.epoll_fd, EPOLL_CTL_DEL, session.fd, NULL)
        limit_unsent(session.fd, 0)

    def close_session(self, Session session):
        """Close a connection at once (Session.abort)."""
        self._close(session)
