"""Validates and decodes streams; see decode_stream.pxd."""

from libc.stdint cimport UINT32_MAX, int64_t, uint8_t, uint32_t, uint64_t
from libc.stdlib cimport free, realloc

from persistence.rdb.decoded cimport Decoded, Growing
from persistence.rdb.dialect cimport RDB_STREAM_LISTPACKS_4, RDB_STREAM_LISTPACKS_5
from persistence.rdb.encode cimport RDB_STREAM_LISTPACKS, RDB_STREAM_LISTPACKS_3
from persistence.rdb.packs cimport read_pack
from persistence.rdb.reader cimport (
    Reader, Text, is_dry_run, read_claim, read_length, read_string, swapped64, take, text_free,
)
from protocol.native cimport load64
from shards.keyspace.store cimport Store, store_pool
from shards.memory.allocation cimport Pool
from shards.types.idtree cimport Id, id_compare, idtree_insert
from shards.types.kinds cimport ENCODING_STREAM
from shards.types.listpack cimport (
    Element, Listpack, element_integer, listpack_first, listpack_free, listpack_get, listpack_next,
)
from shards.types.producers cimport (
    DEFAULT_DURATION, DEFAULT_MAXSIZE, producers_add_record, producers_add_settings,
    producers_set_counters,
)
from shards.types.stream cimport (
    ENTRY_DELETED, ENTRY_SAME_FIELDS, Consumer, Group, Pending, Stream, stream_add_consumer,
    stream_add_group, stream_assign, stream_bottom, stream_new, stream_read_up_to, stream_top,
)


cdef struct Delivery:           # a pending entry of a group whose consumer is not known yet
    Id id
    int64_t delivered_ms
    uint64_t deliveries
    bint assigned


cdef inline int64_t read_ms(Reader *reader) noexcept nogil:
    cdef const uint8_t *p = take(reader, 8)
    return <int64_t>load64(p) if p != NULL else 0


cdef inline Id id_from(const uint8_t *p) noexcept nogil:
    cdef Id id
    id.ms = swapped64(load64(p))
    id.sequence = swapped64(load64(p + 8))
    return id


cdef inline Id read_id(Reader *reader) noexcept nogil:
    cdef Id id
    id.ms = read_length(reader)
    id.sequence = read_length(reader)
    return id


cdef inline uint8_t *next_integer(uint8_t *p, int64_t *number, bint *sound) noexcept nogil:
    """The integer at p, and what comes after it."""
    cdef Element element
    if p == NULL:
        sound[0] = False
        return NULL
    listpack_get(p, &element)
    if not element_integer(&element, number):
        sound[0] = False
        return NULL
    return listpack_next(p)


cdef uint8_t *skip_elements(uint8_t *p, int64_t count, bint *sound) noexcept nogil:
    while count > 0:
        if p == NULL:
            sound[0] = False
            return NULL
        p = listpack_next(p)
        count -= 1
    return p


cdef bint node_is_sound(Listpack *pack, Id base, Id *last, uint64_t *live_total) noexcept nogil:
    """Whether a listpack is a node of a stream whose ids ascend from `last` on."""
    cdef bint sound = True
    cdef uint8_t *p = listpack_first(pack)
    cdef int64_t live = 0, deleted = 0, fields = 0, zero = 0, flags = 0, ms = 0, sequence = 0
    cdef int64_t own = 0, elements = 0, seen_live = 0, seen_deleted = 0, expected
    cdef Id id
    p = next_integer(p, &live, &sound)
    p = next_integer(p, &deleted, &sound)
    p = next_integer(p, &fields, &sound)
    if not sound or live < 0 or deleted < 0 or fields < 0:
        return False
    p = skip_elements(p, fields, &sound)
    p = next_integer(p, &zero, &sound)
    if not sound or zero != 0:
        return False
    while p != NULL:
        p = next_integer(p, &flags, &sound)
        p = next_integer(p, &ms, &sound)
        p = next_integer(p, &sequence, &sound)
        if not sound:
            return False
        if flags & ENTRY_SAME_FIELDS:
            p = skip_elements(p, fields, &sound)
            expected = fields + 3
        else:
            p = next_integer(p, &own, &sound)
            if not sound or own < 0 or own > UINT32_MAX:
                return False
            p = skip_elements(p, 2 * own, &sound)
            expected = 2 * own + 4
        p = next_integer(p, &elements, &sound)
        if not sound or elements != expected:
            return False
        # Differences to the base wrap round in 64 bits, as they were computed.
        id.ms = base.ms + <uint64_t>ms
        id.sequence = base.sequence + <uint64_t>sequence
        # The first one, deleted or not, is that which the node has its id from.
        if id_compare(id, last[0]) <= 0 or (
                seen_live + seen_deleted == 0 and id_compare(id, base) != 0):
            return False
        last[0] = id
        if flags & ENTRY_DELETED:
            seen_deleted += 1
        else:
            seen_live += 1
    live_total[0] += <uint64_t>live
    # XTRIM can leave tombstones alone in a node.
    return live == seen_live and deleted == seen_deleted and live + deleted > 0


cdef bint decode_nodes(Pool *pool, Stream *stream, Id *last, Reader *reader) noexcept nogil:
    """`last` becomes the id of the last entry, deleted or not."""
    cdef uint64_t nodes = read_length(reader)
    cdef uint64_t count
    cdef uint64_t live = 0
    cdef uint64_t before
    cdef Listpack *pack
    cdef Text text
    cdef Id base
    last.ms = last.sequence = 0
    while nodes and read_string(reader, &text):
        nodes -= 1
        if text.n != sizeof(Id):
            text_free(&text)
            return False
        base = id_from(text.data)
        text_free(&text)
        before = pool.bytes
        pack = read_pack(pool, reader, False, &count)
        if pack == NULL:
            return False
        if not node_is_sound(pack, base, last, &live):
            listpack_free(pool, pack)
            return False
        if is_dry_run(reader):
            listpack_free(pool, pack)
            continue
        idtree_insert(pool, &stream.nodes, base, pack)
        stream.bytes += pool.bytes - before
    stream.length = read_length(reader)
    stream.last_id = read_id(reader)
    return (not reader.failed and stream.length == live
            and id_compare(last[0], stream.last_id) <= 0)


cdef Delivery *read_deliveries(Reader *reader, uint64_t *count) noexcept nogil:
    """What is pending for a group; NULL with nothing, or if it is broken (reader.failed)."""
    cdef uint64_t left = read_length(reader)
    cdef uint64_t size = 0
    cdef Delivery *found = NULL
    cdef Delivery *moved
    cdef Delivery *one
    cdef const uint8_t *p
    count[0] = 0
    while left and not reader.failed:
        left -= 1
        p = take(reader, sizeof(Id))
        if p == NULL:
            break
        if count[0] == size:
            size = size * 2 if size else 16
            moved = <Delivery *>realloc(found, size * sizeof(Delivery))
            if moved == NULL:
                reader.failed = True
                break
            found = moved
        one = &found[count[0]]
        one.id = id_from(p)
        one.delivered_ms = read_ms(reader)
        one.deliveries = read_length(reader)
        one.assigned = False
        if count[0] and id_compare(found[count[0] - 1].id, one.id) >= 0:
            reader.failed = True        # they are written in their order, each once
        count[0] += 1
    if reader.failed:
        free(found)
        return NULL
    return found


cdef Delivery *find_delivery(Delivery *deliveries, uint64_t count, Id id) noexcept nogil:
    cdef uint64_t low = 0, high = count, middle
    while low < high:
        middle = (low + high) // 2
        if id_compare(deliveries[middle].id, id) < 0:
            low = middle + 1
        else:
            high = middle
    if low < count and id_compare(deliveries[low].id, id) == 0:
        return &deliveries[low]
    return NULL


cdef bint assign_pending(Pool *pool, Stream *stream, Group *group, Consumer *consumer,
                         uint64_t left, Reader *reader, Delivery *deliveries,
                         uint64_t count) noexcept nogil:
    """Give the next `left` IDs to a consumer. False: one is not pending, or has an owner."""
    cdef Delivery *one
    cdef Pending *pending
    cdef const uint8_t *p
    while left:
        left -= 1
        p = take(reader, sizeof(Id))
        if p == NULL:
            return False
        one = find_delivery(deliveries, count, id_from(p))
        if one == NULL or one.assigned:
            return False
        one.assigned = True
        if is_dry_run(reader):
            continue
        pending = stream_assign(pool, stream, group, one.id, consumer)
        pending.delivered_ms = one.delivered_ms
        pending.deliveries = one.deliveries
    return True


cdef bint decode_consumers(Pool *pool, Stream *stream, Group *group, uint8_t type, Reader *reader,
                           Delivery *deliveries, uint64_t count) noexcept nogil:
    cdef uint64_t consumers = read_length(reader)
    cdef uint64_t owned, released
    cdef uint64_t assigned = 0
    cdef bint active = type >= RDB_STREAM_LISTPACKS_3
    cdef Consumer *consumer
    cdef Consumer *unnamed = NULL
    cdef Text name
    while consumers and read_string(reader, &name):
        consumers -= 1
        consumer = stream_add_consumer(pool, stream, group, <const char *>name.data, name.n, 0)
        text_free(&name)
        if consumer == NULL:
            return False
        if name.n == 0:
            unnamed = consumer
        consumer.seen_ms = read_ms(reader)
        consumer.active_ms = read_ms(reader) if active else consumer.seen_ms
        owned = read_length(reader)
        if not assign_pending(pool, stream, group, consumer, owned, reader, deliveries, count):
            return False
        assigned += owned
    # RDB 11 needs an owner for every pending entry, so those released by XNACK go to consumer "".
    released = read_length(reader) if type >= RDB_STREAM_LISTPACKS_5 else 0
    if released and unnamed == NULL:
        unnamed = stream_add_consumer(pool, stream, group, b"", 0, 0)
    return (assign_pending(pool, stream, group, unnamed, released, reader, deliveries, count)
            and not reader.failed and assigned + released == count)


cdef bint decode_groups(Pool *pool, Stream *stream, uint8_t type, Reader *reader) noexcept nogil:
    cdef uint64_t groups = read_length(reader)
    cdef uint64_t count
    cdef int64_t entries_read
    cdef Delivery *deliveries
    cdef Group *group
    cdef Text name
    cdef Id id
    cdef bint sound
    while groups and read_string(reader, &name):
        groups -= 1
        id = read_id(reader)
        if type == RDB_STREAM_LISTPACKS:
            entries_read = stream_read_up_to(stream, id)
        else:
            entries_read = <int64_t>read_length(reader)
        group = NULL
        if not reader.failed:
            group = stream_add_group(pool, stream, <const char *>name.data, name.n, id,
                                     entries_read)
        text_free(&name)
        if group == NULL:
            return False
        deliveries = read_deliveries(reader, &count)
        sound = not reader.failed and decode_consumers(
            pool, stream, group, type, reader, deliveries, count)
        free(deliveries)
        if not sound:
            return False
    return not reader.failed


cdef void decode_producers(Pool *pool, Stream *stream, Reader *reader) noexcept nogil:
    """The XADD IDMP state that ends every stream of Redis 8.6 or later, whether used or not."""
    cdef uint64_t duration = read_length(reader)
    cdef uint64_t maxsize = read_length(reader)
    cdef uint64_t producers = read_claim(reader)
    cdef uint64_t records, added, duplicates
    cdef Text producer, token
    if duration != DEFAULT_DURATION or maxsize != DEFAULT_MAXSIZE:
        producers_add_settings(pool, stream, duration, maxsize)
    while producers and read_string(reader, &producer):
        producers -= 1
        records = read_claim(reader)
        while records and read_string(reader, &token):
            records -= 1
            producers_add_record(
                pool, stream, producer.data, producer.n, token.data, token.n, read_id(reader))
            text_free(&token)
        text_free(&producer)
    added = read_length(reader)
    duplicates = read_length(reader)
    if added or duplicates:
        producers_set_counters(pool, stream, added, duplicates)


cdef bint decode_stream(Store *store, uint32_t database, uint8_t type, Reader *reader,
                        Decoded *decoded) noexcept nogil:
    cdef Pool *pool = store_pool(store, database)
    cdef Stream *stream = stream_new(pool)
    cdef Id bottom, top, last
    decoded.encoding = ENCODING_STREAM
    decoded.value = stream
    if not decode_nodes(pool, stream, &last, reader):
        return False
    bottom.ms = bottom.sequence = top.ms = top.sequence = 0
    stream_bottom(stream, &bottom)
    stream.first_id = bottom
    if type == RDB_STREAM_LISTPACKS:
        stream.entries_added = stream.length
    else:
        read_id(reader)                 # the first one, which is known better
        stream.max_deleted_id = read_id(reader)
        stream.entries_added = read_length(reader)
    # XSETID must not go below a tombstone, or ids would not ascend any more.
    stream_top(stream, &top)
    if id_compare(last, top) > 0 and id_compare(last, stream.max_deleted_id) > 0:
        stream.max_deleted_id = last
    if reader.failed or not decode_groups(pool, stream, type, reader):
        return False
    if type >= RDB_STREAM_LISTPACKS_4:
        decode_producers(pool, stream, reader)
    return not reader.failed


cdef bint decode_stream_piece(Pool *pool, Growing *growing, Reader *reader) noexcept nogil:
    cdef Stream *stream = <Stream *>growing.decoded.value
    cdef uint64_t count, before, live = 0
    cdef Listpack *pack
    cdef Text text
    cdef Id base, last
    if stream == NULL:
        stream = stream_new(pool)
        growing.decoded.encoding = ENCODING_STREAM
        growing.decoded.value = stream
        stream.length = read_length(reader)
        stream.last_id = read_id(reader)
        stream.first_id = read_id(reader)
        stream.max_deleted_id = read_id(reader)
        stream.entries_added = read_length(reader)
        return decode_groups(pool, stream, RDB_STREAM_LISTPACKS_3, reader)
    while growing.left and reader.p < reader.end and read_string(reader, &text):
        growing.left -= 1
        base = id_from(text.data)
        text_free(&text)
        last.ms = last.sequence = 0
        before = pool.bytes
        pack = read_pack(pool, reader, False, &count)
        if pack == NULL or not node_is_sound(pack, base, &last, &live):
            listpack_free(pool, pack)
            return False
        idtree_insert(pool, &stream.nodes, base, pack)
        stream.bytes += pool.bytes - before
    return not reader.failed
