"""Whether a deletion that the server decided on is propagated as DEL or as UNLINK.

The `lazyfree-lazy-*` directives choose. It matters to Redis replicas, which block on a large DEL.
"""

from libc.stdint cimport uint32_t

from shards.keyspace.store cimport Store

cdef enum:                      # bits of Store.listening, set only together with LISTEN_RECORDS
    LAZY_EXPIRE = 1 << 16
    LAZY_EVICTION = 1 << 17
    LAZY_SERVER_DEL = 1 << 18
    LAZY_ALL = 7 << 16

cdef inline const char *deletion_name(const Store *store, uint32_t cause) noexcept nogil:
    return <const char *>b"UNLINK" if store.listening & cause else <const char *>b"DEL"
