"""What set_counts_native shares with the other handlers of sets."""

from libc.stdint cimport uint32_t

from protocol.buffer cimport Buffer
from shards.lane.handler cimport Arg, Shard
from shards.types.set cimport Set

cdef Set *open_sets(Shard *shard, const Arg *names, uint32_t count, Buffer *storage,
                    Buffer *out) noexcept
