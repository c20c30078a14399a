"""Reads the incr files of one shard, one *unit* at a time, without executing them.

A unit is what recovery keeps or discards as a whole. In format 4 it is a write up to its closing
comment, or a generation's header. In the released formats it is a command or a transaction's part.
Offsets count through all the files. Pages are unmapped once read, so memory use does not depend on
the size of the log.
"""

from libc.stdint cimport int64_t, uint32_t, uint64_t

from protocol.buffer cimport Buffer

cdef struct LoggedPart:         # one shard's part of a cross-shard transaction
    uint64_t number
    int64_t start               # of its opening comment
    int64_t end                 # equal to `start` if it was edited by hand and must be left alone
    uint32_t participants

cdef struct MappedFile:
    char *data                  # owned mapping
    int64_t start, size

cdef class Scanner:
    cdef Buffer files           # MappedFile, without the empty ones
    cdef size_t file            # index of the one being read
    cdef int64_t offset         # of the next item
    cdef int64_t unmapped       # pages before this offset have been given back
    cdef int64_t limit          # no unit begins here or later
    cdef int64_t header_end     # of the last #LOG line
    cdef int shards
    cdef uint64_t generation    # its id
    cdef bint is_sequenced      # in format 4
    cdef bint is_open           # the current unit has something that needs a closing comment
    cdef bint in_part
    cdef Buffer parts           # LoggedPart, of the current unit
    cdef uint64_t next_sequence     # of the current unit
    cdef uint64_t *needs        # owned, by shard: what the current unit depends on
    cdef uint64_t *synced       # by shard: what the current unit says was fsynced
    cdef uint64_t *most_synced  # the greatest of those in this generation
    cdef list notes             # None: nobody asks
    cdef readonly int64_t end   # of the last accepted unit
    cdef readonly uint64_t sequence     # of that unit
    cdef readonly uint64_t last_number  # the greatest of any transaction in format 4
    cdef readonly int damage

    # Read the next unit. False: the log ends here, or `damage` is set.
    cdef bint read_unit(self) noexcept nogil
    cdef void accept_unit(self) noexcept nogil
