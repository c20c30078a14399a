"""See tree.pxd.

An undo record is the opposite change, as a JSON array:

    ["put", address, value]
    ["add", address, value, the name of the following member or null]
    ["delete", address]
    ["insert", address, indexes, values]
    ["remove", address, indexes]
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.string cimport strlen

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from shards.memory.allocation cimport malloc_usable_size, pool_alloc, pool_free
from shards.modules.json.node cimport (
    KIND_INTEGER, VALUE_BYTES, item_heap_bytes, node_append, node_check, node_child, node_copy,
    node_find, node_free, node_insert_elements, node_move_last, node_name, node_new, node_next,
    node_read, node_relink, node_remove_elements, node_remove_member, node_set, slot_footprint,
    slot_size,
)
from shards.modules.json.text cimport write_item, write_string
from shards.modules.json.values cimport Extent, build, loads, utf8
from shards.types.datatype cimport before_edit, is_observed


cdef Tree *tree_new(Pool *pool, const Item *item, uint64_t size, uint64_t footprint) noexcept:
    cdef uint64_t before = pool.bytes
    cdef Tree *tree = <Tree *>pool_alloc(pool, sizeof(Tree))
    tree.top = node_append(pool, node_new(pool, False, 1, item_heap_bytes(item)), NULL, 0, item)
    tree.size = size
    tree.footprint = footprint + pool.bytes - before
    return tree


cdef Tree *tree_of(Pool *pool, value) noexcept:
    cdef uint64_t before = pool.bytes
    cdef Item item
    cdef Extent extent = build(pool, value, &item)
    return tree_new(pool, &item, extent.size, pool.bytes - before)


cdef void tree_free(Pool *pool, Tree *tree) noexcept nogil:
    node_free(pool, tree.top)
    pool_free(pool, tree)


cdef Tree *tree_copy(Pool *pool, const Tree *tree) noexcept nogil:
    cdef uint64_t before = pool.bytes
    cdef Tree *copy = <Tree *>pool_alloc(pool, sizeof(Tree))
    copy.top = node_copy(pool, tree.top)
    copy.size = tree.size
    copy.footprint = pool.bytes - before
    return copy


cdef int tree_check(const Tree *tree) except -1:
    node_check(tree.top)
    if tree.top.count != 1 or tree.size != slot_size(tree.top, 0):
        raise AssertionError("a document's size is wrong")
    if tree.footprint != (malloc_usable_size(tree) + malloc_usable_size(tree.top)
                          + slot_footprint(tree.top, 0)):
        raise AssertionError("a document's footprint is wrong")
    return 0


# Places

cdef inline int64_t slot_of(const Node *node, const Step *step) noexcept nogil:
    if node == NULL or (step.name != NULL) != (node.is_object != 0):
        return -1
    if step.name != NULL:
        return node_find(node, step.name, step.number)
    if step.number < 0:
        return max(step.number + node.count, -1)
    return step.number if step.number < node.count else -1


cdef size_t tree_find(const Tree *tree, const Step *steps, size_t count,
                      Place *place) noexcept nogil:
    cdef Node *node
    cdef int64_t slot
    cdef size_t i
    place[0] = Place(tree.top, 0)
    for i in range(count):
        node = node_child(place.node, place.slot)
        slot = slot_of(node, &steps[i])
        if slot < 0:
            return i
        place[0] = Place(node, slot)
    return count


cdef bytes steps_of(address):
    """An array of Step, which borrows the address's names."""
    cdef bytes block = PyBytes_FromStringAndSize(NULL, len(address) * sizeof(Step))
    cdef Step *step = <Step *>PyBytes_AS_STRING(block)
    cdef Py_ssize_t length
    for part in address:
        step.name = utf8(part, &length) if type(part) is str else NULL
        step.number = length if step.name != NULL else <int64_t>part
        step += 1
    return block


cdef inline const Step *as_steps(bytes block) noexcept:
    return <const Step *>PyBytes_AS_STRING(block)


cdef bytes array_of(indexes):
    cdef bytes block = PyBytes_FromStringAndSize(NULL, len(indexes) * sizeof(uint32_t))
    cdef uint32_t *at = <uint32_t *>PyBytes_AS_STRING(block)
    for index in indexes:
        at[0] = index
        at += 1
    return block


cdef inline const uint32_t *as_indexes(bytes block) noexcept:
    return <const uint32_t *>PyBytes_AS_STRING(block)


cdef bint find_address(const Tree *tree, address, Place *place) except -1:
    cdef bytes steps = steps_of(address)
    return tree_find(tree, as_steps(steps), len(address), place) == <size_t>len(address)


cdef Node *container_at(const Tree *tree, const Step *steps, size_t count,
                        Place *place) except NULL:
    if tree_find(tree, steps, count, place) < count or node_child(place.node, place.slot) == NULL:
        raise LookupError("no array or object at this address")
    return node_child(place.node, place.slot)


# Undo records

cdef inline void write(Buffer *record, const char *text) noexcept:
    buffer_append(record, text, strlen(text))


cdef int write_integer(Buffer *record, int64_t number) except -1:
    cdef Item item
    item.kind = KIND_INTEGER
    item.integer = number
    return write_item(record, &item)


cdef int write_slot(Buffer *record, const Node *node, uint32_t slot) except -1:
    cdef Item item
    node_read(node, slot, &item)
    return write_item(record, &item)


cdef int begin_record(Buffer *record, const char *verb, const Step *steps, size_t count) except -1:
    cdef size_t i
    record[0] = Buffer(NULL, 0, 0)
    write(record, '["')
    write(record, verb)
    write(record, '",[')
    for i in range(count):
        if i:
            write(record, ",")
        if steps[i].name != NULL:
            write_string(record, steps[i].name, steps[i].number)
        else:
            write_integer(record, steps[i].number)
    write(record, "]")
    return 0


cdef int write_elements(Buffer *record, const uint32_t *indexes, size_t count,
                        const Node *node) except -1:
    """Add an array of the indexes, or with a node, of its elements there."""
    cdef size_t i
    write(record, ",[")
    for i in range(count):
        if i:
            write(record, ",")
        if node == NULL:
            write_integer(record, indexes[i])
        else:
            write_slot(record, node, indexes[i])
    write(record, "]")
    return 0


cdef void end_record(Buffer *record, const Pool *pool, const Tree *tree) noexcept:
    write(record, "]")
    before_edit(pool, tree, record.data, record.used)
    buffer_free(record)


cdef int record_member(const Pool *pool, const Tree *tree, const Step *steps, size_t count,
                       const Node *node, uint32_t slot) except -1:
    cdef uint32_t following = node_next(node, slot)
    cdef const char *name
    cdef size_t length
    cdef Buffer record
    begin_record(&record, "add", steps, count)
    write(&record, ",")
    write_slot(&record, node, slot)
    write(&record, ",")
    if following == node.count or following == node.first:
        write(&record, "null")
    else:
        name = node_name(node, following, &length)
        write_string(&record, name, length)
    end_record(&record, pool, tree)
    return 0


# Changes. Each announces itself first, since a listener may allocate in the same pool.

cdef int put(Pool *pool, Tree *tree, const Step *steps, size_t count, value,
             bint announces) except -1:
    cdef Node *node = tree.top
    cdef const Step *last = NULL
    cdef int64_t slot = 0
    cdef Place holder
    cdef Buffer record
    cdef Item item
    if count:
        last = &steps[count - 1]
        node = container_at(tree, steps, count - 1, &holder)
        slot = slot_of(node, last)
        if slot < 0 and not (node.is_object and last.name != NULL):
            raise LookupError("no such element")
    if announces:
        begin_record(&record, b"put" if slot >= 0 else b"delete", steps, count)
        if slot >= 0:
            write(&record, ",")
            write_slot(&record, node, slot)
        end_record(&record, pool, tree)
    cdef uint64_t before = pool.bytes
    tree.size += build(pool, value, &item).size
    if slot >= 0:
        tree.size -= slot_size(node, slot)
        node = node_set(pool, node, slot, &item)
    else:
        tree.size += VALUE_BYTES + last.number
        node = node_append(pool, node, last.name, last.number, &item)
    if count:
        node_relink(holder.node, holder.slot, node)
    else:
        tree.top = node
    tree.footprint += pool.bytes - before
    return 0


cdef int delete(Pool *pool, Tree *tree, address, bint announces) except -1:
    cdef bytes block = steps_of(address)
    cdef const Step *steps = as_steps(block)
    cdef size_t count = len(address)
    cdef Place holder
    cdef Node *node = container_at(tree, steps, count - 1, &holder)
    cdef int64_t slot = slot_of(node, &steps[count - 1])
    if slot < 0 or not node.is_object:
        raise LookupError("no such member")
    if announces:
        record_member(pool, tree, steps, count, node, slot)
    cdef uint64_t before = pool.bytes
    tree.size -= slot_size(node, slot) + VALUE_BYTES + steps[count - 1].number
    node_relink(holder.node, holder.slot, node_remove_member(pool, node, slot))
    tree.footprint += pool.bytes - before
    return 0


cdef int remove(Pool *pool, Tree *tree, address, wanted, bint announces) except -1:
    cdef bytes steps = steps_of(address), block = array_of(wanted)
    cdef const uint32_t *indexes = as_indexes(block)
    cdef size_t i, count = len(wanted)
    cdef Place holder
    cdef Buffer record
    cdef Node *node = container_at(tree, as_steps(steps), len(address), &holder)
    if node.is_object or (count and indexes[count - 1] >= node.count):
        raise LookupError("no such element")
    if announces:
        begin_record(&record, "insert", as_steps(steps), len(address))
        write_elements(&record, indexes, count, NULL)
        write_elements(&record, indexes, count, node)
        end_record(&record, pool, tree)
    cdef uint64_t before = pool.bytes
    for i in range(count):
        tree.size -= slot_size(node, indexes[i])
    node_relink(holder.node, holder.slot, node_remove_elements(pool, node, indexes, count))
    tree.footprint += pool.bytes - before
    return 0


cdef int insert(Pool *pool, Tree *tree, address, wanted, list values, bint announces) except -1:
    cdef bytes steps = steps_of(address), block = array_of(wanted)
    cdef const uint32_t *indexes = as_indexes(block)
    cdef size_t i, count = len(wanted)
    cdef Place holder
    cdef Buffer record
    cdef Item item
    cdef Node *node = container_at(tree, as_steps(steps), len(address), &holder)
    if node.is_object or (count and indexes[count - 1] >= node.count + count):
        raise LookupError("no such element")
    if announces:
        begin_record(&record, "remove", as_steps(steps), len(address))
        write_elements(&record, indexes, count, NULL)
        end_record(&record, pool, tree)
    cdef uint64_t before = pool.bytes
    node = node_insert_elements(pool, node, indexes, count)
    for i in range(count):
        tree.size += build(pool, values[i], &item).size
        node = node_set(pool, node, indexes[i], &item)
    node_relink(holder.node, holder.slot, node)
    tree.footprint += pool.bytes - before
    return 0


cdef int tree_put(Pool *pool, Tree *tree, const Step *steps, size_t count, value) except -1:
    return put(pool, tree, steps, count, value, is_observed(pool))


cdef int put_value(Pool *pool, Tree *tree, address, value) except -1:
    cdef bytes steps = steps_of(address)
    return put(pool, tree, as_steps(steps), len(address), value, is_observed(pool))


cdef int remove_member(Pool *pool, Tree *tree, address) except -1:
    return delete(pool, tree, address, is_observed(pool))


cdef int remove_elements(Pool *pool, Tree *tree, address, indexes) except -1:
    return remove(pool, tree, address, indexes, is_observed(pool))


cdef int insert_elements(Pool *pool, Tree *tree, address, indexes, values) except -1:
    return insert(pool, tree, address, indexes, values, is_observed(pool))


cdef int tree_revert(Pool *pool, Tree *tree, const char *record, size_t length) except -1:
    cdef Place following
    cdef bytes steps
    verb, address, *rest = loads(record, length)
    if verb == "delete":
        return delete(pool, tree, address, False)
    if verb == "remove":
        return remove(pool, tree, address, rest[0], False)
    if verb == "insert":
        return insert(pool, tree, address, rest[0], rest[1], False)
    steps = steps_of(address)
    put(pool, tree, as_steps(steps), len(address), rest[0], False)
    if verb == "add" and rest[1] is not None:
        find_address(tree, [*address[:len(address) - 1], rest[1]], &following)
        node_move_last(following.node, following.slot)
    return 0
