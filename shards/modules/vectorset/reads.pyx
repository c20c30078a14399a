"""VSIM and the other commands that read a vector set."""

from shards.modules.vectorset.filters import compile_filter

from libc.stdint cimport INT64_MAX, UINT32_MAX, UINT64_MAX, int64_t, uint32_t, uint64_t
from libc.stdlib cimport free

from protocol.buffer cimport Buffer, buffer_append
from protocol.numbers cimport parse_double, parse_int64
from protocol.reply cimport (
    insert_header, reply_bulk, reply_header, reply_integer, reply_null, reply_null_array,
)
from shards.commands.arguments_native cimport fail
from shards.commands.drawing cimport Seen, reply_draws, seen_add, seen_new
from shards.keyspace.store cimport store_random, store_read
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context, arg_bytes
from shards.lane.handler cimport NATIVE_DONE, Arg, Argv, NativeLane, Shard
from shards.modules.sketch.handlers cimport (
    reply_boolean, reply_double, reply_field, reply_map, reply_status,
)
from shards.modules.vectorset.arguments cimport (
    WIDTH_MAX, as_stored, element_named, fail_dimension, fail_input_dimension, is_option, open_set,
    parse_between, parse_values, reply_attribute, reply_name,
)
from shards.modules.vectorset.elements cimport (
    Bytes, Element, VectorSet, compare_name, links_of, visit_from,
)
from shards.modules.vectorset.graph cimport Hit, Query, hit_distance, hit_number, nearest
from shards.modules.vectorset.matching cimport Filter, filter_free, filter_init
from shards.modules.vectorset.space cimport (
    QUANTIZATION_INT8, QUANTIZATION_NONE, Vector, component, distance,
)

cdef enum:
    COUNT_DEFAULT = 10
    WIDTH_DEFAULT = 100
    FILTER_STEPS_PER_RESULT = 200       # Redis has 100, with which our recall can be lower

cdef struct Search:             # the options of VSIM
    int64_t count
    int64_t width
    int64_t filter_steps        # 0: the default
    double epsilon
    bint with_scores
    bint with_attributes
    bint is_exact

cdef struct Bound:              # of VRANGE
    Bytes name
    char kind                   # one of [ ( - +

cdef struct Listing:
    Bound start
    Bound end
    uint64_t wanted
    uint64_t count
    Buffer *out

cdef Buffer values              # scratch space


cdef inline bint read_set(Shard *shard, const Argv *argv, VectorSet **vectors,
                          Buffer *out) noexcept:
    return open_set(store_read(shard.store, &argv.key, True), vectors, out)


# VSIM

cdef const Vector *parse_target(const VectorSet *vectors, const Argv *argv, uint32_t *at,
                                Buffer *out) noexcept:
    """NULL after writing an error."""
    cdef const Element *element
    cdef float value
    cdef uint32_t i
    if is_option(&argv.args[2], b"ele"):
        at[0] += 2
        element = element_named(vectors, &argv.args[3])
        if element == NULL:
            fail(out, b"ERR element not found in set")
            return NULL
        values.used = 0
        for i in range(vectors.space.dimension):    # quantized again, which gives Redis's scores
            value = component(&vectors.space, &element.vector, i)
            buffer_append(&values, &value, sizeof(value))
        return as_stored(vectors, &values, False)
    cdef uint32_t dimension = parse_values(argv, at, &values)
    if dimension == 0:
        fail(out, b"ERR invalid vector specification")
    elif dimension == vectors.space.input_dimension or dimension == vectors.space.dimension:
        return as_stored(vectors, &values, dimension == vectors.space.input_dimension)
    elif vectors.projection != NULL:
        fail_input_dimension(out, vectors, dimension)
    else:
        fail_dimension(out, vectors, dimension)
    return NULL


cdef const char *parse_option(const Argv *argv, uint32_t *at, Search *search) noexcept:
    """Parse any option but FILTER. Return the error, or NULL."""
    cdef const Arg *option = &argv.args[at[0]]
    cdef const Arg *value = option + 1
    cdef const char *unknown = b"ERR syntax error in VSIM command"
    at[0] += 1
    if is_option(option, b"withscores"):
        search.with_scores = True
    elif is_option(option, b"withattribs"):
        search.with_attributes = True
    elif is_option(option, b"truth"):
        search.is_exact = True
    elif not is_option(option, b"nothread"):
        at[0] += 1
        if at[0] > argv.argc:
            return unknown
        if is_option(option, b"count"):
            if not parse_between(value, 1, INT64_MAX, &search.count):
                return b"ERR invalid COUNT"
        elif is_option(option, b"ef"):
            if not parse_between(value, 1, WIDTH_MAX, &search.width):
                return b"ERR invalid EF"
        elif is_option(option, b"filter-ef"):
            if not parse_between(value, 1, INT64_MAX, &search.filter_steps):
                return b"ERR invalid FILTER-EF"
        elif not is_option(option, b"epsilon"):
            return unknown
        elif not parse_double(value.data, value.length, &search.epsilon) or search.epsilon <= 0:
            return b"ERR invalid EPSILON"
    return NULL


cdef void reply_hits(int resp, Buffer *out, const VectorSet *vectors, const Search *search,
                     const Hit *hits, size_t count) noexcept:
    cdef int details = search.with_scores + search.with_attributes
    cdef const Element *element
    cdef size_t i
    while count and hit_distance(hits[count - 1]) / 2 > <float>search.epsilon:
        count -= 1
    if resp == 3 and details:
        reply_map(resp, out, count)
    else:
        reply_header(out, c"*", count * (1 + details))
    for i in range(count):
        element = vectors.elements[hit_number(hits[i])]
        reply_name(out, element)
        if resp == 3 and details == 2:
            reply_header(out, c"*", 2)
        if search.with_scores:
            reply_double(resp, out, 1 - <double>hit_distance(hits[i]) / 2)
        if search.with_attributes:
            reply_attribute(resp, out, element)


cdef int vsim(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Search search = Search(COUNT_DEFAULT, WIDTH_DEFAULT, 0, 2, False, False, False)
    cdef VectorSet *vectors
    cdef const char *error
    cdef bytes program = None
    cdef size_t found, depth = 0
    cdef uint32_t at = 2
    cdef Filter filter
    if not read_set(shard, argv, &vectors, out):
        return NATIVE_DONE
    if vectors == NULL:
        reply_header(out, c"*", 0)
        return NATIVE_DONE
    cdef const Vector *target = parse_target(vectors, argv, &at, out)
    if target == NULL:
        return NATIVE_DONE
    while at < argv.argc:
        if at + 1 < argv.argc and is_option(&argv.args[at], b"filter"):
            program, depth = compile_filter(arg_bytes(&argv.args[at + 1]))
            at += 2
            continue
        error = parse_option(argv, &at, &search)
        if error != NULL:
            return fail(out, error)
    cdef int64_t count = min(search.count, <int64_t>UINT32_MAX)
    cdef Query query = Query(
        target, NULL, count, max(count, search.width), UINT64_MAX, search.is_exact)
    if program is not None:
        filter_init(&filter, Bytes(program, len(program)), depth)
        query.filter = &filter
        query.steps_max = search.filter_steps or count * FILTER_STEPS_PER_RESULT
    cdef const Hit *hits = nearest(vectors, &query, &found)
    if program is not None:
        filter_free(&filter)
    reply_hits(shard.resp, out, vectors, &search, hits, found)
    return NATIVE_DONE


# VRANGE

cdef bint parse_bound(const Arg *arg, Bound *bound) noexcept:
    if arg.length == 0:
        return False
    bound[0] = Bound(Bytes(arg.data + 1, arg.length - 1), arg.data[0])
    return bound.kind in b"-+" if arg.length == 1 else bound.kind in b"[("


cdef bint list_name(void *context, const Element *element) noexcept nogil:
    cdef Listing *listing = <Listing *>context
    if listing.count == listing.wanted or (listing.end.kind != c"+" and (
            compare_name(element, listing.end.name) >= (listing.end.kind == c"["))):
        return False
    if listing.start.kind != c"(" or compare_name(element, listing.start.name):
        reply_name(listing.out, element)
        listing.count += 1
    return True


cdef int vrange(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef size_t start = out.used
    cdef int64_t count = -1
    cdef VectorSet *vectors
    cdef Listing listing
    if argv.argc > 5:
        return fail(out, b"ERR wrong number of arguments for 'VRANGE' command")
    if argv.argc == 5 and not parse_int64(argv.args[4].data, argv.args[4].length, &count):
        return fail(out, b"ERR invalid COUNT value")
    if not parse_bound(&argv.args[2], &listing.start):
        return fail(out, b"ERR invalid start range format")
    if not parse_bound(&argv.args[3], &listing.end):
        return fail(out, b"ERR invalid end range format")
    if listing.start.kind == c"+" or listing.end.kind == c"-":
        return fail(out, b"ERR '-' can only be used as first argument, '+' only as second")
    if read_set(shard, argv, &vectors, out):
        listing.wanted, listing.count, listing.out = <uint64_t>count, 0, out
        if vectors != NULL:
            visit_from(vectors.root, listing.start.name, list_name, &listing)
        insert_header(out, start, listing.count)
    return NATIVE_DONE


# VRANDMEMBER

cdef uint64_t draw(Shard *shard, const void *collection, uint64_t count, bint with_values,
                   Buffer *out) noexcept nogil:
    cdef const VectorSet *vectors = <const VectorSet *>collection
    cdef size_t start = out.used
    for _ in range(count):
        reply_name(out, vectors.elements[store_random(shard.store) % vectors.count])
    return out.used - start


cdef void reply_sample(Shard *shard, const VectorSet *vectors, uint32_t count,
                       Buffer *out) noexcept:
    """Distinct elements, by Floyd's algorithm. O(count)"""
    cdef Seen seen = seen_new(count)
    cdef const Element *element
    cdef uint32_t last
    reply_header(out, c"*", count)
    for last in range(vectors.count - count, vectors.count):
        element = vectors.elements[store_random(shard.store) % (last + 1)]
        if not seen_add(&seen, element):
            element = vectors.elements[last]
            seen_add(&seen, element)
        reply_name(out, element)
    free(seen.slots)


cdef int vrandmember(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef VectorSet *vectors = NULL
    cdef int64_t count = 1
    if argv.argc > 3:
        return fail(out, b"ERR wrong number of arguments for 'VRANDMEMBER' command")
    if argv.argc == 3 and not parse_int64(argv.args[2].data, argv.args[2].length, &count):
        return fail(out, b"ERR COUNT value is not an integer")
    if count and not read_set(shard, argv, &vectors, out):
        return NATIVE_DONE
    if vectors == NULL and argv.argc == 2:
        reply_null(out, shard.resp)
    elif vectors == NULL:
        reply_header(out, c"*", 0)
    elif argv.argc == 2:
        draw(shard, vectors, 1, False, out)
    elif count > 0:
        reply_sample(shard, vectors, min(count, <int64_t>vectors.count), out)
    else:
        reply_draws(ctx, shard, argv, draw, vectors, -max(count, -INT64_MAX), out)
    return NATIVE_DONE


# Single elements

cdef const char *quantization_name(const VectorSet *vectors) noexcept:
    if vectors.space.quantization == QUANTIZATION_NONE:
        return b"f32"
    if vectors.space.quantization == QUANTIZATION_INT8:
        return b"int8"
    return b"bin"


cdef int vemb(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef VectorSet *vectors
    cdef bint has_range
    cdef uint32_t i
    for i in range(3, argv.argc):
        if not is_option(&argv.args[i], b"raw"):
            return fail(out, b"ERR invalid option")
    if not read_set(shard, argv, &vectors, out):
        return NATIVE_DONE
    cdef const Element *element = element_named(vectors, &argv.args[2])
    if element == NULL:
        reply_null(out, shard.resp)
    elif argv.argc == 3:
        reply_header(out, c"*", vectors.space.dimension)
        for i in range(vectors.space.dimension):
            reply_double(shard.resp, out, component(&vectors.space, &element.vector, i))
    else:
        has_range = vectors.space.quantization == QUANTIZATION_INT8
        reply_header(out, c"*", 3 + has_range)
        reply_status(out, quantization_name(vectors))
        reply_bulk(out, <const char *>(&element.vector + 1), vectors.space.vector_bytes)
        reply_double(shard.resp, out, element.vector.norm)
        if has_range:
            reply_double(shard.resp, out, element.vector.range)
    return NATIVE_DONE


cdef int vlinks(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef const Element *other
    cdef const uint32_t *links
    cdef VectorSet *vectors
    cdef uint32_t i
    cdef int layer
    if argv.argc > 4 or (argv.argc == 4 and not is_option(&argv.args[3], b"withscores")):
        return fail(out, b"ERR wrong number of arguments for 'VLINKS' command")
    if not read_set(shard, argv, &vectors, out):
        return NATIVE_DONE
    cdef const Element *element = element_named(vectors, &argv.args[2])
    if element == NULL:
        reply_null(out, shard.resp)
        return NATIVE_DONE
    reply_header(out, c"*", vectors.levels[element.number] + 1)
    for layer in range(vectors.levels[element.number], -1, -1):
        links = links_of(vectors, element.number, layer)
        if argv.argc == 4:
            reply_map(shard.resp, out, links[0])
        else:
            reply_header(out, c"*", links[0])
        for i in range(1, links[0] + 1):
            other = vectors.elements[links[i]]
            reply_name(out, other)
            if argv.argc == 4:
                reply_double(shard.resp, out, <float>(
                    1 - <double>distance(&vectors.space, &element.vector, &other.vector) / 2))
    return NATIVE_DONE


cdef int vgetattr(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef VectorSet *vectors
    if read_set(shard, argv, &vectors, out):
        reply_attribute(shard.resp, out, element_named(vectors, &argv.args[2]))
    return NATIVE_DONE


cdef int vismember(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef VectorSet *vectors
    if read_set(shard, argv, &vectors, out):
        reply_boolean(shard.resp, out, element_named(vectors, &argv.args[2]) != NULL)
    return NATIVE_DONE


# The whole set

cdef int vcard(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef VectorSet *vectors
    if read_set(shard, argv, &vectors, out):
        reply_integer(out, 0 if vectors == NULL else vectors.count)
    return NATIVE_DONE


cdef int vdim(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef VectorSet *vectors
    if not read_set(shard, argv, &vectors, out):
        return NATIVE_DONE
    if vectors == NULL:
        return fail(out, b"ERR key does not exist")
    reply_integer(out, vectors.space.dimension)
    return NATIVE_DONE


cdef int vinfo(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef VectorSet *vectors
    if not read_set(shard, argv, &vectors, out):
        return NATIVE_DONE
    if vectors == NULL:
        reply_null_array(out, shard.resp)
        return NATIVE_DONE
    reply_map(shard.resp, out, 9)
    reply_status(out, b"quant-type")
    reply_status(out, quantization_name(vectors))
    reply_field(out, b"hnsw-m", vectors.m)
    reply_field(out, b"vector-dim", vectors.space.dimension)
    reply_field(out, b"projection-input-dim", vectors.space.input_dimension)
    reply_field(out, b"size", vectors.count)
    reply_field(out, b"max-level", vectors.levels[vectors.entry])
    reply_field(out, b"attributes-count", vectors.attribute_count)
    reply_field(out, b"vset-uid", 0)        # it identifies a set to Redis's threads
    reply_field(out, b"hnsw-max-node-uid", vectors.insertions)
    return NATIVE_DONE


def register(NativeLane lane):
    add_with_context(lane, "VSIM", vsim)
    add_with_context(lane, "VRANDMEMBER", vrandmember)
    lane.add("VRANGE", vrange)
    lane.add("VEMB", vemb)
    lane.add("VLINKS", vlinks)
    lane.add("VGETATTR", vgetattr)
    lane.add("VISMEMBER", vismember)
    lane.add("VCARD", vcard)
    lane.add("VDIM", vdim)
    lane.add("VINFO", vinfo)
