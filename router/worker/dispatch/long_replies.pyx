"""See long_replies.pxd."""

import logging

from protocol.checkpoints import checkpoint
from protocol.errors import INTERNAL_ERROR, OVERSIZE_ERROR, CommandError

cimport cython

from protocol.buffer cimport buffer_append
from protocol.oversize cimport OVERSIZE_BYTES_MIN
from sessions.buffers.output cimport (
    Block, Output, output_bytes, output_free, output_pop_block, output_seal, output_splice,
)
from shards.memory.allocation cimport drop_pages

cdef enum:
    STEP_BYTES = 256 << 10      # read from a stream at a time, and written to one block

logger = logging.getLogger("shardis")


@cython.final
cdef class Stream:
    """An iterator over the bytes of an Output, which it consumes."""

    cdef Output output

    def __dealloc__(self):
        output_free(&self.output)

    def __iter__(self):
        return self

    def __next__(self):
        cdef Block *block = self.output.first
        if block == NULL:
            raise StopIteration
        cdef size_t start = self.output.sent, end = min(start + STEP_BYTES, block.size)
        piece = block.data[start:end]
        # Freeing is not enough: the memory would stay in the heap of ZeroMQ's thread.
        drop_pages(block.data + start, block.data + end)
        self.output.sent = end
        if end == block.size:
            output_pop_block(&self.output)
        return piece


@cython.final
cdef class LongReply:
    def __cinit__(self, strategy, size_t limit):
        self.strategy, self.limit = strategy, limit
        self.streams = []

    def __dealloc__(self):
        output_free(&self.elements)

    cdef size_t add(self, Output *output) except? 0:
        cdef Stream stream = Stream()
        output_seal(output)
        output_splice(&stream.output, output)
        self.streams.append(stream)
        return output_bytes(&stream.output)

    def write(self, bytes data not None):
        self.size += len(data)
        if self.size > OVERSIZE_BYTES_MIN and 0 < self.limit <= self.size:
            raise CommandError(OVERSIZE_ERROR)
        if self.elements.tail.used + len(data) > STEP_BYTES:
            output_seal(&self.elements)
            checkpoint()
        buffer_append(&self.elements.tail, <const char *>data, len(data))

    cdef bytes merge(self, list args, int resp):
        try:
            self.header = self.strategy.merge(args, resp, self.streams, self.write)
        except CommandError as error:
            return error.message
        except Exception:   # a bug in a merge function must not stop the worker
            logger.exception("Failed to merge the replies to %r", args[0])
            return INTERNAL_ERROR
        return None

    cdef int move_to(self, Output *output) except -1:
        buffer_append(&output.tail, <const char *>self.header, len(self.header))
        output_splice(output, &self.elements)
        return 0
