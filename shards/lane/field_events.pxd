"""The keyspace events of hash field expiry. They continue the numbers of events.pxd."""

from shards.lane.events cimport EVENT_COUNT

cdef enum:
    EVENT_HEXPIRE = EVENT_COUNT
    EVENT_HPERSIST
    EVENT_HEXPIRED
    ALL_EVENTS_COUNT
