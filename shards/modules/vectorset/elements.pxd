"""The storage of a vector set: elements, their order by name, and the edges of their graph.

Contract
1. The elements have the numbers 0 to count - 1. Removing one gives its number to the last one.
2. Edges are undirected, as Redis's RDB format requires, and each list of links is sorted. The
   graph is therefore a function of its edges, and reverting a change restores it exactly.
3. `entry` is the first element of the highest level, which is also what a loader would pick.
4. The functions under "Changes" announce themselves for rollback and snapshots. The others that
   write are for sets that no key holds yet.
5. Part 0 is the header. The parts of the projection follow, then those of the elements.
"""

from libc.stdint cimport uint8_t, uint32_t, uint64_t

from shards.memory.allocation cimport Pool
from shards.modules.vectorset.space cimport Space, Vector, projection_bytes

cdef extern from *:
    const uint32_t NOBODY "UINT32_MAX"

cdef enum:
    LEVEL_MAX = 16
    M_DEFAULT = 16
    M_MAX = 4096
    LINKS_MAX = 4 * M_MAX       # in one layer
    ELEMENTS_MAX = 0x7FFFFFFF
    TEXT_BYTES_MAX = 0x7FFFFFFF  # of a name or an attribute
    PART_BYTES = 32768

cdef struct Bytes:
    const char *data
    size_t length

cdef struct Element:            # its name precedes it, and the vector's components follow
    Element *children[2]        # in the treap of names
    uint32_t *links             # for each layer from 0 up: a count, then that many numbers
    char *attribute             # or NULL
    uint32_t attribute_length
    uint32_t name_length
    uint32_t number
    uint32_t link_words
    Vector vector

cdef struct VectorSet:
    Space space
    float *projection           # or NULL
    Element **elements
    uint8_t *levels             # of the elements
    Element *root
    uint64_t bytes              # charged to the pool
    uint64_t insertions         # for VINFO
    uint32_t count
    uint32_t capacity
    uint32_t attribute_count
    uint32_t entry
    uint32_t m
    uint32_t part_elements

ctypedef bint (*Visit)(void *context, const Element *element) noexcept nogil

# The projection is left to be filled in. NULL: there is no memory for it.
cdef VectorSet *set_new(Pool *pool, Space space, uint32_t m) noexcept nogil
cdef void set_free(Pool *pool, VectorSet *vectors) noexcept nogil                       # O(n)
cdef VectorSet *set_copy(Pool *pool, const VectorSet *vectors) noexcept nogil           # O(n log n)
# Append an element with a new name and no edges. The caller fills in its vector. O(log n)
cdef Element *put_element(Pool *pool, VectorSet *vectors, Bytes name, Bytes attribute,
                          uint8_t level) noexcept nogil
cdef void put_links(Pool *pool, VectorSet *vectors, Element *element, const uint32_t *links,
                    uint32_t words) noexcept nogil

cdef Element *find_element(const VectorSet *vectors, Bytes name) noexcept nogil         # O(log n)
# Visit the elements in order, from a name on, until `visit` returns False. O(log n + visits)
cdef bint visit_from(const Element *root, Bytes name, Visit visit, void *context) noexcept nogil
cdef int compare_name(const Element *element, Bytes name) noexcept nogil
cdef bint has_link(const uint32_t *links, uint32_t number) noexcept nogil               # O(log M)
# For a range of elements. Over all of them, `unmatched` must then add up to 0. O(their edges)
cdef bint has_valid_edges(const VectorSet *vectors, uint32_t first, uint32_t end,
                          uint64_t *unmatched) noexcept nogil
cdef int set_check(const VectorSet *vectors) except -1

# Changes. An empty attribute is none.
cdef Element *add_element(Pool *pool, VectorSet *vectors, Bytes name, Bytes attribute,
                          uint8_t level, const Vector *vector) noexcept nogil
cdef void drop_element(Pool *pool, VectorSet *vectors, uint32_t number) noexcept nogil  # edgeless
cdef void set_vector(Pool *pool, VectorSet *vectors, uint32_t number,
                     const Vector *vector) noexcept nogil
cdef void set_attribute(Pool *pool, VectorSet *vectors, uint32_t number,
                        Bytes attribute) noexcept nogil
cdef void add_edge(Pool *pool, VectorSet *vectors, uint32_t a, uint32_t b,
                   uint8_t layer) noexcept nogil
cdef void drop_edge(Pool *pool, VectorSet *vectors, uint32_t a, uint32_t b,
                    uint8_t layer) noexcept nogil
cdef void set_revert(Pool *pool, void *value, const char *data, size_t n) noexcept


cdef inline Bytes name_of(const Element *element) noexcept nogil:
    return Bytes(<const char *>element - element.name_length, element.name_length)


cdef inline Bytes attribute_of(const Element *element) noexcept nogil:
    return Bytes(element.attribute, element.attribute_length)


cdef inline size_t vector_size(const VectorSet *vectors) noexcept nogil:
    return sizeof(Vector) + vectors.space.vector_bytes


cdef inline uint32_t *links_of(const VectorSet *vectors, uint32_t number,
                               uint8_t layer) noexcept nogil:
    """A count, followed by the numbers. Valid until the element's edges change."""
    cdef uint32_t *links = vectors.elements[number].links
    for _ in range(layer):
        links += 1 + links[0]
    return links


cdef inline uint32_t links_wanted(const VectorSet *vectors, uint8_t layer) noexcept nogil:
    """The usual limit on an element's links."""
    return vectors.m if layer else 2 * vectors.m


cdef inline uint32_t first_element_part(const VectorSet *vectors) noexcept nogil:
    return 1 + (projection_bytes(&vectors.space) + PART_BYTES - 1) // PART_BYTES


cdef inline uint64_t mixed(uint64_t x) noexcept nogil:
    """SplitMix64's finalizer."""
    x = (x ^ x >> 30) * <uint64_t>0xBF58476D1CE4E5B9
    x = (x ^ x >> 27) * <uint64_t>0x94D049BB133111EB
    return x ^ x >> 31
