"""See node.pxd."""

import os

from libc.string cimport memcmp, memmove, memset

from protocol.native cimport store32, store64, unlikely
from shards.memory.allocation cimport malloc_usable_size, pool_alloc, pool_free
from shards.memory.siphash cimport siphash13

cdef enum:
    SHRINK_CAPACITY_MIN = 16

cdef uint64_t NULL_VALUE = <uint64_t>TAG_LITERAL << 48

# No reply depends on the seed, so each process may have its own.
cdef uint64_t seed[2]
seed[0] = int.from_bytes(os.urandom(8))
seed[1] = int.from_bytes(os.urandom(8))


cdef inline bint is_in_heap(uint64_t value) noexcept nogil:
    return TAG_INTEGER <= value >> 48 <= TAG_TEXT


cdef inline size_t heap_length(uint64_t value) noexcept nogil:
    return <uint16_t>(value >> 32) if is_in_heap(value) else 0


cdef inline size_t node_bytes(const Node *node) noexcept nogil:
    return node_heap(node) - <char *>node + node.heap_size


cdef Node *node_new(Pool *pool, bint is_object, size_t capacity, size_t heap_size) noexcept nogil:
    cdef size_t size = sizeof(Node) + capacity * (12 if is_object else 8) + heap_size
    cdef uint16_t bits = 0
    if is_object and capacity > SCANNED_MAX:
        while <size_t>1 << bits < capacity:
            bits += 1
        size += capacity * sizeof(Link) + (<size_t>4 << bits)
    cdef Node *node = <Node *>pool_alloc(pool, size)
    node[0] = Node(0, capacity, 0, heap_size, 0, is_object, bits)
    if bits:
        memset(node_buckets(node), 0, <size_t>4 << bits)
    return node


cdef inline void free_value(Pool *pool, uint64_t value) noexcept nogil:
    if value >> 48 == TAG_NODE:
        node_free(pool, <Node *>pointer_of(value))
    elif value >> 48 == TAG_LONG_TEXT:
        pool_free(pool, pointer_of(value))


cdef void node_free(Pool *pool, Node *node) noexcept nogil:
    cdef uint64_t value
    for value in node_values(node)[:node.count]:
        free_value(pool, value)
    pool_free(pool, node)


cdef uint64_t long_text(Pool *pool, const char *text, size_t length) noexcept nogil:
    cdef char *block = <char *>pool_alloc(pool, 4 + length)
    store32(block, length)
    memcpy(block + 4, text, length)
    return <uint64_t>TAG_LONG_TEXT << 48 | <size_t>block


cdef Node *node_copy(Pool *pool, const Node *node) noexcept nogil:
    cdef Node *copy = <Node *>pool_alloc(pool, node_bytes(node))
    cdef uint64_t *values = node_values(copy)
    cdef const char *block
    cdef uint32_t slot
    memcpy(copy, node, node_bytes(node))
    for slot in range(node.count):
        if values[slot] >> 48 == TAG_NODE:
            node_relink(copy, slot, node_copy(pool, node_child(node, slot)))
        elif values[slot] >> 48 == TAG_LONG_TEXT:
            block = <const char *>pointer_of(values[slot])
            values[slot] = long_text(pool, block + 4, load32(block))
    return copy


cdef uint64_t slot_size(const Node *node, uint32_t slot) noexcept nogil:
    cdef uint64_t size = VALUE_BYTES
    cdef size_t length
    cdef Item item
    node_read(node, slot, &item)
    if item.kind == KIND_STRING:
        size += item.length
    elif item.kind >= KIND_ARRAY:
        for slot in range(item.node.count):
            size += slot_size(item.node, slot)
            if item.node.is_object:
                node_name(item.node, slot, &length)
                size += VALUE_BYTES + length
    return size


cdef uint64_t slot_footprint(const Node *node, uint32_t slot) noexcept nogil:
    cdef uint64_t value = node_values(node)[slot]
    if value >> 48 < TAG_LONG_TEXT:
        return 0
    cdef uint64_t total = malloc_usable_size(pointer_of(value))
    cdef const Node *child = node_child(node, slot)
    if child != NULL:
        for slot in range(child.count):
            total += slot_footprint(child, slot)
    return total


# The index of a large object

cdef inline uint32_t *bucket_of(const Node *node, const char *name, size_t length) noexcept nogil:
    return node_buckets(node) + (siphash13(seed, name, length) >> (64 - node.bucket_bits))


cdef uint32_t *chain_to(const Node *node, uint32_t slot) noexcept nogil:
    """The bucket or link that points to a slot."""
    cdef size_t length
    cdef const char *name = node_name(node, slot, &length)
    cdef uint32_t *chain = bucket_of(node, name, length)
    while chain[0] != slot + 1:
        chain = &node_links(node)[chain[0] - 1].chain
    return chain


cdef inline void link_before(Node *node, uint32_t slot, uint32_t before) noexcept nogil:
    cdef Link *links = node_links(node)
    links[slot].previous = links[before].previous
    links[slot].next = before
    links[links[before].previous].next = slot
    links[before].previous = slot


cdef inline void unlink(Node *node, uint32_t slot) noexcept nogil:
    cdef Link *links = node_links(node)
    links[links[slot].previous].next = links[slot].next
    links[links[slot].next].previous = links[slot].previous
    if node.first == slot:
        node.first = links[slot].next


cdef inline bint has_name(const Node *node, uint32_t slot, const char *name,
                          size_t length) noexcept nogil:
    cdef size_t own_length
    cdef const char *own = node_name(node, slot, &own_length)
    return own_length == length and memcmp(own, name, length) == 0


cdef int64_t node_find(const Node *node, const char *name, size_t length) noexcept nogil:
    cdef uint32_t slot
    if node.bucket_bits:
        slot = bucket_of(node, name, length)[0]
        while slot and not has_name(node, slot - 1, name, length):
            slot = node_links(node)[slot - 1].chain
        return <int64_t>slot - 1
    for slot in range(node.count):
        if has_name(node, slot, name, length):
            return slot
    return -1


# Storage

cdef inline void add_name(Node *node, const char *name, size_t length) noexcept nogil:
    """Name the slot after the last one, and make it the last member."""
    cdef char *at = node_heap(node) + node.heap_used
    cdef uint32_t slot = node.count
    cdef uint32_t *bucket
    node_names(node)[slot] = node.heap_used
    node.heap_used += name_heap_bytes(length)
    if length <= SHORT_TEXT_MAX:
        at[0] = <char>length
        memcpy(at + 1, name, length)
    else:
        at[0] = <char>(SHORT_TEXT_MAX + 1)
        store32(at + 1, length)
        memcpy(at + 5, name, length)
    if unlikely(node.bucket_bits):
        bucket = bucket_of(node, name, length)
        node_links(node)[slot] = Link(slot, slot, bucket[0])
        bucket[0] = slot + 1
        link_before(node, slot, node.first)


cdef inline uint64_t pack(Pool *pool, Node *node, const Item *item, uint32_t offset) noexcept nogil:
    """The value of an item, whose heap bytes go to `offset`."""
    cdef uint64_t value = 0
    if item.kind == KIND_STRING:
        if item.length > SHORT_TEXT_MAX:
            return long_text(pool, item.text, item.length)
        memcpy(node_heap(node) + offset, item.text, item.length)
        return <uint64_t>TAG_TEXT << 48 | <uint64_t>item.length << 32 | offset
    if item.kind >= KIND_ARRAY:
        return <uint64_t>TAG_NODE << 48 | <size_t>item.node
    if item.kind == KIND_DOUBLE:
        memcpy(&value, &item.number, 8)
        return value
    if item.kind <= KIND_TRUE:
        return NULL_VALUE | <uint64_t>item.kind
    if item_heap_bytes(item) == 0:
        return <uint64_t>TAG_SMALL << 48 | <uint64_t>item.integer << 16 >> 16
    store64(node_heap(node) + offset, item.integer)
    value = TAG_INTEGER if item.kind == KIND_INTEGER else TAG_UNSIGNED
    return value << 48 | <uint64_t>8 << 32 | offset


cdef Node *rebuild(Pool *pool, Node *node, size_t capacity, size_t heap_needed,
                   uint32_t *tracked) noexcept nogil:
    """Move a node, without its garbage. `tracked`, unless NULL, is a slot that is kept up to date.

    The spare heap is proportional to the work done here, which makes that amortised O(1).
    """
    cdef size_t length = 0
    cdef uint32_t i, slot, old = tracked[0] if tracked != NULL else 0
    cdef uint64_t value
    cdef const char *name
    for slot in range(node.count):
        heap_needed += heap_length(node_values(node)[slot])
        if node.is_object:
            node_name(node, slot, &length)
            heap_needed += name_heap_bytes(length)
    if heap_needed:
        heap_needed += heap_needed // 2 + node.count
    cdef Node *moved = node_new(pool, node.is_object, capacity, heap_needed)
    slot = node.first
    for i in range(node.count):
        if node.is_object:
            name = node_name(node, slot, &length)
            add_name(moved, name, length)
        value = node_values(node)[slot]
        if is_in_heap(value):
            length = heap_length(value)
            memcpy(node_heap(moved) + moved.heap_used, node_heap(node) + <uint32_t>value, length)
            value = value >> 32 << 32 | moved.heap_used
            moved.heap_used += length
        node_values(moved)[i] = value
        moved.count += 1
        if tracked != NULL and slot == old:
            tracked[0] = i
        slot = node_next(node, slot)
    pool_free(pool, node)
    return moved


cdef inline Node *reserve(Pool *pool, Node *node, size_t slots, size_t heap) noexcept nogil:
    if unlikely(node.count + slots > node.capacity):
        return rebuild(pool, node, node.count + slots + node.count // 2, heap, NULL)
    if unlikely(node.heap_used + heap > node.heap_size):
        return rebuild(pool, node, node.capacity, heap, NULL)
    return node


cdef Node *shrink(Pool *pool, Node *node) noexcept nogil:
    if node.capacity >= SHRINK_CAPACITY_MIN and node.count < node.capacity // 4:
        return rebuild(pool, node, node.count * 2, 0, NULL)
    return node


# Changes

cdef Node *node_set(Pool *pool, Node *node, uint32_t slot, const Item *item) noexcept nogil:
    cdef uint64_t old = node_values(node)[slot]
    cdef size_t needed = item_heap_bytes(item)
    cdef uint32_t offset = <uint32_t>old if needed else 0
    if needed > heap_length(old):
        if node.heap_used + needed > node.heap_size:
            node = rebuild(pool, node, node.capacity, needed, &slot)
        offset = node.heap_used
        node.heap_used += needed
    node_values(node)[slot] = pack(pool, node, item, offset)
    free_value(pool, old)
    return node


cdef Node *node_append(Pool *pool, Node *node, const char *name, size_t length,
                       const Item *item) noexcept nogil:
    cdef size_t needed = item_heap_bytes(item)
    node = reserve(pool, node, 1, needed + (name_heap_bytes(length) if node.is_object else 0))
    if node.is_object:
        add_name(node, name, length)
    node_values(node)[node.count] = pack(pool, node, item, node.heap_used)
    node.heap_used += needed
    node.count += 1
    return node


cdef void node_move_last(Node *node, uint32_t before) noexcept nogil:
    cdef uint32_t last = node.count - 1
    cdef uint64_t *values = node_values(node)
    cdef uint32_t *names = node_names(node)
    cdef uint64_t value = values[last]
    cdef uint32_t name = names[last]
    if node.bucket_bits:
        unlink(node, last)
        link_before(node, last, before)
        if node.first == before:
            node.first = last
        return
    memmove(values + before + 1, values + before, (last - before) * sizeof(uint64_t))
    memmove(names + before + 1, names + before, (last - before) * sizeof(uint32_t))
    values[before] = value
    names[before] = name


cdef Node *node_remove_member(Pool *pool, Node *node, uint32_t slot) noexcept nogil:
    cdef uint32_t last = node.count - 1
    cdef uint64_t *values = node_values(node)
    cdef uint32_t *names = node_names(node)
    cdef Link *links = node_links(node)
    free_value(pool, values[slot])
    node.count = last
    if not node.bucket_bits:
        memmove(values + slot, values + slot + 1, (last - slot) * sizeof(uint64_t))
        memmove(names + slot, names + slot + 1, (last - slot) * sizeof(uint32_t))
        return shrink(pool, node)
    chain_to(node, slot)[0] = links[slot].chain
    unlink(node, slot)
    if slot != last:            # the last slot fills the hole
        chain_to(node, last)[0] = slot + 1
        values[slot] = values[last]
        names[slot] = names[last]
        links[slot].chain = links[last].chain
        link_before(node, slot, last)
        if node.first == last:
            node.first = slot
        unlink(node, last)
    return shrink(pool, node)


cdef Node *node_remove_elements(Pool *pool, Node *node, const uint32_t *indexes,
                                size_t count) noexcept nogil:
    cdef uint64_t *values = node_values(node)
    cdef size_t i, at, end
    for i in range(count):
        at = indexes[i]
        end = indexes[i + 1] if i + 1 < count else node.count
        free_value(pool, values[at])
        memmove(values + at - i, values + at + 1, (end - at - 1) * sizeof(uint64_t))
    node.count -= count
    return shrink(pool, node)


cdef Node *node_insert_elements(Pool *pool, Node *node, const uint32_t *indexes,
                                size_t count) noexcept nogil:
    node = reserve(pool, node, count, 0)
    node.count += count
    cdef uint64_t *values = node_values(node)
    cdef size_t at, end = node.count
    while count:
        count -= 1
        at = indexes[count]
        memmove(values + at + 1, values + at - count, (end - at - 1) * sizeof(uint64_t))
        values[at] = NULL_VALUE
        end = at
    return node


cdef int require(bint condition, str message) except -1:
    if not condition:
        raise AssertionError(message)
    return 0


cdef int node_check(const Node *node) except -1:
    cdef uint32_t i, slot = node.first
    cdef size_t length, live = 0
    cdef uint64_t value
    cdef const char *name
    require(node.count <= node.capacity and node.heap_used <= node.heap_size, "overfull node")
    require(node_bytes(node) <= malloc_usable_size(node), "a node exceeds its block")
    require((node.bucket_bits != 0) == (node.is_object and node.capacity > SCANNED_MAX),
            "an index does not match the capacity")
    for i in range(node.count):
        require(slot < node.count and (i == 0 or slot != node.first), "broken member order")
        value = node_values(node)[slot]
        require(value >> 48 <= TAG_NODE, "unknown tag")
        if is_in_heap(value):
            live += heap_length(value)
            require(<uint32_t>value + heap_length(value) <= node.heap_used, "text beyond the heap")
        if node.is_object:
            name = node_name(node, slot, &length)
            live += name_heap_bytes(length)
            require(name + length <= node_heap(node) + node.heap_used, "name beyond the heap")
            require(node_find(node, name, length) == slot, "a name is lost or repeated")
        if node.bucket_bits:
            require(node_links(node)[node_next(node, slot)].previous == slot, "broken back link")
        if node_child(node, slot) != NULL:
            node_check(node_child(node, slot))
        slot = node_next(node, slot)
    require(live <= node.heap_used, "heap entries overlap")
    return require(not node.bucket_bits or slot == node.first, "the member order is not circular")
