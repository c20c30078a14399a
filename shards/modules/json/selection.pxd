"""Evaluates compiled paths on a tree."""

from libc.stdint cimport int64_t, uint32_t

from shards.modules.json.node cimport Node
from shards.modules.json.tree cimport Tree


cdef class Match:
    cdef const Node *node
    cdef uint32_t slot
    cdef Match parent           # None for the root
    cdef tuple address_cache    # its names are shared with the addresses of its descendants

cdef class Selector:
    """Evaluates the paths of one command, which share a limit on their steps."""
    cdef const Tree *tree
    cdef int64_t steps_left
    cdef size_t matches_max
    cdef dict patterns          # those paid for: the compiled form, its number of instructions

    cdef Match root(self)
    cdef list select(self, tuple steps)
    cdef int spend(self, int64_t steps) except -1
    cdef int spend_on_addresses(self, list matches) except -1
    cdef void lift_limits(self) noexcept

cdef Selector new_selector(const Tree *tree)
