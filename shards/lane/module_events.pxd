"""Keyspace events of module types, such as json.set.

`event_named` (effects.pxd) numbers any name with a dot when it first sees it, from EVENT_COUNT on.
The numbers differ between processes; only names are sent.
"""

cdef enum:
    CLASS_MODULE = 1 << 13      # d; an EventClass
    EVENTS_MAX = 256
