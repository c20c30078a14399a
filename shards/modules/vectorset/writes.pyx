"""VADD, VREM and VSETATTR."""

from libc.stdint cimport int64_t, uint8_t, uint32_t
from libc.string cimport memcpy

from protocol.buffer cimport Buffer
from shards.commands.arguments_native cimport fail
from shards.keyspace.entry cimport Entry
from shards.keyspace.store cimport store_drop_if_empty, store_write
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context
from shards.lane.handler cimport NATIVE_DONE, Arg, Argv, NativeLane, Shard
from shards.memory.allocation cimport Pool
from shards.modules.sketch.admission cimport has_room
from shards.modules.sketch.handlers cimport create_key, mark_changed, pool_of, reply_boolean
from shards.modules.vectorset.arguments cimport (
    WIDTH_MAX, as_stored, element_named, fail_dimension, fail_input_dimension, is_option, open_set,
    parse_between, parse_values, text_of,
)
from shards.modules.vectorset.datatype cimport TYPE_VECTOR_SET
from shards.modules.vectorset.elements cimport (
    ELEMENTS_MAX, M_DEFAULT, M_MAX, TEXT_BYTES_MAX, Bytes, Element, VectorSet, put_element,
    set_attribute, set_new, vector_size,
)
from shards.modules.vectorset.graph cimport insert, level_for, remove, update
from shards.modules.vectorset.space cimport (
    DIMENSION_MAX, PROJECTION_BYTES_MAX, QUANTIZATION_BINARY, QUANTIZATION_INT8, QUANTIZATION_NONE,
    Space, Vector, fill_projection, projection_bytes, space_of,
)

cdef enum:
    M_MIN = 4
    WIDTH_DEFAULT = 200

cdef struct Addition:
    const Arg *name
    Bytes attribute             # its data is NULL without SETATTR
    int64_t reduced             # 0 without REDUCE
    int64_t width
    int64_t m
    uint32_t dimension
    uint8_t quantization

cdef const char *INVALID_VECTOR = b"ERR invalid vector specification"
cdef const char *TOO_LONG = b"ERR element name or attribute is too long"
cdef Buffer values              # scratch space


cdef const char *parse_addition(const Argv *argv, Addition *addition) noexcept:
    """Return the error, or NULL."""
    cdef uint32_t at = 2
    cdef const Arg *option
    cdef bint has_value
    if is_option(&argv.args[at], b"reduce"):
        if not parse_between(&argv.args[at + 1], 1, DIMENSION_MAX, &addition.reduced):
            return INVALID_VECTOR
        at += 2
    addition.dimension = parse_values(argv, &at, &values)
    if addition.dimension < max(addition.reduced, 1):
        return INVALID_VECTOR
    if at == argv.argc:
        return b"ERR wrong number of arguments for 'VADD' command"
    addition.name = &argv.args[at]
    while at + 1 < argv.argc:
        at += 1
        option, has_value = &argv.args[at], at + 1 < argv.argc
        if is_option(option, b"noquant"):
            addition.quantization = QUANTIZATION_NONE
        elif is_option(option, b"q8"):
            addition.quantization = QUANTIZATION_INT8
        elif is_option(option, b"bin"):
            addition.quantization = QUANTIZATION_BINARY
        elif has_value and is_option(option, b"setattr"):
            addition.attribute = text_of(option + 1)
            at += 1
        elif has_value and is_option(option, b"ef"):
            if not parse_between(option + 1, 1, WIDTH_MAX, &addition.width):
                return b"ERR invalid EF"
            at += 1
        elif has_value and is_option(option, b"m"):
            if not parse_between(option + 1, M_MIN, M_MAX, &addition.m):
                return b"ERR invalid M"
            at += 1
        elif not is_option(option, b"cas"):
            return b"ERR invalid option after element"
    if max(addition.name.length, addition.attribute.length) > TEXT_BYTES_MAX:
        return TOO_LONG
    return NULL


cdef bint fits(const VectorSet *vectors, const Addition *addition, Buffer *out) noexcept:
    """False after writing how the options differ from the set's."""
    cdef bint projects = vectors.projection != NULL
    if addition.quantization != vectors.space.quantization:
        fail(out, b"ERR asked quantization mismatch with existing vector set")
    elif addition.m != vectors.m:
        fail(out, b"ERR asked M value mismatch with existing vector set")
    elif vectors.space.dimension != (addition.reduced if projects else addition.dimension):
        fail_dimension(out, vectors, addition.dimension)
    elif addition.reduced and not projects:
        fail(out, b"ERR cannot add projection to existing set without projection")
    elif projects and addition.dimension != vectors.space.input_dimension:
        fail_input_dimension(out, vectors, addition.dimension)
    elif vectors.count == ELEMENTS_MAX:
        fail(out, b"ERR the vector set is full")
    else:
        return True
    return False


cdef int create(Context ctx, Shard *shard, const Argv *argv, const Addition *addition,
                Buffer *out) except -1:
    cdef Pool *pool = pool_of(shard, argv)
    cdef Space space = space_of(addition.dimension, 0, addition.quantization)
    cdef VectorSet *vectors = NULL
    if addition.reduced:
        space = space_of(addition.reduced, addition.dimension, addition.quantization)
    if projection_bytes(&space) > PROJECTION_BYTES_MAX:
        return fail(out, b"ERR the projection for REDUCE would be larger than 1 GiB")
    if has_room(ctx, projection_bytes(&space)):
        vectors = set_new(pool, space, addition.m)
    if vectors == NULL:
        return fail(out, b"OOM not enough memory for the projection of REDUCE")
    fill_projection(&space, vectors.projection)
    cdef Bytes name = text_of(addition.name)
    cdef Element *element = put_element(pool, vectors, name, addition.attribute, level_for(name))
    memcpy(&element.vector, as_stored(vectors, &values, addition.reduced > 0), vector_size(vectors))
    vectors.insertions = 1
    create_key(shard, argv, TYPE_VECTOR_SET, vectors)
    reply_boolean(shard.resp, out, True)
    return NATIVE_DONE


cdef int vadd(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Addition addition = Addition(
        NULL, Bytes(NULL, 0), 0, WIDTH_DEFAULT, M_DEFAULT, 0, QUANTIZATION_INT8)
    cdef const char *error = parse_addition(argv, &addition)
    cdef VectorSet *vectors
    if error != NULL:
        return fail(out, error)
    if not open_set(store_write(shard.store, &argv.key), &vectors, out):
        return NATIVE_DONE
    if vectors == NULL:
        return create(ctx, shard, argv, &addition, out)
    if not fits(vectors, &addition, out):
        return NATIVE_DONE
    cdef Pool *pool = pool_of(shard, argv)
    cdef const Vector *vector = as_stored(vectors, &values, addition.reduced > 0)
    cdef Element *element = element_named(vectors, addition.name)
    if element == NULL:
        insert(pool, vectors, text_of(addition.name), addition.attribute, vector, addition.width)
    else:
        update(pool, vectors, element, vector, addition.width)
        if addition.attribute.data != NULL:
            set_attribute(pool, vectors, element.number, addition.attribute)
    mark_changed(shard, argv)
    reply_boolean(shard.resp, out, element == NULL)
    return NATIVE_DONE


cdef int vrem(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef const Entry *entry = store_write(shard.store, &argv.key)
    cdef VectorSet *vectors
    if not open_set(entry, &vectors, out):
        return NATIVE_DONE
    cdef Element *element = element_named(vectors, &argv.args[2])
    reply_boolean(shard.resp, out, element != NULL)
    if element != NULL:
        remove(pool_of(shard, argv), vectors, element)
        store_drop_if_empty(shard.store, &argv.key, entry)
        mark_changed(shard, argv)
    return NATIVE_DONE


cdef int vsetattr(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef VectorSet *vectors
    if argv.args[3].length > TEXT_BYTES_MAX:
        return fail(out, TOO_LONG)
    if not open_set(store_write(shard.store, &argv.key), &vectors, out):
        return NATIVE_DONE
    cdef const Element *element = element_named(vectors, &argv.args[2])
    reply_boolean(shard.resp, out, element != NULL)
    if element != NULL:
        set_attribute(pool_of(shard, argv), vectors, element.number, text_of(&argv.args[3]))
        mark_changed(shard, argv)
    return NATIVE_DONE


def register(NativeLane lane):
    add_with_context(lane, "VADD", vadd)
    lane.add("VREM", vrem)
    lane.add("VSETATTR", vsetattr)
