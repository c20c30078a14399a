"""How long a shard has spent executing a part of a run, without any waiting.

Unless the part has PART_BULK, its `bulk` is that time. Its bytes end with a SlowCommand for each
command of an EXEC that may matter to the slow log, and `reserved` is their number.
"""

from libc.stdint cimport uint16_t, uint32_t, uint64_t
from libc.string cimport memcpy

from protocol.envelope cimport PART_BULK, PartHeader

cdef enum:
    TIME_UNIT_NS = 64
    SLOW_COMMANDS_MAX = 0xFFFF  # per part

cdef packed struct SlowCommand:
    uint32_t index              # among those that its run has executed, not counting SELECT
    uint64_t nanoseconds


cdef inline uint64_t executed_ns(const PartHeader *part) noexcept:
    return 0 if part.flags & PART_BULK else <uint64_t>part.bulk * TIME_UNIT_NS


cdef inline size_t slow_count(const PartHeader *part) noexcept:
    cdef uint16_t count = 0
    memcpy(&count, &part.reserved[0], sizeof(count))
    return count


cdef inline dict slow_commands(const PartHeader *part, const char *data):
    """Nanoseconds by index. They must have been subtracted from `bytes`."""
    cdef const SlowCommand *slow = <const SlowCommand *>(data + part.bytes)
    cdef dict found = {}
    cdef size_t i
    for i in range(slow_count(part)):
        found[slow[i].index] = slow[i].nanoseconds
    return found
