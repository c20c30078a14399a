"""A JSON document, and the changes to it. Each change can be reverted.

A place is given by the steps that lead to it from the root. A change costs O(steps), plus the
sizes of the old and new values, and for an array the elements that shift. Nothing here checks the
limits, and all steps but the last must exist.
"""

from libc.stdint cimport int64_t, uint32_t, uint64_t

from shards.memory.allocation cimport Pool
from shards.modules.json.node cimport Item, Node

cdef struct Tree:
    Node *top                   # an array whose only element is the root
    uint64_t footprint
    uint64_t size               # see limits.py

cdef struct Step:
    const char *name            # NULL: an array index
    int64_t number              # the name's length, or the index; negative counts from the end

cdef struct Place:
    Node *node
    uint32_t slot

# Takes over an item. `size` is its Extent's, and `footprint` what building it has allocated.
cdef Tree *tree_new(Pool *pool, const Item *item, uint64_t size, uint64_t footprint) noexcept
cdef Tree *tree_of(Pool *pool, value) noexcept
cdef void tree_free(Pool *pool, Tree *tree) noexcept nogil
cdef Tree *tree_copy(Pool *pool, const Tree *tree) noexcept nogil
cdef int tree_check(const Tree *tree) except -1

# Follow the steps as far as they exist. Returns how many do; `place` is where those lead.
cdef size_t tree_find(const Tree *tree, const Step *steps, size_t count,
                      Place *place) noexcept nogil
# Replace a value, or add an object's member.
cdef int tree_put(Pool *pool, Tree *tree, const Step *steps, size_t count, value) except -1

# An address is a sequence of names (str) and indexes (int). Indexes of elements are ascending.
cdef bint find_address(const Tree *tree, address, Place *place) except -1
cdef int put_value(Pool *pool, Tree *tree, address, value) except -1
cdef int remove_member(Pool *pool, Tree *tree, address) except -1
cdef int remove_elements(Pool *pool, Tree *tree, address, indexes) except -1
cdef int insert_elements(Pool *pool, Tree *tree, address, indexes, values) except -1

cdef int tree_revert(Pool *pool, Tree *tree, const char *record, size_t length) except -1
