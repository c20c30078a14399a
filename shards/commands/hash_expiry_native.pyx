"""Native handlers of the commands that hash_expiry.py declares.

They are logged without conditions, with absolute times and with only the fields that changed, so a
replay does not depend on when it runs.
"""

from protocol.version import REPORTED

from libc.stdint cimport INT32_MAX, int64_t, uint32_t
from libc.string cimport memset, strlen

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.numbers cimport parse_int64
from protocol.reply cimport reply_header, reply_integer, reply_null
from shards.commands.arguments_native cimport (
    EXPIRY_EX, EXPIRY_EXAT, EXPIRY_NONE, EXPIRY_PX, EXPIRY_PXAT, ExpiryKind, expiry_kind,
    expiry_to_ms, fail, fail_arity, fail_expire_time, fail_quoting, read_at_least, read_integer,
)
from shards.commands.common_native cimport is_word
from shards.commands.hash_access cimport (
    MISSING, OPENED, WRONG, Opened, open_to_read, open_to_write, reply_field, save, save_deletion,
    set_all,
)
from shards.keyspace.entry cimport Entry
from shards.keyspace.store cimport store_has_passed
from shards.lane.effects cimport log_argument
from shards.lane.events cimport EVENT_HEXPIRE, EVENT_HPERSIST, EVENT_HSET
from shards.lane.handler cimport (
    NATIVE_DONE, Arg, Argv, NativeLane, Shard, shard_changed, shard_log, shard_log_arg,
    shard_log_number, shard_logs, shard_notify,
)
from shards.lane.wall_clock cimport wall_ms
from shards.types.field_ttls cimport DEADLINE_MAX
from shards.types.hash cimport (
    Hash, hash_deadline, hash_delete, hash_has, hash_length, hash_make, hash_set_deadline,
    hash_update,
)

cdef enum:                      # the reply for each field
    NO_FIELD = -2
    NO_TTL = -1
    REFUSED = 0
    UPDATED = 1
    DELETED = 2

cdef enum Action:               # what happens to the fields
    ACTION_NONE = 0
    ACTION_EXPIRE
    ACTION_DELETE
    ACTION_PERSIST
    ACTION_KEEP_TTL

cdef enum Condition:
    IF_NX = 1
    IF_XX = 2
    IF_GT = 4
    IF_LT = 8
    IF_FNX = 16
    IF_FXX = 32

cdef struct Request:            # zeroed before parsing
    const Arg *words            # fields, or fields and values
    uint32_t count              # of words
    Action action
    int64_t deadline            # ACTION_EXPIRE, as given
    int conditions


cdef const char *MISPLACED_FIELDS = (
    b"ERR Mandatory argument FIELDS is missing or not at the right position")
cdef const char *COUNT_MISMATCH = (
    b"ERR The `numfields` parameter must match the number of arguments")
cdef const char *COUNT_NOT_POSITIVE = b"ERR Parameter `numFields` should be greater than 0"


# Parsing. Each function returns False after an error reply.

cdef inline bint reject(Buffer *out, const char *message) noexcept nogil:
    fail(out, message)
    return False


cdef bint reject_unknown(Buffer *out, const Arg *word) noexcept nogil:
    fail_quoting(out, b"ERR unknown argument: ", word)
    return False


cdef bint read_deadline(const Shard *shard, const Argv *argv, ExpiryKind kind, const Arg *arg,
                        Request *request, Buffer *out) noexcept nogil:
    """Valkey's logs may have times beyond DEADLINE_MAX, which `storable` caps."""
    if not read_integer(arg, &request.deadline, out):
        return False
    if request.deadline < 0:
        return reject(out, b"ERR invalid expire time, must be >= 0")
    if not expiry_to_ms(shard, kind, &request.deadline) or (
            request.deadline > DEADLINE_MAX and not shard.store.replaying):
        fail_expire_time(out, argv)
        return False
    request.action = (
        ACTION_DELETE if store_has_passed(shard.store, request.deadline) else ACTION_EXPIRE)
    return True


cdef inline int64_t storable(int64_t deadline) noexcept nogil:
    return max(<int64_t>1, min(deadline, DEADLINE_MAX))


cdef bint read_fields(const Argv *argv, Request *request, Buffer *out) noexcept nogil:
    """The fields of a command without options."""
    cdef int64_t count
    if not is_word(&argv.args[2], b"fields", 6):
        return reject(out, MISPLACED_FIELDS)
    if not read_at_least(&argv.args[3], 1, &count, out,
                         b"ERR Number of fields must be a positive integer"):
        return False
    if count != <int64_t>argv.argc - 4:
        return reject(out, COUNT_MISMATCH)
    request.words = &argv.args[4]
    request.count = argv.argc - 4
    return True


cdef bint read_counted(const Argv *argv, uint32_t at, int64_t step, const char *bad_count,
                       Request *request, Buffer *out) noexcept nogil:
    """The number of fields, which is at `at`, and `step` words for each."""
    cdef int64_t count
    if not (parse_int64(argv.args[at].data, argv.args[at].length, &count)
            and 0 < count <= INT32_MAX):
        return reject(out, bad_count)
    if step * count > <int64_t>(argv.argc - at - 1):
        return reject(out, b"ERR wrong number of arguments")
    request.words = &argv.args[at + 1]
    request.count = <uint32_t>(step * count)
    return True


cdef int condition_of(const Arg *word) noexcept nogil:
    """The HEXPIRE condition that `word` names, or 0."""
    if is_word(word, b"nx", 2):
        return IF_NX
    if is_word(word, b"xx", 2):
        return IF_XX
    if is_word(word, b"gt", 2):
        return IF_GT
    return IF_LT if is_word(word, b"lt", 2) else 0


cdef const char *error_in_74(const Argv *argv) noexcept nogil:
    """Redis 7.4's error for invalid HEXPIRE arguments. It expects `[condition] FIELDS count`."""
    cdef const Arg *word = &argv.args[4 if condition_of(&argv.args[3]) else 3]
    cdef int64_t count
    if not is_word(word, b"fields", 6):
        return MISPLACED_FIELDS
    if not (parse_int64(word[1].data, word[1].length, &count) and count > 0):
        return COUNT_NOT_POSITIVE
    return COUNT_MISMATCH


cdef bint read_conditional_fields(const Argv *argv, Request *request, Buffer *out) noexcept nogil:
    """HEXPIRE's condition and fields, in either order."""
    cdef uint32_t at = 3
    cdef const Arg *word
    while at < argv.argc:
        word = &argv.args[at]
        at += 1
        if is_word(word, b"fields", 6):
            if request.count:
                return reject(out, b"ERR FIELDS keyword specified multiple times")
            if at + 1 >= argv.argc:
                return reject(out, b"ERR FIELDS requires at least numfields and one field argument")
            if not read_counted(argv, at, 1, COUNT_NOT_POSITIVE, request, out):
                return False
            at += 1 + request.count
        elif condition_of(word):
            request.conditions |= condition_of(word)
        else:
            return reject_unknown(out, word)
    if not request.count:
        return reject(out, b"ERR missing FIELDS argument")
    if request.conditions & (request.conditions - 1) and request.conditions not in (
            IF_XX | IF_GT, IF_XX | IF_LT):      # Valkey allows these two
        return reject(out, b"ERR Multiple condition flags specified")
    return True


cdef bint read_set_condition(const Arg *word, Request *request, Buffer *out) noexcept nogil:
    """HSETEX's FNX and FXX test the fields. Valkey's NX and XX test the key."""
    if is_word(word, b"fnx", 3) or is_word(word, b"fxx", 3):
        if request.conditions & (IF_FNX | IF_FXX):
            return reject(out, b"ERR Only one of FXX or FNX arguments can be specified")
        request.conditions |= IF_FNX if is_word(word, b"fnx", 3) else IF_FXX
    elif request.conditions & (IF_NX | IF_XX):
        return reject_unknown(out, word)
    elif is_word(word, b"nx", 2):
        request.conditions |= IF_NX
    elif is_word(word, b"xx", 2):
        request.conditions |= IF_XX
    else:
        return reject_unknown(out, word)
    return True


cdef bint read_options(const Shard *shard, const Argv *argv, bint sets, Request *request,
                       Buffer *out) noexcept nogil:
    """The arguments of HGETEX, or with `sets` of HSETEX, in any order."""
    cdef Arg timeless = Arg(b"KEEPTTL arguments can be specified", 34)
    cdef uint32_t at = 2
    cdef const Arg *word
    cdef ExpiryKind kind
    if not sets:
        timeless.data = b"PERSIST arguments can be specified"
    while at < argv.argc:
        word = &argv.args[at]
        at += 1
        kind = expiry_kind(word)
        if is_word(word, b"fields", 6):
            if request.count:
                return reject(out, b"ERR FIELDS keyword specified multiple times")
            if at == argv.argc:
                fail_arity(out, argv)
                return False
            if not read_counted(argv, at, 1 + sets, b"ERR invalid number of fields", request, out):
                return False
            at += 1 + request.count
        elif kind != EXPIRY_NONE or (
                is_word(word, b"keepttl", 7) if sets else is_word(word, b"persist", 7)):
            if request.action != ACTION_NONE:
                fail_quoting(out, b"ERR Only one of EX, PX, EXAT, PXAT or ", &timeless)
                return False
            if kind == EXPIRY_NONE:
                request.action = ACTION_KEEP_TTL if sets else ACTION_PERSIST
                continue
            if at == argv.argc:
                return reject(out, b"ERR missing expire time")
            if not read_deadline(shard, argv, kind, word + 1, request, out):
                return False
            at += 1
        elif not sets:
            return reject_unknown(out, word)
        elif not read_set_condition(word, request, out):
            return False
    return request.count != 0 or reject(out, b"ERR missing FIELDS argument")


# Changing fields

cdef bint allows(int condition, int64_t old, int64_t new) noexcept nogil:
    """No TTL counts as an infinite one."""
    if condition == IF_NX:
        return old == 0
    if condition & IF_XX and old == 0:
        return False
    if condition & IF_GT:
        return 0 < old < new
    return old == 0 or new < old or not condition & IF_LT


cdef int change_field(Hash *hash, const Arg *field, const Request *request) noexcept nogil:
    if not hash_has(hash, field.data, field.length):
        return NO_FIELD
    if request.conditions and not allows(
            request.conditions, hash_deadline(hash, field.data, field.length), request.deadline):
        return REFUSED
    if request.action == ACTION_DELETE:
        hash_delete(hash, field.data, field.length)
        return DELETED
    if request.action == ACTION_EXPIRE:
        hash_set_deadline(hash, field.data, field.length, storable(request.deadline))
    elif request.action == ACTION_PERSIST and hash_deadline(hash, field.data, field.length):
        hash_set_deadline(hash, field.data, field.length, 0)
    else:
        return NO_TTL
    return UPDATED


cdef void log_start(Shard *shard, const Argv *argv, const char *name,
                    uint32_t after_key) noexcept nogil:
    shard_log(shard, 2 + after_key, name, strlen(name))
    shard_log_arg(shard, &argv.args[1])


cdef void log_count(Shard *shard, uint32_t fields) noexcept nogil:
    log_argument(shard.store, b"FIELDS", 6)
    shard_log_number(shard, fields)


cdef void log_change(Shard *shard, const Argv *argv, const Request *request, const Arg *fields,
                     uint32_t count) noexcept nogil:
    cdef uint32_t i
    if request.action == ACTION_DELETE:
        log_start(shard, argv, b"HDEL", count)
    elif request.action == ACTION_PERSIST:
        log_start(shard, argv, b"HPERSIST", 2 + count)
        log_count(shard, count)
    else:
        log_start(shard, argv, b"HPEXPIREAT", 3 + count)
        shard_log_number(shard, storable(request.deadline))
        log_count(shard, count)
    for i in range(count):
        shard_log_arg(shard, &fields[i])


cdef int change_fields(Shard *shard, const Argv *argv, Entry *entry, Hash *hash,
                       const Request *request, bint with_values, Buffer *out) noexcept:
    """Apply the action to each field, and reply with the outcomes or the values before it."""
    cdef Buffer changed = Buffer(NULL, 0, 0)     # of Arg, only if they are logged
    cdef const Arg *field
    cdef uint32_t i, count = 0
    cdef int outcome = NO_FIELD
    reply_header(out, c"*", request.count)
    for i in range(request.count):
        field = &request.words[i]
        if with_values and entry == NULL:
            reply_null(out, shard.resp)
        elif with_values:
            reply_field(shard, hash, field, out)
        if entry != NULL:
            outcome = change_field(hash, field, request)
        if not with_values:
            reply_integer(out, outcome)
        if outcome >= UPDATED:
            count += 1
            if shard_logs(shard):
                buffer_append(&changed, <const char *>field, sizeof(Arg))
    if count == 0:
        return NATIVE_DONE
    if changed.used:
        log_change(shard, argv, request, <const Arg *>changed.data, count)
        buffer_free(&changed)
    if request.action == ACTION_DELETE:
        save_deletion(shard, argv, entry, hash, count)
    else:
        save(shard, argv, entry, hash)
        shard_changed(shard, &argv.key,
                      EVENT_HEXPIRE if request.action == ACTION_EXPIRE else EVENT_HPERSIST, count)
    return NATIVE_DONE


cdef int expire(Shard *shard, const Argv *argv, Buffer *out, ExpiryKind kind) noexcept:
    cdef Request request
    cdef Entry *entry
    cdef Hash hash
    memset(&request, 0, sizeof(request))
    if (open_to_write(shard, argv, out, &entry, &hash) == WRONG
            or not read_deadline(shard, argv, kind, &argv.args[2], &request, out)):
        return NATIVE_DONE
    cdef size_t start = out.used
    if not read_conditional_fields(argv, &request, out):
        if REPORTED.is_74:          # Redis 8's forms stay accepted; only the error differs
            out.used = start
            fail(out, error_in_74(argv))
        return NATIVE_DONE
    return change_fields(shard, argv, entry, &hash, &request, False, out)


cdef int hexpire(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return expire(shard, argv, out, EXPIRY_EX)


cdef int hpexpire(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return expire(shard, argv, out, EXPIRY_PX)


cdef int hexpireat(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return expire(shard, argv, out, EXPIRY_EXAT)


cdef int hpexpireat(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return expire(shard, argv, out, EXPIRY_PXAT)


cdef int change_listed(Shard *shard, const Argv *argv, Buffer *out, Action action) noexcept:
    cdef Request request = Request(NULL, 0, action, 0, 0)
    cdef Entry *entry
    cdef Hash hash
    if (open_to_write(shard, argv, out, &entry, &hash) == WRONG
            or not read_fields(argv, &request, out)):
        return NATIVE_DONE
    return change_fields(shard, argv, entry, &hash, &request, action == ACTION_DELETE, out)


cdef int hpersist(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return change_listed(shard, argv, out, ACTION_PERSIST)


cdef int hgetdel(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return change_listed(shard, argv, out, ACTION_DELETE)


cdef int hgetex(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Request request
    cdef Entry *entry
    cdef Hash hash
    memset(&request, 0, sizeof(request))
    if (open_to_write(shard, argv, out, &entry, &hash) == WRONG
            or not read_options(shard, argv, False, &request, out)):
        return NATIVE_DONE
    return change_fields(shard, argv, entry, &hash, &request, True, out)


cdef bint may_set(const Hash *hash, bint exists, const Request *request) noexcept nogil:
    cdef const Arg *words = request.words
    cdef uint32_t i
    cdef bint found
    if request.conditions & (IF_NX | IF_XX):
        if request.conditions & (IF_NX if exists and hash_length(hash) else IF_XX):
            return False
    if request.conditions & (IF_FNX | IF_FXX):
        for i in range(0, request.count, 2):
            found = exists and hash_has(hash, words[i].data, words[i].length)
            if request.conditions & (IF_FNX if found else IF_FXX):
                return False
    return True


cdef void log_set(Shard *shard, const Argv *argv, const Request *request) noexcept nogil:
    cdef uint32_t i, count = request.count
    if request.action == ACTION_NONE:
        log_start(shard, argv, b"HSET", count)
    elif request.action == ACTION_DELETE:
        log_start(shard, argv, b"HDEL", count // 2)
    elif request.action == ACTION_KEEP_TTL:
        log_start(shard, argv, b"HSETEX", 3 + count)
        log_argument(shard.store, b"KEEPTTL", 7)
        log_count(shard, count // 2)
    else:
        log_start(shard, argv, b"HSETEX", 4 + count)
        log_argument(shard.store, b"PXAT", 4)
        shard_log_number(shard, storable(request.deadline))
        log_count(shard, count // 2)
    for i in range(count):
        if i % 2 == 0 or request.action != ACTION_DELETE:
            shard_log_arg(shard, &request.words[i])


cdef int hsetex(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Request request
    cdef Entry *entry
    cdef Hash hash
    cdef uint32_t i
    memset(&request, 0, sizeof(request))
    if not read_options(shard, argv, True, &request, out):
        return NATIVE_DONE
    cdef Opened opened = open_to_write(shard, argv, out, &entry, &hash)
    if opened == WRONG:
        return NATIVE_DONE
    if not may_set(&hash, opened == OPENED, &request):
        reply_integer(out, 0)
        return NATIVE_DONE

    cdef const Arg *words = request.words
    if opened == MISSING:
        hash_make(&hash)
    if request.action == ACTION_KEEP_TTL:
        for i in range(0, request.count, 2):
            hash_update(
                &hash, words[i].data, words[i].length, words[i + 1].data, words[i + 1].length)
    else:
        set_all(&hash, words, request.count)
    entry = save(shard, argv, entry, &hash)
    shard_changed(shard, &argv.key, EVENT_HSET, request.count // 2)
    if shard_logs(shard):
        log_set(shard, argv, &request)
    if request.action == ACTION_DELETE:
        for i in range(0, request.count, 2):
            hash_delete(&hash, words[i].data, words[i].length)
        save_deletion(shard, argv, entry, &hash, request.count // 2)
    elif request.action == ACTION_EXPIRE:
        for i in range(0, request.count, 2):
            hash_set_deadline(&hash, words[i].data, words[i].length, storable(request.deadline))
        save(shard, argv, entry, &hash)
        shard_notify(shard, &argv.key, EVENT_HEXPIRE)
    reply_integer(out, 1)
    return NATIVE_DONE


# Reading TTLs

cdef int reply_times(Shard *shard, const Argv *argv, Buffer *out, int64_t since_ms,
                     int64_t unit_ms) noexcept:
    """Reply with the time from `since_ms` to each field's deadline, rounded up."""
    cdef Request request
    cdef Hash hash
    cdef const Arg *field
    cdef int64_t deadline, left_ms
    cdef uint32_t i
    memset(&request, 0, sizeof(request))
    cdef Opened opened = open_to_read(shard, argv, out, &hash)
    if opened == WRONG or not read_fields(argv, &request, out):
        return NATIVE_DONE
    reply_header(out, c"*", request.count)
    for i in range(request.count):
        field = &request.words[i]
        if opened == MISSING or not hash_has(&hash, field.data, field.length):
            reply_integer(out, NO_FIELD)
            continue
        deadline = hash_deadline(&hash, field.data, field.length)
        left_ms = max(deadline - since_ms, <int64_t>(deadline > shard.store.now_ms))
        reply_integer(out, (left_ms + unit_ms - 1) // unit_ms if deadline else NO_TTL)
    return NATIVE_DONE


cdef int httl(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return reply_times(shard, argv, out, wall_ms(shard.store), 1000)


cdef int hpttl(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return reply_times(shard, argv, out, wall_ms(shard.store), 1)


cdef int hexpiretime(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return reply_times(shard, argv, out, 0, 1000)


cdef int hpexpiretime(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return reply_times(shard, argv, out, 0, 1)


def register(NativeLane lane):
    """Add these native handlers to a shard's lane."""
    lane.add("HEXPIRE", hexpire)
    lane.add("HPEXPIRE", hpexpire)
    lane.add("HEXPIREAT", hexpireat)
    lane.add("HPEXPIREAT", hpexpireat)
    lane.add("HPERSIST", hpersist)
    lane.add("HGETDEL", hgetdel)
    lane.add("HGETEX", hgetex)
    lane.add("HSETEX", hsetex)
    lane.add("HTTL", httl)
    lane.add("HPTTL", hpttl)
    lane.add("HEXPIRETIME", hexpiretime)
    lane.add("HPEXPIRETIME", hpexpiretime)
