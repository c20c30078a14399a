"""Parts of a message that are sent from where they lie, such as a stored value.

The message's buffer has a gap for each loan, so all its offsets and sizes are the final ones.

Contract
1. Loans are in order, do not overlap, and end before the message's last byte.
2. The bytes of a loan do not change until `release` is called, which happens exactly once.
"""

from libc.string cimport memcpy

ctypedef void (*release_function)(void *data, void *hint) noexcept nogil

cdef enum:
    LOANS_MAX = 8               # in one message

cdef struct Loan:
    size_t offset               # in the message
    char *data
    size_t size
    release_function release    # called with `data` and `hint`
    void *hint

cdef struct Loans:
    int count
    Loan items[LOANS_MAX]


cdef inline void loans_add(Loans *loans, Loan loan) noexcept nogil:
    loans.items[loans.count] = loan
    loans.count += 1


cdef inline void loans_release(Loans *loans) noexcept nogil:
    while loans.count:
        loans.count -= 1
        loans.items[loans.count].release(loans.items[loans.count].data,
                                         loans.items[loans.count].hint)


cdef inline void loans_fill(Loans *loans, char *message) noexcept nogil:
    """Copy the loans into their gaps, and release them."""
    cdef int i
    for i in range(loans.count):
        memcpy(message + loans.items[i].offset, loans.items[i].data, loans.items[i].size)
    loans_release(loans)


cdef inline bint loans_begin_in(const Loans *loans, size_t start, size_t end) noexcept nogil:
    """Whether a gap begins between these offsets."""
    cdef int i
    for i in range(loans.count):
        if start <= loans.items[i].offset < end:
            return True
    return False
