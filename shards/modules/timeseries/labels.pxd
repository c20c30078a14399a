"""The label index: which stored series have a label with a value.

A series gets a Ticket when it is stored or relabelled, and cancels it when it is freed, on any
thread. The index may list series that are not in the keyspace, such as those in an undo log, so a
query checks that each key still holds its ticket. Rollback, slot moves, SWAPDB and a replica's
staging area therefore need no code here, and one index serves all databases.

Labels are packed as names and values in turn, each after its length as a uint32_t.
"""

from libc.stdint cimport int64_t

cdef enum:
    UNWEIGHED_MAX = 64          # a series' weight may be off by so many samples

cdef struct Stub:               # the part of a Ticket that a series points to
    Stub *next                  # among the cancelled ones
    void *ticket
    const char *labels          # the ticket's
    size_t label_bytes
    int64_t samples             # that its labels' weights include: see series_tables/label_weights

cdef class Ticket:
    cdef Stub stub
    cdef bytes key
    cdef bytes labels

cdef Stub *issue_ticket(bytes key, bytes labels) except NULL
cdef void cancel_ticket(Stub *stub) noexcept nogil
cdef void weigh_ticket(Stub *stub, int64_t samples) noexcept nogil
# A new set of the tickets that pass the most selective matcher. The rest are added to `others`.
# A matcher is (label, values, is_wanted), where no values stands for any value. O(those tickets)
cdef set find_candidates(list matchers, list others)
cdef bint passes(Ticket ticket, list matchers) except -1
# The packed labels as a list of names and values.
cdef list unpack_labels(bytes labels)
