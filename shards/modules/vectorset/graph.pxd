"""Searching and maintaining a vector set's HNSW graph.

Every change is deterministic, so replicas and the target of a slot move build the same graph.
"""

from libc.stdint cimport uint8_t, uint32_t, uint64_t
from libc.string cimport memcpy

from shards.memory.allocation cimport Pool
from shards.modules.vectorset.elements cimport Bytes, Element, VectorSet
from shards.modules.vectorset.matching cimport Filter
from shards.modules.vectorset.space cimport Vector

ctypedef uint64_t Hit           # a distance above an element's number; hits sort as integers

cdef struct Query:
    const Vector *vector
    Filter *filter              # or NULL
    uint64_t count
    uint64_t width              # EF
    uint64_t steps_max          # FILTER-EF: one more than the elements whose links are followed
    bint is_exact

# The nearest elements in order, valid until the next call. O(log n), or O(n) for an exact search
cdef const Hit *nearest(const VectorSet *vectors, const Query *query, size_t *found) noexcept

cdef uint8_t level_for(Bytes name) noexcept
# All O(log n)
cdef void insert(Pool *pool, VectorSet *vectors, Bytes name, Bytes attribute, const Vector *vector,
                 uint32_t width) noexcept
cdef void update(Pool *pool, VectorSet *vectors, Element *element, const Vector *vector,
                 uint32_t width) noexcept
cdef void remove(Pool *pool, VectorSet *vectors, Element *element) noexcept


cdef inline uint32_t hit_number(Hit hit) noexcept nogil:
    return <uint32_t>hit


cdef inline float hit_distance(Hit hit) noexcept nogil:
    cdef uint32_t bits = hit >> 32
    cdef float value
    memcpy(&value, &bits, sizeof(value))
    return value
