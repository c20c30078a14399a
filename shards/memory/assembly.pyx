"""Assembles bytes in a Blob; see assembly.pxd."""

cimport cython
from cpython.buffer cimport PyBuffer_FillInfo
from libc.stdint cimport uintptr_t
from libc.stdlib cimport calloc, free
from libc.string cimport memcpy

from protocol.native cimport out_of_memory
from shards.memory.blob cimport (
    Blob, blob_new, blob_references, blob_release, blob_reserve, blob_retain,
)


@cython.final
cdef class Assembly:
    def __cinit__(self):
        self.blob = blob_new(0, 0, False)

    def __dealloc__(self):
        blob_release(self.blob)

    def __len__(self):
        return self.blob.length

    def __getbuffer__(self, Py_buffer *view, int flags):
        PyBuffer_FillInfo(view, self, <void *>self.blob.data, self.blob.length, 1, flags)
        blob_retain(self.blob)

    def __releasebuffer__(self, Py_buffer *view):
        blob_release(self.blob)

    def append(self, bytes piece not None):
        """Raises BufferError while the bytes are in use. O(piece) if realloc remaps pages"""
        if blob_references(self.blob) > 1:
            raise BufferError("the bytes are in use")
        blob_reserve(self.blob, self.blob.length + len(piece))
        memcpy(<char *>self.blob.data + self.blob.length, <const char *>piece, len(piece))
        self.blob.length += len(piece)


cdef void release_slice(Blob *blob) noexcept nogil:
    blob_release(<Blob *><uintptr_t>blob.context[0])
    free(blob)


cdef Blob *blob_slice(Blob *whole, const char *data, size_t n) noexcept nogil:
    cdef Blob *blob = <Blob *>calloc(1, sizeof(Blob))
    if blob == NULL:
        out_of_memory(sizeof(Blob))
    blob_retain(whole)
    blob.references = 1
    blob.data = data
    blob.length = n
    blob.release = release_slice
    blob.context[0] = <uintptr_t>whole
    return blob
