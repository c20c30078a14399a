"""See labels.pxd."""

cimport cython
from libc.stdint cimport int64_t, uint32_t
from libc.string cimport memcmp

from shards.series_tables.label_weights cimport add_weight
from protocol.native cimport load32

cdef extern from *:
    """
    #define STUB_SWAP(p, v) __atomic_exchange_n((p), (v), __ATOMIC_ACQUIRE)
    #define STUB_PUSH(p, old, v) \
        __atomic_compare_exchange_n((p), (old), (v), 0, __ATOMIC_RELEASE, __ATOMIC_RELAXED)
    """
    Stub *swap "STUB_SWAP"(Stub **at, Stub *value) noexcept nogil
    bint replace "STUB_PUSH"(Stub **at, Stub **expected, Stub *value) noexcept nogil

cdef enum:
    PURGED_PER_TICKET = 4
    PURGED_PER_STEP = 256       # in the background, and before a query
    SPARSE_BYTES = 1024         # for each member: a set or dict that takes more is rebuilt

cdef dict postings = {}         # a packed label and value -> a Ticket, or a set of several
cdef Stub *cancelled = NULL     # shared with other threads
cdef Stub *purging = NULL       # taken from there


@cython.final
@cython.no_gc
cdef class Ticket:
    pass


cdef list unpack_labels(bytes labels):
    cdef const char *at = labels
    cdef const char *end = at + len(labels)
    cdef list words = []
    while at < end:
        words.append(at[4:4 + load32(at)])
        at += 4 + load32(at)
    return words


cdef list pairs_of(bytes labels):
    cdef const char *at = labels
    cdef const char *end = at + len(labels)
    cdef list pairs = []
    cdef size_t n
    while at < end:
        n = 4 + load32(at)
        n += 4 + load32(at + n)
        pairs.append(at[:n])
        at += n
    return pairs


cdef bytes packed(bytes word):
    cdef uint32_t n = len(word)
    return (<const char *>&n)[:4] + word


cdef inline bint is_sparse(table) except -1:
    """Python never shrinks a set or a dict on removal."""
    return table.__sizeof__() > SPARSE_BYTES * (len(table) + 1)


cdef int purge(int most) except -1:
    global purging
    cdef Py_ssize_t left
    cdef Ticket ticket
    if purging == NULL:
        purging = swap(&cancelled, NULL)
    while purging != NULL and most:
        ticket = <Ticket>purging.ticket
        purging = purging.next
        most -= 1
        for pair in pairs_of(ticket.labels):
            found = postings.get(pair)
            if type(found) is set:
                (<set>found).discard(ticket)
                left = len(<set>found)
                if left == 1:
                    postings[pair] = (<set>found).pop()
                elif left & (left - 1) == 0 and is_sparse(found):
                    postings[pair] = set(found)
            elif found is ticket:
                del postings[pair]
    return 0


def purge_labels():
    global postings
    if purging == NULL and cancelled == NULL:
        return False
    purge(PURGED_PER_STEP)
    if is_sparse(postings):
        postings = dict(postings)
    return True


cdef Stub *issue_ticket(bytes key, bytes labels) except NULL:
    cdef Ticket ticket = Ticket.__new__(Ticket)
    purge(PURGED_PER_TICKET)
    ticket.key, ticket.labels, ticket.stub.ticket = key, labels, <void *>ticket
    ticket.stub.labels, ticket.stub.label_bytes = ticket.labels, len(labels)
    add_weight(labels, len(labels), 1, 0)
    for pair in pairs_of(labels):
        found = postings.setdefault(pair, ticket)
        if type(found) is set:
            (<set>found).add(ticket)
        elif found is not ticket:
            postings[pair] = {found, ticket}
    return &ticket.stub


cdef void weigh_ticket(Stub *stub, int64_t samples) noexcept nogil:
    add_weight(stub.labels, stub.label_bytes, 0, samples - stub.samples)
    stub.samples = samples


cdef void cancel_ticket(Stub *stub) noexcept nogil:
    add_weight(stub.labels, stub.label_bytes, -1, -stub.samples)
    stub.next = NULL
    while not replace(&cancelled, &stub.next, stub):
        pass


cdef bint has_label(bytes labels, bytes name, frozenset values) except -1:
    cdef const char *at = labels
    cdef const char *end = at + len(labels)
    cdef bint is_named
    while at < end:
        is_named = load32(at) == <size_t>len(name) and not memcmp(
            at + 4, <const char *>name, len(name))
        at += 4 + load32(at)
        if is_named and (values is None or at[4:4 + load32(at)] in values):
            return True
        at += 4 + load32(at)
    return False


cdef bint passes(Ticket ticket, list matchers) except -1:
    for name, values, is_wanted in matchers:
        if has_label(ticket.labels, name, values) != is_wanted:
            return False
    return True


cdef set find_candidates(list matchers, list others):
    cdef list best = None, groups
    cdef Py_ssize_t size, least = 0
    purge_labels()
    for matcher in matchers:
        name, values, is_wanted = matcher
        if is_wanted and values is not None:
            groups, size = [], 0
            for value in values:
                found = postings.get(packed(name) + packed(value), ())
                groups.append((found,) if type(found) is Ticket else found)
                size += len(groups[len(groups) - 1])
            if best is None or size < least:
                best, least, chosen = groups, size, matcher
    if best is None:
        chosen = None
        best = [(found,) if type(found) is Ticket else found for found in postings.values()]
    others += [matcher for matcher in matchers if matcher is not chosen]
    return set().union(*best)
