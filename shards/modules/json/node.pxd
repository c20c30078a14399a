"""The arrays and objects of a JSON document, each in one allocation.

    Node | values[capacity] | names[capacity] | links[capacity] | buckets | heap

Only objects have names, and only those above SCANNED_MAX have links and buckets. A value is a
double, or a tag and a payload in the bits of a NaN. The heap holds names, short strings and 64-bit
integers; its garbage is dropped when the node is rebuilt to grow or shrink.

Contract
1. A function that returns a Node may have moved it. The caller updates the parent (node_relink).
2. Slots are dense. They are in document order, except in an indexed object, whose order is a
   circular list: iterate from `first` with node_next.
3. Storing an Item copies its text and takes over its node. The text must not be in the target.
"""

from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcpy

from protocol.native cimport load32, load64
from shards.memory.allocation cimport Pool

cdef enum Kind:
    KIND_NULL = 0
    KIND_FALSE
    KIND_TRUE
    KIND_INTEGER
    KIND_UNSIGNED               # above INT64_MAX
    KIND_DOUBLE
    KIND_STRING
    KIND_ARRAY
    KIND_OBJECT

cdef enum:                      # the top 16 bits of a value that is not a double
    TAG_LITERAL = 0xFFF1        # its Kind
    TAG_SMALL = 0xFFF2          # a 48-bit integer
    TAG_INTEGER = 0xFFF3        # from here to TAG_TEXT: a 16-bit length and a 32-bit heap offset
    TAG_UNSIGNED = 0xFFF4
    TAG_TEXT = 0xFFF5
    TAG_LONG_TEXT = 0xFFF6      # a block with a 32-bit length and the text
    TAG_NODE = 0xFFF7

cdef enum:
    SCANNED_MAX = 128           # the capacity up to which an object is searched linearly
    SHORT_TEXT_MAX = 254        # longer strings have their own block; longer names a long prefix
    VALUE_BYTES = 8             # what a value or a name adds to a document's size, besides its text

cdef struct Node:
    uint32_t count
    uint32_t capacity
    uint32_t heap_used
    uint32_t heap_size
    uint32_t first              # the slot of the first member
    uint16_t is_object
    uint16_t bucket_bits        # 0: not indexed

cdef struct Link:
    uint32_t previous
    uint32_t next
    uint32_t chain              # 1 + the next slot in the same bucket; 0: none

cdef struct Item:               # an unpacked value
    Kind kind
    int64_t integer             # KIND_UNSIGNED: its bits
    double number
    const char *text            # UTF-8
    size_t length
    Node *node


cdef inline uint64_t *node_values(const Node *node) noexcept nogil:
    return <uint64_t *>(node + 1)


cdef inline uint32_t *node_names(const Node *node) noexcept nogil:
    return <uint32_t *>(node_values(node) + node.capacity)


cdef inline Link *node_links(const Node *node) noexcept nogil:
    return <Link *>(node_names(node) + node.capacity)


cdef inline uint32_t *node_buckets(const Node *node) noexcept nogil:
    return <uint32_t *>(node_links(node) + node.capacity)


cdef inline char *node_heap(const Node *node) noexcept nogil:
    if node.bucket_bits:
        return <char *>(node_buckets(node) + (<size_t>1 << node.bucket_bits))
    return <char *>node_links(node) if node.is_object else <char *>node_names(node)


cdef inline uint32_t node_next(const Node *node, uint32_t slot) noexcept nogil:
    return node_links(node)[slot].next if node.bucket_bits else slot + 1


cdef inline const char *node_name(const Node *node, uint32_t slot, size_t *length) noexcept nogil:
    cdef const char *name = node_heap(node) + node_names(node)[slot]
    if <uint8_t>name[0] <= SHORT_TEXT_MAX:
        length[0] = <uint8_t>name[0]
        return name + 1
    length[0] = load32(name + 1)
    return name + 5


cdef inline void *pointer_of(uint64_t value) noexcept nogil:
    return <void *><size_t>(value << 16 >> 16)


cdef inline Node *node_child(const Node *node, uint32_t slot) noexcept nogil:
    """The array or object in a slot; NULL for any other value."""
    cdef uint64_t value = node_values(node)[slot]
    return <Node *>pointer_of(value) if value >> 48 == TAG_NODE else NULL


cdef inline void node_relink(Node *node, uint32_t slot, const Node *child) noexcept nogil:
    node_values(node)[slot] = <uint64_t>TAG_NODE << 48 | <size_t>child


cdef inline void node_read(const Node *node, uint32_t slot, Item *item) noexcept nogil:
    cdef uint64_t value = node_values(node)[slot]
    cdef uint32_t tag = value >> 48
    item[0] = Item(KIND_NULL, 0, 0, NULL, 0, NULL)
    if tag < TAG_LITERAL:
        item.kind = KIND_DOUBLE
        memcpy(&item.number, &value, 8)
    elif tag == TAG_TEXT:
        item.kind = KIND_STRING
        item.text = node_heap(node) + <uint32_t>value
        item.length = <uint16_t>(value >> 32)
    elif tag == TAG_SMALL:
        item.kind = KIND_INTEGER
        item.integer = <int64_t>(value << 16) >> 16
    elif tag == TAG_NODE:
        item.node = <Node *>pointer_of(value)
        item.kind = KIND_OBJECT if item.node.is_object else KIND_ARRAY
    elif tag == TAG_LITERAL:
        item.kind = <Kind><uint8_t>value
    elif tag == TAG_LONG_TEXT:
        item.kind = KIND_STRING
        item.text = <const char *>pointer_of(value) + 4
        item.length = load32(pointer_of(value))
    else:
        item.kind = KIND_INTEGER if tag == TAG_INTEGER else KIND_UNSIGNED
        item.integer = <int64_t>load64(node_heap(node) + <uint32_t>value)


cdef inline size_t name_heap_bytes(size_t length) noexcept nogil:
    return length + (1 if length <= SHORT_TEXT_MAX else 5)


cdef inline size_t item_heap_bytes(const Item *item) noexcept nogil:
    if item.kind == KIND_STRING:
        return item.length if item.length <= SHORT_TEXT_MAX else 0
    if item.kind == KIND_INTEGER:
        return 0 if <int64_t>(<uint64_t>item.integer << 16) >> 16 == item.integer else 8
    return 8 if item.kind == KIND_UNSIGNED else 0


cdef Node *node_new(Pool *pool, bint is_object, size_t capacity, size_t heap_size) noexcept nogil
# These visit all descendants. O(n)
cdef void node_free(Pool *pool, Node *node) noexcept nogil
cdef Node *node_copy(Pool *pool, const Node *node) noexcept nogil
cdef uint64_t slot_size(const Node *node, uint32_t slot) noexcept nogil      # see limits.py
cdef uint64_t slot_footprint(const Node *node, uint32_t slot) noexcept nogil  # of its own blocks
cdef int node_check(const Node *node) except -1

# A member's slot, or -1. O(1)
cdef int64_t node_find(const Node *node, const char *name, size_t length) noexcept nogil
# The next three are amortised O(1), plus freeing the old value.
cdef Node *node_set(Pool *pool, Node *node, uint32_t slot, const Item *item) noexcept nogil
# An object must not have the name yet. An array ignores it.
cdef Node *node_append(Pool *pool, Node *node, const char *name, size_t length,
                       const Item *item) noexcept nogil
cdef Node *node_remove_member(Pool *pool, Node *node, uint32_t slot) noexcept nogil
# Move the member that was just appended in front of another one. O(1)
cdef void node_move_last(Node *node, uint32_t before) noexcept nogil
# These take ascending indexes, and are O(elements after the first of them).
cdef Node *node_remove_elements(Pool *pool, Node *node, const uint32_t *indexes,
                                size_t count) noexcept nogil
# Insert nulls, which end up at the indexes.
cdef Node *node_insert_elements(Pool *pool, Node *node, const uint32_t *indexes,
                                size_t count) noexcept nogil
