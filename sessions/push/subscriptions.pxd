"""Who hears what, of the clients of one process: messages in, pushes into their outputs.

    change      what a client hears: SUBSCRIBE and its kin (sessions/commands/pubsub)
    announce    the shards are told (envelope.pxd, subscribe messages); `done()` follows
    take        forward entries have come from a shard: they are delivered
    leave       a client has gone, or was reset

Contract
1. A client hears what a shard publishes after the shard has learned of its SUBSCRIBE and before
   it has learned of its UNSUBSCRIBE: exactly what that shard has counted it for.
2. A change covers consecutive commands (subscribers.pxd). With one shard, it is pipelined like any
   command (queued_changes.pxd). Otherwise its client has nothing else unanswered (Place.HOST: a
   barrier), and messages that arrive before a SUBSCRIBE is confirmed follow the confirmation
   (Subscribed.after_reply).
   The time of arrival makes up for a SUBSCRIBE that was slow on its way: a shard also sends what it
   has published since (shards/lane/recent).
3. With several shards, what has come from all of them is delivered in the order in which it was
   published (`deliver`, ordering.pxd): of two messages of which one was published because of the
   other, nobody sees the second one first.
4. A push follows the client's earlier pushes, and its shard's earlier replies to that client
   (Session.push_output).
5. Messages in a row that the same clients hear, and not few, may be gathered, so that a publisher
   does not have to touch each client for each message. `release` puts them into the outputs. It is
   called before anything else is put there: none of these clients has anything unanswered, and one
   that sends something says so (`speaks`).
"""

from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t

from protocol.buffer cimport Buffer
from protocol.envelope cimport ForwardEntry
from sessions.core.session cimport Session
from sessions.push.ordering cimport MessageOrder
from sessions.push.subscribers cimport Change, Subscribers

cdef class Subscriptions:
    cdef object dispatcher              # it has `hearing_shards` and `send_subscriptions`
    cdef bint may_queue                 # and `may_queue_change` and `queue_subscriptions`
    cdef Subscribers subscribers
    cdef readonly list by_kind          # that of `subscribers`
    cdef dict changes                   # number -> Change that was announced
    cdef uint32_t number                # of the last one
    cdef public bint sorts              # there are several shards
    cdef int64_t time_ns                # when the message that is being delivered was published
    cdef readonly MessageOrder order    # entries to sort
    cdef bint watches_order             # `_check_order` is scheduled
    cdef Buffer forms[2]                # a message as RESP2 and, if anybody wants it so, as RESP3
    cdef public bint gathers            # the driver calls `release` as soon as it can write
    cdef Buffer gathered[2]             # messages as RESP2 and as RESP3
    cdef dict gathered_for              # their receivers
    cdef set speaking                   # clients that hear something and may wait for an answer
    # The channel that was published to last, and who hears it: (how the message begins, receivers)
    # each. None: it must be looked up.
    cdef bytes channel
    cdef uint8_t channel_kind
    cdef list audience
    cdef int take(self, int32_t shard, const char *data, size_t n) except -1
    cdef int deliver(self) except -1
    cdef int _entry(self, int32_t shard, const ForwardEntry *entry, const char *body) except -1
    cdef int _catch_up(self, Change change, const ForwardEntry *entry, const char *body) except -1
    cdef int publish(self, uint8_t kind, const char *channel, size_t n, const char *message,
                     size_t m, int32_t shard) except -1
    cdef int _find_audience(self, uint8_t kind, const char *channel, size_t n) except -1
    cdef int _push(self, dict receivers, int32_t shard, Buffer *forms) except -1
    cdef bint _gather(self, dict receivers) except -1
    cdef bint _all_listen(self) except -1
    cdef int release(self) except -1
    cdef int _known(self, Change change, int32_t shard, int64_t time_ns) except -1
    cdef int _finish(self, Change change) except -1
