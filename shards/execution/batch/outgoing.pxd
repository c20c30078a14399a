"""Holds a shard's messages until it has executed every request that is ready.

The first message that leaves makes the AOF write, and under `appendfsync always` sync, all that is
pending (persistence/aof/logged_link). Holding them therefore costs one write for all workers.
It also merges the replies, wake-ups and pub/sub messages for one peer into a single message.

Contract
1. Each peer receives its parts and messages in the order in which they were given.
2. Nothing is held outside `begin` and `end`, nor more than HELD_BYTES_MAX.
3. A plain reply leaves at once if nothing is held and nothing has to be logged.
4. Peers with pushes (messages that are no answer to their own request) are sent to first.
"""

from libc.stdint cimport uint32_t, uint64_t

from actors.ipc.loans cimport Loans
from actors.ipc.mailbox cimport Link
from protocol.buffer cimport Buffer
from shards.keyspace.store cimport Store

cdef class Outlet:              # the main link to one peer
    cdef Link link              # None: the peer has gone
    cdef uint32_t number        # of the link
    cdef Buffer message         # held, and open for merging
    cdef list earlier           # held messages that it could not be merged with
    cdef bint pushes

cdef class Outgoing:
    cdef Store *store
    cdef bint may_hold
    cdef uint64_t changes       # of the store, when nothing was left to log
    cdef list held              # outlets
    cdef size_t held_bytes
    cdef set unpolled           # numbers of links whose wake-up a send may have consumed

    cdef void begin(self) noexcept
    cdef int end(self) except -1
    # Returns the bytes that this adds to what the peer receives. `loans` may be NULL.
    cdef Py_ssize_t send(self, Outlet outlet, const char *data, size_t n, bint is_push,
                         Loans *loans) except -1
