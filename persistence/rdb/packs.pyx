"""Validates and reads listpacks, ziplists and zipmaps; see packs.pxd."""

from libc.stdint cimport int8_t, int16_t, int32_t, int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memset

from persistence.rdb.back_lengths cimport accept_listpack
from persistence.rdb.reader cimport Reader, Text, read_string, swapped32, take, text_free
from protocol.native cimport load16, load32, load64
from shards.memory.allocation cimport Pool
from shards.types.listpack cimport (
    Element, Listpack, listpack_append, listpack_append_integer, listpack_fits, listpack_free,
    listpack_from, listpack_length, listpack_new,
)


cdef bint zip_open(Zip *zip, const uint8_t *data, size_t n) noexcept nogil:
    """False: the header does not fit the bytes."""
    memset(zip, 0, sizeof(Zip))
    if n < ZIPLIST_HEADER_BYTES + 1 or load32(data) != n or data[n - 1] != ZIP_END:
        return False
    if load32(data + 4) > n - 1:
        return False
    zip.counted = load16(data + 8)
    zip.tail = data + load32(data + 4)
    zip.p = data + ZIPLIST_HEADER_BYTES
    zip.end = data + n - 1
    return True


cdef bint zip_next(Zip *zip, Element *element) noexcept nogil:
    """The next entry; False at the end, or when it is broken (`failed`)."""
    cdef const uint8_t *start = zip.p
    cdef const uint8_t *p = start
    cdef size_t left = zip.end - p
    cdef size_t before, length, head
    cdef uint8_t first
    if left == 0:
        # 65535 entries or more are not counted.
        zip.failed = (
            zip.failed or (zip.counted != 65535 and zip.counted != zip.count)
            or (zip.count != 0 and zip.tail != zip.end - zip.previous)
        )
        return False
    zip.failed = True
    if p[0] == ZIP_END:
        return False
    if p[0] < ZIP_LONG:
        before = p[0]
        head = 1
    else:
        if left < 5:
            return False
        before = load32(p + 1)
        head = 5
    if before != zip.previous or left < head + 1:
        return False
    p += head
    left -= head
    first = p[0]
    element.data = NULL
    element.number = 0
    length = 0
    if first < 0xC0:
        if first < 0x40:
            length = first
            head = 1
        elif first < 0x80:
            head = 2
        else:
            head = 5
        if left < head:
            return False
        if head == 2:
            length = (<size_t>first & 63) << 8 | p[1]
        elif head == 5:
            length = swapped32(load32(p + 1))
        if left - head < length:
            return False
        element.data = <const char *>p + head
        element.length = length
    elif 0xF1 <= first <= 0xFD:
        head = 1
        element.number = (first & 15) - 1
    else:
        head = 1
        length = (2 if first == 0xC0 else 4 if first == 0xD0 else 8 if first == 0xE0
                  else 3 if first == 0xF0 else 1 if first == 0xFE else 0)
        if length == 0 or left < 1 + length:
            return False
        if length == 1:
            element.number = <int8_t>p[1]
        elif length == 2:
            element.number = <int16_t>load16(p + 1)
        elif length == 3:
            element.number = <int32_t>(
                <uint32_t>p[1] << 8 | <uint32_t>p[2] << 16 | <uint32_t>p[3] << 24) >> 8
        elif length == 4:
            element.number = <int32_t>load32(p + 1)
        else:
            element.number = <int64_t>load64(p + 1)
    zip.p = p + head + length
    zip.previous = zip.p - start
    zip.count += 1
    zip.failed = False
    return True


cdef Listpack *put(Pool *pool, Listpack *pack, const Element *element) noexcept nogil:
    if element.data == NULL:
        return listpack_append_integer(pool, pack, element.number)
    return listpack_append(pool, pack, element.data, element.length)


cdef Listpack *pack_of_ziplist(Pool *pool, const Text *text) noexcept nogil:
    """A ziplist as a listpack; NULL if it is broken."""
    cdef Listpack *pack
    cdef Element element
    cdef Zip zip
    if not zip_open(&zip, text.data, text.n):
        return NULL
    pack = listpack_new(pool, 0)
    while zip_next(&zip, &element):
        if not listpack_fits(pack, element.length + 24 if element.data != NULL else 24):
            zip.failed = True
            break
        pack = put(pool, pack, &element)
    if zip.failed:
        listpack_free(pool, pack)
        return NULL
    return pack


cdef bint zipmap_string(Reader *reader, Text *text, bint is_value) noexcept nogil:
    """A key or value of a zipmap; a value has some unused bytes after it."""
    cdef const uint8_t *p = take(reader, 1)
    cdef size_t n
    cdef size_t unused = 0
    text.owned = NULL
    if p == NULL or p[0] == ZIP_END:
        reader.failed = True
        return False
    n = p[0]
    if n == ZIP_LONG:
        p = take(reader, 4)
        n = load32(p) if p != NULL else 0
    if is_value:
        p = take(reader, 1)
        unused = p[0] if p != NULL else 0
    text.data = take(reader, n)
    text.n = n
    take(reader, unused)
    return not reader.failed


cdef Listpack *read_pack(Pool *pool, Reader *reader, bint ziplist, uint64_t *count) noexcept nogil:
    """A listpack, sound and in the pool, and how many elements it has; NULL if it is broken."""
    cdef Text text
    cdef Listpack *pack = NULL
    if not read_string(reader, &text):
        return NULL
    if ziplist:
        pack = pack_of_ziplist(pool, &text)
        if pack != NULL:
            count[0] = listpack_length(pack)
    elif accept_listpack(&text, count):
        pack = listpack_from(pool, text.data, text.n)
    text_free(&text)
    if pack == NULL:
        reader.failed = True
    return pack
