"""The bytes that a link's socket has not taken yet: copies, with loans between them.

Zero-initialize it. Copied bytes must follow each loan before the queue is read, so it is empty
exactly if `copied` is.
"""

from posix.uio cimport iovec

from actors.ipc.loans cimport Loan
from protocol.buffer cimport Buffer, buffer_append, buffer_consume, buffer_free

cdef struct SendQueue:
    Buffer copied
    size_t sent                 # of `copied`
    Buffer loans                # of Loan; each goes before the byte at its offset in `copied`
    size_t returned             # the number of loans that are sent and released
    size_t loan_sent            # of the next one


cdef inline size_t loan_count(const SendQueue *queue) noexcept nogil:
    return queue.loans.used // sizeof(Loan)


cdef inline Loan *loan_at(const SendQueue *queue, size_t index) noexcept nogil:
    return <Loan *>queue.loans.data + index


cdef inline void queue_lend(SendQueue *queue, Loan loan, size_t sent) noexcept nogil:
    """Append a loan. If the queue is empty, its first bytes may have been `sent`."""
    loan.offset = queue.copied.used
    queue.loan_sent += sent
    buffer_append(&queue.loans, &loan, sizeof(loan))


cdef inline int queue_peek(const SendQueue *queue, iovec *parts, int parts_max) noexcept nogil:
    """List the next bytes to send, and return the number of parts."""
    cdef size_t at = queue.sent, index = queue.returned, skipped = queue.loan_sent, end
    cdef int count = 0
    while count < parts_max and at < queue.copied.used:
        end = loan_at(queue, index).offset if index < loan_count(queue) else queue.copied.used
        if at < end:
            parts[count] = iovec(queue.copied.data + at, end - at)
            at = end
        else:
            parts[count] = iovec(loan_at(queue, index).data + skipped,
                                 loan_at(queue, index).size - skipped)
            index += 1
            skipped = 0
        count += 1
    return count


cdef inline void queue_compact(SendQueue *queue) noexcept nogil:
    cdef size_t index
    buffer_consume(&queue.copied, queue.sent)
    buffer_consume(&queue.loans, queue.returned * sizeof(Loan))
    for index in range(loan_count(queue)):
        loan_at(queue, index).offset -= queue.sent
    queue.sent = queue.returned = 0


cdef inline void queue_consume(SendQueue *queue, size_t n) noexcept nogil:
    """Drop the first n bytes, which are sent. Amortized O(n)"""
    cdef Loan *loan
    while queue.returned < loan_count(queue):
        loan = loan_at(queue, queue.returned)
        if queue.sent + n <= loan.offset:
            break
        n -= loan.offset - queue.sent
        queue.sent = loan.offset
        if queue.loan_sent + n < loan.size:
            queue.loan_sent += n
            n = 0
            break
        n -= loan.size - queue.loan_sent
        queue.loan_sent = 0
        queue.returned += 1
        loan.release(loan.data, loan.hint)
    queue.sent += n
    if queue.sent > queue.copied.used // 2:
        queue_compact(queue)


cdef inline void queue_free(SendQueue *queue) noexcept nogil:
    cdef size_t index
    for index in range(queue.returned, loan_count(queue)):
        loan_at(queue, index).release(loan_at(queue, index).data, loan_at(queue, index).hint)
    buffer_free(&queue.copied)
    buffer_free(&queue.loans)
    queue.sent = queue.returned = queue.loan_sent = 0


cdef inline bint queue_is_whole(const SendQueue *queue) noexcept nogil:
    """Whether its invariants hold; for `check`. O(loans)"""
    cdef size_t index, at = queue.sent
    for index in range(queue.returned, loan_count(queue)):
        if not at <= loan_at(queue, index).offset < queue.copied.used:
            return False
        at = loan_at(queue, index).offset
    if queue.loan_sent and not (
            queue.returned < loan_count(queue)
            and loan_at(queue, queue.returned).offset == queue.sent
            and queue.loan_sent < loan_at(queue, queue.returned).size):
        return False
    return queue.returned <= loan_count(queue) and queue.sent < max(queue.copied.used, <size_t>1)
