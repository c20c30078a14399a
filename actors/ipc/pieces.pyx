"""See pieces.pxd."""

cimport cython
from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_FromStringAndSize
from cpython.ref cimport Py_INCREF, PyObject
from libc.stdint cimport uint8_t, uint64_t, uintptr_t
from libc.stdlib cimport free, malloc
from libc.string cimport memcpy
from posix.mman cimport MADV_DONTNEED, madvise
from posix.unistd cimport _SC_PAGESIZE, sysconf

from actors.ipc.mailbox cimport Link, Message, message_release, release_memory
from protocol.native cimport fatal, out_of_memory
from protocol.native_knobs cimport Knob, exceeds, knob

cdef extern from *:
    """
    #define BLOCK_DECREMENT(p) __atomic_sub_fetch((p), 1, __ATOMIC_ACQ_REL)
    """
    size_t decrement "BLOCK_DECREMENT"(size_t *count) noexcept nogil

cdef enum:
    PIECES_MIN = 8              # a smaller block is not worth another copy

cdef Knob PIECE_BYTES = knob("block-piece-bytes", 1 << 20, lowest=64)

cdef packed struct Announcement:
    uint8_t zero
    uint64_t size

cdef struct Sending:            # ZeroMQ's I/O thread releases the pieces
    char *memory
    char *end
    size_t piece_bytes
    size_t pieces_left


cdef void release_pages(const char *first, const char *last) noexcept nogil:
    cdef uintptr_t mask = <uintptr_t>sysconf(_SC_PAGESIZE) - 1
    cdef uintptr_t start = (<uintptr_t>first + mask) & ~mask, end = <uintptr_t>last & ~mask
    if start < end:
        madvise(<void *>start, end - start, MADV_DONTNEED)


cdef void release_piece(void *data, void *hint) noexcept nogil:
    cdef Sending *sending = <Sending *>hint
    cdef char *piece = <char *>data
    release_pages(piece, piece + min(sending.piece_bytes, <size_t>(sending.end - piece)))
    if decrement(&sending.pieces_left) == 0:
        free(sending.memory)
        free(sending)


cdef int send_block(Link link, char *memory, size_t n) except -1:
    if not exceeds(n // <size_t>PIECES_MIN, PIECE_BYTES):
        return link.send_owned(memory, n, release_memory, memory)
    cdef Announcement announcement = Announcement(0, n)
    cdef size_t start = 0, piece_bytes = PIECE_BYTES.value
    cdef Sending *sending = <Sending *>malloc(sizeof(Sending))
    if sending == NULL:
        out_of_memory(sizeof(Sending))
    sending[0] = Sending(memory, memory + n, piece_bytes, (n - 1) // piece_bytes + 1)
    link.send(<const char *>&announcement, sizeof(announcement))
    while start < n:
        link.send_owned(memory + start, min(piece_bytes, n - start), release_piece, sending)
        start += piece_bytes
    return 0


@cython.final
cdef class Joiner:
    cdef bint receive(self, Link link, Message *message) except -1:
        while link.receive(message):
            if self.block is not None:
                if message.size > <size_t>len(self.block) - self.filled:
                    fatal(b"a block's pieces exceed its announced size")
                memcpy(PyByteArray_AS_STRING(self.block) + self.filled, message.data, message.size)
                self.filled += message.size
            elif message.size == sizeof(Announcement) and message.data[0] == 0:
                # Not initialized, so it takes no memory until it is filled.
                self.block = PyByteArray_FromStringAndSize(
                    NULL, (<const Announcement *>message.data).size)
                self.filled = 0
            else:
                return True
            message_release(message)
            if self.filled == <size_t>len(self.block):
                Py_INCREF(self.block)
                message.holder = <PyObject *>self.block
                message.data, message.size = PyByteArray_AS_STRING(self.block), self.filled
                self.block = None
                return True
        return False
