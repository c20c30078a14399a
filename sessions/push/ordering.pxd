"""Merges the pub/sub messages of all shards into publication order, without polling any link.

A shard increments a shared counter for this process before anybody can observe what it is about
to forward (shards/lane/channels), and ends each batch of entries with that counter's value. If the
counter differs from the last value received, a batch is in flight. Its entries are newer than
those already received from that shard, so everything up to that time can still be delivered.

The messages of a transaction arrive inside a *hold*, and stay there until it has committed
everywhere. Later entries of all shards wait for that. The coordinator lifts the hold in shared
memory before it replies (actors/ipc/hold_board), so nothing that follows the reply can overtake
them, however busy their shard is.

The wait is bounded: by WAITING_BYTES_MAX here, and by a timer in sessions/push/subscriptions.
Entries then pass a hold that is not lifted, whose client cannot have had a reply.
"""

from libc.stdint cimport int32_t, int64_t, uint32_t, uint64_t

from actors.ipc.page cimport SHARDS_MAX, atomic_load
from actors.ipc.rounds cimport Rounds
from protocol.envelope cimport ForwardEntry

cdef enum:
    FORWARD_SERIAL = 5      # an envelope.ForwardKind: ends a batch, and has the counter in `number`
    FORWARD_HOLD = 6        # under `number`; its channel is a Posting, and its message the entries
    FORWARD_LIFT = 7        # the shard has released their transaction

cdef class MessageOrder:
    cdef Rounds rounds                  # owns the counters
    cdef const int64_t *announced       # by shard; NULL: nothing is ever awaited
    cdef int32_t shards                 # no higher one has been linked
    cdef uint32_t received[SHARDS_MAX]  # the last serial number of each shard
    cdef int64_t newest_ns[SHARDS_MAX]  # and the time of its newest entry
    cdef list waiting                   # (time, shard, arrival, entry with its body)
    cdef size_t waiting_bytes
    cdef dict holds                     # (shard, number) -> Hold
    cdef uint64_t arrivals
    cdef int64_t delivered_ns           # entries up to this time have been handed out

    cdef int add(self, int32_t shard, const ForwardEntry *entry, const char *body) except -1
    # These take FORWARD_HOLD and FORWARD_LIFT.
    cdef int hold(self, int32_t shard, const ForwardEntry *entry, const char *body) except -1
    cdef int lift(self, int32_t shard, uint32_t number) except -1
    # Remove and return the entries that nothing in flight can precede, sorted. O(shards + entries)
    cdef list take_ready(self)


cdef inline bint is_in_flight(MessageOrder order, int32_t shard) noexcept:
    """Whether a shard has announced a batch that has not been received."""
    return (order.announced != NULL
            and <uint32_t>atomic_load(&order.announced[shard]) != order.received[shard])
