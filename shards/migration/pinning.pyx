"""Counts the pages that collections keep resident, because compaction cannot move their nodes.

A collection that was written in one go fills its own pages. One that has grown among other keys
may pin many times its size.
"""

from persistence.migration.streaming import has_tables
from protocol.datatypes import BY_NAME
from shards.memory.heap import heap_start

cimport cython
from libc.stdint cimport intptr_t, uint8_t, uint32_t, uint64_t, uintptr_t
from libc.stdlib cimport calloc, free

from shards.keyspace.entry cimport Entry, entry_encoding, entry_key, entry_pointer, entry_type
from shards.keyspace.keyspace cimport Key, Keyspace
from shards.keyspace.store cimport Store, store_entry_footprint, store_find, store_walk
from shards.memory.allocation cimport malloc_usable_size, page_bytes
from shards.modules.json.node cimport TAG_LONG_TEXT, TAG_NODE, Node, node_values, pointer_of
from shards.modules.json.tree cimport Tree
from shards.types.dict cimport (
    DICT_REFERENCES, SEGMENT_BUCKETS, Block, Dict, DictItem, dict_place, dict_visit,
)
from shards.types.field_ttls cimport dict_deadline_bytes
from shards.types.idtree cimport IdNode, IdTree, idnode_entries
from shards.types.kinds cimport ENCODING_HT, ENCODING_QUICKLIST, ENCODING_SKIPLIST, ENCODING_STREAM
from shards.types.quicklist cimport Quicklist, QuicklistNode
from shards.types.scoreleaf cimport Leaf, leaf_far
from shards.types.scoretree cimport Zset, leaf_with_id
from shards.types.stream cimport Consumer, Group, NamePlace, Pending, Stream, names_next

cdef extern from "<unistd.h>":
    void *sbrk(intptr_t)

cdef enum:
    KEYS_PER_STEP = 256
    BUCKETS_PER_STEP = 256
    DOCUMENT_BYTES_MAX = 2 << 20    # a larger JSON document is not walked
    MARGIN_BYTES = 1024         # around a block, since HeapSweep misses short runs of free pages
    SCATTER_FACTOR = 16         # the memory that is assumed to be pinned per byte not walked
    SKETCH_PAGES = 6            # for the headers of a value that consists of tables
    PENDING_BYTES = 80
    CONSUMER_BYTES = 128

cdef struct Pages:
    uintptr_t start             # of the heap
    size_t count
    uint8_t *is_pinned
    uint64_t pinned
    uint64_t other_bytes        # outside the heap, or assumed

PENDING_WALKED_MAX = 1 << 20    # of one stream, and its consumers, which take a single step

cdef int JSON_TYPE = BY_NAME["ReJSON-RL"].number


cdef void pin_range(Pages *pages, const void *address, size_t size) noexcept nogil:
    cdef size_t page, offset = <uintptr_t>address - pages.start
    if offset // page_bytes() >= pages.count:
        # A mapping of its own, or a block of another allocator, whose neighbours are unknown.
        pages.other_bytes += min(size * SCATTER_FACTOR, size + 2 * page_bytes())
        return
    cdef size_t first = (offset - min(offset, <size_t>MARGIN_BYTES)) // page_bytes()
    for page in range(first, min((offset + size + MARGIN_BYTES) // page_bytes() + 1, pages.count)):
        pages.pinned += not pages.is_pinned[page]
        pages.is_pinned[page] = True


cdef void pin(Pages *pages, const void *block) noexcept nogil:
    if block != NULL:
        pin_range(pages, block, malloc_usable_size(block))


cdef void pin_item(void *pages, const DictItem *item) noexcept nogil:
    pin_range(<Pages *>pages, item.data, item.length + item.value_length)


cdef uint32_t pin_dict(Pages *pages, const Dict *table, uint32_t first) noexcept:
    """Visit the buckets from `first` on. Return the next one, or 0 after the last."""
    cdef uint32_t bucket, end = min(first + <uint32_t>BUCKETS_PER_STEP, table.buckets)
    cdef const Block *block
    if first == 0:
        pin(pages, table)
        pin(pages, table.rest)
        pages.other_bytes += dict_deadline_bytes(table) * SCATTER_FACTOR
    for bucket in range(first, end):
        if bucket % SEGMENT_BUCKETS == 0:
            pin(pages, dict_place(table, bucket))
        block = dict_place(table, bucket)[0]
        if block != NULL:
            pin(pages, block)
            if table.kind != DICT_REFERENCES:
                dict_visit(table, block, pin_item, pages)
    return end if end < table.buckets else 0


cdef uint32_t pin_zset(Pages *pages, const Zset *zset, uint32_t first) noexcept:
    cdef uint32_t id, place, end = first + <uint32_t>BUCKETS_PER_STEP
    cdef const Leaf *leaf
    if first == 0:
        pin(pages, zset.root)
        pin(pages, zset.leaves)
    for id in range(first, end):
        leaf = leaf_with_id(zset, id)
        pin(pages, leaf)
        for place in range(leaf.count if leaf != NULL else 0):
            pin(pages, leaf_far(leaf, place))
    return end if pin_dict(pages, zset.members, first) or end < zset.ids else 0


cdef void pin_list(Pages *pages, const Quicklist *quicklist) noexcept:
    cdef const QuicklistNode *node = quicklist.head
    while node != NULL:
        pin(pages, node)
        pin(pages, node.data)
        node = node.next


cdef void pin_nodes(Pages *pages, const IdTree *tree) noexcept:
    cdef const IdNode *leaf = tree.first
    cdef uint32_t i
    while leaf != NULL:
        pin(pages, leaf)
        for i in range(leaf.count):
            pin(pages, idnode_entries(leaf)[i].value)
        leaf = leaf.next


cdef void pin_group(Pages *pages, const Group *group) noexcept:
    cdef NamePlace place = NamePlace(0, 0)
    cdef const Consumer *consumer
    cdef const IdNode *leaf = group.pending.first
    cdef uint32_t i
    while leaf != NULL:
        pin(pages, leaf)
        for i in range(leaf.count):
            pin_range(pages, idnode_entries(leaf)[i].value, sizeof(Pending))
        leaf = leaf.next
    for _ in range(group.consumers.count):
        consumer = <const Consumer *>names_next(&group.consumers, &place)
        pin(pages, consumer)
        leaf = consumer.pending.first
        while leaf != NULL:
            pin(pages, leaf)
            leaf = leaf.next


cdef void pin_stream(Pages *pages, const Stream *stream) noexcept:
    cdef NamePlace place = NamePlace(0, 0)
    cdef uint64_t consumers, seen = 0, seen_max = PENDING_WALKED_MAX
    cdef const Group *group
    pin_nodes(pages, &stream.nodes)
    for _ in range(stream.groups.count):
        group = <const Group *>names_next(&stream.groups, &place)
        pin(pages, group)
        consumers = group.consumers.count
        seen += group.pending.count + consumers
        if seen <= seen_max:
            pin_group(pages, group)
        else:
            pages.other_bytes += SCATTER_FACTOR * (
                group.pending.count * PENDING_BYTES + consumers * CONSUMER_BYTES)


cdef void pin_json(Pages *pages, const Node *node) noexcept:
    cdef uint64_t value
    pin(pages, node)
    for value in node_values(node)[:node.count]:
        if value >> 48 == TAG_NODE:
            pin_json(pages, <const Node *>pointer_of(value))
        elif value >> 48 == TAG_LONG_TEXT:
            pin(pages, pointer_of(value))


@cython.final
cdef class PinnedPages:
    """The pages that the collections of some slots lie in. Commands may run between steps."""

    cdef Keyspace keyspace
    cdef Pages pages

    def __cinit__(self, Keyspace keyspace not None):
        self.keyspace = keyspace
        self.pages.start = <uintptr_t>heap_start() & ~(page_bytes() - 1)
        self.pages.count = (<uintptr_t>sbrk(0) - self.pages.start) // page_bytes()
        self.pages.is_pinned = <uint8_t *>calloc(self.pages.count + 1, 1)
        if self.pages.is_pinned == NULL:
            raise MemoryError

    def __dealloc__(self):
        free(self.pages.is_pinned)

    @property
    def size(self):
        """In bytes. O(1)"""
        return self.pages.pinned * page_bytes() + self.pages.other_bytes

    def add_slot(self, uint32_t slot):
        """Yield True after each short step. O(keys + the elements of collections)"""
        for database in self.keyspace.slot_databases(slot):
            cursor = None
            while cursor != 0:
                cursor, names = self._find(database, slot, cursor or 0)
                yield True
                for name in names:
                    place = None
                    while place != 0:
                        place = self._visit(database, name, place or 0)
                        yield True

    def check(self):
        """Raise AssertionError if an invariant is broken. O(pages)"""
        if sum(<bytes>self.pages.is_pinned[:self.pages.count]) != self.pages.pinned:
            raise AssertionError("the pages are counted wrongly")

    cdef tuple _find(self, int database, uint32_t slot, uint64_t cursor):
        cdef Store *store = self.keyspace.store
        cdef Entry *entry
        cdef const char *name
        cdef size_t length
        cdef list names = []
        store.scratch.count = 0
        cursor = store_walk(store, self.keyspace.number(database), False, cursor, KEYS_PER_STEP,
                            slot, slot, &store.scratch)
        for entry in store.scratch.entries[:store.scratch.count]:
            if is_pinned(entry):
                name = entry_key(entry, &length)
                names.append(name[:length])
        return cursor, names

    cdef uint32_t _visit(self, int database, bytes name, uint32_t place) except? 0:
        """Return where to continue in the value, or 0. A list or stream takes O(nodes)."""
        cdef Key key = self.keyspace.key(name, database)
        cdef const Entry *entry = store_find(self.keyspace.store, &key)
        cdef Pages *pages = &self.pages
        if entry == NULL or not is_pinned(entry):
            return 0
        cdef const void *value = entry_pointer(entry)
        cdef uint64_t size = store_entry_footprint(self.keyspace.store, entry)
        pin_range(pages, value, 1)
        if entry_encoding(entry) == ENCODING_HT:
            return pin_dict(pages, <const Dict *>value, place)
        if entry_encoding(entry) == ENCODING_SKIPLIST:
            return pin_zset(pages, <const Zset *>value, place)
        if entry_encoding(entry) == ENCODING_QUICKLIST:
            pin_list(pages, <const Quicklist *>value)
        elif entry_encoding(entry) == ENCODING_STREAM:
            pin_stream(pages, <const Stream *>value)
        elif <int>entry_type(entry) == JSON_TYPE and size <= DOCUMENT_BYTES_MAX:
            pin_json(pages, (<const Tree *>value).top)
        elif has_tables(entry_type(entry)):
            pages.other_bytes += min(size * SCATTER_FACTOR, size + SKETCH_PAGES * page_bytes())
        else:
            pages.other_bytes += size * SCATTER_FACTOR
        return 0
