"""Merges a shard's links into one sequence of messages, ordered by position (actors/ipc/rounds).

A request is handed out once no worker can have an earlier one for this shard. Other messages are
handed out when they reach the front of their link. At most one message per link is held here.

While an earlier request is missing, `next` returns nothing. That ends when its link becomes
readable, or is added or removed.
"""

from libc.stdint cimport int64_t, uint32_t

from actors.ipc.mailbox cimport Link, Message
from actors.ipc.page cimport WORKERS_MAX
from actors.ipc.rounds cimport Outbox, Rounds

cdef class Source:
    cdef Link link              # None: not added yet, or removed
    cdef uint32_t number        # of the link
    cdef Outbox *outbox         # NULL: the peer is not a worker
    cdef int worker             # its index, if it is one
    cdef int64_t epoch          # of the worker that the link belongs, or belonged, to
    cdef bint due               # the link may have messages
    cdef bint is_active         # it is in Inbox.active
    cdef bint holds             # `message` is valid
    cdef Message message
    cdef int64_t position       # of `message`; 0: it has none
    cdef int64_t seen           # position of the last request received or fetched

    cdef bint receive(self) except -1
    cdef void release(self) noexcept

cdef class Inbox:
    cdef Rounds rounds          # None: requests carry no positions
    cdef int shard
    cdef uint32_t epoch
    cdef int64_t started        # every round for this process comes after this position
    cdef int64_t version        # of `rounds`, when its workers were last listed
    cdef list active            # sources that may be due or hold a message
    cdef int workers            # the highest index in `by_worker`, plus one
    cdef int64_t seen[WORKERS_MAX]  # by worker: its source's `seen`, or an earlier value
    cdef dict by_worker
    cdef dict by_link
    cdef int64_t horizon        # rounds before this are taken even if no later one has arrived

    cdef int join(self, Rounds rounds, int shard, uint32_t epoch) except -1
    cdef int add(self, uint32_t number, Link link, worker, int64_t epoch) except -1
    cdef int remove(self, uint32_t number) except -1
    cdef int wake(self, uint32_t number) except -1
    # The source of the next message, which the caller releases; or None.
    cdef Source next(self)
    cdef int _activate(self, Source source) except -1
    cdef Source _first(self)
    cdef Source _of_worker(self, int worker)
    cdef int _find_earlier(self, int64_t before) except -1
