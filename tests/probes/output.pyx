"""A connection's output for Python."""

from libc.stdint cimport uintptr_t
from libc.stdlib cimport malloc
from libc.string cimport memcpy
from posix.uio cimport iovec

from protocol.buffer cimport buffer_append
from sessions.buffers.output cimport (
    CHUNK_BYTES, OUTPUT_KEEP_BYTES, Block, Output, Shared, block_free, block_new, output_append,
    output_append_block, output_append_shared, output_borrow, output_bytes, output_consume,
    output_free, output_is_whole, output_limit_tail, output_peek, output_share, output_splice,
    release_buffer, shared_new, shared_release,
)

cdef enum:
    PARTS_MAX = 4

CHUNK = <int>CHUNK_BYTES
KEEP = <int>OUTPUT_KEEP_BYTES


cdef class Probe:
    cdef Output output

    def __dealloc__(self):
        output_free(&self.output)

    def append(self, bytes data):
        output_append(&self.output, <const char *>data, len(data))

    def write_to_tail(self, bytes data):
        """As a shard does at its own port."""
        output_borrow(&self.output)
        buffer_append(&self.output.tail, <const char *>data, len(data))
        output_limit_tail(&self.output)

    def await_block(self):
        """Append a block that has not arrived, and return its address for `fill`."""
        cdef Block *block = block_new()
        output_append_block(&self.output, block)
        return <uintptr_t>block

    def splice(self, Probe other):
        output_splice(&self.output, &other.output)

    def peek(self, size_t size):
        cdef iovec parts[PARTS_MAX]
        cdef int count = output_peek(&self.output, parts, PARTS_MAX, &size)
        data = b"".join([(<char *>parts[i].iov_base)[:parts[i].iov_len] for i in range(count)])
        assert len(data) == size
        return data

    def consume(self, size_t n):
        output_consume(&self.output, n)

    def clear(self):
        output_free(&self.output)

    @property
    def unsent(self):
        return output_bytes(&self.output)

    @property
    def share(self):
        return output_share(&self.output)

    @property
    def sent_but_held(self):
        return self.output.sent

    @property
    def tail_capacity(self):
        return self.output.tail.size

    def check(self):
        assert output_is_whole(&self.output)


def fill(uintptr_t address, bytes data):
    cdef Block *block = <Block *>address
    block.data = <char *>memcpy(malloc(len(data)), <const char *>data, len(data))
    block.size = len(data)
    block.release = release_buffer
    block.ready = True
    if block.orphan:
        block_free(block)


def publish(list probes, bytes data):
    cdef Shared *shared = shared_new(data, len(data))
    for probe in probes:
        output_append_shared(&(<Probe?>probe).output, shared)
    shared_release(shared)
