"""Adds one command of the primary's stream to a round, split up if its keys span shards.

The primary only propagates commands that succeeded, so their conditions need no second check:
MSETNX is MSET, RENAMENX is RENAME, and SMOVE is SREM plus SADD.
"""

from libc.stdint cimport int32_t, uint8_t, uint16_t, uint32_t

from protocol.buffer cimport Buffer
from protocol.resp cimport Scan
from protocol.table cimport NativeTable
from replication.replica.round cimport Part, Round

cdef class Routing:
    cdef NativeTable table
    cdef bytes kinds                # Kind, by command id
    cdef uint32_t databases
    cdef uint32_t shard_count
    cdef uint16_t owners[16384]     # shard, by slot
    # the command that is being added
    cdef Round round
    cdef const Scan *scanned
    cdef const char *raw
    cdef Buffer scratch             # holds the next three
    cdef uint32_t *indexes          # of its keys among the arguments
    cdef uint32_t *slots
    cdef uint8_t *accesses
    cdef uint32_t key_count

    # `id` is what the table's lookup returned. Raises BadData.
    cdef int add(self, Round round, int32_t id, const char *raw, const Scan *scanned) except -1
