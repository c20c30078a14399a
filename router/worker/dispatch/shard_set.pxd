"""A bitmap of shards, so that a worker visits the few that have work instead of all.

    shard = shard_after(&members, -1, count)
    while shard >= 0:
        ...                     # may add and remove members
        shard = shard_after(&members, shard, count)
"""

from libc.stdint cimport int32_t, uint64_t

from actors.ipc.page cimport SHARDS_MAX

cdef extern from *:
    int lowest_bit "__builtin_ctzll"(uint64_t word) noexcept nogil

cdef struct ShardSet:
    uint64_t words[SHARDS_MAX >> 6]


cdef inline void shard_add(ShardSet *members, int32_t shard) noexcept nogil:
    members.words[shard >> 6] |= <uint64_t>1 << (shard & 63)


cdef inline void shard_remove(ShardSet *members, int32_t shard) noexcept nogil:
    members.words[shard >> 6] &= ~(<uint64_t>1 << (shard & 63))


cdef inline int32_t shard_after(
        const ShardSet *members, int32_t shard, int32_t count) noexcept nogil:
    """The next member above `shard` and below `count`, or -1."""
    cdef uint64_t rest
    shard += 1
    while shard < count:
        rest = members.words[shard >> 6] >> (shard & 63)
        if rest:
            shard += lowest_bit(rest)
            return shard if shard < count else -1
        shard = (shard | 63) + 1
    return -1
