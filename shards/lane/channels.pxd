"""Who hears what is published: how many clients each process has for a channel or a pattern.

    change(member, kind, name, by)      clients of a process have subscribed, or no longer are
    publish(kind, channel, message)     how many clients receive it; it is on its way to them

A *member* is a process with clients, by the number of its link. Each shard knows all
subscriptions of the server. So PUBLISH, an EXEC, a script and a keyspace event publish wherever
they run, and know at once how many receive it. A member is sent a message once (envelope.pxd,
forward entries), however many clients it has for it, and finds these itself.

Contract: after a command, or whatever else publishes, somebody sends what members are `due`
(shards/execution/batch/answers). What may have to be undone is not sent before it is certain:
`mark` before a command, `take_since` after it, and `put` in the end, or nothing.

Each batch of entries is announced in shared memory, so that its member can merge the shards'
messages (sessions/push/ordering). That happens before anything is sent that could reveal it. A
message for several members is announced before it gets its time, so all of them agree on the order.
"""

from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t

from protocol.buffer cimport Buffer
from shards.lane.recent cimport Recent

cdef struct Member:
    Buffer out                  # entries that have not been sent
    bint due                    # there are some, or it has been told so
    bint is_announced
    int64_t *counter            # of announced batches, in shared memory; NULL: it has none
    bint receives               # the message that is being published
    bint neighbour              # the port of another shard: it hears no keyspace events from here
    bint overrun                # it has not read for too long, and hears nothing until it does

cdef class Channels:
    cdef readonly list by_kind          # SubscriptionKind -> SubscriberCounts
    cdef Member *members                # owned, by number
    cdef uint32_t count                 # of members
    cdef bint due                       # one of them is
    cdef public bint has_bus            # messages also go to the cluster bus, and not to replicas
    cdef uint32_t bus                   # the member that stands for the bus
    cdef readonly Recent recent         # what was published
    cdef uint64_t version               # counts changes of who hears what; never 0
    # Names that keyspace events may have, by key and by event.
    cdef uint32_t key_names
    cdef uint32_t event_names
    cdef object on_events               # called when the first of either comes or the last one goes

    cdef int change(self, uint32_t member, uint8_t kind, bytes name, int64_t by) except -1
    cdef int _note_events(self, uint8_t kind, bytes name, int by) except -1
    cdef int know(self, uint32_t member, uint32_t number) except -1
    cdef int catch_up(self, uint32_t member, uint32_t number, dict names, int64_t since) except -1
    # `event`: of the keyspace, which other shards' ports do not hear.
    cdef int64_t publish(self, uint8_t kind, const char *channel, size_t n, const char *message,
                         size_t m, bint event=*) except -1
    # How many clients hear a channel. Their members are marked (`receives`), until the caller
    # takes that back.
    cdef int64_t find_receivers(self, uint8_t kind, const char *channel, size_t n) except -1
    cdef int set_counter(self, uint32_t member, int64_t *counter) except -1
    # Announce what is due, and end each batch with its serial number. The caller sends them all.
    cdef void seal(self) noexcept
    cdef list mark(self)
    cdef list take_since(self, list mark)
    cdef int put(self, list taken) except -1
    cdef int forget(self, uint32_t member) except -1
    cdef int lose(self, uint32_t member) except -1
    cdef Member *_member(self, uint32_t member) except NULL
    cdef void _append(self, Member *member, uint8_t kind, uint32_t number, const char *channel,
                      size_t n, const char *message, size_t m) noexcept
