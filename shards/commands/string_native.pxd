"""What string_counter_native shares with the other handlers of strings."""

from libc.stdint cimport int64_t

from protocol.buffer cimport Buffer
from shards.commands.arguments_native cimport ExpiryKind
from shards.lane.handler cimport Arg, Argv, Shard

# The value of an expiry option as a Unix time in ms. False after an error reply.
cdef bint read_expiry(const Shard *shard, const Argv *argv, ExpiryKind kind, const Arg *arg,
                      int64_t *expire_ms, Buffer *out) noexcept nogil
cdef void log_set(Shard *shard, const Arg *key, const Arg *value, int64_t expire_ms) noexcept nogil
cdef void log_key(Shard *shard, const Argv *argv, const char *name) noexcept nogil
