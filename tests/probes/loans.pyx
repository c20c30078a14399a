"""Messages with loans for Python."""

from libc.stdlib cimport free, malloc
from libc.string cimport memcpy, memset

from actors.ipc.loans cimport LOANS_MAX, Loan, Loans, loans_add
from actors.ipc.mailbox cimport Link

MOST = <int>LOANS_MAX
cdef Py_ssize_t lent = 0


cdef void release(void *data, void *hint) noexcept nogil:
    global lent
    lent -= 1
    memset(data, c"!", <size_t>hint)
    free(data)


def outstanding():
    """The number of loans that are not released yet."""
    return lent


def send_lent(Link link, list pieces):
    """Send the pieces as one message. Every second one is lent, and has garbage in its gap."""
    global lent
    cdef Loans loans
    cdef bytes piece
    cdef char *copy
    cdef size_t size
    cdef bytearray message = bytearray()
    loans.count = 0
    for index, piece in enumerate(pieces):
        if index % 2:
            copy = <char *>malloc(len(piece))
            memcpy(copy, <const char *>piece, len(piece))
            size = len(piece)
            loans_add(&loans, Loan(len(message), copy, size, release, <void *>size))
            lent += 1
        message += b"?" * len(piece) if index % 2 else piece
    link.send_lent(message, len(message), &loans)
    assert loans.count == 0
