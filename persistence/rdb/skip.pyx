"""Skips RDB values without decoding them; see skip.pxd."""

from libc.stdint cimport UINT64_MAX, uint8_t, uint32_t, uint64_t

from persistence.rdb.decoded cimport type_of
from persistence.rdb.dialect cimport RDB_STREAM_LISTPACKS_4, RDB_STREAM_LISTPACKS_5
from persistence.rdb.encode cimport (
    RDB_HASH, RDB_LIST, RDB_LIST_QUICKLIST, RDB_LIST_QUICKLIST_2, RDB_SET, RDB_STREAM_LISTPACKS,
    RDB_STREAM_LISTPACKS_3, RDB_ZSET, RDB_ZSET_2, STRING_INT8, STRING_INT32, STRING_LZF,
)
from persistence.rdb.hash_ttls cimport RDB_HASH_VALKEY, has_base, has_field_ttls, is_listpack_ex
from persistence.rdb.module_format cimport (
    MODULE_DOUBLE, MODULE_END, MODULE_FLOAT, MODULE_SIGNED, MODULE_STRING, MODULE_UNSIGNED,
    RDB_MODULE,
)
from persistence.rdb.reader cimport (
    Reader, length_or_form, read_claim, read_double_text, read_length, take,
)
from shards.types.idtree cimport Id
from shards.types.kinds cimport TYPE_STREAM, EntryType
from shards.types.registry cimport VERSION_BITS, find_module_type


cdef void skip_string(Reader *reader) noexcept nogil:
    cdef bint form
    cdef uint64_t n = length_or_form(reader, &form)
    if form:
        if n == STRING_LZF:
            n = read_length(reader)
            read_claim(reader)
        elif n <= STRING_INT32:
            n = <uint64_t>1 << (n - STRING_INT8)
        else:
            reader.failed = True
    take(reader, n)


cdef void skip_strings(Reader *reader, uint64_t count, uint64_t each) noexcept nogil:
    """So many times so many strings; the product could overflow."""
    cdef uint64_t _
    while count and not reader.failed:
        count -= 1
        for _ in range(each):
            skip_string(reader)


cdef void skip_lengths(Reader *reader, int count) noexcept nogil:
    while count:
        count -= 1
        read_length(reader)


cdef void skip_ids(Reader *reader) noexcept nogil:
    cdef uint64_t count = read_claim(reader)
    if count > UINT64_MAX // sizeof(Id):
        reader.failed = True
    take(reader, count * sizeof(Id))


cdef void skip_producers(Reader *reader) noexcept nogil:
    cdef uint64_t producers, records
    skip_lengths(reader, 2)             # IDMP-DURATION and IDMP-MAXSIZE
    producers = read_claim(reader)
    while producers and not reader.failed:
        producers -= 1
        skip_string(reader)
        records = read_claim(reader)
        while records and not reader.failed:
            records -= 1
            skip_string(reader)
            skip_lengths(reader, 2)     # the entry's ID
    skip_lengths(reader, 2)             # counters for XINFO


cdef void skip_stream(uint8_t type, Reader *reader) noexcept nogil:
    cdef bint counted = type != RDB_STREAM_LISTPACKS
    cdef uint64_t groups, consumers, pending
    skip_strings(reader, read_claim(reader), 2)
    skip_lengths(reader, 8 if counted else 3)
    groups = read_claim(reader)
    while groups and not reader.failed:
        groups -= 1
        skip_string(reader)
        skip_lengths(reader, 3 if counted else 2)
        pending = read_claim(reader)
        while pending and not reader.failed:
            pending -= 1
            take(reader, sizeof(Id) + 8)
            read_length(reader)
        consumers = read_claim(reader)
        while consumers and not reader.failed:
            consumers -= 1
            skip_string(reader)
            take(reader, 16 if type >= RDB_STREAM_LISTPACKS_3 else 8)
            skip_ids(reader)
        if type >= RDB_STREAM_LISTPACKS_5:
            skip_ids(reader)
    if type >= RDB_STREAM_LISTPACKS_4:
        skip_producers(reader)


cdef void skip_timed_hash(uint8_t type, Reader *reader) noexcept nogil:
    if has_base(type):
        take(reader, 8)
    if is_listpack_ex(type):
        skip_string(reader)
        return
    cdef uint64_t count = read_claim(reader)
    while count and not reader.failed:
        count -= 1
        if type != RDB_HASH_VALKEY:
            read_length(reader)
        skip_strings(reader, 1, 2)
        if type == RDB_HASH_VALKEY:
            take(reader, 8)


cdef void skip_module_fields(Reader *reader) noexcept nogil:
    cdef uint64_t opcode = read_length(reader)
    while opcode != MODULE_END and not reader.failed:
        if opcode == MODULE_SIGNED or opcode == MODULE_UNSIGNED:
            read_length(reader)
        elif opcode == MODULE_FLOAT or opcode == MODULE_DOUBLE:
            take(reader, 4 if opcode == MODULE_FLOAT else 8)
        elif opcode == MODULE_STRING:
            skip_string(reader)
        else:
            reader.failed = True
        opcode = read_length(reader)


cdef bint read_module_id(Reader *reader, EntryType *type, uint32_t *version) noexcept nogil:
    cdef const uint8_t *start = reader.p
    cdef uint64_t id = read_length(reader)
    if reader.failed:
        return False
    if not find_module_type(id, type):
        reader.p = start
        return False
    version[0] = id & ((1 << VERSION_BITS) - 1)
    return True


cdef bint skip_value(uint8_t type, Reader *reader) noexcept nogil:
    cdef EntryType found
    cdef uint64_t count
    cdef uint32_t version
    if type == RDB_MODULE:
        if not read_module_id(reader, &found, &version):
            return False
        skip_module_fields(reader)
        return not reader.failed
    if not type_of(type, &found):
        return False
    if found == TYPE_STREAM:
        skip_stream(type, reader)
    elif type == RDB_LIST or type == RDB_SET or type == RDB_LIST_QUICKLIST:
        skip_strings(reader, read_claim(reader), 1)
    elif has_field_ttls(type):
        skip_timed_hash(type, reader)
    elif type == RDB_HASH:
        skip_strings(reader, read_claim(reader), 2)
    elif type == RDB_ZSET or type == RDB_ZSET_2 or type == RDB_LIST_QUICKLIST_2:
        count = read_claim(reader)
        while count and not reader.failed:
            count -= 1
            if type == RDB_LIST_QUICKLIST_2:
                read_length(reader)
            skip_string(reader)
            if type == RDB_ZSET:
                read_double_text(reader)
            elif type == RDB_ZSET_2:
                take(reader, 8)
    else:
        skip_string(reader)         # all else is one
    return not reader.failed
