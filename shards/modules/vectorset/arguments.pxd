"""What the handlers of vector sets share: opening the key, and parsing vectors."""

from libc.stdint cimport int64_t, uint32_t
from libc.stdio cimport snprintf
from libc.string cimport memcpy, strlen

from protocol.buffer cimport Buffer, buffer_reserve
from protocol.numbers cimport parse_double, parse_int64
from protocol.reply cimport reply_bulk, reply_null
from shards.commands.arguments_native cimport fail
from shards.commands.common_native cimport is_word, reply_wrong_type
from shards.keyspace.entry cimport Entry
from shards.lane.handler cimport Arg, Argv
from shards.modules.sketch.handlers cimport value_if
from shards.modules.vectorset.datatype cimport TYPE_VECTOR_SET
from shards.modules.vectorset.elements cimport (
    Bytes, Element, VectorSet, find_element, name_of, vector_size,
)
from shards.modules.vectorset.space cimport DIMENSION_MAX, Vector, project, quantize

cdef enum:
    WIDTH_MAX = 1000000         # EF


cdef inline bint open_set(const Entry *entry, VectorSet **vectors, Buffer *out) noexcept:
    """The set is NULL for a missing key. False after writing WRONGTYPE."""
    vectors[0] = <VectorSet *>value_if(entry, TYPE_VECTOR_SET)
    if entry != NULL and vectors[0] == NULL:
        reply_wrong_type(out)
        return False
    return True


cdef inline Bytes text_of(const Arg *arg) noexcept:
    return Bytes(arg.data, arg.length)


cdef inline Element *element_named(const VectorSet *vectors, const Arg *name) noexcept:
    return NULL if vectors == NULL else find_element(vectors, text_of(name))


cdef inline bint is_option(const Arg *arg, const char *word) noexcept:
    return is_word(arg, word, strlen(word))


cdef inline bint parse_between(const Arg *arg, int64_t low, int64_t high, int64_t *value) noexcept:
    return parse_int64(arg.data, arg.length, value) and low <= value[0] <= high


cdef inline uint32_t parse_values(const Argv *argv, uint32_t *at, Buffer *values) noexcept:
    """Parse `FP32 blob` or `VALUES count value ...`, and return the dimension; 0 if invalid."""
    cdef const Arg *args = argv.args + at[0]
    cdef int64_t i, count, left = <int64_t>argv.argc - at[0] - 2
    cdef double value
    values.used = 0
    if left >= 0 and is_option(args, b"fp32"):
        count = args[1].length // sizeof(float)
        if args[1].length % sizeof(float) or not 0 < count <= DIMENSION_MAX:
            return 0
        memcpy(buffer_reserve(values, args[1].length), args[1].data, args[1].length)
    elif left >= 0 and is_option(args, b"values") and parse_between(
            &args[1], 1, min(left, <int64_t>DIMENSION_MAX), &count):
        buffer_reserve(values, count * sizeof(float))
        for i in range(count):
            if not parse_double(args[2 + i].data, args[2 + i].length, &value):
                return 0
            (<float *>values.data)[i] = <float>value
        at[0] += count
    else:
        return 0
    at[0] += 2
    values.used = count * sizeof(float)
    return count


cdef inline const Vector *as_stored(const VectorSet *vectors, Buffer *values,
                                    bint projects) noexcept:
    """Convert the parsed values to the set's form, within their buffer."""
    cdef size_t floats = (vectors.space.dimension * sizeof(float) + values.used + 7) & ~<size_t>7
    buffer_reserve(values, floats + vector_size(vectors))
    cdef float *source = <float *>values.data
    cdef Vector *vector = <Vector *>(values.data + floats)
    if projects:
        source = <float *>(values.data + values.used)
        project(&vectors.space, vectors.projection, <const float *>values.data, source)
    quantize(&vectors.space, source, vector)
    return vector


cdef inline int fail_dimension(Buffer *out, const VectorSet *vectors, uint32_t given) noexcept:
    cdef char text[128]
    snprintf(text, sizeof(text), b"ERR Vector dimension mismatch - got %u but set has %u",
             given, vectors.space.dimension)
    return fail(out, text)


cdef inline int fail_input_dimension(Buffer *out, const VectorSet *vectors,
                                     uint32_t given) noexcept:
    cdef char text[128]
    snprintf(text, sizeof(text),
             b"ERR Input dimension mismatch for projection - got %u but projection expects %u",
             given, vectors.space.input_dimension)
    return fail(out, text)


cdef inline void reply_name(Buffer *out, const Element *element) noexcept nogil:
    reply_bulk(out, name_of(element).data, element.name_length)


cdef inline void reply_attribute(int resp, Buffer *out, const Element *element) noexcept:
    if element == NULL or element.attribute == NULL:
        reply_null(out, resp)
    else:
        reply_bulk(out, element.attribute, element.attribute_length)
