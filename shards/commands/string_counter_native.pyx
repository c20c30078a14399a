"""The native handler of INCREX, which string_counter.py declares."""

from protocol.errors import NOT_INTEGER, SYNTAX, CommandError
from shards.kernels.bounded import add_bounded, parse_bounds

from libc.stdint cimport INT64_MAX, INT64_MIN, int64_t, uint32_t
from libc.string cimport memset

from protocol.buffer cimport Buffer, buffer_append
from protocol.numbers cimport format_int64
from protocol.reply cimport reply_bulk, reply_header, reply_integer
from shards.commands.arguments_native cimport (
    EXPIRY_NONE, ExpiryKind, expiry_kind, fail, integer_from,
)
from shards.commands.common_native cimport is_word, reply_wrong_type
from shards.commands.string_native cimport log_key, log_set, read_expiry
from shards.keyspace.entry cimport (
    EXPIRE_KEEP, EXPIRE_NONE, TYPE_STRING, Entry, entry_expire_ms, entry_integer, entry_string,
    entry_type,
)
from shards.keyspace.store cimport (
    FORM_TEXT, store_delete, store_has_passed, store_set_integer, store_set_string, store_write,
)
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context, arg_bytes
from shards.lane.deletions cimport LAZY_EXPIRE, deletion_name
from shards.lane.events cimport (
    EVENT_DEL, EVENT_EXPIRE, EVENT_INCRBY, EVENT_INCRBYFLOAT, EVENT_PERSIST,
)
from shards.lane.handler cimport (
    NATIVE_DONE, Arg, Argv, NativeLane, Shard, shard_changed, shard_notify,
)

cdef extern from *:
    bint add_overflows "__builtin_add_overflow"(int64_t, int64_t, int64_t *) noexcept nogil
    bint subtract_overflows "__builtin_sub_overflow"(int64_t, int64_t, int64_t *) noexcept nogil

cdef struct Request:
    const Arg *by               # NULL, as are the next three, if it is not given
    const Arg *low
    const Arg *high
    const Arg *time
    ExpiryKind expiry
    bint is_float
    bint saturates
    bint persists
    bint keeps_ttl              # ENX
    int64_t increment           # these three only if it is not a float
    int64_t lowest
    int64_t highest
    int64_t expire_ms           # a time, EXPIRE_NONE or EXPIRE_KEEP


cdef inline bytes text_of(const Arg *arg):
    return None if arg == NULL else arg_bytes(arg)


cdef int parse_options(const Argv *argv, Request *request) except -1:
    cdef uint32_t at = 2
    cdef const Arg *word
    memset(request, 0, sizeof(Request))
    request.increment, request.lowest, request.highest = 1, INT64_MIN, INT64_MAX
    while at < argv.argc:
        word = &argv.args[at]
        at += 1
        if is_word(word, b"saturate", 8) and not request.saturates:
            request.saturates = True
        elif is_word(word, b"enx", 3) and not (request.keeps_ttl or request.persists):
            request.keeps_ttl = True
        elif is_word(word, b"persist", 7) and not (
                request.keeps_ttl or request.persists or request.time != NULL):
            request.persists = True
        elif at < argv.argc and parse_valued(word, word + 1, request):
            at += 1
        else:
            raise CommandError(SYNTAX)
    return 0


cdef bint parse_valued(const Arg *word, const Arg *value, Request *request) except -1:
    """Take an option that has a value. False: it is unknown, or excluded by an earlier one."""
    if is_word(word, b"byint", 5) and request.by == NULL:
        request.by = value
        request.increment = integer_from(value, b"ERR Increment is not an integer or out of range")
    elif is_word(word, b"byfloat", 7) and request.by == NULL:
        request.by, request.is_float = value, True
        parse_bounds(arg_bytes(value), None, None)
    elif is_word(word, b"lbound", 6) and request.low == NULL:
        request.low = value
    elif is_word(word, b"ubound", 6) and request.high == NULL:
        request.high = value
    elif expiry_kind(word) != EXPIRY_NONE and request.time == NULL and not request.persists:
        request.expiry, request.time = expiry_kind(word), value
    else:
        return False
    return True


cdef int check_bounds(Request *request) except -1:
    if request.is_float:
        parse_bounds(arg_bytes(request.by), text_of(request.low), text_of(request.high))
        return 0
    if request.low != NULL:
        request.lowest = integer_from(request.low, b"ERR LBOUND is not an integer or out of range")
    if request.high != NULL:
        request.highest = integer_from(
            request.high, b"ERR UBOUND is not an integer or out of range")
    if request.lowest > request.highest:
        raise CommandError(b"ERR LBOUND can't be greater than UBOUND")
    return 0


cdef void store_number(Shard *shard, const Argv *argv, const Request *request, const Entry *entry,
                       Arg text, int64_t integer) noexcept:
    cdef bint has_ttl = entry != NULL and entry_expire_ms(entry) != EXPIRE_NONE
    cdef int64_t expire_ms = request.expire_ms
    if has_ttl and request.keeps_ttl:
        expire_ms = EXPIRE_KEEP
    if expire_ms > 0 and store_has_passed(shard.store, expire_ms):
        if store_delete(shard.store, &argv.key):
            shard_changed(shard, &argv.key, EVENT_DEL, 1)
            log_key(shard, argv, deletion_name(shard.store, LAZY_EXPIRE))
        return
    if request.is_float:
        store_set_string(shard.store, &argv.key, text.data, text.length, expire_ms, FORM_TEXT)
    else:
        store_set_integer(shard.store, &argv.key, integer, expire_ms)
    shard_changed(shard, &argv.key, EVENT_INCRBYFLOAT if request.is_float else EVENT_INCRBY, 1)
    log_set(shard, &argv.args[1], &text, expire_ms)
    if expire_ms > 0:
        shard_notify(shard, &argv.key, EVENT_EXPIRE)
    elif has_ttl and expire_ms == EXPIRE_NONE:
        shard_notify(shard, &argv.key, EVENT_PERSIST)


cdef int add_integer(Shard *shard, const Argv *argv, const Request *request, const Entry *entry,
                     Buffer *out) except -1:
    """For example, 8 + 5 with UBOUND 10 gives 10 and 2 with SATURATE, and else 8 and 0."""
    cdef int64_t old = 0, total, new, applied = 0
    cdef char digits[24]
    cdef Arg text
    if entry != NULL and not entry_integer(entry, &old):
        raise CommandError(NOT_INTEGER)
    cdef bint overflows = add_overflows(old, request.increment, &total)
    if overflows:
        total = INT64_MAX if request.increment > 0 else INT64_MIN
    new = min(max(total, request.lowest), request.highest)
    if (overflows or new != total) and not request.saturates:
        new = old
    elif subtract_overflows(new, old, &applied):
        return fail(out, b"ERR applied increment would overflow")
    else:
        text.data, text.length = digits, <size_t>format_int64(digits, new)
        store_number(shard, argv, request, entry, text, new)
    reply_header(out, c"*", 2)
    reply_integer(out, new)
    reply_integer(out, applied)
    return NATIVE_DONE


cdef int add_float(Shard *shard, const Argv *argv, const Request *request, const Entry *entry,
                   Buffer *out) except -1:
    cdef char scratch[24]
    cdef const char *data
    cdef bytes old = None, value, applied, number
    cdef size_t n = 0
    if entry != NULL:
        data = entry_string(entry, scratch, &n)
        old = data[:n]
    value, applied, is_stored = add_bounded(
        old, arg_bytes(request.by), text_of(request.low), text_of(request.high), request.saturates)
    if is_stored:
        store_number(shard, argv, request, entry, Arg(value, len(value)), 0)
    reply_header(out, c"*", 2)
    for number in value, applied:
        if shard.resp == 2:
            reply_bulk(out, number, len(number))
        else:
            number = b",%b\r\n" % number
            buffer_append(out, <const char *>number, len(number))
    return NATIVE_DONE


cdef int increx(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Request request
    parse_options(argv, &request)
    check_bounds(&request)
    request.expire_ms = EXPIRE_NONE if request.persists else EXPIRE_KEEP
    if request.time != NULL:
        if not read_expiry(shard, argv, request.expiry, request.time, &request.expire_ms, out):
            return NATIVE_DONE
    elif request.keeps_ttl:
        return fail(out, b"ERR ENX flag requires an expiration")
    cdef const Entry *entry = store_write(shard.store, &argv.key)
    if entry != NULL and entry_type(entry) != TYPE_STRING:
        return reply_wrong_type(out)
    if request.is_float:
        return add_float(shard, argv, &request, entry, out)
    return add_integer(shard, argv, &request, entry, out)


def register(NativeLane lane):
    """Add this native handler to a shard's lane."""
    add_with_context(lane, "INCREX", increx)
