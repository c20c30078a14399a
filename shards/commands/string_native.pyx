"""Native handlers of the commands that string.py and string_compare.py declare."""

from xxhash import xxh3_64_intdigest

from cpython.buffer cimport PyBUF_READ
from cpython.memoryview cimport PyMemoryView_FromMemory
from libc.math cimport isfinite
from libc.stdint cimport INT32_MAX, INT64_MAX, INT64_MIN, int64_t, uint32_t, uint64_t
from libc.stdio cimport snprintf
from libc.stdlib cimport free, malloc
from libc.string cimport memcmp, memset, strlen

from actors.ipc.mailbox cimport Message, message_move_zmq, zmq_message_close
from protocol.buffer cimport Buffer, buffer_append, buffer_reserve
from protocol.envelope cimport RUN_INTERNAL
from protocol.native cimport likely, out_of_memory, prefetch, unlikely
from protocol.native_knobs cimport Knob, exceeds, knob
from protocol.numbers cimport format_long_double, parse_int64, parse_long_double
from protocol.oversize cimport OVERSIZE_BYTES_MIN, REPLY_FOR_CLIENT
from protocol.reply cimport reply_bulk, reply_header, reply_integer, reply_null
from shards.commands.arguments_native cimport (
    EXPIRY_EX, EXPIRY_EXAT, EXPIRY_NONE, EXPIRY_PX, EXPIRY_PXAT, ExpiryKind, expiry_kind,
    expiry_to_ms, fail, fail_arity, fail_expire_time, fail_syntax, read_integer,
)
from shards.commands.common_native cimport is_word, reply_wrong_type
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context
from shards.lane.deletions cimport LAZY_EXPIRE, deletion_name
from shards.lane.effects cimport log_argument, log_raw
from shards.lane.events cimport (
    EVENT_APPEND, EVENT_DEL, EVENT_EXPIRE, EVENT_INCRBY, EVENT_INCRBYFLOAT, EVENT_PERSIST,
    EVENT_SET, EVENT_SETRANGE,
)
from shards.lane.handler cimport (
    NATIVE_BLOB, NATIVE_DONE, Arg, Argv, NativeLane, Shard, key_at, shard_changed,
    shard_log, shard_log_arg, shard_log_number, shard_logs, shard_notify,
)
from shards.memory.assembly cimport Assembly, blob_slice
from shards.keyspace.entry cimport (
    entry_decompress, entry_expire_ms, entry_is_compressed, entry_string_length, part_of,
)
from shards.keyspace.keyspace cimport (
    EXPIRE_KEEP, EXPIRE_NONE, INLINE_BYTES_MAX, TYPE_STRING, Blob, Database, Entry, Key,
    entry_blob, entry_integer, entry_string, entry_type, store_append, store_delete, store_find,
    store_is_expired, store_prefetch_bucket, store_prefetch_entry, store_prefetch_table, store_read,
    store_set_blob, store_set_integer, store_set_range, store_set_string, store_touch, store_write,
)
from shards.keyspace.store cimport (
    FORM_SHORTEST, FORM_TEXT, store_changing, store_compresses, store_has_passed, store_read_part,
    store_set_compressed, store_set_expire,
)

cdef extern from *:
    uint64_t __sync_fetch_and_add(uint64_t *, uint64_t) noexcept nogil

cdef enum:
    WINDOW = 16                     # keys that MGET and MSET prefetch together
    DIGEST_LENGTH = 16
    LONG_DOUBLE_BYTES_MAX = 5 * 1024

# A stored value from here on is sent without a copy.
cdef Knob BLOB_REPLY_BYTES_MIN = knob("zero-copy-reply-bytes", 65536, lowest=64)

cdef enum Option:
    OPTION_NX = 1
    OPTION_XX = 2
    OPTION_GET = 4
    OPTION_KEEPTTL = 8
    OPTION_PERSIST = 16
    OPTION_COMPARISON = 32

cdef enum Comparison:
    COMPARE_NONE = 0
    COMPARE_IFEQ
    COMPARE_IFNE
    COMPARE_IFDEQ
    COMPARE_IFDNE

cdef struct Options:                # of SET, GETEX and MSETEX
    int flags                       # Option
    ExpiryKind expiry
    const Arg *time
    Comparison comparison
    const Arg *operand


cdef inline int reply_ok(Buffer *out) noexcept nogil:
    buffer_append(out, b"+OK\r\n", 5)
    return NATIVE_DONE


cdef void reply_decompressed(const Entry *entry, Buffer *out) noexcept nogil:
    """Decompress a string straight into its reply."""
    cdef size_t n = entry_string_length(entry)
    reply_header(out, c"$", <int64_t>n)
    entry_decompress(entry, buffer_reserve(out, n + 2))
    out.used += n
    buffer_append(out, b"\r\n", 2)


cdef inline void reply_copy(const Entry *entry, Buffer *out) noexcept nogil:
    cdef char scratch[24]
    cdef size_t n
    cdef const char *data
    if unlikely(entry_is_compressed(entry)):
        reply_decompressed(entry, out)
    else:
        data = entry_string(entry, scratch, &n)
        reply_bulk(out, data, n)


cdef int reply_string(Shard *shard, const Entry *entry, Buffer *out) noexcept nogil:
    """A string entry as a bulk string; a large one by reference."""
    cdef Blob *blob = entry_blob(entry)
    if unlikely(blob != NULL and exceeds(blob.length, BLOB_REPLY_BYTES_MIN)):
        __sync_fetch_and_add(&blob.references, 1)
        shard.blob = blob
        reply_header(out, c"$", <int64_t>blob.length)
        return NATIVE_BLOB
    reply_copy(entry, out)
    return NATIVE_DONE


cdef bint read_expiry(const Shard *shard, const Argv *argv, ExpiryKind kind, const Arg *arg,
                      int64_t *expire_ms, Buffer *out) noexcept nogil:
    if not read_integer(arg, expire_ms, out):
        return False
    if unlikely(expire_ms[0] <= 0 or not expiry_to_ms(shard, kind, expire_ms)):
        fail_expire_time(out, argv)
        return False
    return True


cdef Comparison comparison_named(const Arg *arg) noexcept nogil:
    if is_word(arg, b"ifeq", 4):
        return COMPARE_IFEQ
    if is_word(arg, b"ifne", 4):
        return COMPARE_IFNE
    if is_word(arg, b"ifdeq", 5):
        return COMPARE_IFDEQ
    return COMPARE_IFDNE if is_word(arg, b"ifdne", 5) else COMPARE_NONE


cdef bint parse_options(const Argv *argv, uint32_t at, int allowed,
                        Options *options) noexcept nogil:
    """Parse an expiry and the allowed options. False: a syntax error. An option may repeat."""
    cdef const Arg *word
    cdef ExpiryKind expiry
    cdef Comparison comparison
    memset(options, 0, sizeof(Options))
    while at < argv.argc:
        word = &argv.args[at]
        at += 1
        expiry = expiry_kind(word)
        if expiry != EXPIRY_NONE:
            if at == argv.argc or (options.expiry != EXPIRY_NONE and options.expiry != expiry):
                return False
            options.expiry = expiry
            options.time = &argv.args[at]
            at += 1
        elif is_word(word, b"nx", 2) and not options.flags & OPTION_XX:
            options.flags |= OPTION_NX
        elif is_word(word, b"xx", 2) and not options.flags & OPTION_NX:
            options.flags |= OPTION_XX
        elif is_word(word, b"get", 3):
            options.flags |= OPTION_GET
        elif is_word(word, b"keepttl", 7):
            options.flags |= OPTION_KEEPTTL
        elif is_word(word, b"persist", 7):
            options.flags |= OPTION_PERSIST
        else:
            comparison = comparison_named(word)
            if (comparison == COMPARE_NONE or at == argv.argc
                    or options.flags & (OPTION_NX | OPTION_XX)
                    or (options.comparison != COMPARE_NONE and options.comparison != comparison)):
                return False
            options.flags |= OPTION_COMPARISON
            options.comparison = comparison
            options.operand = &argv.args[at]
            at += 1
    if options.expiry != EXPIRY_NONE:
        allowed &= ~(OPTION_KEEPTTL | OPTION_PERSIST)
    return options.flags & ~allowed == 0


cdef bint read_set_options(const Shard *shard, const Argv *argv, uint32_t at, int allowed,
                           Options *options, int64_t *expire_ms, Buffer *out) noexcept nogil:
    """`expire_ms` becomes a time, EXPIRE_KEEP or EXPIRE_NONE."""
    if unlikely(not parse_options(argv, at, allowed | OPTION_NX | OPTION_XX | OPTION_KEEPTTL,
                                  options)):
        fail_syntax(out)
        return False
    expire_ms[0] = EXPIRE_KEEP if options.flags & OPTION_KEEPTTL else EXPIRE_NONE
    return options.expiry == EXPIRY_NONE or read_expiry(
        shard, argv, options.expiry, options.time, expire_ms, out)


cdef void write_digest(const char *data, size_t n, char *text) noexcept:
    """Write DIGEST_LENGTH digits and a NUL. The xxhash package only has a Python interface."""
    cdef unsigned long long hash = xxh3_64_intdigest(
        PyMemoryView_FromMemory(<char *>data, <Py_ssize_t>n, PyBUF_READ))
    snprintf(text, DIGEST_LENGTH + 1, b"%016llx", hash)


cdef int compare(Comparison comparison, const Arg *operand, const Entry *entry,
                 Buffer *out) noexcept:
    """Whether a string passes a comparison, or -1 after an error. A missing key equals nothing."""
    cdef char scratch[24]
    cdef char text[DIGEST_LENGTH + 1]
    cdef size_t n
    cdef const char *data
    cdef bint equal = False
    if entry != NULL:
        data = entry_string(entry, scratch, &n)
        if comparison == COMPARE_IFEQ or comparison == COMPARE_IFNE:
            equal = n == operand.length and memcmp(data, operand.data, n) == 0
        elif operand.length == DIGEST_LENGTH:
            write_digest(data, n, text)
            equal = is_word(operand, text, DIGEST_LENGTH)
        else:
            fail(out, b"ERR must be exactly 16 hexadecimal characters")
            return -1
    return equal == (comparison == COMPARE_IFEQ or comparison == COMPARE_IFDEQ)


cdef void release_adopted(Blob *blob) noexcept nogil:
    zmq_message_close(blob.context)
    free(blob)


cdef Blob *adopt_value(Message *message, const Arg *value) noexcept:
    """The only holder that may be adopted is the Assembly of a large replicated part."""
    cdef Blob *blob
    if message.holder != NULL:
        return blob_slice((<Assembly>message.holder).blob, value.data, value.length)
    blob = <Blob *>malloc(sizeof(Blob))
    if blob == NULL:
        out_of_memory(sizeof(Blob))
    memset(blob, 0, sizeof(Blob))
    blob.references = 1
    blob.data = value.data
    blob.length = value.length
    blob.release = release_adopted
    message_move_zmq(message, blob.context)
    return blob


cdef void set_value(Shard *shard, const Key *key, const Arg *value, int64_t expire_ms) noexcept:
    """Store a value; a large one that came in a message of its own, and fills it, is kept there."""
    cdef Blob *blob
    if unlikely(shard.adopt != NULL and value.length > INLINE_BYTES_MAX
                and value.length > shard.adopt.size // 4 * 3):
        if store_compresses(shard.store, value.length) and store_set_compressed(
                shard.store, key, value.data, value.length, expire_ms) != NULL:
            return
        blob = adopt_value(shard.adopt, value)
        shard.adopt = NULL
        store_set_blob(shard.store, key, blob, expire_ms)
    else:
        store_set_string(shard.store, key, value.data, value.length, expire_ms, FORM_SHORTEST)


cdef void log_set(Shard *shard, const Arg *key, const Arg *value, int64_t expire_ms) noexcept nogil:
    """Log an unconditional SET with an absolute time, which any Redis or Valkey can replay."""
    if shard_logs(shard):
        shard_log(shard, 3 if expire_ms == EXPIRE_NONE else 4 if expire_ms == EXPIRE_KEEP else 5,
                  b"SET", 3)
        shard_log_arg(shard, key)
        shard_log_arg(shard, value)
        if expire_ms == EXPIRE_KEEP:
            log_argument(shard.store, b"KEEPTTL", 7)
        elif expire_ms != EXPIRE_NONE:
            log_argument(shard.store, b"PXAT", 4)
            shard_log_number(shard, expire_ms)


cdef void log_without_get(Shard *shard, const Argv *argv) noexcept nogil:
    cdef uint32_t i, argc = argv.argc
    for i in range(3, argv.argc):
        argc -= is_word(&argv.args[i], b"get", 3)
    shard_log(shard, argc, argv.args[0].data, argv.args[0].length)
    for i in range(1, argv.argc):
        if i < 3 or not is_word(&argv.args[i], b"get", 3):
            shard_log_arg(shard, &argv.args[i])


cdef void log_key(Shard *shard, const Argv *argv, const char *name) noexcept nogil:
    """Log a command whose only argument is the key."""
    if shard_logs(shard):
        shard_log(shard, 2, name, strlen(name))
        shard_log_arg(shard, &argv.args[1])


cdef int get(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Entry *entry = store_read(shard.store, &argv.key, True)
    if entry == NULL:
        reply_null(out, shard.resp)
        return NATIVE_DONE
    if unlikely(entry_type(entry) != TYPE_STRING):
        return reply_wrong_type(out)
    return reply_string(shard, entry, out)


cdef int set_(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    if unlikely(argv.argc > 3):
        return set_with_options(shard, argv, out)
    if unlikely(shard.store.lfu):       # opening the key counts an access
        store_write(shard.store, &argv.key)
    set_value(shard, &argv.key, &argv.args[2], EXPIRE_NONE)
    shard_changed(shard, &argv.key, EVENT_SET, 1)
    if shard_logs(shard):
        log_raw(shard.store)
    return reply_ok(out)


cdef int set_with_options(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Options options
    cdef int64_t expire_ms
    cdef Entry *entry = NULL
    cdef int status = NATIVE_DONE, passes
    if not read_set_options(shard, argv, 3, OPTION_GET | OPTION_COMPARISON, &options, &expire_ms,
                            out):
        return NATIVE_DONE
    cdef int flags = options.flags
    if flags & OPTION_GET:
        entry = store_read(shard.store, &argv.key, True)
    elif flags & ~OPTION_KEEPTTL or shard.store.lfu:
        entry = store_write(shard.store, &argv.key)
    passes = not flags & (OPTION_XX if entry == NULL else OPTION_NX)
    if flags & OPTION_GET or (passes and flags & OPTION_COMPARISON):
        if entry != NULL and entry_type(entry) != TYPE_STRING:
            return reply_wrong_type(out)
    if passes and flags & OPTION_COMPARISON:
        passes = compare(options.comparison, options.operand, entry, out)
        if passes < 0:
            return NATIVE_DONE

    if flags & OPTION_GET and entry != NULL:
        status = reply_string(shard, entry, out)
    elif flags & OPTION_GET or not passes:
        reply_null(out, shard.resp)
    else:
        reply_ok(out)
    if not passes:
        return status

    set_value(shard, &argv.key, &argv.args[2], expire_ms)
    shard_changed(shard, &argv.key, EVENT_SET, 1)
    if expire_ms >= 0:
        shard_notify(shard, &argv.key, EVENT_EXPIRE)
    if shard_logs(shard):
        if flags & OPTION_COMPARISON or (expire_ms >= 0 and options.expiry != EXPIRY_PXAT):
            log_set(shard, &argv.args[1], &argv.args[2], expire_ms)
        elif flags & OPTION_GET and expire_ms < 0:
            log_without_get(shard, argv)
        else:
            log_raw(shard.store)
    return status


cdef int setex_in(Shard *shard, const Argv *argv, Buffer *out, ExpiryKind kind) noexcept:
    cdef int64_t expire_ms
    if not read_expiry(shard, argv, kind, &argv.args[2], &expire_ms, out):
        return NATIVE_DONE
    set_value(shard, &argv.key, &argv.args[3], expire_ms)
    shard_changed(shard, &argv.key, EVENT_SET, 1)
    shard_notify(shard, &argv.key, EVENT_EXPIRE)
    log_set(shard, &argv.args[1], &argv.args[3], expire_ms)
    return reply_ok(out)


cdef int setex(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return setex_in(shard, argv, out, EXPIRY_EX)


cdef int psetex(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return setex_in(shard, argv, out, EXPIRY_PX)


cdef int setnx(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    if store_write(shard.store, &argv.key) != NULL:
        reply_integer(out, 0)
        return NATIVE_DONE
    set_value(shard, &argv.key, &argv.args[2], EXPIRE_NONE)
    shard_changed(shard, &argv.key, EVENT_SET, 1)
    reply_integer(out, 1)
    return NATIVE_DONE


cdef int getset(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Entry *entry = store_read(shard.store, &argv.key, True)
    cdef int status = NATIVE_DONE
    if entry == NULL:
        reply_null(out, shard.resp)
    elif entry_type(entry) != TYPE_STRING:
        return reply_wrong_type(out)
    else:
        status = reply_string(shard, entry, out)
    set_value(shard, &argv.key, &argv.args[2], EXPIRE_NONE)
    shard_changed(shard, &argv.key, EVENT_SET, 1)
    log_set(shard, &argv.args[1], &argv.args[2], EXPIRE_NONE)
    return status


cdef int getdel(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Entry *entry = store_read(shard.store, &argv.key, True)
    cdef int status
    if entry == NULL:
        reply_null(out, shard.resp)
        return NATIVE_DONE
    if entry_type(entry) != TYPE_STRING:
        return reply_wrong_type(out)
    status = reply_string(shard, entry, out)
    store_delete(shard.store, &argv.key)
    shard_changed(shard, &argv.key, EVENT_DEL, 1)
    log_key(shard, argv, b"DEL")
    return status


cdef int getex(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Options options
    cdef int64_t expire_ms = EXPIRE_NONE
    if not parse_options(argv, 2, OPTION_PERSIST, &options):
        return fail_syntax(out)
    cdef Entry *entry = store_read(shard.store, &argv.key, True)
    if entry == NULL:
        reply_null(out, shard.resp)
        return NATIVE_DONE
    if entry_type(entry) != TYPE_STRING:
        return reply_wrong_type(out)
    if options.expiry != EXPIRY_NONE and not read_expiry(
            shard, argv, options.expiry, options.time, &expire_ms, out):
        return NATIVE_DONE
    if argv.argc > 2:
        # Before the reply shares a large value, which an undo log would then count as a copy.
        store_changing(shard.store, &argv.key)
    cdef int status = reply_string(shard, entry, out)
    if options.expiry >= EXPIRY_EXAT and store_has_passed(shard.store, expire_ms):
        store_delete(shard.store, &argv.key)
        shard_changed(shard, &argv.key, EVENT_DEL, 1)
        log_key(shard, argv, deletion_name(shard.store, LAZY_EXPIRE))
    elif options.expiry != EXPIRY_NONE:
        store_set_expire(shard.store, &argv.key, expire_ms)
        shard_changed(shard, &argv.key, EVENT_EXPIRE, 1)
        if shard_logs(shard):
            shard_log(shard, 3, b"PEXPIREAT", 9)
            shard_log_arg(shard, &argv.args[1])
            shard_log_number(shard, expire_ms)
    elif options.flags & OPTION_PERSIST and entry_expire_ms(entry) != EXPIRE_NONE:
        store_set_expire(shard.store, &argv.key, EXPIRE_NONE)
        shard_changed(shard, &argv.key, EVENT_PERSIST, 1)
        log_key(shard, argv, b"PERSIST")
    return status


cdef int digest(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Entry *entry = store_read(shard.store, &argv.key, True)
    cdef char scratch[24]
    cdef char text[DIGEST_LENGTH + 1]
    cdef size_t n
    if entry == NULL:
        reply_null(out, shard.resp)
        return NATIVE_DONE
    if entry_type(entry) != TYPE_STRING:
        return reply_wrong_type(out)
    cdef const char *data = entry_string(entry, scratch, &n)
    write_digest(data, n, text)
    reply_bulk(out, text, DIGEST_LENGTH)
    return NATIVE_DONE


cdef int delete_if(Shard *shard, const Argv *argv, Buffer *out, bint condition) noexcept:
    cdef bint deleted = condition and store_delete(shard.store, &argv.key)
    if deleted:
        shard_changed(shard, &argv.key, EVENT_DEL, 1)
        log_key(shard, argv, b"DEL")
    reply_integer(out, deleted)
    return NATIVE_DONE


cdef int delex(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    if argv.argc != 2 and argv.argc != 4:
        return fail_arity(out, argv)
    cdef Entry *entry = store_write(shard.store, &argv.key)
    if argv.argc == 2 or entry == NULL:
        return delete_if(shard, argv, out, entry != NULL)
    if entry_type(entry) != TYPE_STRING:
        return fail(out, b"ERR Key should be of string type if conditions are specified")
    cdef Comparison comparison = comparison_named(&argv.args[2])
    if comparison == COMPARE_NONE:
        return fail(out, b"ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")
    cdef int passes = compare(comparison, &argv.args[3], entry, out)
    return NATIVE_DONE if passes < 0 else delete_if(shard, argv, out, passes)


cdef int delifeq(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Entry *entry = store_write(shard.store, &argv.key)
    if entry != NULL and entry_type(entry) != TYPE_STRING:
        return reply_wrong_type(out)
    return delete_if(shard, argv, out, compare(COMPARE_IFEQ, &argv.args[2], entry, out))


cdef int add(Shard *shard, const Argv *argv, Buffer *out, int64_t increment) noexcept:
    cdef Entry *entry = store_find(shard.store, &argv.key)
    cdef int64_t value = 0
    if likely(entry != NULL) and not store_is_expired(shard.store, entry):
        store_touch(shard.store, entry)
        if unlikely(entry_type(entry) != TYPE_STRING):
            return reply_wrong_type(out)
        if unlikely(not entry_integer(entry, &value)):
            return fail(out, b"ERR value is not an integer or out of range")
        if unlikely(
            (increment < 0 and value < 0 and increment < INT64_MIN - value)
            or (increment > 0 and value > 0 and increment > INT64_MAX - value)
        ):
            return fail(out, b"ERR increment or decrement would overflow")
    value += increment
    store_set_integer(shard.store, &argv.key, value, EXPIRE_KEEP)
    shard_changed(shard, &argv.key, EVENT_INCRBY, 1)
    reply_integer(out, value)
    return NATIVE_DONE


cdef int incr(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return add(shard, argv, out, 1)


cdef int decr(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return add(shard, argv, out, -1)


cdef int incrby(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef int64_t increment
    if not read_integer(&argv.args[2], &increment, out):
        return NATIVE_DONE
    return add(shard, argv, out, increment)


cdef int decrby(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef int64_t decrement
    if not read_integer(&argv.args[2], &decrement, out):
        return NATIVE_DONE
    if decrement == INT64_MIN:
        return fail(out, b"ERR decrement would overflow")
    return add(shard, argv, out, -decrement)


cdef int incrbyfloat(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    """It is logged as the SET of its result: another machine may round differently."""
    cdef Entry *entry = store_write(shard.store, &argv.key)
    cdef long double value = 0, increment = 0
    cdef char text[LONG_DOUBLE_BYTES_MAX]
    cdef Arg number = Arg(b"0", 1)
    if entry != NULL:
        if entry_type(entry) != TYPE_STRING:
            return reply_wrong_type(out)
        number.data = entry_string(entry, text, &number.length)
    if not (parse_long_double(number.data, number.length, &value)
            and parse_long_double(argv.args[2].data, argv.args[2].length, &increment)):
        return fail(out, b"ERR value is not a valid float")
    value += increment
    if not isfinite(value):
        return fail(out, b"ERR increment would produce NaN or Infinity")
    number.data = text
    number.length = <size_t>format_long_double(text, value)
    store_set_string(shard.store, &argv.key, text, number.length, EXPIRE_KEEP, FORM_TEXT)
    shard_changed(shard, &argv.key, EVENT_INCRBYFLOAT, 1)
    log_set(shard, &argv.args[1], &number, EXPIRE_KEEP)
    reply_bulk(out, text, number.length)
    return NATIVE_DONE


cdef int fail_too_long(Buffer *out) noexcept nogil:
    return fail(out, b"ERR string exceeds maximum allowed size (proto-max-bulk-len)")


cdef int append(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Entry *entry = store_find(shard.store, &argv.key)
    cdef const Arg *value = &argv.args[2]
    cdef size_t n
    if entry == NULL or store_is_expired(shard.store, entry):
        set_value(shard, &argv.key, value, EXPIRE_NONE)
        n = value.length
    elif entry_type(entry) != TYPE_STRING:
        store_touch(shard.store, entry)
        return reply_wrong_type(out)
    elif entry_string_length(entry) + value.length > <size_t>shard.bulk_bytes_max:
        store_touch(shard.store, entry)
        return fail_too_long(out)
    else:
        store_touch(shard.store, entry)
        n = store_append(shard.store, &argv.key, value.data, value.length)
    shard_changed(shard, &argv.key, EVENT_APPEND, 1)
    reply_integer(out, <int64_t>n)
    return NATIVE_DONE


cdef int strlen_(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Entry *entry = store_read(shard.store, &argv.key, True)
    if entry == NULL:
        reply_integer(out, 0)
    elif entry_type(entry) != TYPE_STRING:
        return reply_wrong_type(out)
    else:
        reply_integer(out, <int64_t>entry_string_length(entry))
    return NATIVE_DONE


cdef size_t EXPANDED_BYTES_MIN = 64 << 10   # GETRANGE leaves shorter strings compressed


cdef int getrange(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef int64_t start, end
    cdef Entry *entry
    cdef char scratch[24]
    cdef size_t n
    cdef const char *data
    if not read_integer(&argv.args[2], &start, out):
        return NATIVE_DONE
    if not read_integer(&argv.args[3], &end, out):
        return NATIVE_DONE
    entry = store_read(shard.store, &argv.key, True)
    if entry == NULL:
        reply_bulk(out, b"", 0)
        return NATIVE_DONE
    if entry_type(entry) != TYPE_STRING:
        return reply_wrong_type(out)
    n = entry_string_length(entry)
    if not part_of(<int64_t>n, &start, &end):
        reply_bulk(out, b"", 0)
        return NATIVE_DONE
    # Reading most of it, or a short one, costs about as much as a GET. A replica must not outgrow
    # its primary, which keeps the string compressed.
    if (<size_t>(end - start + 1) <= n // 2 and n > EXPANDED_BYTES_MIN
            and not shard.store.replica):
        entry = store_read_part(shard.store, &argv.key, entry)
    data = entry_string(entry, scratch, &n)
    reply_bulk(out, data + start, <size_t>(end - start + 1))
    return NATIVE_DONE


cdef int setrange(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef int64_t offset
    cdef Entry *entry
    cdef const Arg *value = &argv.args[3]
    cdef size_t n
    if not read_integer(&argv.args[2], &offset, out):
        return NATIVE_DONE
    if offset < 0:
        return fail(out, b"ERR offset is out of range")
    entry = store_write(shard.store, &argv.key)
    if entry != NULL and entry_type(entry) != TYPE_STRING:
        return reply_wrong_type(out)
    if value.length == 0:
        reply_integer(out, <int64_t>entry_string_length(entry) if entry != NULL else 0)
        return NATIVE_DONE
    if offset > shard.bulk_bytes_max - <int64_t>value.length:
        return fail_too_long(out)
    n = store_set_range(shard.store, &argv.key, <size_t>offset, value.data, value.length)
    shard_changed(shard, &argv.key, EVENT_SETRANGE, 1)
    reply_integer(out, <int64_t>n)
    return NATIVE_DONE


cdef uint32_t look_ahead(Shard *shard, const Argv *argv, uint32_t first, uint32_t step,
                         Key *keys) noexcept:
    """Make keys of the next arguments, WINDOW at most, and prefetch what they lead to; how many."""
    cdef uint32_t count = 0, i
    cdef Database *database = shard.store.databases[shard.store.physical[shard.database]]
    while count < WINDOW and first < argv.argc:
        key_at(shard, &argv.args[first], &keys[count])
        if likely(database != NULL):
            prefetch(&database.keys[keys[count].slot])
        count += 1
        first += step
    for i in range(count):
        store_prefetch_table(shard.store, &keys[i])
    for i in range(count):
        store_prefetch_bucket(shard.store, &keys[i])
    for i in range(count):
        store_prefetch_entry(shard.store, &keys[i])
    return count


cdef size_t reply_limit(Context ctx, const Shard *shard) except 0:
    """The size beyond which nobody will read the running command's reply: see protocol/oversize."""
    cdef size_t limit = ctx.settings.reply_bytes_max
    cdef bint is_internal = shard.flags & RUN_INTERNAL or ctx.transaction is not None
    if (limit == 0 or (is_internal and not shard.flags & REPLY_FOR_CLIENT)
            or (ctx.scripts is not None and ctx.scripts.runs)):
        return <size_t>INT64_MAX
    return max(limit, <size_t>OVERSIZE_BYTES_MIN)


cdef int mget(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef size_t start = out.used, limit = OVERSIZE_BYTES_MIN
    cdef uint32_t i, ahead = 0, at = 0
    cdef Key keys[WINDOW]
    cdef Entry *entry
    cdef char scratch[24]
    cdef size_t n
    cdef const char *data
    reply_header(out, c"*", argv.argc - 1)
    for i in range(1, argv.argc):
        if at == ahead:
            ahead = look_ahead(shard, argv, i, 1, keys)
            at = 0
        entry = store_read(shard.store, &keys[at], True)
        at += 1
        if entry == NULL or entry_type(entry) != TYPE_STRING:
            reply_null(out, shard.resp)
        else:
            n = entry_string_length(entry)
            if unlikely(out.used - start + n > limit):
                limit = reply_limit(ctx, shard)
                if out.used - start + n > limit:
                    data = entry_string(entry, scratch, &n)
                    reply_header(out, c"$", n)
                    buffer_append(out, data, min(n, limit))
                    break
            reply_copy(entry, out)
    return NATIVE_DONE


cdef void set_all(Shard *shard, const Argv *argv) noexcept:
    cdef uint32_t i, ahead = 0, at = 0
    cdef Key keys[WINDOW]
    for i in range(1, argv.argc, 2):
        if at == ahead:
            ahead = look_ahead(shard, argv, i, 2, keys)
            at = 0
        store_set_string(
            shard.store, &keys[at], argv.args[i + 1].data, argv.args[i + 1].length, EXPIRE_NONE,
            FORM_SHORTEST,
        )
        shard_changed(shard, &keys[at], EVENT_SET, 1)
        at += 1


cdef int mset(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    if argv.argc % 2 == 0:
        return fail_arity(out, argv)
    set_all(shard, argv)
    return reply_ok(out)


cdef int msetnx(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef uint32_t i
    cdef Key key
    if argv.argc % 2 == 0:
        return fail_arity(out, argv)
    for i in range(1, argv.argc, 2):
        key_at(shard, &argv.args[i], &key)
        if store_write(shard.store, &key) != NULL:
            reply_integer(out, 0)
            return NATIVE_DONE
    set_all(shard, argv)
    reply_integer(out, 1)
    return NATIVE_DONE


cdef int msetex(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Options options
    cdef int64_t count, expire_ms
    cdef uint32_t i
    cdef Key key
    if not (parse_int64(argv.args[1].data, argv.args[1].length, &count)
            and 0 < count <= INT32_MAX):
        return fail(out, b"ERR invalid numkeys value")
    if 2 + 2 * count > <int64_t>argv.argc:
        return fail(out, b"ERR wrong number of key-value pairs")
    cdef uint32_t end = 2 + 2 * <uint32_t>count
    if not read_set_options(shard, argv, end, 0, &options, &expire_ms, out):
        return NATIVE_DONE
    if options.flags & (OPTION_NX | OPTION_XX):
        for i in range(2, end, 2):
            key_at(shard, &argv.args[i], &key)
            if options.flags & (OPTION_XX if store_write(shard.store, &key) == NULL else OPTION_NX):
                reply_integer(out, 0)
                return NATIVE_DONE
    for i in range(2, end, 2):
        key_at(shard, &argv.args[i], &key)
        store_set_string(shard.store, &key, argv.args[i + 1].data, argv.args[i + 1].length,
                         expire_ms, FORM_SHORTEST)
        log_set(shard, &argv.args[i], &argv.args[i + 1], expire_ms)
        if expire_ms >= 0:
            shard_notify(shard, &key, EVENT_EXPIRE)
        shard_changed(shard, &key, EVENT_SET, 1)
    reply_integer(out, 1)
    return NATIVE_DONE


def register(NativeLane lane):
    """Add this family's native handlers to a shard's lane."""
    lane.add("GET", get)
    lane.add("SET", set_)
    lane.add("SETEX", setex)
    lane.add("PSETEX", psetex)
    lane.add("SETNX", setnx)
    lane.add("GETSET", getset)
    lane.add("GETDEL", getdel)
    lane.add("INCR", incr)
    lane.add("DECR", decr)
    lane.add("INCRBY", incrby)
    lane.add("DECRBY", decrby)
    lane.add("APPEND", append)
    lane.add("STRLEN", strlen_)
    lane.add("GETRANGE", getrange)
    lane.add("SUBSTR", getrange)
    lane.add("SETRANGE", setrange)
    add_with_context(lane, "MGET", mget)
    lane.add("MSET", mset)
    lane.add("MSETNX", msetnx)
    lane.add("MSETEX", msetex)
    lane.add("GETEX", getex)
    lane.add("INCRBYFLOAT", incrbyfloat)
    lane.add("DIGEST", digest)
    lane.add("DELEX", delex)
    lane.add("DELIFEQ", delifeq)
