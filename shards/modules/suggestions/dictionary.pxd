"""Suggestions in a treap that is ordered by case-folded text.

Each node knows the best score and the shortest text below it, which lets a search skip most
matches. Priorities are random, so nothing that clients see may depend on the tree's shape.
An unordered array of the same nodes gives snapshots their parts; part 0 is the count.
"""

from libc.math cimport isnan
from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcmp, memcpy

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from shards.kernels.murmur cimport murmur64a
from shards.memory.allocation cimport (
    Pool, malloc_usable_size, pool_alloc, pool_free, pool_resize, pool_zeroed,
)
from shards.types.datatype cimport before_edit, before_part, is_observed

cdef extern from "Python.h":    # table lookups, which need no GIL
    uint32_t to_lower "Py_UNICODE_TOLOWER"(uint32_t) noexcept nogil
    uint32_t to_upper "Py_UNICODE_TOUPPER"(uint32_t) noexcept nogil

cdef enum:
    TEXT_BYTES_MAX = 512
    TEXT_CHARACTERS_MAX = 255
    NODES_PER_PART = 256
    CAPACITY_MIN = 4
    STRAY_BYTE = 0xDC00         # added to a byte that is not UTF-8

cdef struct Bytes:
    const char *data
    size_t n

cdef struct Node:               # the text and the payload follow
    Node *children[2]
    size_t payload_bytes
    float score
    float score_max             # of the subtree
    uint32_t priority
    uint32_t slot
    uint16_t text_bytes
    uint8_t characters
    uint8_t characters_min      # of the subtree

cdef struct Dictionary:
    Node *root
    Node **slots
    size_t count
    size_t capacity
    uint64_t node_bytes         # as charged to the pool

cdef struct UndoRecord:         # the text and the old payload follow
    float score
    uint16_t text_bytes
    uint16_t existed


cdef inline Bytes text_of(const Node *node) noexcept nogil:
    return Bytes(<const char *>(node + 1), node.text_bytes)


cdef inline Bytes payload_of(const Node *node) noexcept nogil:
    return Bytes(<const char *>(node + 1) + node.text_bytes, node.payload_bytes)


cdef inline uint32_t take_character(Bytes *text) noexcept nogil:
    """Remove the first character of a text that has one."""
    cdef const uint8_t *at = <const uint8_t *>text.data
    cdef uint32_t code = at[0]
    cdef size_t i, n = 1
    if code >= 0x80:
        n = 2 + <int>(code >= 0xE0) + <int>(code >= 0xF0)
        code &= 0x7F >> n
        for i in range(1, n):
            if at[0] < 0xC0 or i == text.n or at[i] & 0xC0 != 0x80:
                code, n = STRAY_BYTE + at[0], 1
                break
            code = code << 6 | at[i] & 0x3F
    text.data += n
    text.n -= n
    return code


cdef inline uint32_t folded(uint32_t code) noexcept nogil:
    if code < 0x80:
        return code | 0x20 if c"A" <= code <= c"Z" else code
    return to_lower(to_upper(code))


cdef inline size_t count_characters(Bytes text) noexcept nogil:
    cdef size_t count = 0
    while text.n:
        take_character(&text)
        count += 1
    return count


cdef inline bint is_storable(Bytes text) noexcept nogil:
    return 0 < text.n <= TEXT_BYTES_MAX and count_characters(text) <= TEXT_CHARACTERS_MAX


cdef inline int compare_texts(Bytes one, Bytes other) noexcept nogil:
    """By folded characters, and then by bytes."""
    cdef size_t same = 0, shorter = min(one.n, other.n)
    while same < shorter and one.data[same] == other.data[same] and <uint8_t>one.data[same] < 0x80:
        same += 1
    cdef Bytes left = Bytes(one.data + same, one.n - same)
    cdef Bytes right = Bytes(other.data + same, other.n - same)
    cdef int order
    while left.n and right.n:
        order = <int>folded(take_character(&left)) - <int>folded(take_character(&right))
        if order:
            return order
    if left.n or right.n:
        return 1 if left.n else -1
    return memcmp(one.data, other.data, shorter) or <int>one.n - <int>other.n


cdef inline Node *summarize(Node *node) noexcept nogil:
    cdef int side
    node.score_max = node.score
    node.characters_min = node.characters
    for side in range(2):
        if node.children[side] != NULL:
            node.score_max = max(node.score_max, node.children[side].score_max)
            node.characters_min = min(node.characters_min, node.children[side].characters_min)
    return node


cdef inline Node *with_node(Node *root, Node *node) noexcept nogil:
    if root == NULL:
        return summarize(node)
    cdef int side = compare_texts(text_of(node), text_of(root)) > 0
    cdef Node *child = with_node(root.children[side], node)
    if child.priority <= root.priority:
        root.children[side] = child
        return summarize(root)
    root.children[side] = child.children[1 - side]
    child.children[1 - side] = summarize(root)
    return summarize(child)


cdef inline Node *joined(Node *left, Node *right) noexcept nogil:
    if left == NULL or right == NULL:
        return right if left == NULL else left
    if left.priority > right.priority:
        left.children[1] = joined(left.children[1], right)
        return summarize(left)
    right.children[0] = joined(left, right.children[0])
    return summarize(right)


cdef inline Node *with_replaced(Node *root, const Node *node, Node *subtree) noexcept nogil:
    if root == node:
        return subtree
    cdef int side = compare_texts(text_of(node), text_of(root)) > 0
    root.children[side] = with_replaced(root.children[side], node, subtree)
    return summarize(root)


cdef inline Dictionary *dictionary_new(Pool *pool, size_t capacity) noexcept nogil:
    cdef Dictionary *dictionary = <Dictionary *>pool_zeroed(pool, sizeof(Dictionary))
    dictionary.capacity = max(capacity, <size_t>CAPACITY_MIN)
    dictionary.slots = <Node **>pool_alloc(pool, dictionary.capacity * sizeof(Node *))
    return dictionary


cdef inline void dictionary_free(Pool *pool, Dictionary *dictionary) noexcept nogil:
    cdef size_t slot
    for slot in range(dictionary.count):
        pool_free(pool, dictionary.slots[slot])
    pool_free(pool, dictionary.slots)
    pool_free(pool, dictionary)


cdef inline void resize_slots(Pool *pool, Dictionary *dictionary, size_t capacity) noexcept nogil:
    dictionary.capacity = capacity
    dictionary.slots = <Node **>pool_resize(pool, dictionary.slots, capacity * sizeof(Node *))


cdef inline Node *node_new(Pool *pool, Dictionary *dictionary, uint32_t slot, Bytes text,
                           float score, Bytes payload) noexcept nogil:
    """A node that is in its slot, but not in the tree."""
    cdef Node *node = <Node *>pool_alloc(pool, sizeof(Node) + text.n + payload.n)
    node.children[0] = node.children[1] = NULL
    node.payload_bytes = payload.n
    node.score = 0 if isnan(score) else score
    node.priority = murmur64a(<const uint8_t *>text.data, text.n, <size_t>node)
    node.slot = slot
    node.text_bytes = text.n
    node.characters = count_characters(text)
    memcpy(node + 1, text.data, text.n)
    if payload.n:
        memcpy(<char *>(node + 1) + text.n, payload.data, payload.n)
    dictionary.slots[slot] = node
    dictionary.node_bytes += malloc_usable_size(node)
    return node


cdef inline void replace_node(Pool *pool, Dictionary *dictionary, Node *node,
                              Node *subtree) noexcept nogil:
    dictionary.root = with_replaced(dictionary.root, node, subtree)
    dictionary.node_bytes -= malloc_usable_size(node)
    pool_free(pool, node)


cdef inline void before_slot(const Pool *pool, const Dictionary *dictionary,
                             size_t slot) noexcept nogil:
    before_part(pool, dictionary, 0)
    before_part(pool, dictionary, 1 + slot // NODES_PER_PART)


cdef inline Node *dictionary_find(const Dictionary *dictionary, Bytes text) noexcept nogil:
    """O(log n)"""
    cdef Node *node = <Node *>dictionary.root
    cdef int order
    while node != NULL:
        order = compare_texts(text, text_of(node))
        if order == 0:
            break
        node = node.children[<int>(order > 0)]
    return node


cdef inline void dictionary_put(Pool *pool, Dictionary *dictionary, Node *old, Bytes text,
                                float score, Bytes payload) noexcept nogil:
    """Store a text, given its current node or NULL. O(log n)"""
    cdef size_t slot = dictionary.count if old == NULL else old.slot
    before_slot(pool, dictionary, slot)
    if slot == dictionary.capacity:
        resize_slots(pool, dictionary, 2 * slot)
    cdef Node *node = node_new(pool, dictionary, slot, text, score, payload)
    if old == NULL:
        dictionary.count += 1
        dictionary.root = with_node(dictionary.root, node)
    else:
        node.priority = old.priority
        node.children[0], node.children[1] = old.children[0], old.children[1]
        replace_node(pool, dictionary, old, summarize(node))


cdef inline void dictionary_remove(Pool *pool, Dictionary *dictionary, Node *node) noexcept nogil:
    """O(log n)"""
    cdef Node *last = dictionary.slots[dictionary.count - 1]
    before_slot(pool, dictionary, node.slot)
    before_slot(pool, dictionary, last.slot)
    last.slot = node.slot
    dictionary.slots[node.slot] = last
    dictionary.count -= 1
    replace_node(pool, dictionary, node, joined(node.children[0], node.children[1]))
    if dictionary.count < dictionary.capacity // 4:
        resize_slots(pool, dictionary, dictionary.capacity // 2)


cdef inline void before_change(const Pool *pool, const Dictionary *dictionary, const Node *old,
                               Bytes text) noexcept nogil:
    """Record a text's current node, or that it has none, for a rollback."""
    if not is_observed(pool):
        return
    cdef UndoRecord head = UndoRecord(0 if old == NULL else old.score, text.n, old != NULL)
    cdef Buffer undo = Buffer(NULL, 0, 0)
    buffer_append(&undo, &head, sizeof(head))
    buffer_append(&undo, text.data, text.n)
    if old != NULL:
        buffer_append(&undo, payload_of(old).data, old.payload_bytes)
    before_edit(pool, dictionary, undo.data, undo.used)
    buffer_free(&undo)


cdef inline void dictionary_revert(Pool *pool, void *value, const char *data, size_t n) noexcept:
    cdef Dictionary *dictionary = <Dictionary *>value
    cdef UndoRecord undo
    memcpy(&undo, data, sizeof(undo))
    cdef Bytes text = Bytes(data + sizeof(undo), undo.text_bytes)
    cdef Bytes payload = Bytes(text.data + text.n, n - sizeof(undo) - text.n)
    cdef Node *node = dictionary_find(dictionary, text)
    if undo.existed:
        dictionary_put(pool, dictionary, node, text, undo.score, payload)
    else:
        dictionary_remove(pool, dictionary, node)
