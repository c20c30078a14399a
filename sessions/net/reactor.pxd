"""The native connection driver: an epoll set of its own."""

from libc.stdint cimport int64_t, uint64_t

from actors.ipc.unread cimport UnreadInput
from protocol.buffer cimport Buffer
from sessions.core.dispatcher cimport Dispatcher
from sessions.core.session cimport Session
from sessions.net.held cimport HeldReplies
from sessions.net.intake cimport Intake
from sessions.net.poller cimport Poller, epoll_event
from sessions.net.send_budget cimport SendBudget

cdef class Reactor(Poller):
    cdef readonly Dispatcher dispatcher
    cdef list listening         # descriptors of `listen`
    cdef public UnreadInput unread      # None: input on Unix sockets has no arrival time
    cdef list tls_streams       # by descriptor: a TlsStream, or None
    # (socket, peer) -> (client id, address, local address), or None to refuse
    cdef object on_accept
    cdef public int64_t linger_ns   # the period of `flush_lingering`; 0: nothing lingers
    cdef public object on_more    # has `go_on` called soon; None: nobody waits meanwhile
    cdef bint more_due          # it has been asked to
    cdef public object before_output    # called before clients are written to; None: nobody cares
    cdef public HeldReplies held        # None unless one of its rules is in effect
    cdef readonly Intake intake
    cdef readonly SendBudget send_budget
    cdef readonly int receive_bytes     # the size of each socket's receive buffer; 0: autotuned
    cdef int spare              # a descriptor to give up when no other one is free; -1: none
    cdef int64_t short_said_ms  # when the log last said that there are too few
    cdef list hearers           # subscribers that are being written to, some in each turn
    cdef Py_ssize_t told        # how many of them have been
    cdef list later_hearers     # those that come after them
    cdef public int hearers_max # written to in a turn
    cdef dict lingering         # sessions whose replies wait for more -> periods so far
    cdef Buffer overlaps        # a byte per descriptor: the last read found requests unanswered
    cdef bint pumping           # events of epoll are being served; they name sessions by address
    cdef list closed_meanwhile  # sessions that must outlive these events
    cdef char *buffer           # for reads; shared by all connections
    cdef public uint64_t input_bytes
    cdef public uint64_t output_bytes
    cdef public uint64_t reads
    cdef public uint64_t writes
    cdef public uint64_t cycles         # turns of `tick` and `collect`
    cdef public uint64_t cycle_ns       # how long all of them took
    cdef public uint64_t cycle_ns_max   # the longest
    cdef public int rounds_max  # of a tick, as long as each has found many clients ready
    cdef object word_owner      # see `poll_word`
    cdef const int64_t *word
    cdef int64_t word_value
    cdef object on_word
    cdef int check_word(self) except -1
    cdef void _end_cycle(self, int64_t started) noexcept
    cdef int _handle(self, const epoll_event *events, int count) except -1
    cdef int _open(self, connection, peer, take) except -1
    cdef int _readable(self, Session session) except -1
    cdef int _read_apart(self, Session session) except -1
    cdef int _take(self, Session session, char *data, ssize_t n, bint direct) except -1
    cdef int _write(self, Session session, size_t most) except -1
    cdef int _flush_session(self, Session session) except -1
    cdef int _send(self, Session session) except -1
    cdef bint _lingers(self, Session session) except -1
    cdef bint _release(self) except -1
    cdef int _tell(self) except -1
    cdef int _go_on_soon(self) except -1
    cdef int _flush_dirty(self) except -1
    cdef int _end_of_input(self, Session session) except -1
    cdef int _arm(self, Session session) except -1
    cdef int _end_tls(self, int fd) except -1
    cdef void _close(self, Session session)
