"""How a command's change of a large collection is taken back without a copy of all of it: `Reversal`.

Most commands change a few elements, which their arguments name or which are at an end. What these were is kept
before the command runs, O(what it changes). Only collections in the encoding of large ones are treated so, and only
while more is left of them than the command can take: they keep that encoding, and their keys.

Contract
1. `reversal_new` changes nothing; NULL: the key has to be copied.
2. `reversal_use` comes when the key is as the command has left it, whatever the command did, or refused to do.
3. Members and fields are afterwards what they were, but may lie elsewhere in their table.
"""

from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t

from shards.keyspace.keyspace cimport Key, Store
from shards.lane.handler cimport Argv
from shards.types.stream cimport StreamMark

cdef enum Way:                  # what a command changes
    WAY_ANY = 0                 # more than can be said here
    WAY_MEMBERS = 1             # no other members or fields than its arguments
    WAY_PUSH_HEAD = 2
    WAY_PUSH_TAIL = 3
    WAY_POP_HEAD = 4            # one element
    WAY_POP_TAIL = 5
    WAY_ROTATE = 6              # it takes the last element, and puts it at the head of another list,
    WAY_MOVE = 7                # or from and to the ends that it names
    WAY_APPEND = 8              # to a stream
    WAY_TRIM = 9

cdef struct Reversal:
    Way way
    uint32_t lru
    uint64_t length             # of a list, before
    StreamMark mark
    size_t bytes                # of what follows: the elements

# The way of each command, by its id.
cdef uint8_t *new_ways(object table) except NULL
# NULL: the key has to be copied. `unchanged`: nothing is to be kept at all.
cdef Reversal *reversal_new(Store *store, const Key *key, Way way, const Argv *argv, bint *unchanged) noexcept
cdef void reversal_use(Store *store, const Key *key, Reversal *reversal) noexcept
cdef void reversal_free(Store *store, Reversal *reversal) noexcept nogil
