"""A very large MULTI block crosses the bulk link in pieces, so it is never whole in two processes.

The sender frees each piece's pages once it has left, and the receiver joins the pieces as they
arrive. A message that announces the total size comes first. It begins with a zero byte, which no
request does. All of them together count as one message of the link.
"""

cimport cython

from actors.ipc.mailbox cimport Link, Message

# Send n bytes that malloc has allocated, in pieces if they are many, and then free them.
cdef int send_block(Link link, char *memory, size_t n) except -1
# Give the whole pages in [first, last) back to the kernel. They read as zero afterwards.
cdef void release_pages(const char *first, const char *last) noexcept nogil


@cython.final
cdef class Joiner:
    """The receiving end of one link."""
    cdef bytearray block        # being joined; or None
    cdef size_t filled
    # `Link.receive`, but for whole blocks.
    cdef bint receive(self, Link link, Message *message) except -1


cdef inline bint is_joined(const Message *message) noexcept:
    """Whether this is a joined block, whose memory nobody else sees."""
    return message.holder != NULL and type(<object>message.holder) is bytearray
