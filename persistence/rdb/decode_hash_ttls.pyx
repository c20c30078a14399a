"""Decoding hashes with field TTLs; see decode_hash_ttls.pxd."""

from libc.stdint cimport INT64_MAX, UINT64_MAX, int64_t

from persistence.rdb.dialect cimport RDB_HASH_VALKEY
from persistence.rdb.hash_ttls cimport has_base, is_listpack_ex
from persistence.rdb.packs cimport read_pack
from persistence.rdb.reader cimport (
    Text, has_input, read_length, read_string, stores_member, take, text_free,
)
from protocol.native cimport load64
from shards.types.field_ttls cimport DEADLINE_MAX, ENCODING_LISTPACK_EX
from shards.types.hash cimport HashItem, free_hash, hash_set, hash_set_deadline, hash_will_grow
from shards.types.listpack cimport (
    Element, Listpack, listpack_first, listpack_free, listpack_get, listpack_next, listpack_skip,
    listpack_text,
)

cdef extern from *:
    const uint64_t REDIS_TIME_MAX "(1ULL << 48)"


cdef uint64_t read_time(Reader *reader) noexcept nogil:
    cdef const uint8_t *p = take(reader, 8)
    return load64(p) if p != NULL else 0


cdef bint add_field(Hash *hash, const char *field, size_t n, const char *value, size_t value_n,
                    uint64_t deadline) noexcept nogil:
    """False: the field is a duplicate. Valkey allows later times than we can store."""
    if not hash_set(hash, field, n, value, value_n):
        return False
    if deadline:
        hash_set_deadline(hash, field, n, <int64_t>min(deadline, <uint64_t>DEADLINE_MAX))
    return True


cdef void add_timed_fields(Hash *hash, uint8_t type, uint64_t base, Reader *reader,
                           uint64_t *left) noexcept nogil:
    cdef Text field, value
    cdef uint64_t deadline = 0
    while left[0] and has_input(reader, 1):
        if type != RDB_HASH_VALKEY:
            deadline = read_length(reader)
            if deadline:
                deadline += base - 1
            reader.failed |= deadline >= REDIS_TIME_MAX
        if reader.failed or not read_string(reader, &field):
            return
        if read_string(reader, &value):
            if type == RDB_HASH_VALKEY:
                deadline = read_time(reader)
                deadline = 0 if deadline == UINT64_MAX else max(deadline, <uint64_t>1)
            if deadline > <uint64_t>INT64_MAX or (stores_member(reader, &field) and not add_field(
                    hash, <const char *>field.data, field.n, <const char *>value.data, value.n,
                    deadline)):
                reader.failed = True
            text_free(&value)
        text_free(&field)
        left[0] -= 1


cdef bint add_triples(Hash *hash, Listpack *pack, bint *ordered) noexcept nogil:
    """Validate a listpack by adding it. `ordered`: whether it could be used as it is."""
    cdef uint8_t *p = listpack_first(pack)
    cdef int64_t rank, previous = 0
    cdef HashItem item
    cdef Element time
    ordered[0] = True
    while p != NULL:
        item.field = listpack_text(p, item.field_digits, &item.field_length)
        p = listpack_skip(p)
        item.value = listpack_text(p, item.value_digits, &item.value_length)
        p = listpack_skip(p)
        listpack_get(p, &time)
        if time.data != NULL or <uint64_t>time.number >= REDIS_TIME_MAX or not add_field(
                hash, item.field, item.field_length, item.value, item.value_length,
                <uint64_t>time.number):
            return False
        rank = time.number if time.number else INT64_MAX
        ordered[0] &= previous <= rank and time.number <= DEADLINE_MAX
        previous = rank
        p = listpack_next(p)
    return True


cdef bint decode_triples(Hash *hash, Reader *reader) noexcept nogil:
    cdef uint64_t count = 0
    cdef bint ordered = False
    cdef Listpack *pack = read_pack(hash.pool, reader, False, &count)
    if pack == NULL:
        return False
    reader.empty = count == 0
    hash_will_grow(hash, UINT64_MAX, 0, 0)
    cdef bint valid = count > 0 and count % 3 == 0 and add_triples(hash, pack, &ordered)
    if valid and ordered and (
            reader.exact or count // 3 <= <uint64_t>hash.limits.hash_max_listpack_entries):
        free_hash(hash.pool, hash.encoding, hash.value)
        hash.encoding = ENCODING_LISTPACK_EX
        hash.value = pack
    else:
        listpack_free(hash.pool, pack)
    return valid


cdef bint decode_hash_ttls(Hash *hash, uint8_t type, Reader *reader) noexcept nogil:
    cdef uint64_t base = read_time(reader) if has_base(type) else 1
    if reader.failed:
        return False
    if is_listpack_ex(type):
        return decode_triples(hash, reader)
    cdef uint64_t left = read_length(reader)
    if reader.failed or left == 0:
        reader.empty = not reader.failed
        return False
    hash_will_grow(hash, UINT64_MAX if reader.exact else left, 0, 0)
    add_timed_fields(hash, type, base, reader, &left)
    if left:
        take(reader, 1)         # fails, and notes that the input ended early
    return not reader.failed
