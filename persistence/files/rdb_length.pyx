"""RDB lengths for Python; see rdb_length.pxd."""


def pack_length(uint64_t length):
    cdef uint8_t packed[LENGTH_BYTES_MAX]
    cdef size_t size = length_put(packed, length)
    return (<char *>packed)[:size]


def unpack_length(bytes data not None, size_t at):
    """A length and its end. Raises IndexError if it is truncated or invalid."""
    cdef const uint8_t *p = data
    cdef size_t n = len(data), size = length_size(p[at]) if at < n else 0
    if size == 0 or at + size > n:
        raise IndexError("no RDB length")
    return length_get(p + at, size), at + size
