"""Withholds the messages and keyspace events of a transaction until its locks are released.

A shard commits its part before it knows that the others have logged theirs. Until then, recovery or
a failover can still erase the transaction, so no subscriber may hear of it. Its messages travel at
once, but inside a *hold*, which their receivers open only when it is lifted (see
sessions/push/ordering). A receiver without a message order, such as the cluster bus, gets them at
the release instead.

    begin ... end       around the commit of this shard's part
    release             with the transaction's locks

The limits on a worker's open transactions bound what is withheld.
"""

from libc.stdint cimport int64_t, uint32_t, uint64_t

from actors.ipc.hold_board cimport HoldTable
from protocol.buffer cimport Buffer
from shards.keyspace.keyspace cimport Store
from shards.lane.channels cimport Channels

cdef class Withheld:
    cdef Channels channels
    cdef HoldTable *table       # this shard's; NULL: it shares no order with others
    cdef dict holds             # by transaction ID
    cdef uint32_t serial        # of the last hold; it may wrap
    cdef int64_t began_ns       # 0: nothing has to be withheld from this commit
    cdef uint64_t recent_mark   # these two are as of `begin`
    cdef Buffer offsets         # size_t by member: the end of its unsent entries

    # `number` is the transaction's, which tells whether other shards take part.
    cdef void begin(self, const Store *store, uint64_t number) noexcept
    cdef int end(self, uint64_t id) except -1
    cdef int release(self, uint64_t id) except -1
    # These replace the methods of Channels.
    cdef int catch_up(self, uint32_t member, uint32_t number, dict names, int64_t since) except -1
    cdef int forget(self, uint32_t member) except -1
