"""Converts listpacks between the two widths of a back-length; see back_lengths.pxd."""

from libc.stdint cimport uint8_t, uint32_t, uint64_t
from libc.stdlib cimport malloc
from libc.string cimport memcpy

from persistence.rdb.reader cimport Text, text_free
from protocol.native cimport store32
from shards.types.listpack cimport (
    LISTPACK_HEADER_BYTES, back_bytes, encoded_bytes, listpack_validate,
)

cdef enum:
    BOUNDARY_MIN = (1 << 14) - 1
    WIDE_START = 0x00       # the first byte of a back-length at a boundary
    NARROW_START = 0x7F
    FULL = 0xFF             # each later byte


cdef inline bint is_boundary(uint64_t encoded) noexcept nogil:
    return encoded == BOUNDARY_MIN or encoded == (1 << 21) - 1 or encoded == (1 << 28) - 1


cdef bint convert(Text *text, bint narrow) noexcept nogil:
    """Give an unvalidated listpack one form, and return whether that changed it. O(bytes)

    Only the first bytes of the back-lengths change, so a corrupt listpack stays corrupt.
    """
    cdef size_t at = LISTPACK_HEADER_BYTES, copied = 0, used = 0, width
    cdef const uint8_t *data = text.data
    cdef uint8_t *out = NULL
    cdef uint64_t encoded
    cdef bint is_narrow
    if not listpack_validate(data, text.n, False, NULL):
        return False
    while at + BOUNDARY_MIN < text.n:
        encoded = encoded_bytes(data + at)
        at += encoded
        width = back_bytes(encoded)
        if is_boundary(encoded) and at + width <= text.n:
            is_narrow = data[at] == NARROW_START
            if (data[at] == WIDE_START and data[at + 1] == FULL) if narrow else is_narrow:
                if out == NULL:
                    out = <uint8_t *>malloc(text.n + text.n // BOUNDARY_MIN)
                    if out == NULL:
                        return False
                memcpy(out + used, data + copied, at - copied)
                used += at - copied
                out[used] = NARROW_START if narrow else WIDE_START
                out[used + 1] = FULL
                used += 1 if narrow else 2
                copied = at + (2 if narrow else 1)
            width -= is_narrow
        at += width
    if out == NULL:
        return False
    memcpy(out + used, data + copied, text.n - copied)
    text_free(text)
    text.owned = out
    text.data = out
    text.n = used + text.n - copied
    store32(out, <uint32_t>text.n)
    return True


cdef bint accept_listpack(Text *text, uint64_t *count) noexcept nogil:
    if listpack_validate(text.data, text.n, True, count):
        return True
    return convert(text, False) and listpack_validate(text.data, text.n, True, count)
