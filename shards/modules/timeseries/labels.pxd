"""The label index: which stored series have a label with a value.

A series gets a Ticket when it is stored or relabelled, and cancels it when it is freed, on any
thread. The index may list series that are not in the keyspace, such as those in an undo log, so a
query checks that each key still holds its ticket. Rollback, slot moves, SWAPDB and a replica's
staging area therefore need no code here, and one index serves all databases.

Labels are packed as names and values in turn, each after its length as a uint32_t.
"""

cdef struct Stub:               # the part of a Ticket that a series points to
    Stub *next                  # among the cancelled ones
    void *ticket

cdef class Ticket:
    cdef Stub stub
    cdef bytes key
    cdef bytes labels

cdef Stub *issue_ticket(bytes key, bytes labels) except NULL
cdef void cancel_ticket(Stub *stub) noexcept nogil
# The tickets that pass all of these (label, values, is_wanted). No values stands for any value.
cdef list find_tickets(list matchers)
# The packed labels as a list of names and values.
cdef list unpack_labels(bytes labels)
