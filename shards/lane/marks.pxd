"""Logs the marks that protocol/marks describes."""

from libc.stdint cimport uint32_t

from shards.keyspace.store cimport Store
from shards.lane.effects cimport AUDIENCE_AOF, EffectsState, log_argument, log_command


cdef inline void log_mark(Store *store, uint32_t database, const char *sequence, size_t digits,
                          const char *payload, size_t n) noexcept nogil:
    """Somebody must want records."""
    cdef EffectsState *state = <EffectsState *>store.hooks.effects
    excluded = state.excluded
    state.excluded |= AUDIENCE_AOF
    log_command(store, database, 3)
    state.excluded = excluded
    log_argument(store, b"SHARDIS.PART", 12)
    log_argument(store, sequence, digits)
    log_argument(store, payload, n)
