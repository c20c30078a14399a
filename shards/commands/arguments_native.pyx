"""See arguments_native.pxd."""

from protocol.errors import NOT_INTEGER, CommandError

from libc.stdint cimport INT64_MAX, INT64_MIN, int64_t, uint32_t
from libc.string cimport memchr, strlen

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.native cimport likely
from protocol.numbers cimport parse_int64, parse_long_double
from protocol.reply cimport reply_error
from shards.commands.common_native cimport is_word
from shards.lane.handler cimport NATIVE_DONE, Arg, Argv, Shard
from shards.lane.wall_clock cimport wall_ms

cdef extern from "<math.h>" nogil:
    long double ceill(long double)


cdef int fail(Buffer *out, const char *message) noexcept nogil:
    reply_error(out, message, strlen(message))
    return NATIVE_DONE


cdef int fail_syntax(Buffer *out) noexcept nogil:
    return fail(out, b"ERR syntax error")


cdef int fail_arity(Buffer *out, const Argv *argv) noexcept nogil:
    return fail_naming(out, b"ERR wrong number of arguments for ", argv)


cdef int fail_expire_time(Buffer *out, const Argv *argv) noexcept nogil:
    return fail_naming(out, b"ERR invalid expire time in ", argv)


cdef int fail_quoting(Buffer *out, const char *message, const Arg *arg) noexcept nogil:
    cdef Buffer text = Buffer(NULL, 0, 0)
    cdef const char *end = <const char *>memchr(arg.data, 0, arg.length)
    buffer_append(&text, message, strlen(message))
    buffer_append(&text, arg.data, arg.length if end == NULL else <size_t>(end - arg.data))
    reply_error(out, text.data, text.used)
    buffer_free(&text)
    return NATIVE_DONE


cdef int fail_naming(Buffer *out, const char *message, const Argv *argv) noexcept nogil:
    cdef Buffer text = Buffer(NULL, 0, 0)
    cdef size_t i
    cdef char letter
    buffer_append(&text, message, strlen(message))
    buffer_append(&text, b"'", 1)
    for i in range(argv.args[0].length):
        letter = argv.args[0].data[i]
        if c"A" <= letter <= c"Z":
            letter |= 0x20
        buffer_append(&text, &letter, 1)
    buffer_append(&text, b"' command", 9)
    reply_error(out, text.data, text.used)
    buffer_free(&text)
    return NATIVE_DONE


cdef int64_t integer_from(const Arg *arg, const char *message) except? -1:
    cdef int64_t value
    if not parse_int64(arg.data, arg.length, &value):
        raise CommandError(NOT_INTEGER if message == NULL else <bytes>message)
    return value


cdef bint read_integer(const Arg *arg, int64_t *value, Buffer *out) noexcept nogil:
    if likely(parse_int64(arg.data, arg.length, value)):
        return True
    fail(out, b"ERR value is not an integer or out of range")
    return False


cdef bint read_at_least(const Arg *arg, int64_t least, int64_t *value, Buffer *out,
                        const char *message) noexcept nogil:
    if likely(parse_int64(arg.data, arg.length, value) and value[0] >= least):
        return True
    fail(out, message)
    return False


cdef bint read_count(const Arg *arg, int64_t *count, Buffer *out) noexcept nogil:
    return read_at_least(arg, 0, count, out, b"ERR value is out of range, must be positive")


cdef bint read_choice(const Arg *arg, const char *first, const char *second, bint *is_second,
                      Buffer *out) noexcept nogil:
    is_second[0] = is_word(arg, second, strlen(second))
    if likely(is_second[0] or is_word(arg, first, strlen(first))):
        return True
    fail_syntax(out)
    return False


cdef bint read_timeout(const Shard *shard, const Arg *arg, int64_t *deadline_ms,
                       Buffer *out) noexcept nogil:
    cdef int64_t whole
    cdef long double time
    if parse_int64(arg.data, arg.length, &whole):
        time = <long double>whole
    elif not parse_long_double(arg.data, arg.length, &time):
        fail(out, b"ERR timeout is not a float or out of range")
        return False
    time = ceill(time * 1000)
    if time < 0:
        fail(out, b"ERR timeout is negative")
        return False
    if time >= <long double>INT64_MAX or <int64_t>time > INT64_MAX - shard.store.now_ms:
        fail(out, b"ERR timeout is out of range")
        return False
    deadline_ms[0] = <int64_t>time + shard.store.now_ms if time != 0 else 0
    return True


cdef bint read_pop_request(const Argv *argv, uint32_t at, const char *first, const char *second,
                           PopRequest *request, Buffer *out) noexcept nogil:
    cdef int64_t keys
    if not read_at_least(&argv.args[at], 1, &keys, out, b"ERR numkeys should be greater than 0"):
        return False
    if keys >= <int64_t>(argv.argc - at - 1):
        fail_syntax(out)
        return False
    request.end = at + 1 + <uint32_t>keys
    request.count = 1
    if not read_choice(&argv.args[request.end], first, second, &request.at_end, out):
        return False
    at = request.end + 1
    if at + 1 < argv.argc and is_word(&argv.args[at], b"count", 5):
        if not read_at_least(&argv.args[at + 1], 1, &request.count, out,
                             b"ERR count should be greater than 0"):
            return False
        at += 2
    if at < argv.argc:
        fail_syntax(out)
    return at == argv.argc


cdef ExpiryKind expiry_kind(const Arg *arg) noexcept nogil:
    if is_word(arg, b"ex", 2):
        return EXPIRY_EX
    if is_word(arg, b"px", 2):
        return EXPIRY_PX
    if is_word(arg, b"exat", 4):
        return EXPIRY_EXAT
    return EXPIRY_PXAT if is_word(arg, b"pxat", 4) else EXPIRY_NONE


cdef bint expiry_to_ms(const Shard *shard, ExpiryKind kind, int64_t *value) noexcept nogil:
    cdef int64_t start_ms = wall_ms(shard.store) if value[0] > 0 else shard.store.now_ms
    if kind == EXPIRY_EX or kind == EXPIRY_EXAT:
        if value[0] > INT64_MAX // 1000 or value[0] < INT64_MIN // 1000:
            return False
        value[0] *= 1000
    if kind == EXPIRY_EX or kind == EXPIRY_PX:
        if value[0] > INT64_MAX - start_ms:
            return False
        value[0] += start_ms
    return True


cdef bint clamp_range(int64_t length, int64_t *first, int64_t *last) noexcept nogil:
    if first[0] < 0:
        first[0] = max(first[0] + length, <int64_t>0)
    if last[0] < 0:
        last[0] += length
    last[0] = min(last[0], length - 1)
    return first[0] <= last[0]
