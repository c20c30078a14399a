"""The subscribers of each channel and pattern in one process, and the changes that are in flight.

Contract
1. A name's *receivers* are {Session: Change or None}. The value is None once all shards know.
2. Most names have one receiver. Such a dict is shared between names, so it is never modified.
3. A Change only adds names or only removes them. Messages published meanwhile then all belong after
   its confirmations, or all before them, which keeps them in publication order.
4. A queued Change (queued_changes.pxd) leaves the receivers alone until it is complete.
"""

from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t

from protocol.buffer cimport Buffer
from sessions.core.session cimport Session

cdef class Change:              # of one client's subscriptions, by consecutive commands
    cdef Session session
    cdef bint joins
    cdef bint is_sharded        # it has only shard channels; otherwise none
    cdef list by_kind           # SubscriptionKind -> {name: monotonic time of its command, or 0}
    cdef object asked_ns        # that time, for the last command
    cdef dict alone             # the receivers of the names that have no other
    cdef Buffer replies         # to the commands after the first
    cdef set missing            # shards that have yet to acknowledge it
    cdef object done
    cdef uint32_t number
    # only if it is queued
    cdef bint is_queued
    cdef uint32_t sequence      # of the ring entry for its confirmations
    cdef int64_t since_ns       # messages are replayed from then on; 0: none are
    cdef list missed            # (time, channel, message) that were replayed; or None
    cdef list held              # (time, push) that may have to follow those; or None

cdef class Subscribers:
    cdef list by_kind           # SubscriptionKind -> {name: receivers}
    cdef dict alone             # Session -> {Session: None}
    cdef dict queued            # Session -> deque of its queued changes, which is never empty
    cdef set event_names        # (kind, name) of those that may match keyspace events
    cdef Py_ssize_t removal_names  # those that match only expiries or evictions
    cdef int64_t entry_bytes    # an estimate, without the dicts in `by_kind`

    cdef int put(self, uint8_t kind, bytes name, Session session, Change change) except -1
    cdef int remove(self, uint8_t kind, bytes name, Session session) except -1
    # Execute a command as the start of a change, and write its confirmations. O(names)
    cdef Change begin(self, Session session, bytes word, list names, Buffer *out)
    # Start a queued change. `extend` gives it its first command, and with that its direction.
    cdef Change begin_queued(self, Session session)
    # Execute the commands at the start of `data` that can join a change. Returns their length.
    cdef Py_ssize_t extend(self, Change change, const char *data, size_t n) except -1
    # All shards have applied a change, by this monotonic time. O(names)
    cdef int complete(self, Change change, int64_t time_ns) except -1

# Whether `extend` takes the scanned command, which has been admitted.
cdef bint may_extend(Session session) noexcept

# Update a client's output class, and the commands that it may send in RESP2.
cdef int update_mode(Session session) except -1


cdef inline bint is_counted(Change change, int32_t shard) except -1:
    """Whether a shard counts the client as a subscriber of the names in this change."""
    return (shard in change.missing) != change.joins
