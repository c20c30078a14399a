"""The native handler of RESTORE and RESTORE-ASKING, which dump.py declares."""

from persistence.rdb.dump import as_restore, is_blessed, is_intact, restore
from protocol.errors import SYNTAX, CommandError
from shards.commands.cluster import TAKES
from shards.commands.dump import bad_payload, require_unevictable
from shards.commands.propagation import propagate_deletion

from libc.stdint cimport INT64_MAX, int64_t, uint32_t

from protocol.buffer cimport Buffer, buffer_append
from shards.commands.arguments_native cimport integer_from
from shards.commands.common_native cimport is_word
from shards.keyspace.entry cimport EXPIRE_NONE
from shards.keyspace.store cimport store_clear, store_has_passed, store_write
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context, arg_bytes
from shards.lane.effects cimport LISTEN_REPLICAS, log_argument, log_command, log_raw
from shards.lane.events cimport EVENT_DEL, EVENT_RESTORE
from shards.lane.handler cimport (
    NATIVE_DONE, Arg, Argv, NativeLane, Shard, shard_changed, shard_log_arg, shard_log_number,
    shard_logs,
)

BUSY_KEY = b"BUSYKEY Target key name already exists."
NOT_REPLICABLE = (
    b"ERR With replicas, MIGRATE between shards can't use COPY or run in a script or transaction"
)
BAD_FOOTER = b"ERR DUMP payload version or checksum are wrong"
NEWER_VERSION = b". The version is newer than any known one: see rdb-version-check relaxed"
T_DIGEST = b"TDIS-TYPE"

cdef struct Options:
    bint replaces
    bint is_absolute            # ABSTTL
    int64_t idle_seconds        # -1: not given
    int64_t frequency           # likewise


cdef int parse_options(const Argv *argv, Options *options) except -1:
    cdef const Arg *option
    cdef uint32_t at = 4
    options[0] = Options(False, False, -1, -1)
    while at < argv.argc:
        option = &argv.args[at]
        at += 1
        if is_word(option, b"replace", 7):
            options.replaces = True
        elif is_word(option, b"absttl", 6):
            options.is_absolute = True
        elif is_word(option, b"idletime", 8) and at < argv.argc and options.frequency < 0:
            options.idle_seconds = integer_from(option + 1, NULL)
            if options.idle_seconds < 0:
                raise CommandError(b"ERR Invalid IDLETIME value, must be >= 0")
            at += 1
        elif is_word(option, b"freq", 4) and at < argv.argc and options.idle_seconds < 0:
            options.frequency = integer_from(option + 1, NULL)
            if not 0 <= options.frequency <= 255:
                raise CommandError(b"ERR Invalid FREQ value, must be >= 0 and <= 255")
            at += 1
        else:
            raise CommandError(SYNTAX)
    return 0


cdef object decode(Context ctx, Shard *shard, bytes key, bytes payload):
    """Return the value in a payload. Raises CommandError."""
    cdef bint replaying = shard.store.replaying != 0
    # A logged payload must load again, whatever the setting is by then.
    cdef bint relaxed = replaying or ctx.settings.rdb_version_check == b"relaxed"
    if not (is_intact(payload, replaying, relaxed=relaxed)
            or ctx.settings.skip_checksum_validation):
        raise CommandError(BAD_FOOTER + NEWER_VERSION * is_intact(payload, relaxed=True))
    value = restore(ctx, key, payload)
    if value is None:
        raise bad_payload(key, payload)
    return value


cdef void log_absolute(Shard *shard, const Argv *argv, int64_t expire_ms) noexcept nogil:
    """Log the call with an expiry time in place of its TTL."""
    cdef uint32_t i
    log_command(shard.store, shard.database, argv.argc + 1)
    for i in range(argv.argc):
        if i == 2:
            shard_log_number(shard, expire_ms)
        else:
            shard_log_arg(shard, &argv.args[i])
    log_argument(shard.store, b"ABSTTL", 6)


cdef int restore_key(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef bint replicates = shard.store.listening & LISTEN_REPLICAS != 0
    cdef Options options
    if (replicates and is_word(argv.args, b"restore-asking", 14) and ctx.slots is not None
            and ctx.slots[argv.key.slot] == TAKES):
        # Replicas see both shards as one server, so the source's DEL would delete the restored key.
        raise CommandError(NOT_REPLICABLE)
    parse_options(argv, &options)
    if not options.replaces and store_write(shard.store, &argv.key) != NULL:
        raise CommandError(BUSY_KEY)
    cdef int64_t expire_ms = integer_from(&argv.args[2], NULL)
    if expire_ms < 0:
        raise CommandError(b"ERR Invalid TTL value, must be >= 0")
    cdef bytes key = arg_bytes(&argv.args[1]), payload = arg_bytes(&argv.args[3])
    value = decode(ctx, shard, key, payload)

    cdef bint is_relative = expire_ms != 0 and not options.is_absolute
    if is_relative:
        if expire_ms > INT64_MAX - ctx.now_ms:
            raise CommandError(b"ERR invalid expire time in 'restore' command")
        expire_ms += ctx.now_ms
    if expire_ms and store_has_passed(shard.store, expire_ms):
        if options.replaces and store_clear(shard.store, &argv.key):
            propagate_deletion(ctx, key, lazy=ctx.settings.lazyfree_lazy_server_del)
            shard_changed(shard, &argv.key, EVENT_DEL, 1)
        buffer_append(out, b"+OK\r\n", 5)
        return NATIVE_DONE
    cdef bint has_flag = is_blessed(payload)
    if has_flag:
        require_unevictable(ctx, has_ttl=expire_ms != 0)
    if options.replaces:
        store_clear(shard.store, &argv.key)     # so that the key counts as a new one, as in Redis
    value.put(expire_ms if expire_ms else <int64_t>EXPIRE_NONE, options.idle_seconds,
              options.frequency)
    if has_flag or (replicates and ctx.type(key, counted=False) == T_DIGEST):
        # Serialize it again: without the flag, and not in our AOF's own format for t-digests, which
        # Redis cannot read.
        ctx.propagate(as_restore(ctx, key))
    elif is_relative and shard_logs(shard):
        log_absolute(shard, argv, expire_ms)
    else:
        log_raw(shard.store)
    shard_changed(shard, &argv.key, EVENT_RESTORE, 1)
    buffer_append(out, b"+OK\r\n", 5)
    return NATIVE_DONE


def register(NativeLane lane):
    """Add this native handler to a shard's lane."""
    add_with_context(lane, "RESTORE", restore_key)
    add_with_context(lane, "RESTORE-ASKING", restore_key)
