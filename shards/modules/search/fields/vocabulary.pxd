"""The inverted index of one TEXT or TAG field: its terms, and the documents that contain each.

Postings have no positions. Each document keeps its terms' numbers in order instead, which serves
phrases, SLOP and removal. Stems have no postings either: a stem lists the words that have it.
"""

cimport cython
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from protocol.buffer cimport Buffer
from shards.memory.allocation cimport Pool
from shards.modules.search.fields.dictionary cimport Dictionary
from shards.modules.search.fields.postings cimport Postings

cdef enum:
    GAP = 0                     # the number between the values of a JSON array
    INLINE_PLANE_BYTES = 8

cdef struct Term:
    Postings postings
    uint32_t stem               # its number in `stems`; 0 if the word is its own stem
    uint32_t next_inflection    # of the same stem
    uint32_t occurrences        # in the document that is being added or removed; otherwise 0
    bint has_bitmap

cdef union Planes:
    uint8_t *allocated
    uint8_t embedded[INLINE_PLANE_BYTES]

# Plane i has byte i of every number, so memchr on the first plane finds a term's positions.
cdef struct Document:
    Planes planes
    uint32_t plane_count
    uint32_t size               # its numbers, with the gaps
    uint32_t length             # without them
    uint32_t top_frequency


@cython.final
cdef class Vocabulary:
    cdef readonly object field
    cdef double weight
    cdef bint is_stemmed
    cdef bint counts_repeats
    cdef frozenset stop_words
    cdef list languages         # by variant: a word has a term for each language that it occurs in
    cdef Pool pool
    cdef uint64_t pool_total
    cdef Dictionary dictionary
    cdef object trigrams        # of the terms, with WITHSUFFIXTRIE; otherwise None
    cdef Buffer terms           # Term, by number
    cdef Dictionary stems
    cdef Buffer first_inflections   # uint32_t, by the number of a stem
    cdef Buffer forward         # Document, by id
    cdef dict bitmaps           # the ids of each frequent term again, for set operations
    cdef uint64_t bitmap_postings
    cdef dict high_frequencies  # by (number, id), from FREQUENCY_MAX on
    cdef uint64_t total_length
    cdef uint32_t longest       # no document has ever been longer

    cpdef list exact(self, bytes text)
    cpdef list inflections(self, bytes root)
    cpdef bytes text(self, uint32_t number)
    cpdef documents(self, list numbers, among=*)


cdef inline Term *term_of(Vocabulary vocabulary, uint32_t number) noexcept:
    return <Term *>vocabulary.terms.data + number


cdef inline Document *document_of(Vocabulary vocabulary, uint32_t id) noexcept:
    """NULL or an empty one if the document lacks the field."""
    if id * sizeof(Document) >= vocabulary.forward.used:
        return NULL
    return <Document *>vocabulary.forward.data + id


cdef inline bint is_embedded(const Document *document) noexcept:
    return <size_t>document.size * document.plane_count <= INLINE_PLANE_BYTES


cdef inline uint8_t *planes_of(const Document *document) noexcept:
    if is_embedded(document):
        return <uint8_t *>document.planes.embedded
    return document.planes.allocated


cdef inline uint32_t number_at(const Document *document, uint32_t at) noexcept:
    cdef const uint8_t *planes = planes_of(document)
    cdef uint32_t number = 0
    cdef size_t plane
    for plane in range(document.plane_count):
        number |= <uint32_t>planes[plane * document.size + at] << 8 * plane
    return number
