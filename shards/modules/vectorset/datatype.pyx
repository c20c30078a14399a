"""The hooks of vector sets; see datatype.pxd.

An element's ID is its number plus one. Elements are written in their first layout, which has no
cached distances and which every Redis 8 reads.
"""

from persistence.migration.streaming import piece_finders

cimport cython
from libc.stdint cimport uint8_t, uint32_t, uint64_t
from libc.string cimport memcpy, memset

from persistence.migration.streaming cimport Receiver, register_streaming
from persistence.rdb.module_io cimport (
    load_failed, load_string, load_unsigned, save_bytes, save_string, save_string_header,
    save_unsigned,
)
from persistence.rdb.reader cimport (
    Reader, Text, is_dry_run, pause_reading, read_length, take, text_free,
)
from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from shards.memory.allocation cimport Pool
from shards.modules.vectorset.elements cimport (
    ELEMENTS_MAX, LEVEL_MAX, LINKS_MAX, M_DEFAULT, M_MAX, PART_BYTES, TEXT_BYTES_MAX, Bytes,
    Element, VectorSet, attribute_of, find_element, first_element_part, has_valid_edges, links_of,
    links_wanted, mixed, name_of, put_element, put_links, set_check, set_copy, set_free, set_new,
    set_revert, vector_size, visit_from,
)
from shards.modules.vectorset.space cimport (
    DIMENSION_MAX, PROJECTION_BYTES_MAX, QUANTIZATION_BINARY, QUANTIZATION_INT8, Space, Vector,
    projection_bytes, space_of,
)
from shards.types.datatype cimport DataType, Decoder, Encoder
from shards.types.kinds cimport EntryEncoding
from shards.types.registry cimport register_type

cdef enum:
    HAS_PROJECTION = 1
    HAS_ATTRIBUTES = 2
    LAYOUT_SHIFT = 24           # in the field that holds an element's level
    LAYOUT_WITH_DISTANCES = 1
    BYTES_PER_BLOCK = 128       # a rough average
    PARTS_PER_STEP = 8

cdef enum Pass:                 # over the elements of a set that is being decoded
    READING
    INDEXING
    RESOLVING
    CHECKING
    COMPLETE
    FAILED

cdef struct Header:
    Space space
    uint64_t count
    uint32_t m
    bint has_attributes

cdef struct Loading:
    VectorSet *vectors
    Header header
    bint has_own_ids            # the data comes from another shard, and needs no resolving
    Buffer ids                  # otherwise: uint64_t, of the elements
    Buffer targets              # and of all their links, in order
    Buffer links                # of the current element
    Buffer table                # see `place_of`
    Pass phase
    uint32_t done               # elements, in this pass
    size_t resolved             # of the targets
    uint64_t unmatched          # see `has_valid_edges`


# Encoding

cdef void encode_header(Encoder *encoder, const VectorSet *vectors) noexcept nogil:
    save_unsigned(encoder, vectors.space.dimension)
    save_unsigned(encoder, vectors.count)
    save_unsigned(encoder, vectors.m << 8 | vectors.space.quantization)
    save_unsigned(encoder, HAS_ATTRIBUTES | (vectors.projection != NULL) * HAS_PROJECTION)
    if vectors.projection != NULL:
        save_unsigned(encoder, vectors.space.input_dimension)
        save_string_header(encoder, projection_bytes(&vectors.space))


cdef void encode_element(Encoder *encoder, const VectorSet *vectors,
                         uint32_t number) noexcept nogil:
    cdef const Element *element = vectors.elements[number]
    cdef const uint32_t *links = element.links
    cdef uint8_t layer, level = vectors.levels[number]
    cdef uint64_t scales
    cdef uint32_t i
    save_string(encoder, name_of(element).data, element.name_length)
    save_string(encoder, element.attribute or <char *>b"", element.attribute_length)
    save_string_header(encoder, vectors.space.vector_bytes)     # which would not compress
    save_bytes(encoder, &element.vector + 1, vectors.space.vector_bytes)
    save_unsigned(encoder, 3 + element.link_words + level + 1)
    save_unsigned(encoder, number + 1)
    save_unsigned(encoder, level)
    for layer in range(level + 1):
        save_unsigned(encoder, links[0])
        save_unsigned(encoder, max(links[0], links_wanted(vectors, layer)))
        for i in range(1, links[0] + 1):
            save_unsigned(encoder, links[i] + 1)
        links += 1 + links[0]
    memcpy(&scales, &element.vector, sizeof(Vector))
    save_unsigned(encoder, scales)


cdef uint32_t part_count(const void *value) noexcept nogil:
    cdef const VectorSet *vectors = <const VectorSet *>value
    return first_element_part(vectors) + (
        vectors.count + vectors.part_elements - 1) // vectors.part_elements


cdef void encode_part(Encoder *encoder, const void *value, uint32_t part) noexcept nogil:
    cdef const VectorSet *vectors = <const VectorSet *>value
    cdef uint64_t first, number
    if part == 0:
        encode_header(encoder, vectors)
    elif part < first_element_part(vectors):
        first = <uint64_t>(part - 1) * PART_BYTES
        save_bytes(encoder, <const char *>vectors.projection + first,
                   min(projection_bytes(&vectors.space) - first, <uint64_t>PART_BYTES))
    else:
        first = (part - first_element_part(vectors)) * vectors.part_elements
        for number in range(first, min(first + vectors.part_elements, vectors.count)):
            encode_element(encoder, vectors, number)


def find_piece(size_t address, list cursor not None):
    """Measure the names and attributes of one part."""
    cdef const VectorSet *vectors = <const VectorSet *>address
    cdef uint64_t number, size = 0, first = cursor[0] if cursor else 0
    cdef uint64_t end = min(first + vectors.part_elements, vectors.count)
    for number in range(first, end):
        size += vectors.elements[number].name_length + vectors.elements[number].attribute_length
    return [end] if end < vectors.count else [], size


cdef void encode(Encoder *encoder, const void *value) noexcept nogil:
    cdef uint32_t part
    for part in range(part_count(value)):
        encode_part(encoder, value, part)


# Decoding

cdef bint load_header(Decoder *decoder, Header *header) noexcept:
    cdef uint64_t dimension = load_unsigned(decoder)
    header.count = load_unsigned(decoder)
    cdef uint64_t settings = load_unsigned(decoder)
    cdef uint64_t flags = load_unsigned(decoder)
    cdef uint64_t input_dimension = load_unsigned(decoder) if flags & HAS_PROJECTION else 0
    header.space = space_of(dimension, input_dimension, settings & 0xFF)
    header.m = settings >> 8 or M_DEFAULT
    header.has_attributes = flags & HAS_ATTRIBUTES
    return (
        not load_failed(decoder) and flags <= HAS_PROJECTION | HAS_ATTRIBUTES
        and 0 < header.count <= ELEMENTS_MAX and settings >> 8 <= M_MAX
        and settings & 0xFF <= QUANTIZATION_BINARY and 0 < dimension <= DIMENSION_MAX
        and (input_dimension > 0) == flags & HAS_PROJECTION and input_dimension <= DIMENSION_MAX
        and projection_bytes(&header.space) <= PROJECTION_BYTES_MAX)


cdef bint load_layers(Decoder *decoder, Loading *loading, uint8_t level,
                      bint has_distances) noexcept:
    cdef uint64_t count, target
    cdef uint32_t *links
    cdef uint32_t i
    loading.links.used = 0
    for _ in range(level + 1):
        count = load_unsigned(decoder)
        if not count <= load_unsigned(decoder) <= LINKS_MAX:
            return False
        links = <uint32_t *>buffer_reserve(&loading.links, (count + 1) * sizeof(uint32_t))
        loading.links.used += (count + 1) * sizeof(uint32_t)
        links[0] = count
        for i in range(1, count + 1):
            target = load_unsigned(decoder)
            links[i] = target - 1
            if not loading.has_own_ids:
                buffer_append(&loading.targets, &target, sizeof(target))
        if has_distances:
            load_unsigned(decoder)
    return True


cdef bint load_node(Decoder *decoder, Loading *loading, Bytes name, Bytes attribute,
                    const Text *components) noexcept:
    """Read an element's place in the graph, and add it to the set."""
    cdef VectorSet *vectors = loading.vectors
    cdef uint64_t fields = load_unsigned(decoder)
    cdef uint64_t id = load_unsigned(decoder)
    cdef uint64_t packed = load_unsigned(decoder)
    cdef uint8_t level = packed & 0xFF
    cdef uint64_t layout = packed >> LAYOUT_SHIFT
    if (level > LEVEL_MAX or layout > LAYOUT_WITH_DISTANCES
            or components.n != loading.header.space.vector_bytes
            or max(name.length, attribute.length) > TEXT_BYTES_MAX
            or not load_layers(decoder, loading, level, layout)):
        return False
    cdef uint64_t scales = load_unsigned(decoder)
    cdef uint32_t words = loading.links.used // sizeof(uint32_t)
    if load_failed(decoder) or fields != 3 + words + (level + 1) * (1 + layout):
        return False
    if not loading.has_own_ids:
        if find_element(vectors, name) != NULL:
            return False
        buffer_append(&loading.ids, &id, sizeof(id))
    if is_dry_run(<Reader *>decoder.reader):
        attribute.length = 0
    cdef Element *element = put_element(decoder.pool, vectors, name, attribute, level)
    put_links(decoder.pool, vectors, element, <const uint32_t *>loading.links.data, words)
    memcpy(&element.vector, &scales, sizeof(Vector))
    memcpy(&element.vector + 1, components.data, vectors.space.vector_bytes)
    if vectors.space.quantization != QUANTIZATION_INT8:
        element.vector.range = 0            # Redis leaves it uninitialized
    vectors.insertions = vectors.count
    return True


cdef inline Bytes bytes_of(const Text *text) noexcept:
    return Bytes(<const char *>text.data, text.n)


cdef bint load_element(Decoder *decoder, Loading *loading) noexcept:
    cdef Text name, attribute, components
    cdef bint is_loaded = False
    attribute.data, attribute.n, attribute.owned = NULL, 0, NULL
    if not load_string(decoder, &name):
        return False
    if not loading.header.has_attributes or load_string(decoder, &attribute):
        if load_string(decoder, &components):
            is_loaded = load_node(
                decoder, loading, bytes_of(&name), bytes_of(&attribute), &components)
            text_free(&components)
        text_free(&attribute)
    text_free(&name)
    return is_loaded


cdef inline uint32_t *place_of(Buffer *table, const uint64_t *ids, uint64_t id) noexcept:
    """In a hash table of element numbers plus one. Its address is the seed."""
    cdef uint32_t *places = <uint32_t *>table.data
    cdef size_t mask = table.size // sizeof(uint32_t) - 1
    cdef size_t at = mixed(id ^ <size_t>places) & mask
    while places[at] and ids[places[at] - 1] != id:
        at = (at + 1) & mask
    return &places[at]


cdef bint index_ids(Loading *loading, uint32_t end) noexcept:
    cdef const uint64_t *ids = <const uint64_t *>loading.ids.data
    cdef Buffer *table = &loading.table
    cdef uint32_t *place
    cdef uint32_t number
    if loading.done == 0:       # its size is a power of two
        buffer_reserve(table, <size_t>2 * loading.vectors.count * sizeof(uint32_t))
        memset(table.data, 0, table.size)
    for number in range(loading.done, end):
        place = place_of(table, ids, ids[number])
        if place[0]:
            return False
        place[0] = number + 1
    return True


cdef void resolve(Loading *loading, uint32_t end) noexcept:
    """Turn the IDs of the links into sorted numbers. O(links)"""
    cdef const uint64_t *ids = <const uint64_t *>loading.ids.data
    cdef const uint64_t *target
    cdef uint32_t *links
    cdef uint32_t number, i
    cdef uint8_t layer
    for number in range(loading.done, end):
        for layer in range(loading.vectors.levels[number] + 1):
            links = links_of(loading.vectors, number, layer)
            target = <const uint64_t *>loading.targets.data + loading.resolved
            for i in range(links[0]):
                links[i + 1] = place_of(&loading.table, ids, target[i])[0] - 1
            loading.resolved += links[0]
            sort_numbers(links + 1, links[0])


cdef void sort_numbers(uint32_t *numbers, uint32_t count) noexcept:
    """Shell sort, which is fast on short or sorted lists."""
    cdef uint32_t i, at, number, gap = 1
    while gap < count // 9:
        gap = 3 * gap + 1
    while gap:
        for i in range(gap, count):
            at, number = i, numbers[i]
            while at >= gap and numbers[at - gap] > number:
                numbers[at] = numbers[at - gap]
                at -= gap
            numbers[at] = number
        gap //= 3


cdef VectorSet *load_empty(Decoder *decoder, const Header *header) noexcept:
    cdef VectorSet *vectors = NULL
    cdef Text matrix
    cdef Space space = header.space
    if is_dry_run(<Reader *>decoder.reader):    # only the names and the graph need checking
        space = space_of(1, min(space.input_dimension, 1u), space.quantization)
    if not header.space.input_dimension:
        return set_new(decoder.pool, space, header.m)
    if load_string(decoder, &matrix):
        if matrix.n == projection_bytes(&header.space):
            vectors = set_new(decoder.pool, space, header.m)
        if vectors != NULL:
            memcpy(vectors.projection, matrix.data, projection_bytes(&space))
        text_free(&matrix)
    return vectors


cdef bint advance(Decoder *decoder, Loading *loading) noexcept:
    """Take one step of decoding, and return whether more remain."""
    cdef bint is_valid = True
    if loading.vectors == NULL and load_header(decoder, &loading.header):
        loading.vectors = load_empty(decoder, &loading.header)
    cdef VectorSet *vectors = loading.vectors
    if vectors == NULL:
        loading.phase = FAILED
        return False
    cdef uint32_t end = min(
        loading.header.count, <uint64_t>loading.done + PARTS_PER_STEP * vectors.part_elements)
    if loading.phase == READING:
        while is_valid and vectors.count < end:
            is_valid = load_element(decoder, loading)
    elif loading.phase == INDEXING:
        is_valid = index_ids(loading, end)
    elif loading.phase == RESOLVING:
        resolve(loading, end)
    else:
        is_valid = has_valid_edges(vectors, loading.done, end, &loading.unmatched) and (
            end < vectors.count or loading.unmatched == 0)
    loading.done = end
    if not is_valid:
        loading.phase = FAILED
    elif end == loading.header.count:
        loading.phase, loading.done = <Pass>(<int>loading.phase + 1), 0
    return loading.phase < COMPLETE


cdef VectorSet *finish(Pool *pool, Loading *loading) noexcept:
    """Return the set if it is complete, and free everything else."""
    cdef VectorSet *vectors = loading.vectors if loading.phase == COMPLETE else NULL
    if loading.vectors != vectors:
        set_free(pool, loading.vectors)
    loading.vectors = NULL
    buffer_free(&loading.table)
    buffer_free(&loading.ids)
    buffer_free(&loading.targets)
    buffer_free(&loading.links)
    return vectors


cdef void *decode(Decoder *decoder) except? NULL:
    cdef Loading loading
    memset(&loading, 0, sizeof(loading))
    while advance(decoder, &loading) and not load_failed(decoder):
        pause_reading(<Reader *>decoder.reader)
    return finish(decoder.pool, &loading)


@cython.final
@cython.internal
cdef class PartReceiver(Receiver):
    """Builds a set from the parts that another shard has encoded."""

    cdef Loading loading
    cdef size_t filled          # bytes of the projection

    def __dealloc__(self):
        buffer_free(&self.loading.links)

    cdef int begin(self, Decoder *decoder) except -1:
        cdef Header *header = &self.loading.header
        read_length(<Reader *>decoder.reader)           # the module ID
        if not load_header(decoder, header):
            raise AssertionError("another shard sent a broken piece")
        for _ in range(2 if header.space.input_dimension else 0):
            read_length(<Reader *>decoder.reader)       # the string header of the projection
        self.loading.has_own_ids = True
        self.value = self.loading.vectors = set_new(decoder.pool, header.space, header.m)
        if self.value == NULL:
            raise MemoryError
        return 0

    cdef bint read(self, Pool *pool, const char *data, size_t n) except -1:
        cdef Reader reader
        cdef Decoder decoder
        memset(&reader, 0, sizeof(reader))
        memset(&decoder, 0, sizeof(decoder))
        reader.p, reader.end = <const uint8_t *>data, <const uint8_t *>data + n
        decoder.reader, decoder.pool = &reader, pool
        if self.value == NULL:
            self.begin(&decoder)
        cdef VectorSet *vectors = self.loading.vectors
        n = min(<size_t>(reader.end - reader.p), projection_bytes(&vectors.space) - self.filled)
        if n:
            memcpy(<char *>vectors.projection + self.filled, take(&reader, n), n)
            self.filled += n
        while reader.p < reader.end and vectors.count < self.loading.header.count:
            if not load_element(&decoder, &self.loading):
                raise AssertionError("another shard sent a broken piece")
        return vectors.count < self.loading.header.count


# The other hooks

cdef struct Listing:
    const VectorSet *vectors
    Buffer out


cdef bint list_element(void *context, const Element *element) noexcept nogil:
    cdef Listing *listing = <Listing *>context
    buffer_append(&listing.out, &element.name_length, sizeof(uint32_t))
    buffer_append(&listing.out, name_of(element).data, element.name_length)
    buffer_append(&listing.out, &element.attribute_length, sizeof(uint32_t))
    buffer_append(&listing.out, attribute_of(element).data, element.attribute_length)
    buffer_append(&listing.out, &element.vector, vector_size(listing.vectors))
    return True


cdef bytes contents(const void *value):
    """Without the graph, which a Redis primary or replica builds differently."""
    cdef const VectorSet *vectors = <const VectorSet *>value
    cdef Listing listing = Listing(vectors, Buffer(NULL, 0, 0))
    cdef Encoder encoder
    encoder.out = &listing.out
    encode_header(&encoder, vectors)
    buffer_append(&listing.out, vectors.projection, projection_bytes(&vectors.space))
    visit_from(vectors.root, Bytes(b"", 0), list_element, &listing)
    try:
        return listing.out.data[:listing.out.used]
    finally:
        buffer_free(&listing.out)


cdef void free(Pool *pool, EntryEncoding encoding, void *value) noexcept nogil:
    set_free(pool, <VectorSet *>value)


cdef void *copy(Pool *pool, EntryEncoding encoding, const void *value) noexcept nogil:
    return set_copy(pool, <const VectorSet *>value)


cdef uint64_t footprint(EntryEncoding encoding, const void *value) noexcept nogil:
    return (<const VectorSet *>value).bytes


cdef uint64_t length(EntryEncoding encoding, const void *value) noexcept nogil:
    return (<const VectorSet *>value).count


cdef uint64_t effort(EntryEncoding encoding, const void *value) noexcept nogil:
    return 1 + (<const VectorSet *>value).bytes // BYTES_PER_BLOCK


cdef int check(EntryEncoding encoding, const void *value) except -1:
    return set_check(<const VectorSet *>value)


cdef DataType hooks
hooks.memory.free = free
hooks.memory.copy = copy
hooks.memory.footprint = footprint
hooks.memory.length = length
hooks.memory.effort = effort
hooks.encode = encode
hooks.decode = decode
hooks.contents = contents
hooks.check = check
hooks.revert = set_revert
hooks.part_count = part_count
hooks.encode_part = encode_part
TYPE_VECTOR_SET = register_type("vectorset", &hooks)
register_streaming(TYPE_VECTOR_SET, None, PartReceiver)
piece_finders[<int>TYPE_VECTOR_SET] = find_piece
