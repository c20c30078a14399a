"""Native handlers of the commands that generic.py declares."""

from protocol.errors import NOT_IN_CLUSTER, SAME_OBJECT, CommandError, wrong_count
from shards.commands.generic import copy_options, database_number, references
from shards.commands.propagation import propagate_copy
from shards.keyspace.keyspace import ENCODING_NAMES

from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.string cimport memcmp, strlen

from protocol.buffer cimport Buffer, buffer_append
from protocol.reply cimport reply_bulk, reply_integer, reply_null
from shards.commands.arguments_native cimport (
    EXPIRY_EX, EXPIRY_EXAT, EXPIRY_PX, EXPIRY_PXAT, ExpiryKind, expiry_to_ms, fail,
    fail_expire_time, fail_quoting, read_integer,
)
from shards.commands.common_native cimport is_word
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context, arg_bytes, arg_list
from shards.lane.deletions cimport LAZY_EXPIRE, deletion_name
from shards.lane.effects cimport log_argument, log_command, log_raw
from shards.lane.events cimport (
    EVENT_COPY_TO, EVENT_DEL, EVENT_EXPIRE, EVENT_MOVE_FROM, EVENT_MOVE_TO, EVENT_PERSIST,
    EVENT_RENAME_FROM, EVENT_RENAME_TO,
)
from shards.lane.handler cimport (
    NATIVE_DONE, Arg, Argv, NativeLane, Shard, key_at, shard_changed, shard_log, shard_log_arg,
    shard_log_number, shard_logs, shard_notify,
)
from shards.keyspace.entry cimport ENCODING_INT, entry_plain_encoding, entry_pointer, stored_integer
from shards.keyspace.store cimport Database, store_copy, store_has_passed, store_look, store_rename
from shards.keyspace.keyspace cimport (
    EXPIRE_NONE, Entry, Key, entry_expire_ms, entry_type, store_delete, store_read,
    store_set_expire, store_write,
)
from shards.lane.wall_clock cimport wall_ms
from shards.types.naming cimport naming_hooks
from shards.types.registry cimport type_name

cdef extern from "<string.h>" nogil:
    size_t strnlen(const char *text, size_t n)

cdef enum Condition:
    IF_NX = 1
    IF_XX = 2
    IF_GT = 4
    IF_LT = 8


cdef inline int reply_count(Buffer *out, int64_t count) noexcept nogil:
    reply_integer(out, count)
    return NATIVE_DONE


cdef int del_(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef uint32_t i
    cdef int64_t deleted = 0
    cdef Key key
    for i in range(1, argv.argc):
        if i == 1:
            key = argv.key
        else:
            key_at(shard, &argv.args[i], &key)
        if store_delete(shard.store, &key):
            shard_changed(shard, &key, EVENT_DEL, 1)
            deleted += 1
    return reply_count(out, deleted)


cdef int exists(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef uint32_t i
    cdef int64_t found = 0
    cdef Key key
    for i in range(1, argv.argc):
        if i == 1:
            key = argv.key
        else:
            key_at(shard, &argv.args[i], &key)
        if store_read(shard.store, &key, False) != NULL:
            found += 1
    return reply_count(out, found)


cdef int touch(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef uint32_t i
    cdef int64_t found = 0
    cdef Key key
    cdef bint no_touch = shard.store.no_touch
    shard.store.no_touch = False    # to touch is what it is for, whatever CLIENT NO-TOUCH says
    for i in range(1, argv.argc):
        key_at(shard, &argv.args[i], &key)
        if store_read(shard.store, &key, True) != NULL:
            found += 1
    shard.store.no_touch = no_touch
    return reply_count(out, found)


cdef int type_(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Entry *entry = store_read(shard.store, &argv.key, False)
    if entry == NULL:
        buffer_append(out, b"+none\r\n", 7)
        return NATIVE_DONE
    cdef bytes name = type_name(entry_type(entry))
    buffer_append(out, b"+", 1)
    buffer_append(out, <const char *>name, len(name))
    buffer_append(out, b"\r\n", 2)
    return NATIVE_DONE


cdef int object_encoding(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Entry *entry = store_look(shard.store, &argv.key)
    if entry == NULL:
        reply_null(out, shard.resp)
        return NATIVE_DONE
    cdef bytes name = ENCODING_NAMES[<int>entry_plain_encoding(entry)]
    reply_bulk(out, name, len(name))
    return NATIVE_DONE


cdef int object_refcount(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Entry *entry = store_look(shard.store, &argv.key)
    if entry == NULL:
        reply_null(out, shard.resp)
        return NATIVE_DONE
    if entry_plain_encoding(entry) != ENCODING_INT:
        return reply_count(out, 1)
    return reply_count(out, references(ctx, b"int", b"%d" % stored_integer(entry)))


cdef int read_conditions(const Argv *argv, Buffer *out) noexcept nogil:
    """The conditions after EXPIRE's time, or -1 after an error."""
    cdef int conditions = 0
    cdef uint32_t i
    cdef Arg word
    for i in range(3, argv.argc):
        word = argv.args[i]
        if is_word(&word, b"nx", 2):
            conditions |= IF_NX
        elif is_word(&word, b"xx", 2):
            conditions |= IF_XX
        elif is_word(&word, b"gt", 2):
            conditions |= IF_GT
        elif is_word(&word, b"lt", 2):
            conditions |= IF_LT
        else:
            word.length = strnlen(word.data, word.length)
            while word.length and word.data[word.length - 1] in b"\r\n":
                word.length -= 1
            fail_quoting(out, b"ERR Unsupported option ", &word)
            return -1
    if conditions & IF_NX and conditions != IF_NX:
        fail(out, b"ERR NX and XX, GT or LT options at the same time are not compatible")
        return -1
    if conditions & IF_GT and conditions & IF_LT:
        fail(out, b"ERR GT and LT options at the same time are not compatible")
        return -1
    return conditions


cdef inline bint conditions_hold(int conditions, int64_t current, int64_t wanted) noexcept nogil:
    """No TTL counts as an infinite one."""
    if current == EXPIRE_NONE:
        return not conditions & (IF_XX | IF_GT)
    return not (conditions & IF_NX or (conditions & IF_GT and wanted <= current)
                or (conditions & IF_LT and wanted >= current))


cdef int expire_in(Shard *shard, const Argv *argv, Buffer *out, ExpiryKind kind) noexcept:
    cdef int64_t value
    cdef uint32_t i
    cdef int conditions = read_conditions(argv, out)
    if conditions < 0 or not read_integer(&argv.args[2], &value, out):
        return NATIVE_DONE
    if not expiry_to_ms(shard, kind, &value):
        return fail_expire_time(out, argv)
    cdef Entry *entry = store_write(shard.store, &argv.key)
    if entry == NULL or not conditions_hold(conditions, entry_expire_ms(entry), value):
        return reply_count(out, 0)
    if store_has_passed(shard.store, value):
        store_delete(shard.store, &argv.key)
        shard_changed(shard, &argv.key, EVENT_DEL, 1)
        if shard_logs(shard):
            deletion = deletion_name(shard.store, LAZY_EXPIRE)
            shard_log(shard, 2, deletion, strlen(deletion))
            shard_log_arg(shard, &argv.args[1])
    else:
        store_set_expire(shard.store, &argv.key, value)
        shard_changed(shard, &argv.key, EVENT_EXPIRE, 1)
        if shard_logs(shard) and kind != EXPIRY_PXAT:
            shard_log(shard, argv.argc, b"PEXPIREAT", 9)
            shard_log_arg(shard, &argv.args[1])
            shard_log_number(shard, value)
            for i in range(3, argv.argc):
                shard_log_arg(shard, &argv.args[i])
        elif shard_logs(shard):
            log_raw(shard.store)
    return reply_count(out, 1)


cdef int expire(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return expire_in(shard, argv, out, EXPIRY_EX)


cdef int pexpire(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return expire_in(shard, argv, out, EXPIRY_PX)


cdef int expireat(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return expire_in(shard, argv, out, EXPIRY_EXAT)


cdef int pexpireat(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return expire_in(shard, argv, out, EXPIRY_PXAT)


cdef int ttl_in(Shard *shard, const Argv *argv, Buffer *out, bint seconds, bint absolute) noexcept:
    cdef Entry *entry = store_read(shard.store, &argv.key, False)
    cdef int64_t when
    if entry == NULL:
        return reply_count(out, -2)
    when = entry_expire_ms(entry)
    if when == EXPIRE_NONE:
        return reply_count(out, -1)
    if not absolute:
        # At least 1 until the key expires, as RESTORE takes 0 for no TTL.
        when = max(when - wall_ms(shard.store), <int64_t>(when > shard.store.now_ms))
    # Unsigned, as redis-server's compiler has it: the greatest time of all does not overflow.
    return reply_count(out, <int64_t>((<uint64_t>when + 500) // 1000) if seconds else when)


cdef int ttl(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return ttl_in(shard, argv, out, True, False)


cdef int pttl(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return ttl_in(shard, argv, out, False, False)


cdef int expiretime(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return ttl_in(shard, argv, out, True, True)


cdef int pexpiretime(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return ttl_in(shard, argv, out, False, True)


cdef int persist(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Entry *entry = store_write(shard.store, &argv.key)
    if entry == NULL or entry_expire_ms(entry) == EXPIRE_NONE:
        return reply_count(out, 0)
    store_set_expire(shard.store, &argv.key, EXPIRE_NONE)
    shard_changed(shard, &argv.key, EVENT_PERSIST, 1)
    return reply_count(out, 1)


cdef inline bint is_own_name(const Argv *argv, const Arg *name) noexcept nogil:
    return argv.key.length == name.length and memcmp(argv.key.data, name.data, name.length) == 0


cdef int copy(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef bint replaces = argv.argc == 4 and is_word(&argv.args[3], b"replace", 7)
    cdef uint32_t database = shard.database
    cdef Key target
    if argv.argc > 3 + <uint32_t>replaces or is_own_name(argv, &argv.args[2]):
        # A cluster node has only database 0.
        options = copy_options(arg_list(argv, 0), 1 if ctx.cluster else ctx.databases, database)
        database, replaces = options.database, options.replace
    key_at(shard, &argv.args[2], &target)
    target.database = shard.store.physical[database]
    if store_read(shard.store, &argv.key, True) == NULL or (
            not replaces and store_write(shard.store, &target) != NULL):
        return reply_count(out, 0)
    store_copy(shard.store, &argv.key, &target)
    if shard_logs(shard):
        propagate_copy(ctx, arg_list(argv, 0), database)
    shard_changed(shard, &target, EVENT_COPY_TO, 1)
    return reply_count(out, 1)


cdef int move(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef bint replaces = argv.argc > 3
    cdef Key target = argv.key
    cdef uint32_t i
    if replaces and not (argv.argc == 4 and is_word(&argv.args[3], b"replace", 7)):
        raise wrong_count(b"move")
    if ctx.cluster:
        raise CommandError(NOT_IN_CLUSTER % b"MOVE")
    cdef uint32_t database = database_number(arg_bytes(&argv.args[2]), ctx.databases)
    if database == shard.database:
        raise CommandError(SAME_OBJECT)
    target.database = shard.store.physical[database]
    if store_write(shard.store, &argv.key) == NULL:
        return reply_count(out, 0)
    if store_write(shard.store, &target) != NULL:
        if not replaces:
            return reply_count(out, 0)
        log_command(shard.store, database, 2)   # Redis has no REPLACE
        log_argument(shard.store, b"DEL", 3)
        shard_log_arg(shard, &argv.args[1])
    store_rename(shard.store, &argv.key, &target)
    if shard_logs(shard):
        log_command(shard.store, shard.database, 3)
        for i in range(3):
            shard_log_arg(shard, &argv.args[i])
    shard_changed(shard, &argv.key, EVENT_MOVE_FROM, 1)
    shard_notify(shard, &target, EVENT_MOVE_TO)
    return reply_count(out, 1)


cdef int rename_key(Context ctx, Shard *shard, const Argv *argv, Buffer *out,
                    bint overwrites) except -1:
    cdef const Arg *name = &argv.args[2]
    cdef Key target
    cdef Entry *entry = store_write(shard.store, &argv.key)
    if entry == NULL:
        return fail(out, b"ERR no such key")
    key_at(shard, name, &target)
    cdef bint moves = not is_own_name(argv, name) and (
        overwrites or store_write(shard.store, &target) == NULL)
    if moves:
        relink = None
        if naming_hooks[<int>entry_type(entry)].renaming != NULL:
            relink = naming_hooks[<int>entry_type(entry)].renaming(
                ctx, entry_pointer(entry), arg_bytes(&argv.args[1]), arg_bytes(name))
        store_rename(shard.store, &argv.key, &target)
        if relink is not None:
            log_raw(shard.store)
            relink()
        shard_changed(shard, &argv.key, EVENT_RENAME_FROM, 1)
        shard_notify(shard, &target, EVENT_RENAME_TO)
    if not overwrites:
        return reply_count(out, moves)
    buffer_append(out, b"+OK\r\n", 5)
    return NATIVE_DONE


cdef int rename(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    return rename_key(ctx, shard, argv, out, True)


cdef int renamenx(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    return rename_key(ctx, shard, argv, out, False)


cdef int dbsize(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef const Database *database = shard.store.databases[shard.store.physical[shard.database]]
    return reply_count(out, <int64_t>database.size if database != NULL else 0)


def register(NativeLane lane):
    """Add this family's native handlers to a shard's lane."""
    lane.add("DEL", del_)
    lane.add("UNLINK", del_)
    lane.add("EXISTS", exists)
    lane.add("TOUCH", touch)
    lane.add("TYPE", type_)
    lane.add("OBJECT|ENCODING", object_encoding)
    add_with_context(lane, "OBJECT|REFCOUNT", object_refcount)
    lane.add("EXPIRE", expire)
    lane.add("PEXPIRE", pexpire)
    lane.add("EXPIREAT", expireat)
    lane.add("PEXPIREAT", pexpireat)
    lane.add("TTL", ttl)
    lane.add("PTTL", pttl)
    lane.add("EXPIRETIME", expiretime)
    lane.add("PEXPIRETIME", pexpiretime)
    lane.add("PERSIST", persist)
    add_with_context(lane, "COPY", copy)
    add_with_context(lane, "MOVE", move)
    add_with_context(lane, "RENAME", rename)
    add_with_context(lane, "RENAMENX", renamenx)
    lane.add("DBSIZE", dbsize)
