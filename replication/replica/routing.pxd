"""Adds one command of the primary's stream to a round, split up if its keys span shards.

It implements the cross-shard strategies (protocol/strategies.py). The primary only propagates
commands that succeeded, so their conditions need no second check.

    PerKey, AllOrNone   the command for each shard's keys, or a write per key
    Move, Rename        an export from the source, and an import into the target
    Compute             the command itself on one shard, *home*, with copies of the other sources;
                        if the destination is elsewhere, it imports the result
    anything else       a step

A command that may read only part of a source never copies a large one. Sources are assumed to be
small unless they are in `large`. If that proves wrong, the round is rolled back and split again.
"""

from libc.stdint cimport int32_t, uint8_t, uint16_t, uint32_t

from protocol.buffer cimport Buffer
from protocol.resp cimport Scan
from protocol.table cimport NativeTable
from replication.replica.round cimport Part, Round

cdef class Routing:
    cdef NativeTable table
    cdef bytes kinds                # Kind, by command id
    cdef readonly set large         # keys that were found too large to copy
    cdef public bint is_ordered     # see round.pxd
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
    cdef uint8_t *accesses          # KeyAccess
    cdef uint32_t key_count

    # `id` is what the table's lookup returned. Raises BadData.
    cdef int add(self, Round round, int32_t id, const char *raw, const Scan *scanned) except -1
