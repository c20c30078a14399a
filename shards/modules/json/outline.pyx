"""See outline.pxd."""

cimport cython
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from shards.modules.json.node cimport VALUE_BYTES

cdef enum:
    CBOR_BYTES = 2              # major types
    CBOR_TEXT = 3
    CBOR_TAG = 6
    CBOR_INDEFINITE = 31


@cython.final
cdef class Outline:
    """Stands in for the value of a JSON text in checks of limits."""

    def __init__(self, bytes text not None):
        self.size = text_size(text, len(text), &self.depth)


cdef inline uint32_t escaped_bytes(const char *digits) noexcept:
    """The UTF-8 length of a code unit in hex. Each half of a surrogate pair counts two."""
    cdef uint32_t unit = 0
    cdef char digit
    for digit in digits[:4]:
        unit = unit << 4 | ((digit & 15) + (9 if digit > c"9" else 0))
    return 1 if unit < 0x80 else 2 if unit < 0x800 or 0xD800 <= unit < 0xE000 else 3


cdef size_t skip_string(const char *text, size_t at, size_t length, uint64_t *size) noexcept:
    """Add the decoded length of the string whose text begins here. Returns its end."""
    while at < length and text[at] != c'"':
        if text[at] == c"\\" and at + 5 < length and text[at + 1] == c"u":
            size[0] += escaped_bytes(text + at + 2)
            at += 6
        else:
            size[0] += 1
            at += 2 if text[at] == c"\\" else 1
    return at + 1


cdef uint64_t text_size(const char *text, size_t length, uint32_t *depth_max) noexcept:
    cdef uint64_t size = 0
    cdef uint32_t depth = 0
    cdef size_t at = 0
    cdef bint is_in_scalar = False
    cdef char byte
    depth_max[0] = 0
    while at < length:
        byte = text[at]
        at += 1
        if byte == c'"':
            size += VALUE_BYTES
            at = skip_string(text, at, length, &size)
        elif byte in b"[{":
            size += VALUE_BYTES
            depth += 1
            depth_max[0] = max(depth_max[0], depth)
        elif byte in b"]}":
            depth -= depth > 0
        elif byte in b",: \t\r\n":
            is_in_scalar = False
        elif not is_in_scalar:
            is_in_scalar = True
            size += VALUE_BYTES
    return size


cdef inline uint64_t element_bytes(uint64_t tag) noexcept:
    """Of a typed array (RFC 8746). The only other tag in use is that of bfloat16."""
    return (2 if tag & 16 else 1) << (tag & 3) if 64 <= tag < 88 else 2


cdef uint64_t cbor_size(const uint8_t *data, size_t length) noexcept:
    cdef uint64_t size = 0, argument, width = 1
    cdef size_t at = 0
    cdef uint8_t major, info
    while at < length:
        major, info = data[at] >> 5, data[at] & 31
        at += 1
        argument = info if info < 24 else 0
        for _ in range(min(<size_t>1 << (info - 24), length - at) if 24 <= info < 28 else 0):
            argument = argument << 8 | data[at]
            at += 1
        if major == CBOR_TAG:
            width = element_bytes(argument)
        elif major < CBOR_TAG or info != CBOR_INDEFINITE:      # not a break code
            size += VALUE_BYTES
        if major in (CBOR_BYTES, CBOR_TEXT):
            argument = min(argument, <uint64_t>(length - at))
            at += argument
            size += argument if major == CBOR_TEXT else argument // width * VALUE_BYTES
    return size


def size_of_cbor(bytes data not None):
    """As Outline.size, for a document in CBOR. O(bytes)"""
    return cbor_size(data, len(data))
