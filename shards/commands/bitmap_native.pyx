"""Native handlers of the commands that bitmap.py declares."""

from protocol.errors import CommandError
from protocol.version import REPORTED

from libc.stdint cimport INT64_MAX, int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcpy, memset, strlen

from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from protocol.native cimport unlikely
from protocol.numbers cimport parse_int64
from protocol.reply cimport insert_header, reply_header, reply_integer, reply_null
from shards.kernels.bits cimport (
    OPERATION_AND, OPERATION_NOT, OPERATION_OR, OPERATION_XOR, WINDOW_BYTES, Operation, combine_in,
    count_bits, find_bit, integer_in, integer_into,
)
from shards.commands.arguments_native cimport fail, fail_syntax, read_choice, read_integer
from shards.commands.common_native cimport is_word, reply_wrong_type
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context
from shards.lane.effects cimport log_raw
from shards.lane.events cimport EVENT_DEL, EVENT_NONE, EVENT_SET, EVENT_SETBIT
from shards.lane.handler cimport (
    NATIVE_DONE, Arg, Argv, NativeLane, Shard, key_at, shard_changed, shard_notify,
)
from shards.keyspace.entry cimport entry_string_length
from shards.keyspace.keyspace cimport (
    EXPIRE_NONE, TYPE_STRING, Entry, Key, entry_string, entry_type, store_clear,
    store_open_string, store_read, store_set_string, store_write,
)
from shards.keyspace.store cimport (
    FORM_RAW, store_compresses, store_find, store_is_expired, store_read_part, store_set_blob,
    store_set_compressed,
)
from shards.memory.blob cimport Blob, blob_new, blob_release

cdef extern from *:
    bint add_overflows "__builtin_add_overflow"(int64_t, int64_t, int64_t *) noexcept nogil

cdef extern from "<string.h>" nogil:
    size_t strnlen(const char *text, size_t n)

cdef enum:
    WIDTH_MAX = 64
    OFFSETS_MAX = 1 << 24           # in a reply, which can be a hundred times the bitmap's size

cdef enum FieldKind:
    FIELD_GET = 0
    FIELD_SET = 1
    FIELD_INCREMENT = 2

cdef enum Overflow:
    OVERFLOW_WRAP = 0
    OVERFLOW_SATURATE = 1
    OVERFLOW_FAIL = 2

cdef enum Operator:                 # of BITOP
    BITOP_AND
    BITOP_OR
    BITOP_XOR
    BITOP_NOT
    BITOP_ONE
    BITOP_DIFF                      # these three combine the first source with the OR of the rest
    BITOP_DIFF1
    BITOP_ANDOR
    OPERATORS

cdef const char *OPERATOR_NAMES[8]
OPERATOR_NAMES[:] = [b"and", b"or", b"xor", b"not", b"one", b"diff", b"diff1", b"andor"]

cdef struct Field:                  # one operation of BITFIELD
    FieldKind kind
    Overflow overflow
    bint signed_
    int width
    int64_t offset
    int64_t value

cdef inline bint offset_from(const Shard *shard, const Arg *arg, int64_t *offset) noexcept nogil:
    return (parse_int64(arg.data, arg.length, offset) and offset[0] >= 0
            and offset[0] >> 3 < shard.bulk_bytes_max)


cdef int fail_offset(Buffer *out) noexcept nogil:
    return fail(out, b"ERR bit offset is not an integer or out of range")


cdef int getbit(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef int64_t offset
    cdef Entry *entry
    cdef char scratch[24]
    cdef const char *data
    cdef size_t n
    if unlikely(not offset_from(shard, &argv.args[2], &offset)):
        return fail_offset(out)
    entry = store_read(shard.store, &argv.key, True)
    if entry == NULL:
        reply_integer(out, 0)
        return NATIVE_DONE
    if unlikely(entry_type(entry) != TYPE_STRING):
        return reply_wrong_type(out)
    data = entry_string(store_read_part(shard.store, &argv.key, entry), scratch, &n)
    if <size_t>(offset >> 3) >= n:
        reply_integer(out, 0)
    else:
        reply_integer(out, <uint8_t>data[offset >> 3] >> (7 - (offset & 7)) & 1)
    return NATIVE_DONE


cdef int setbit(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef int64_t offset, value
    cdef Entry *entry
    cdef char *data
    cdef size_t n = 0
    cdef int old, shift
    if unlikely(not offset_from(shard, &argv.args[2], &offset)):
        return fail_offset(out)
    if unlikely(not parse_int64(argv.args[3].data, argv.args[3].length, &value) or value & ~1):
        return fail(out, b"ERR bit is not an integer or out of range")
    entry = store_write(shard.store, &argv.key)
    if entry != NULL:
        if unlikely(entry_type(entry) != TYPE_STRING):
            return reply_wrong_type(out)
        n = entry_string_length(entry)
    data = store_open_string(
        shard.store, &argv.key, <size_t>(offset >> 3) + 1, <size_t>(offset >> 3), 1, entry != NULL)
    data += offset >> 3
    shift = 7 - <int>(offset & 7)
    old = <uint8_t>data[0] >> shift & 1
    if old != value or <size_t>(offset >> 3) >= n:
        data[0] = <char>((data[0] & ~(1 << shift)) | <int>value << shift)
        shard_changed(shard, &argv.key, EVENT_SETBIT, 1)
    reply_integer(out, old)
    return NATIVE_DONE


cdef bint read_unit(const Arg *arg, int *unit, Buffer *out) noexcept nogil:
    """BYTE or BIT, as the number of bits that a position counts."""
    cdef bint in_bits = False
    cdef bint valid = read_choice(arg, b"byte", b"bit", &in_bits, out)
    unit[0] = 1 if in_bits else 8
    return valid


cdef bint bit_range(size_t n, int unit, int64_t *start, int64_t *end) noexcept nogil:
    """Make positions in units the first and last bit of n bytes. False: the range is empty."""
    cdef int64_t total = <int64_t>n * 8 // unit
    if start[0] < 0:
        start[0] = max(start[0] + total, <int64_t>0)
    if end[0] < 0:
        end[0] = max(end[0] + total, <int64_t>0)
    end[0] = min(end[0], total - 1)
    if start[0] > end[0]:
        return False
    start[0] *= unit
    end[0] = end[0] * unit + unit - 1
    return True


cdef bint refuses_range(const Argv *argv, uint32_t at, Buffer *out) noexcept:
    """Since Redis 7.4, the range of BITCOUNT (at 2) and BITPOS (at 3) is checked before the key."""
    cdef uint32_t count = argv.argc - at
    cdef bint is_count = at == 2
    cdef int64_t number
    cdef int unit
    if count == 0 or not REPORTED.has_74:
        return False
    if count > 3:
        fail_syntax(out)
        return True
    return not (
        read_integer(&argv.args[at], &number, out)
        and (not is_count or count < 2 or read_integer(&argv.args[at + 1], &number, out))
        and (count < 3 or read_unit(&argv.args[at + 2], &unit, out))
        and (is_count or count < 2 or read_integer(&argv.args[at + 1], &number, out)))


cdef int bitcount(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef int64_t start = 0, end = -1
    cdef int unit = 8
    cdef Entry *entry
    cdef char scratch[24]
    cdef const char *data
    cdef size_t n
    if refuses_range(argv, 2, out):
        return NATIVE_DONE
    entry = store_read(shard.store, &argv.key, True)
    if entry == NULL:
        reply_integer(out, 0)
        return NATIVE_DONE
    if unlikely(entry_type(entry) != TYPE_STRING):
        return reply_wrong_type(out)
    data = entry_string(store_read_part(shard.store, &argv.key, entry), scratch, &n)
    if argv.argc > 5:
        return fail_syntax(out)
    if ((argv.argc > 2 and not read_integer(&argv.args[2], &start, out))
            or (argv.argc > 3 and not read_integer(&argv.args[3], &end, out))):
        return NATIVE_DONE
    # Before they are resolved: in the wrong order, both could end up at 0.
    cdef bint is_empty = start < 0 and end < 0 and start > end
    if argv.argc == 5 and not is_empty and not read_unit(&argv.args[4], &unit, out):
        return NATIVE_DONE
    if is_empty or not bit_range(n, unit, &start, &end):
        reply_integer(out, 0)
    else:
        reply_integer(out, <int64_t>count_bits(
            <const uint8_t *>data, <uint64_t>start, <uint64_t>end))
    return NATIVE_DONE


cdef int bitpos(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef int64_t bit, start = 0, end = -1, position
    cdef int unit = 8
    cdef Entry *entry
    cdef char scratch[24]
    cdef const char *data
    cdef size_t n
    if not read_integer(&argv.args[2], &bit, out):
        return NATIVE_DONE
    if bit & ~1:
        return fail(out, b"ERR The bit argument must be 1 or 0.")
    if refuses_range(argv, 3, out):
        return NATIVE_DONE
    entry = store_read(shard.store, &argv.key, True)
    if entry == NULL:
        reply_integer(out, -bit)
        return NATIVE_DONE
    if unlikely(entry_type(entry) != TYPE_STRING):
        return reply_wrong_type(out)
    if argv.argc > 6:
        return fail_syntax(out)
    if ((argv.argc > 3 and not read_integer(&argv.args[3], &start, out))
            or (argv.argc > 5 and not read_unit(&argv.args[5], &unit, out))
            or (argv.argc > 4 and not read_integer(&argv.args[4], &end, out))):
        return NATIVE_DONE
    data = entry_string(store_read_part(shard.store, &argv.key, entry), scratch, &n)
    position = -1
    if bit_range(n, unit, &start, &end):
        position = find_bit(<const uint8_t *>data, bit != 0, <uint64_t>start, <uint64_t>end)
        # Without an end, the string goes on with clear bits.
        if position < 0 and not bit and argv.argc < 5:
            position = end + 1
    reply_integer(out, position)
    return NATIVE_DONE


cdef int bitrangeintarray(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef int64_t start, end, limit = INT64_MAX, count = 0
    cdef int unit = 8
    cdef bint bit = True
    cdef uint32_t at = 4
    cdef char scratch[24]
    cdef const char *data = NULL
    cdef size_t n = 0, begun = out.used
    if not (read_integer(&argv.args[2], &start, out) and read_integer(&argv.args[3], &end, out)):
        return NATIVE_DONE
    while at < argv.argc:
        if is_word(&argv.args[at], b"zeros", 5):
            bit = False
        elif at + 1 < argv.argc and is_word(&argv.args[at], b"limit", 5):
            at += 1
            if not read_integer(&argv.args[at], &limit, out):
                return NATIVE_DONE
            if limit < 0:
                return fail(out, b"ERR LIMIT can't be negative")
        elif not read_unit(&argv.args[at], &unit, out):
            return NATIVE_DONE
        at += 1
    cdef Entry *entry = store_read(shard.store, &argv.key, True)
    if entry != NULL:
        if unlikely(entry_type(entry) != TYPE_STRING):
            return reply_wrong_type(out)
        data = entry_string(store_read_part(shard.store, &argv.key, entry), scratch, &n)
    if limit and not end < start < 0 and bit_range(n, unit, &start, &end):
        while start <= end and (start := find_bit(
                <const uint8_t *>data, bit, <uint64_t>start, <uint64_t>end)) >= 0:
            count += 1
            if count > OFFSETS_MAX:
                out.used = begun
                return fail(out, b"ERR too many offsets: use LIMIT or a smaller range")
            reply_integer(out, start)
            if count == limit:      # with BYTE, the rest of this byte still belongs to the reply
                end = start | (unit - 1)
            start += 1
    insert_header(out, begun, count)
    return NATIVE_DONE


cdef void pad(Buffer *bits, size_t n) noexcept nogil:
    if n > bits.used:
        memset(buffer_reserve(bits, n - bits.used), 0, n - bits.used)
        bits.used = n


cdef void combine(Operation operation, Buffer *bits, const char *data, size_t n) noexcept nogil:
    pad(bits, n)
    combine_in(operation, <uint8_t *>bits.data, bits.used, <const uint8_t *>data, n)


cdef void add_source(int kind, Buffer *result, Buffer *mask, const char *data,
                     size_t n) noexcept nogil:
    """Add a source after the first. `mask` is their OR; for ONE, the bits that were seen twice."""
    cdef size_t i
    cdef char *seen
    cdef char *repeated
    if kind == BITOP_AND:
        combine(OPERATION_AND, result, data, n)
    elif kind == BITOP_OR:
        combine(OPERATION_OR, result, data, n)
    elif kind == BITOP_XOR:
        combine(OPERATION_XOR, result, data, n)
    elif kind == BITOP_ONE:
        pad(mask, n)
        seen, repeated = result.data, mask.data     # as locals, so that the loop is vectorized
        for i in range(min(n, result.used)):
            repeated[i] |= seen[i] & data[i]
        combine(OPERATION_OR, result, data, n)
    else:
        combine(OPERATION_OR, mask, data, n)


cdef void finish(int kind, Buffer *result, Buffer *mask) noexcept nogil:
    pad(result, mask.used)
    if kind in (BITOP_NOT, BITOP_DIFF1):
        combine(OPERATION_NOT, result, NULL, 0)
    elif kind in (BITOP_ONE, BITOP_DIFF):
        pad(mask, result.used)
        combine(OPERATION_NOT, mask, NULL, 0)
    if kind >= BITOP_ONE:
        combine(OPERATION_AND, result, mask.data, mask.used)


cdef Blob *new_result(Shard *shard, const Argv *argv) noexcept:
    """A blob as long as the longest source of a BITOP; NULL if one of them is not a string."""
    cdef Key key
    cdef Entry *entry
    cdef size_t longest = 0
    cdef uint32_t i
    for i in range(3, argv.argc):
        key_at(shard, &argv.args[i], &key)
        entry = store_find(shard.store, &key)
        if entry != NULL and not store_is_expired(shard.store, entry):
            if entry_type(entry) != TYPE_STRING:
                return NULL
            longest = max(longest, entry_string_length(entry))
    return blob_new(longest, longest, False)


cdef int bitop(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Blob *blob = NULL      # owns the bytes of a large result, which then never grows
    cdef int kind = 0
    cdef Buffer result = Buffer(NULL, 0, 0), mask = Buffer(NULL, 0, 0)
    cdef Key key
    cdef Entry *entry
    cdef char scratch[24]
    cdef const char *data
    cdef size_t n
    cdef uint32_t i
    while not is_word(&argv.args[1], OPERATOR_NAMES[kind], strlen(OPERATOR_NAMES[kind])):
        kind += 1
        if kind == OPERATORS:
            return fail_syntax(out)
    if kind == BITOP_NOT and argv.argc != 4:
        return fail(out, b"ERR BITOP NOT must be called with a single source key.")
    if kind >= BITOP_DIFF and argv.argc < 5:
        raise CommandError(b"ERR BITOP %b must be called with at least two source keys."
                           % (<bytes>OPERATOR_NAMES[kind]).upper())
    for i in range(3, argv.argc):
        key_at(shard, &argv.args[i], &key)
        entry = store_read(shard.store, &key, True)
        data = scratch
        n = 0
        if entry != NULL:
            if unlikely(entry_type(entry) != TYPE_STRING):
                buffer_free(&result)
                buffer_free(&mask)
                return reply_wrong_type(out)
            data = entry_string(entry, scratch, &n)
        if i == 3:
            blob = new_result(shard, argv) if n > shard.store.inline_bytes_max else NULL
            if blob != NULL:
                result = Buffer(<char *>blob.data, 0, blob.length)
            buffer_append(&result, data, n)
        else:
            add_source(kind, &result, &mask, data, n)
    finish(kind, &result, &mask)
    buffer_free(&mask)
    if blob != NULL:
        result.data = NULL
        if store_compresses(shard.store, blob.length) and store_set_compressed(
                shard.store, &argv.key, blob.data, blob.length, EXPIRE_NONE) != NULL:
            blob_release(blob)
        else:
            store_set_blob(shard.store, &argv.key, blob, EXPIRE_NONE)
        shard_changed(shard, &argv.key, EVENT_SET, 1)
    elif result.used:
        store_set_string(shard.store, &argv.key, result.data, result.used, EXPIRE_NONE, FORM_RAW)
        shard_changed(shard, &argv.key, EVENT_SET, 1)
    elif store_clear(shard.store, &argv.key):
        shard_changed(shard, &argv.key, EVENT_DEL, 1)
    reply_integer(out, <int64_t>result.used)
    buffer_free(&result)
    return NATIVE_DONE


cdef bint field_type(const Arg *arg, Field *field) noexcept nogil:
    """A type as i16 or u8."""
    cdef int64_t width
    cdef size_t n = strnlen(arg.data, arg.length)
    if n < 2 or not parse_int64(arg.data + 1, n - 1, &width):
        return False
    field.signed_ = arg.data[0] == c"i"
    if not field.signed_ and arg.data[0] != c"u":
        return False
    field.width = <int>width
    return 1 <= width <= (WIDTH_MAX if field.signed_ else WIDTH_MAX - 1)


cdef bint field_offset(const Shard *shard, const Arg *arg, Field *field) noexcept nogil:
    """An offset in bits, or `#n`: the n-th integer of that width."""
    cdef Arg number
    if arg.length == 0 or arg.data[0] != c"#":
        return offset_from(shard, arg, &field.offset)
    number.data = arg.data + 1
    number.length = arg.length - 1
    if not parse_int64(number.data, number.length, &field.offset):
        return False
    if field.offset < 0 or field.offset > INT64_MAX // field.width:
        return False
    field.offset *= field.width
    return field.offset >> 3 < shard.bulk_bytes_max


cdef bint read_fields(const Shard *shard, const Argv *argv, Buffer *fields,
                      Buffer *out) noexcept nogil:
    """Append the operations of BITFIELD to `fields`. OVERFLOW applies to those after it."""
    cdef uint32_t at = 2
    cdef uint32_t left
    cdef const Arg *option
    cdef Field field
    memset(&field, 0, sizeof(field))
    while at < argv.argc:
        option = &argv.args[at]
        left = argv.argc - at - 1
        if left and is_word(option, b"overflow", 8):
            if is_word(option + 1, b"wrap", 4):
                field.overflow = OVERFLOW_WRAP
            elif is_word(option + 1, b"sat", 3):
                field.overflow = OVERFLOW_SATURATE
            elif is_word(option + 1, b"fail", 4):
                field.overflow = OVERFLOW_FAIL
            else:
                fail(out, b"ERR Invalid OVERFLOW type specified")
                return False
            at += 2
            continue
        if left >= 2 and is_word(option, b"get", 3):
            field.kind = FIELD_GET
        elif left >= 3 and is_word(option, b"set", 3):
            field.kind = FIELD_SET
        elif left >= 3 and is_word(option, b"incrby", 6):
            field.kind = FIELD_INCREMENT
        else:
            fail_syntax(out)
            return False
        if not field_type(option + 1, &field):
            fail(out, b"ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is "
                      b"not supported but i64 is.")
            return False
        if not field_offset(shard, option + 2, &field):
            fail_offset(out)
            return False
        if field.kind != FIELD_GET and not read_integer(option + 3, &field.value, out):
            return False
        at += 3 if field.kind == FIELD_GET else 4
        buffer_append(fields, <const char *>&field, sizeof(Field))
    return True


cdef inline int64_t wrapped(const Field *field, uint64_t bits) noexcept nogil:
    """The number that the lowest bits stand for."""
    cdef int unused = WIDTH_MAX - field.width
    if field.signed_:
        return <int64_t>(bits << unused) >> unused
    return <int64_t>(bits << unused >> unused)


cdef int64_t field_read(const Field *field, const char *data, size_t n) noexcept nogil:
    cdef uint8_t window[WINDOW_BYTES]
    cdef size_t byte = <size_t>(field.offset >> 3)
    memset(window, 0, WINDOW_BYTES)
    if byte < n:
        memcpy(window, data + byte, min(n - byte, <size_t>WINDOW_BYTES))
    return wrapped(field, integer_in(window, field.offset & 7, field.width))


cdef void field_write(const Field *field, char *data, int64_t value) noexcept nogil:
    """The string must be long enough."""
    cdef uint8_t window[WINDOW_BYTES]
    cdef size_t bytes = <size_t>((field.offset & 7) + field.width + 7) >> 3
    data += field.offset >> 3
    memset(window, 0, WINDOW_BYTES)
    memcpy(window, data, bytes)
    integer_into(window, field.offset & 7, field.width, <uint64_t>value)
    memcpy(data, window, bytes)


cdef bint field_result(const Field *field, int64_t old, int64_t *new) noexcept nogil:
    """What the integer becomes. False: it overflows, and is left alone."""
    cdef int64_t minimum = 0
    cdef int64_t maximum = INT64_MAX >> (WIDTH_MAX - 1 - field.width if not field.signed_
                                         else WIDTH_MAX - field.width)
    cdef bint above, below
    if field.signed_:
        minimum = -maximum - 1
    new[0] = field.value
    if field.kind == FIELD_INCREMENT and add_overflows(old, field.value, new):
        above = field.value > 0
        below = not above
    else:
        above = new[0] > maximum
        below = new[0] < minimum
        # A negative number is taken for a large one.
        if field.kind == FIELD_SET and not field.signed_ and new[0] < 0:
            above, below = True, False
    if not above and not below:
        return True
    if field.overflow == OVERFLOW_FAIL:
        return False
    if field.overflow == OVERFLOW_WRAP:
        new[0] = wrapped(field, <uint64_t>new[0])
    # Redis computes the room above a number to be SET in 64 bits, where that of one far below
    # overflows, and so takes it for one far above.
    elif above or (field.kind == FIELD_SET and field.width < WIDTH_MAX
                   and new[0] < maximum - INT64_MAX):
        new[0] = maximum
    else:
        new[0] = minimum
    return True


cdef int field_operations(Shard *shard, const Argv *argv, Buffer *out, bint writes,
                          const Field *fields, int64_t count) noexcept:
    """BITFIELD, and BITFIELD_RO, which does not write."""
    cdef const Field *field
    cdef int64_t i
    cdef int64_t first = INT64_MAX      # of the bits that are written
    cdef int64_t last = -1
    cdef int64_t old, new
    cdef uint64_t changes = 0
    cdef bint grown = False
    cdef Entry *entry
    cdef char scratch[24]
    cdef const char *data = scratch
    cdef char *raw = NULL
    cdef size_t n = 0
    for i in range(count):
        if fields[i].kind != FIELD_GET:
            first = min(first, fields[i].offset)
            last = max(last, fields[i].offset + fields[i].width - 1)
    if last >= 0:
        if not writes:
            return fail(out, b"ERR BITFIELD_RO only supports the GET subcommand")
        entry = store_write(shard.store, &argv.key)
    else:
        entry = store_read(shard.store, &argv.key, True)
    if entry != NULL:
        if unlikely(entry_type(entry) != TYPE_STRING):
            return reply_wrong_type(out)
        if last >= 0:
            n = entry_string_length(entry)
        else:
            data = entry_string(store_read_part(shard.store, &argv.key, entry), scratch, &n)
    if last >= 0:
        grown = entry == NULL or n < <size_t>(last >> 3) + 1
        n = max(n, <size_t>(last >> 3) + 1)
        raw = store_open_string(
            shard.store, &argv.key, n, <size_t>(first >> 3),
            <size_t>((last >> 3) - (first >> 3) + 1), entry != NULL)
        data = raw
    reply_header(out, c"*", count)
    for i in range(count):
        field = &fields[i]
        old = field_read(field, data, n)
        if field.kind == FIELD_GET:
            reply_integer(out, old)
        elif not field_result(field, old, &new):
            reply_null(out, shard.resp)
        else:
            reply_integer(out, new if field.kind == FIELD_INCREMENT else old)
            field_write(field, raw, new)
            changes += grown or new != old
    if changes:
        shard_changed(shard, &argv.key, EVENT_SETBIT, changes)
    elif unlikely(grown):
        # Zeros were added although every write overflowed. Redis logs nothing then, so its
        # replica's string stays shorter.
        shard_notify(shard, &argv.key, EVENT_NONE)
        log_raw(shard.store)
    return NATIVE_DONE


cdef int run_fields(Shard *shard, const Argv *argv, Buffer *out, bint writes) noexcept:
    cdef Buffer fields = Buffer(NULL, 0, 0)
    if read_fields(shard, argv, &fields, out):
        field_operations(shard, argv, out, writes, <const Field *>fields.data,
                         <int64_t>(fields.used // sizeof(Field)))
    buffer_free(&fields)
    return NATIVE_DONE


cdef int bitfield(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return run_fields(shard, argv, out, True)


cdef int bitfield_ro(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return run_fields(shard, argv, out, False)


def register(NativeLane lane):
    """Add this family's native handlers to a shard's lane."""
    lane.add("SETBIT", setbit)
    lane.add("GETBIT", getbit)
    lane.add("BITCOUNT", bitcount)
    lane.add("BITPOS", bitpos)
    lane.add("BITRANGEINTARRAY", bitrangeintarray)
    add_with_context(lane, "BITOP", bitop)
    lane.add("BITFIELD", bitfield)
    lane.add("BITFIELD_RO", bitfield_ro)
