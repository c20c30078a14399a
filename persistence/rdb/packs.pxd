"""Packed collections in RDB values: listpacks, and the legacy ziplists and zipmaps."""

from libc.stdint cimport uint8_t, uint32_t, uint64_t

from persistence.rdb.reader cimport Reader, Text
from shards.memory.allocation cimport Pool
from shards.types.listpack cimport Element, Listpack


cdef enum:
    ZIPLIST_HEADER_BYTES = 10
    ZIP_END = 255
    ZIP_LONG = 254

cdef struct Zip:                # a walk through a ziplist
    const uint8_t *p            # the next entry
    const uint8_t *end          # its end mark
    size_t previous             # bytes of the entry before
    uint32_t count              # entries seen
    uint32_t counted            # what its header says,
    const uint8_t *tail         # and where the last entry begins
    bint failed

cdef bint zip_open(Zip *zip, const uint8_t *data, size_t n) noexcept nogil
cdef bint zip_next(Zip *zip, Element *element) noexcept nogil
cdef bint zipmap_string(Reader *reader, Text *text, bint is_value) noexcept nogil
cdef Listpack *read_pack(Pool *pool, Reader *reader, bint ziplist, uint64_t *count) noexcept nogil
