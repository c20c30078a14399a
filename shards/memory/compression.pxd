"""Compresses one string at a time with Zstandard, for the keyspace's ENCODING_COMPRESSED.

The stored form is the plain length (4 bytes) and one Zstandard frame. It never leaves the process.

Each thread has two scratch buffers, one for each direction, of at most COMPRESSED_BYTES_MAX. What a
function returns in one is valid until the next call of that function, and never beyond a command.
A debug build moves the buffer on every call, so that ASAN finds a pointer that was kept too long.
"""

from protocol.native cimport load32

cdef enum:
    COMPRESSED_BYTES_MIN = 256          # of the plain string; a shorter one gains too little
    COMPRESSED_BYTES_MAX = 1 << 20      # a longer one would stall the shard for milliseconds

# The stored form of a string; NULL if it is too long, or unless it saves an eighth or is `forced`.
cdef const char *compress_to_scratch(const char *data, size_t n, bint forced,
                                     size_t *stored_bytes) noexcept nogil
cdef const char *decompress_to_scratch(const char *stored, size_t stored_bytes) noexcept nogil
# `target` has room for `decompressed_length` bytes.
cdef void decompress_into(char *target, const char *stored, size_t stored_bytes) noexcept nogil
# Raises AssertionError unless the bytes are a stored form. O(plain bytes)
cdef int check_compressed(const char *stored, size_t stored_bytes) except -1


cdef inline size_t decompressed_length(const char *stored) noexcept nogil:
    return load32(stored)
