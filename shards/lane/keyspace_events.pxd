"""Keyspace events: what happens to keys, published as notify-keyspace-events says.

A consumer of effects (shards/lane/effects), attached while events are wanted by the configuration
and by a subscriber whose channel or pattern may be theirs. So nothing is looked at for nobody.
"""

from libc.stdint cimport uint32_t, uint64_t

from protocol.buffer cimport Buffer
from shards.keyspace.keyspace cimport Keyspace, Store
from shards.keyspace.store cimport Key
from shards.lane.channels cimport Channels
from shards.lane.effects cimport Consumer
from shards.lane.events cimport EVENT_COUNT, Event

cdef enum:
    CHANNEL_BYTES_MAX = 64      # of an event's channel
    AUDIENCE_MAX = 8            # members; if there are more, they are looked for each time

cdef struct Audience:           # who hears an event's channel, as it was looked up last
    uint64_t version            # of Channels.version; 0: never
    uint32_t database
    uint32_t length
    char channel[CHANNEL_BYTES_MAX]
    uint32_t count
    uint32_t members[AUDIENCE_MAX]

cdef struct EventHook:          # what is looked at for each change
    uint32_t classes            # of events.EventClass
    void *events

cdef class KeyspaceEvents:
    cdef Keyspace keyspace
    cdef Channels channels
    cdef Consumer consumer
    cdef EventHook hook
    cdef bint attached
    cdef bint by_key            # K: the channel is the key's
    cdef bint by_event          # E: it is the event's
    cdef list captured          # see `capture`; None: events are published
    cdef Buffer channel
    cdef Audience audiences[EVENT_COUNT]
    cdef int tell(self, Store *store, const Key *key, Event event) except -1
    cdef int name_channel(self, const char *kind, uint32_t database, const char *name,
                          size_t n) except -1
    cdef int find_audience(self, Audience *audience, uint32_t database, Event event) except -1
