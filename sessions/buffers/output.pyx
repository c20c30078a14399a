"""The allocation of outputs' chunks and shared blocks; see output.pxd."""

from libc.stdlib cimport free, malloc, realloc
from libc.string cimport memcpy

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.native cimport out_of_memory

cdef enum:
    POOL_BUFFERS_MAX = 16
    MEASURED_BLOCKS_MAX = 32    # lagging subscribers can have millions between them

cdef Buffer pool[POOL_BUFFERS_MAX]      # empty, larger than OUTPUT_KEEP_BYTES, at most CHUNK_BYTES
cdef int pool_size = 0
cdef Py_ssize_t saved = 0               # see `shared_savings`


cdef void _recycle(Buffer *buffer) noexcept nogil:
    """Free a buffer, or move it to the pool."""
    global pool_size
    if pool_size < POOL_BUFFERS_MAX and OUTPUT_KEEP_BYTES < buffer.size <= CHUNK_BYTES:
        pool[pool_size] = Buffer(buffer.data, 0, buffer.size)
        pool_size += 1
        buffer[0] = Buffer(NULL, 0, 0)
    else:
        buffer_free(buffer)


cdef void output_borrow(Output *output) noexcept nogil:
    global pool_size
    if pool_size == 0 or output.tail.size > OUTPUT_KEEP_BYTES:
        return
    pool_size -= 1
    buffer_append(&pool[pool_size], output.tail.data, output.tail.used)
    free(output.tail.data)
    output.tail = pool[pool_size]


cdef void _append_chunks(Output *output, const char *data, size_t n) noexcept nogil:
    global output_allocated
    cdef size_t size
    while n:
        output_limit_tail(output)
        size = min(n, <size_t>CHUNK_BYTES - output.tail.used)
        if output.tail.used + size > OUTPUT_KEEP_BYTES:
            output_borrow(output)
        output_allocated -= output.tail.size
        buffer_append(&output.tail, data, size)
        output_allocated += output.tail.size
        data += size
        n -= size


cdef void release_buffer(void *block) noexcept nogil:
    cdef Buffer buffer = Buffer((<Block *>block).data, 0, (<Block *>block).size)
    if buffer.size == CHUNK_BYTES:
        _recycle(&buffer)
    else:
        free(buffer.data)


cdef void output_seal(Output *output) noexcept nogil:
    cdef char *fitted = NULL
    if output.tail.used == 0:
        return
    if output.tail.size - output.tail.used > SPLICED_KEEP_BYTES:
        fitted = <char *>realloc(output.tail.data, output.tail.used)
    cdef Block *block = block_new()
    block.data = output.tail.data if fitted == NULL else fitted
    block.size = output.tail.used
    block.release = release_buffer
    block.ready = True
    output.tail = Buffer(NULL, 0, 0)
    _link(output, block, block)


cdef Shared *shared_new(const char *data, size_t n) noexcept nogil:
    global output_allocated, saved
    cdef Shared *shared = <Shared *>malloc(sizeof(Shared) + n)
    if shared == NULL:
        out_of_memory(n)
    output_allocated += n
    saved -= n
    shared[0] = Shared(1, n)
    memcpy(shared + 1, data, n)
    return shared


cdef void shared_release(Shared *shared) noexcept nogil:
    global saved
    shared.users -= 1
    if shared.users == 0:
        saved += shared.size
        free(shared)


cdef inline Shared *shared_of(const Block *block) noexcept nogil:
    return <Shared *>block.data - 1


cdef void release_shared(void *block) noexcept nogil:
    global saved
    saved -= shared_of(<Block *>block).size - sizeof(Block)
    shared_release(shared_of(<Block *>block))


cdef void output_append_shared(Output *output, Shared *shared) noexcept nogil:
    global output_allocated, saved
    cdef Block *block = block_new()
    output_allocated += sizeof(Block)
    saved += shared.size - sizeof(Block)
    shared.users += 1
    block.data = <char *>(shared + 1)
    block.size = shared.size
    block.release = release_shared
    block.ready = True
    output_append_block(output, block)


cdef size_t output_share(const Output *output) noexcept nogil:
    cdef size_t share = 0, size = 0, rest
    cdef const Block *block = output.first
    cdef int count = 0
    while block != NULL and count < MEASURED_BLOCKS_MAX:
        share += sizeof(Block) + (
            block.size // shared_of(block).users if block.release == release_shared else block.size)
        size += block.size
        block = block.next
        count += 1
    if block == NULL:
        return share + output.tail.used
    # The rest is taken to be shared like those blocks, unless it ends in a large one of its own.
    # That can be far too low, so callers check their sum against `shared_savings`.
    rest = output_bytes(<Output *>output) + output.sent - output.tail.used - size
    if share < size and (output.last.release == release_shared or output.last.size < CHUNK_BYTES):
        rest = <size_t>(<double>rest * share / size)
    return share + rest + output.tail.used


def shared_savings() -> int:
    """How much less memory all outputs take than the sum of their sizes. Exact, and O(1)."""
    return saved


def pool_bytes() -> int:
    """The memory of the buffers that wait for their next user."""
    return sum([pool[i].size for i in range(pool_size)])
