"""The storage of a vector set; see elements.pxd."""

from libc.stdint cimport uint8_t, uint32_t, uint64_t
from libc.string cimport memcmp, memcpy, memmove, memset

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.native cimport out_of_memory
from shards.memory.allocation cimport (
    Pool, malloc_usable_size, pool_alloc, pool_free, pool_resize, pool_zeroed,
)
from shards.modules.sketch.tables cimport try_zeroed
from shards.modules.vectorset.space cimport Space, Vector, projection_bytes
from shards.types.datatype cimport before_edit, before_part, is_observed

cdef enum:
    ELEMENT_RDB_BYTES = 64      # an estimate, without the vector and the links
    LINK_RDB_BYTES = 6
    LINK_WORDS_STEP = 8

cdef enum:
    ADDED_EDGE
    DROPPED_EDGE
    ADDED_ELEMENT
    DROPPED_ELEMENT             # the vector, name and attribute follow the record
    CHANGED_VECTOR              # the vector follows
    CHANGED_ATTRIBUTE           # the attribute follows

cdef packed struct Record:      # for rollback
    uint8_t change
    uint8_t layer               # or a dropped element's level
    uint32_t number
    uint32_t other              # or the length of its name


# Memory

cdef void *resize(Pool *pool, VectorSet *vectors, void *block, size_t size) noexcept nogil:
    vectors.bytes -= malloc_usable_size(block)
    block = pool_alloc(pool, size) if block == NULL else pool_resize(pool, block, size)
    vectors.bytes += malloc_usable_size(block)
    return block


cdef void release(Pool *pool, VectorSet *vectors, void *block) noexcept nogil:
    vectors.bytes -= malloc_usable_size(block)
    pool_free(pool, block)


cdef inline size_t padded(size_t length) noexcept nogil:
    return (length + 7) & ~<size_t>7


cdef inline void *block_of(const Element *element) noexcept nogil:
    return <char *>element - padded(element.name_length)


cdef void free_element(Pool *pool, VectorSet *vectors, Element *element) noexcept nogil:
    release(pool, vectors, element.links)
    release(pool, vectors, element.attribute)
    release(pool, vectors, block_of(element))


cdef void set_capacity(Pool *pool, VectorSet *vectors, uint32_t capacity) noexcept nogil:
    vectors.capacity = capacity
    vectors.elements = <Element **>resize(
        pool, vectors, vectors.elements, capacity * sizeof(Element *))
    vectors.levels = <uint8_t *>resize(pool, vectors, vectors.levels, capacity)


cdef VectorSet *set_new(Pool *pool, Space space, uint32_t m) noexcept nogil:
    cdef float *projection = NULL
    if space.input_dimension:
        projection = <float *>try_zeroed(pool, projection_bytes(&space))
        if projection == NULL:
            return NULL
    cdef VectorSet *vectors = <VectorSet *>pool_zeroed(pool, sizeof(VectorSet))
    vectors.space, vectors.m, vectors.projection = space, m, projection
    vectors.bytes = malloc_usable_size(vectors) + malloc_usable_size(projection)
    vectors.part_elements = 1 + PART_BYTES // (
        ELEMENT_RDB_BYTES + space.vector_bytes + 2 * m * LINK_RDB_BYTES)
    return vectors


cdef void set_free(Pool *pool, VectorSet *vectors) noexcept nogil:
    cdef uint32_t number
    for number in range(vectors.count):
        free_element(pool, vectors, vectors.elements[number])
    pool_free(pool, vectors.elements)
    pool_free(pool, vectors.levels)
    pool_free(pool, vectors.projection)
    pool_free(pool, vectors)


cdef VectorSet *set_copy(Pool *pool, const VectorSet *vectors) noexcept nogil:
    cdef VectorSet *copy = set_new(pool, vectors.space, vectors.m)
    cdef const Element *original
    cdef Element *element
    cdef uint32_t number
    if copy == NULL:
        out_of_memory(projection_bytes(&vectors.space))
    if copy.projection != NULL:
        memcpy(copy.projection, vectors.projection, projection_bytes(&vectors.space))
    for number in range(vectors.count):
        original = vectors.elements[number]
        element = put_element(
            pool, copy, name_of(original), attribute_of(original), vectors.levels[number])
        memcpy(&element.vector, &original.vector, vector_size(vectors))
        put_links(pool, copy, element, original.links, original.link_words)
    copy.insertions = vectors.insertions
    return copy


# Names. Priorities come from addresses, which clients cannot choose.

cdef inline uint64_t priority(const Element *element) noexcept nogil:
    return mixed(<size_t>element)


cdef int compare_name(const Element *element, Bytes name) noexcept nogil:
    cdef Bytes own = name_of(element)
    cdef int order = memcmp(own.data, name.data, min(own.length, name.length))
    return order if order else (own.length > name.length) - (own.length < name.length)


cdef Element *find_element(const VectorSet *vectors, Bytes name) noexcept nogil:
    cdef Element *element = vectors.root
    cdef int order
    while element != NULL:
        order = compare_name(element, name)
        if order == 0:
            break
        element = element.children[order < 0]
    return element


cdef bint visit_from(const Element *root, Bytes name, Visit visit, void *context) noexcept nogil:
    while root != NULL:
        if compare_name(root, name) >= 0 and not (
                visit_from(root.children[0], name, visit, context) and visit(context, root)):
            return False
        root = root.children[1]
    return True


cdef void index_name(VectorSet *vectors, Element *element) noexcept nogil:
    cdef Element **place = &vectors.root
    cdef Element **ends[2]
    cdef Bytes name = name_of(element)
    cdef int side
    while place[0] != NULL and priority(place[0]) > priority(element):
        place = &place[0].children[compare_name(place[0], name) < 0]
    cdef Element *rest = place[0]
    place[0] = element
    ends[0], ends[1] = &element.children[0], &element.children[1]
    while rest != NULL:         # split the displaced subtree
        side = compare_name(rest, name) > 0
        ends[side][0] = rest
        ends[side] = &rest.children[1 - side]
        rest = ends[side][0]
    ends[0][0] = ends[1][0] = NULL


cdef void unindex_name(VectorSet *vectors, Element *element) noexcept nogil:
    cdef Element **place = &vectors.root
    cdef Element **halves = element.children
    cdef int side
    while place[0] != element:
        place = &place[0].children[compare_name(place[0], name_of(element)) < 0]
    while halves[0] != NULL and halves[1] != NULL:      # join its subtrees
        side = priority(halves[1]) > priority(halves[0])
        place[0] = halves[side]
        place = &halves[side].children[1 - side]
        halves[side] = place[0]
    place[0] = halves[halves[0] == NULL]


# Links

cdef inline uint32_t position(const uint32_t *links, uint32_t number) noexcept nogil:
    """The index of the first link that is not below a number."""
    cdef uint32_t middle, low = 1, high = links[0] + 1
    while low < high:
        middle = (low + high) // 2
        if links[middle] < number:
            low = middle + 1
        else:
            high = middle
    return low


cdef bint has_link(const uint32_t *links, uint32_t number) noexcept nogil:
    cdef uint32_t at = position(links, number)
    return at <= links[0] and links[at] == number


cdef void put_links(Pool *pool, VectorSet *vectors, Element *element, const uint32_t *links,
                    uint32_t words) noexcept nogil:
    release(pool, vectors, element.links)
    element.links = <uint32_t *>resize(pool, vectors, NULL, words * sizeof(uint32_t))
    element.link_words = words
    memcpy(element.links, links, words * sizeof(uint32_t))


cdef inline void touch(const Pool *pool, const VectorSet *vectors, uint32_t number) noexcept nogil:
    if is_observed(pool):
        before_part(pool, vectors, first_element_part(vectors) + number // vectors.part_elements)


cdef void link(Pool *pool, VectorSet *vectors, uint32_t number, uint32_t other,
               uint8_t layer) noexcept nogil:
    cdef Element *element = vectors.elements[number]
    touch(pool, vectors, number)
    if malloc_usable_size(element.links) < (element.link_words + 1) * sizeof(uint32_t):
        element.links = <uint32_t *>resize(
            pool, vectors, element.links, (element.link_words + LINK_WORDS_STEP) * sizeof(uint32_t))
    cdef uint32_t *links = links_of(vectors, number, layer)
    cdef uint32_t *place = links + position(links, other)
    memmove(place + 1, place, (element.links + element.link_words - place) * sizeof(uint32_t))
    place[0] = other
    links[0] += 1
    element.link_words += 1


cdef void unlink(Pool *pool, VectorSet *vectors, uint32_t number, uint32_t other,
                 uint8_t layer) noexcept nogil:
    cdef Element *element = vectors.elements[number]
    cdef uint32_t *links = links_of(vectors, number, layer)
    cdef uint32_t *place = links + position(links, other)
    touch(pool, vectors, number)
    links[0] -= 1
    element.link_words -= 1
    memmove(place, place + 1, (element.links + element.link_words - place) * sizeof(uint32_t))


# Elements

cdef void put_attribute(Pool *pool, VectorSet *vectors, Element *element,
                        Bytes attribute) noexcept nogil:
    vectors.attribute_count += (attribute.length > 0) - (element.attribute != NULL)
    release(pool, vectors, element.attribute)
    element.attribute, element.attribute_length = NULL, attribute.length
    if attribute.length:
        element.attribute = <char *>resize(pool, vectors, NULL, attribute.length)
        memcpy(element.attribute, attribute.data, attribute.length)


cdef Element *put_element(Pool *pool, VectorSet *vectors, Bytes name, Bytes attribute,
                          uint8_t level) noexcept nogil:
    cdef uint32_t no_links[LEVEL_MAX + 1]
    cdef char *block = <char *>resize(
        pool, vectors, NULL, padded(name.length) + sizeof(Element) + vectors.space.vector_bytes)
    cdef Element *element = <Element *>(block + padded(name.length))
    memset(element, 0, sizeof(Element))
    memset(no_links, 0, sizeof(no_links))
    memcpy(<char *>element - name.length, name.data, name.length)
    element.name_length, element.number = name.length, vectors.count
    put_links(pool, vectors, element, no_links, level + 1)
    put_attribute(pool, vectors, element, attribute)
    index_name(vectors, element)
    if vectors.count == vectors.capacity:
        set_capacity(pool, vectors, vectors.capacity + vectors.capacity // 2 + 1)
    vectors.elements[vectors.count], vectors.levels[vectors.count] = element, level
    if vectors.count == 0 or level > vectors.levels[vectors.entry]:
        vectors.entry = vectors.count
    vectors.count += 1
    return element


cdef uint32_t first_highest(const VectorSet *vectors) noexcept nogil:
    cdef uint32_t number, best = 0
    for number in range(vectors.count):
        if vectors.levels[number] > vectors.levels[best]:
            best = number
    return best


cdef void exchange(Pool *pool, VectorSet *vectors, uint32_t edgeless,
                   uint32_t linked) noexcept nogil:
    """Swap the numbers of two elements. O(M^2), or O(n) for one of the highest level"""
    cdef Element **elements = vectors.elements
    cdef uint8_t *levels = vectors.levels
    cdef const uint32_t *links
    cdef uint8_t layer, top = levels[vectors.entry]
    cdef uint32_t i
    if edgeless == linked:
        return
    touch(pool, vectors, edgeless)
    touch(pool, vectors, linked)
    for layer in range(levels[linked] + 1):
        links = links_of(vectors, linked, layer)
        for i in range(1, links[0] + 1):
            unlink(pool, vectors, links[i], linked, layer)
            link(pool, vectors, links[i], edgeless, layer)
    elements[edgeless], elements[linked] = elements[linked], elements[edgeless]
    levels[edgeless], levels[linked] = levels[linked], levels[edgeless]
    elements[edgeless].number, elements[linked].number = edgeless, linked
    if levels[edgeless] == top or levels[linked] == top:
        vectors.entry = first_highest(vectors)


cdef void pop_element(Pool *pool, VectorSet *vectors) noexcept nogil:
    cdef Element *element = vectors.elements[vectors.count - 1]
    before_part(pool, vectors, 0)
    touch(pool, vectors, element.number)
    vectors.count -= 1
    vectors.attribute_count -= element.attribute != NULL
    unindex_name(vectors, element)
    free_element(pool, vectors, element)
    if vectors.entry == vectors.count:
        vectors.entry = first_highest(vectors)
    if vectors.count < vectors.capacity // 4:
        set_capacity(pool, vectors, vectors.capacity // 2)


cdef Element *push_element(Pool *pool, VectorSet *vectors, Bytes name, Bytes attribute,
                           uint8_t level, const void *vector) noexcept nogil:
    before_part(pool, vectors, 0)
    touch(pool, vectors, vectors.count)
    cdef Element *element = put_element(pool, vectors, name, attribute, level)
    memcpy(&element.vector, vector, vector_size(vectors))
    return element


# Changes

cdef void announce(const Pool *pool, const VectorSet *vectors, Record record) noexcept nogil:
    """Pass on an undo record, followed by what the change is about to destroy."""
    cdef Buffer data = Buffer(NULL, 0, 0)
    if not is_observed(pool):
        return
    if record.change <= ADDED_ELEMENT:
        before_edit(pool, vectors, &record, sizeof(record))
        return
    cdef const Element *element = vectors.elements[record.number]
    buffer_append(&data, &record, sizeof(record))
    if record.change != CHANGED_ATTRIBUTE:
        buffer_append(&data, &element.vector, vector_size(vectors))
    if record.change == DROPPED_ELEMENT:
        buffer_append(&data, name_of(element).data, element.name_length)
    if record.change != CHANGED_VECTOR:
        buffer_append(&data, element.attribute, element.attribute_length)
    before_edit(pool, vectors, data.data, data.used)
    buffer_free(&data)


cdef Element *add_element(Pool *pool, VectorSet *vectors, Bytes name, Bytes attribute,
                          uint8_t level, const Vector *vector) noexcept nogil:
    announce(pool, vectors, Record(ADDED_ELEMENT, 0, 0, 0))
    vectors.insertions += 1
    return push_element(pool, vectors, name, attribute, level, vector)


cdef void drop_element(Pool *pool, VectorSet *vectors, uint32_t number) noexcept nogil:
    announce(pool, vectors, Record(
        DROPPED_ELEMENT, vectors.levels[number], number, vectors.elements[number].name_length))
    exchange(pool, vectors, number, vectors.count - 1)
    pop_element(pool, vectors)


cdef void set_vector(Pool *pool, VectorSet *vectors, uint32_t number,
                     const Vector *vector) noexcept nogil:
    announce(pool, vectors, Record(CHANGED_VECTOR, 0, number, 0))
    touch(pool, vectors, number)
    vectors.insertions += 1
    memcpy(&vectors.elements[number].vector, vector, vector_size(vectors))


cdef void set_attribute(Pool *pool, VectorSet *vectors, uint32_t number,
                        Bytes attribute) noexcept nogil:
    announce(pool, vectors, Record(CHANGED_ATTRIBUTE, 0, number, 0))
    touch(pool, vectors, number)
    put_attribute(pool, vectors, vectors.elements[number], attribute)


cdef void add_edge(Pool *pool, VectorSet *vectors, uint32_t a, uint32_t b,
                   uint8_t layer) noexcept nogil:
    announce(pool, vectors, Record(ADDED_EDGE, layer, a, b))
    link(pool, vectors, a, b, layer)
    link(pool, vectors, b, a, layer)


cdef void drop_edge(Pool *pool, VectorSet *vectors, uint32_t a, uint32_t b,
                    uint8_t layer) noexcept nogil:
    announce(pool, vectors, Record(DROPPED_EDGE, layer, a, b))
    unlink(pool, vectors, a, b, layer)
    unlink(pool, vectors, b, a, layer)


cdef void set_revert(Pool *pool, void *value, const char *data, size_t n) noexcept:
    cdef VectorSet *vectors = <VectorSet *>value
    cdef Record record
    cdef Bytes name, attribute
    memcpy(&record, data, sizeof(record))
    data += sizeof(record)
    n -= sizeof(record)
    if record.change == ADDED_EDGE:
        unlink(pool, vectors, record.number, record.other, record.layer)
        unlink(pool, vectors, record.other, record.number, record.layer)
    elif record.change == DROPPED_EDGE:
        link(pool, vectors, record.number, record.other, record.layer)
        link(pool, vectors, record.other, record.number, record.layer)
    elif record.change == ADDED_ELEMENT:
        vectors.insertions -= 1
        pop_element(pool, vectors)
    elif record.change == DROPPED_ELEMENT:
        name = Bytes(data + vector_size(vectors), record.other)
        attribute = Bytes(name.data + name.length, n - vector_size(vectors) - name.length)
        push_element(pool, vectors, name, attribute, record.layer, data)
        exchange(pool, vectors, vectors.count - 1, record.number)
    elif record.change == CHANGED_VECTOR:
        touch(pool, vectors, record.number)
        vectors.insertions -= 1
        memcpy(&vectors.elements[record.number].vector, data, n)
    else:
        touch(pool, vectors, record.number)
        put_attribute(pool, vectors, vectors.elements[record.number], Bytes(data, n))


# Checks

cdef bint has_valid_edges(const VectorSet *vectors, uint32_t first, uint32_t end,
                          uint64_t *unmatched) noexcept nogil:
    """Each link to a later element has its counterpart, and there are no others."""
    cdef const uint32_t *links
    cdef uint32_t number, other, i
    cdef uint8_t layer
    for number in range(first, end):
        for layer in range(vectors.levels[number] + 1):
            links = links_of(vectors, number, layer)
            for i in range(1, links[0] + 1):
                other = links[i]
                if (other >= vectors.count or other == number or vectors.levels[other] < layer
                        or (i > 1 and other <= links[i - 1])):
                    return False
                if other < number:
                    unmatched[0] -= 1
                elif has_link(links_of(vectors, other, layer), number):
                    unmatched[0] += 1
                else:
                    return False
    return True


cdef uint64_t tree_size(const Element *root) noexcept nogil:
    return 0 if root == NULL else 1 + tree_size(root.children[0]) + tree_size(root.children[1])


cdef int set_check(const VectorSet *vectors) except -1:
    cdef uint64_t size = (
        malloc_usable_size(vectors) + malloc_usable_size(vectors.projection)
        + malloc_usable_size(vectors.elements) + malloc_usable_size(vectors.levels))
    cdef const Element *element
    cdef const uint32_t *top
    cdef uint64_t unmatched = 0
    cdef uint32_t number, attributes = 0
    for number in range(vectors.count):
        element = vectors.elements[number]
        top = links_of(vectors, number, vectors.levels[number])
        if element.number != number or find_element(vectors, name_of(element)) != element:
            raise AssertionError("an element of a vector set cannot be found")
        if top + 1 + top[0] != element.links + element.link_words:
            raise AssertionError("the links of an element do not match its level")
        attributes += element.attribute != NULL
        size += (malloc_usable_size(block_of(element)) + malloc_usable_size(element.links)
                 + malloc_usable_size(element.attribute))
    if (not has_valid_edges(vectors, 0, vectors.count, &unmatched) or unmatched
            or vectors.entry != first_highest(vectors)):
        raise AssertionError("the graph of a vector set is inconsistent")
    if (size != vectors.bytes or attributes != vectors.attribute_count
            or tree_size(vectors.root) != vectors.count):
        raise AssertionError("the counters of a vector set are wrong")
    return 0
