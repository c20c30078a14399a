"""Searches among a group's consumers and pending entries; see stream_search.pyi."""

from heapq import heappush, heapreplace

from libc.stdint cimport INT64_MIN, int64_t, uint32_t, uint64_t
from libc.string cimport memcmp

from shards.keyspace.entry cimport TYPE_STREAM, Entry, entry_pointer, entry_type
from shards.keyspace.keyspace cimport Key, Keyspace
from shards.keyspace.store cimport store_find
from shards.types.idtree cimport Id, IdCursor, idcursor_entry, idcursor_next, idtree_seek_first
from shards.types.stream cimport (
    Group, Named, NamePlace, Names, Pending, Stream, block_names, names_next, stream_group,
    stream_has,
)
from shards.views.stream cimport StreamView


cdef int compare_start(const Named *named, bytes prefix) noexcept:
    """0 if the name starts with the prefix; otherwise the side on which it sorts."""
    cdef size_t n = len(prefix), length = named.length
    cdef int order = memcmp(named.name, <const char *>prefix, min(length, n))
    return order if order != 0 or length >= n else -1


cdef NamePlace seek(const Names *names, bytes prefix) noexcept:
    """The first name that does not sort before the prefix."""
    cdef uint32_t low = 0, high = names.used, middle, block
    while low < high:
        middle = (low + high) // 2
        if compare_start(
                block_names(names.blocks[middle])[names.blocks[middle].count - 1], prefix) < 0:
            low = middle + 1
        else:
            high = middle
    block, low = low, 0
    high = 0
    if block < names.used:
        high = names.blocks[block].count
    while low < high:
        middle = (low + high) // 2
        if compare_start(block_names(names.blocks[block])[middle], prefix) < 0:
            low = middle + 1
        else:
            high = middle
    return NamePlace(block, low)


cdef list names_at(const Names *names, NamePlace place, bytes prefix, Py_ssize_t count):
    cdef list found = []
    cdef const Named *named = names_next(names, &place)
    while named != NULL and len(found) < count and compare_start(named, prefix) == 0:
        found.append(named.name[:named.length])
        named = names_next(names, &place)
    return found


def names_from(StreamView view not None, bytes group not None, bytes prefix not None,
               Py_ssize_t count):
    cdef const Names *names = &view.group(view.stream(), group).consumers
    return names_at(names, seek(names, prefix), prefix, count)


def lowest_suffix(StreamView view not None, bytes group not None, bytes prefix not None,
                  size_t size):
    cdef const Names *names = &view.group(view.stream(), group).consumers
    cdef NamePlace place = seek(names, prefix)
    cdef const Named *named = names_next(names, &place)
    cdef const Named *lowest = NULL
    cdef size_t count = 0
    while named != NULL and compare_start(named, prefix) == 0:
        if named.length >= size:
            count += 1
            if lowest == NULL or memcmp(
                    named.name + named.length - size, lowest.name + lowest.length - size, size) < 0:
                lowest = named
        named = names_next(names, &place)
    if lowest == NULL:
        return 0, b""
    return count, <bytes>lowest.name[:lowest.length]


def sample_names(StreamView view not None, bytes group not None, uint64_t seed, Py_ssize_t count):
    cdef const Names *names = &view.group(view.stream(), group).consumers
    cdef NamePlace place
    if names.used == 0:
        return []
    place.block = seed % <uint64_t>names.used
    place.index = (seed >> 32) % <uint64_t>names.blocks[place.block].count
    return names_at(names, place, b"", count)


def idlest(StreamView view not None, bytes group not None, int64_t latest_ms, uint64_t count):
    cdef const Stream *stream = view.stream()
    cdef const Pending *pending
    cdef IdCursor cursor
    cdef Id id
    cdef int64_t position = 0, delivered_ms
    cdef uint64_t deliveries
    cdef tuple item
    cdef list heap = []         # its top is the entry to drop first
    cdef bint more = idtree_seek_first(&view.group(view.stream(), group).pending, &cursor)
    while more:
        id = idcursor_entry(&cursor).id
        pending = <const Pending *>idcursor_entry(&cursor).value
        if pending.delivered_ms <= latest_ms and stream_has(stream, id):
            position -= 1
            delivered_ms, deliveries = pending.delivered_ms, pending.deliveries
            item = (-<object>delivered_ms, position, (id.ms, id.sequence), deliveries)
            if count == 0 or <uint64_t>len(heap) < count:
                heappush(heap, item)
            else:
                heapreplace(heap, item)
            if <uint64_t>len(heap) == count:
                latest_ms = max(-heap[0][0] - 1, <object>INT64_MIN)
        more = idcursor_next(&cursor)
    return [(-one[0], one[2], one[3]) for one in sorted(heap, reverse=True)]


def has_idle(Keyspace keyspace not None, database, bytes key not None, bytes group not None,
             int64_t latest_ms):
    cdef Key native = keyspace.key(key, database)
    cdef Entry *entry = store_find(keyspace.store, &native)
    cdef const Stream *stream
    cdef const Group *found
    cdef IdCursor cursor
    cdef uint64_t visited = 0
    cdef bint more
    if entry == NULL or entry_type(entry) != TYPE_STREAM:
        return False, 0
    stream = <const Stream *>entry_pointer(entry)
    found = stream_group(stream, group, len(group))
    more = found != NULL and idtree_seek_first(&found.pending, &cursor)
    while more:
        visited += 1
        if ((<const Pending *>idcursor_entry(&cursor).value).delivered_ms <= latest_ms
                and stream_has(stream, idcursor_entry(&cursor).id)):
            return True, visited
        more = idcursor_next(&cursor)
    return False, visited
