"""Finds the documents of one shard that match a syntax tree.

Each clause is evaluated among the documents that are still possible, so an intersection costs
about as much as its most selective child. No clause is skipped when none remain: every shard must
raise the same errors and find the same terms to score.
"""

cimport cython

from shards.modules.search.fields.vocabulary cimport Vocabulary


@cython.final
cdef class Match:               # an evaluated clause
    cdef object node
    cdef object ids             # may be shared, so it must not be changed; None once not needed
    cdef list children          # the clauses that contribute to the score
    cdef bint is_scored         # whether it or one of them does
    # For a full-text term:
    cdef dict words             # the numbers that it matches in each searched Vocabulary
    cdef bytes text             # in lower case; None for a pattern
    cdef bytes root             # its stem; None without stemming
    cdef object groups          # the ids of its synonym groups

    cpdef list terms(self)
    cpdef dict all_words(self)


@cython.final
cdef class Evaluator:
    cdef readonly object index
    cdef object definition
    cdef object options
    cdef object deadline
    cdef object check           # raises at the deadline
    cdef readonly list text_fields      # the Vocabulary of each
    cdef dict distances
    cdef dict expanded          # some results of `expansions`, which scoring asks for again
    cdef set scored_filters     # the `id` of each scored clause that is not a full-text term

    cpdef declared(self, bytes name, str kind=*)
    cdef field_index(self, bytes name, str kind)
    cdef int score_filters(self, node) except -1
    cdef Match evaluate(self, node, among)
    cdef dict nearest(self, node, among)
    cdef int yield_distances(self, bytes name, dict distances) except -1
    cdef list literal_tags(self, node)
    cdef list expansions(self, Vocabulary field, pattern)
    cdef list synonyms(self, Vocabulary field, bytes group)


cdef Match new_match(node, ids, list children)
