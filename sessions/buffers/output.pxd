"""What a connection still has to send: a list of blocks, and then a tail that is being filled.

Contract
1. `output_append` keeps the tail within CHUNK_BYTES, by turning it into a block when it is full.
   Whoever writes to the tail directly calls `output_limit_tail` afterwards.
2. Any memory can be a block, with its own `release`. It is released as soon as it has been sent, so
   an output holds its unsent bytes and at most one block more.
3. A block may stand for memory that has not arrived yet (`ready` false). Nothing behind it can be
   sent until it is filled.
4. An empty output keeps at most OUTPUT_KEEP_BYTES. Larger buffers go to a small pool, which all
   outputs of the process share. So only the thread that serves clients may use outputs.
"""

from libc.stdint cimport int32_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free
from libc.string cimport memcpy, memset
from posix.uio cimport iovec

from protocol.buffer cimport Buffer, buffer_free
from protocol.native cimport likely, out_of_memory, unlikely

ctypedef void (*block_release)(void *block) noexcept nogil

cdef enum:
    CHUNK_BYTES = 65536
    OUTPUT_KEEP_BYTES = 2048
    SPLICED_KEEP_BYTES = 256    # the buffer of an emptied output that its next user may have

cdef struct Block:
    char *data
    size_t size
    Block *next
    block_release release       # gives back what `data` and `context` hold, not the Block itself
    uint64_t context[9]         # for release
    bint ready                  # `data` is there
    bint orphan                 # its connection has gone before it became ready
    uint32_t slot               # of the session that waits for it
    int32_t shard               # that sends it

cdef struct Output:
    Block *first
    Block *last
    Buffer tail
    size_t sent  # bytes already sent of the first block, or of the tail without blocks
    Block *uncounted            # the first block that `counted` lacks; NULL: it has them all
    size_t counted              # the size of the blocks before that one, which are all ready

cdef struct Shared:             # bytes that several outputs send; they follow this header
    uint64_t users
    size_t size

# All bytes that outputs have ever allocated, which tells how fast the process may be growing.
cdef uint64_t output_allocated

cdef void release_buffer(void *block) noexcept nogil    # for a block whose `data` is from malloc
# Turn the tail into a block, so that something can be queued after it.
cdef void output_seal(Output *output) noexcept nogil
# Make the tail larger, if the pool has a buffer for it.
cdef void output_borrow(Output *output) noexcept nogil
cdef void _append_chunks(Output *output, const char *data, size_t n) noexcept nogil
cdef void _recycle(Buffer *buffer) noexcept nogil

# A copy of these bytes, with the caller as its first user.
cdef Shared *shared_new(const char *data, size_t n) noexcept nogil
cdef void shared_release(Shared *shared) noexcept nogil
cdef void output_append_shared(Output *output, Shared *shared) noexcept nogil
# The memory that it holds, with shared blocks divided among their users. O(blocks)
cdef size_t output_share(const Output *output) noexcept nogil


cdef inline Block *block_new() noexcept nogil:
    cdef Block *block = <Block *>calloc(1, sizeof(Block))
    if block == NULL:
        out_of_memory(sizeof(Block))
    return block


cdef inline void block_free(Block *block) noexcept nogil:
    if block.release != NULL:
        block.release(block)
    free(block)


cdef inline void _link(Output *output, Block *first, Block *last) noexcept nogil:
    if output.last == NULL:
        output.first = first
    else:
        output.last.next = first
    output.last = last
    if output.uncounted == NULL:
        output.uncounted = first


cdef inline void output_append(Output *output, const void *data, size_t n) noexcept nogil:
    if unlikely(output.tail.size - output.tail.used < n):
        _append_chunks(output, <const char *>data, n)
    elif likely(n):
        memcpy(output.tail.data + output.tail.used, data, n)
        output.tail.used += n


cdef inline void output_limit_tail(Output *output) noexcept nogil:
    if unlikely(output.tail.used >= CHUNK_BYTES):
        output_seal(output)


cdef inline void output_append_block(Output *output, Block *block) noexcept nogil:
    output_seal(output)
    block.next = NULL
    _link(output, block, block)


cdef inline void output_splice(Output *output, Output *other) noexcept nogil:
    """Move all that `other` holds after `output`; `other` (nothing of it sent) is left empty, maybe
    with a small buffer."""
    if other.first == NULL:
        output_append(output, other.tail.data, other.tail.used)
        other.tail.used = 0
        if other.tail.size > SPLICED_KEEP_BYTES:
            _recycle(&other.tail)
        return
    output_seal(output)
    _link(output, other.first, other.last)
    if output.tail.data != NULL:
        _recycle(&output.tail)
    output.tail = other.tail
    memset(other, 0, sizeof(Output))


cdef inline bint output_empty(const Output *output) noexcept nogil:
    return output.first == NULL and output.tail.used == 0


cdef inline bint output_has_arrived(Output *output) noexcept nogil:
    """Whether all blocks are ready. Amortized O(1)"""
    while output.uncounted != NULL and output.uncounted.ready:
        output.counted += output.uncounted.size
        output.uncounted = output.uncounted.next
    return output.uncounted == NULL


cdef inline size_t output_bytes(Output *output) noexcept nogil:
    """Bytes that are here and not yet sent. Amortized O(blocks behind one that is not ready)"""
    output_has_arrived(output)
    cdef size_t total = output.counted + output.tail.used
    cdef const Block *block = output.uncounted
    while block != NULL:
        total += block.size
        block = block.next
    return total - output.sent


cdef inline void output_free(Output *output) noexcept nogil:
    cdef Block *block = output.first
    cdef Block *following
    while block != NULL:
        following = block.next
        if block.ready:
            block_free(block)
        else:
            block.orphan = True     # whoever fills it frees it
        block = following
    buffer_free(&output.tail)
    memset(output, 0, sizeof(Output))


cdef inline void output_pop_block(Output *output) noexcept nogil:
    """Drop the first block, which is sent."""
    cdef Block *block = output.first
    if block == output.uncounted:
        output.uncounted = block.next
    else:
        output.counted -= block.size
    output.first = block.next
    if output.first == NULL:
        output.last = NULL
    output.sent = 0
    block_free(block)


cdef inline int output_peek(const Output *output, iovec *parts, int parts_max,
                            size_t *size) noexcept nogil:
    """List what can be sent now, up to `size` bytes. Sets `size`, and returns the count."""
    cdef const Block *block = output.first
    cdef size_t start = output.sent, left = size[0]
    cdef int count = 0
    while block != NULL and block.ready and left and count < parts_max:
        parts[count] = iovec(block.data + start, min(block.size - start, left))
        left -= parts[count].iov_len
        count += 1
        start = 0
        block = block.next
    if block == NULL and output.tail.used and left and count < parts_max:
        parts[count] = iovec(output.tail.data + start, min(output.tail.used - start, left))
        left -= parts[count].iov_len
        count += 1
    size[0] -= left
    return count


cdef inline void output_consume(Output *output, size_t n) noexcept nogil:
    """Release the first n bytes that `output_peek` has listed, which are sent."""
    n += output.sent
    while unlikely(output.first != NULL) and output.first.ready and n >= output.first.size:
        n -= output.first.size
        output_pop_block(output)
    if unlikely(output.first != NULL or n < output.tail.used):
        output.sent = n
        return
    output.sent = output.tail.used = 0
    if unlikely(output.tail.size > OUTPUT_KEEP_BYTES):
        _recycle(&output.tail)


cdef inline bint output_is_whole(const Output *output) noexcept nogil:
    """Whether its invariants hold; for `check`. O(blocks)"""
    cdef const Block *block = output.first
    cdef const Block *last = NULL
    cdef size_t counted = 0
    cdef bint is_counted = True
    while block != NULL:
        is_counted = is_counted and block != output.uncounted
        if block.orphan or (block.data == NULL and (block.size or block.ready)) or (
                is_counted and not block.ready):
            return False
        counted += block.size if is_counted else 0
        last = block
        block = block.next
    return (
        output.last == last
        and output.counted == counted and is_counted == (output.uncounted == NULL)
        and output.tail.used <= output.tail.size
        and output.sent <= (output.tail.used if output.first == NULL else output.first.size)
    )
