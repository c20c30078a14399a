"""The native handler of HIMPORT SET, whose fieldset sessions/core/fieldsets.py has filled in."""

from libc.stdint cimport int64_t, uint32_t
from libc.string cimport memchr

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.numbers cimport parse_int64
from shards.commands.arguments_native cimport fail
from shards.commands.common_native cimport reply_wrong_type
from shards.commands.hash_access cimport save, set_all
from shards.keyspace.keyspace cimport TYPE_HASH, Entry, entry_type, store_write
from shards.lane.events cimport EVENT_HSET
from shards.lane.handler cimport (
    NATIVE_DONE, Arg, Argv, NativeLane, Shard, shard_changed, shard_log, shard_log_arg, shard_logs,
)
from shards.types.hash cimport Hash, hash_make
from shards.views.hash_entry cimport hash_load

cdef enum:
    VALUES_AT = 4


cdef int64_t read_header(Arg *rest, char kind) noexcept nogil:
    """Consume a RESP header, and return its number. Negative if it is invalid."""
    cdef const char *end = <const char *>memchr(rest.data, c"\n", rest.length)
    cdef int64_t number
    if (end == NULL or end - rest.data < 3 or rest.data[0] != kind
            or not parse_int64(rest.data + 1, end - rest.data - 2, &number)):
        return -1
    rest[0] = Arg(end + 1, rest.length - (end + 1 - rest.data))
    return number


cdef const char *pair_up(const Argv *argv, Buffer *pairs) noexcept nogil:
    """Append an Arg for each field and value. Returns an error, or NULL.

    The name of an unknown fieldset arrives as the client sent it, so it may be any bytes.
    """
    cdef Arg field, rest = argv.args[VALUES_AT - 1]
    cdef int64_t i, length, count = read_header(&rest, c"*")
    cdef bint fits = count == argv.argc - VALUES_AT
    if count <= 0:
        return b"ERR no such fieldset"
    for i in range(count):
        length = read_header(&rest, c"$")
        if length < 0 or <size_t>length + 2 > rest.length:
            return b"ERR no such fieldset"
        field = Arg(rest.data, <size_t>length)
        rest = Arg(rest.data + length + 2, rest.length - length - 2)
        if fits:
            buffer_append(pairs, &field, sizeof(Arg))
            buffer_append(pairs, &argv.args[VALUES_AT + i], sizeof(Arg))
    if not fits:
        return b"ERR value count does not match fieldset field count"
    return NULL


cdef void replace_hash(Shard *shard, const Argv *argv, bint exists, const Arg *words,
                       uint32_t count) noexcept:
    cdef Hash hash
    cdef uint32_t i
    hash_load(shard.store, &argv.key, NULL, &hash)
    hash_make(&hash)
    set_all(&hash, words, count)
    save(shard, argv, NULL, &hash)
    shard_changed(shard, &argv.key, EVENT_HSET, 1)
    if shard_logs(shard):
        if exists:
            shard_log(shard, 2, b"DEL", 3)
            shard_log_arg(shard, &argv.args[2])
        shard_log(shard, 2 + count, b"HSET", 4)
        shard_log_arg(shard, &argv.args[2])
        for i in range(count):
            shard_log_arg(shard, &words[i])


cdef int himport_set(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Buffer pairs = Buffer(NULL, 0, 0)
    cdef Entry *entry = store_write(shard.store, &argv.key)
    if entry != NULL and entry_type(entry) != TYPE_HASH:
        return reply_wrong_type(out)
    cdef const char *error = pair_up(argv, &pairs)
    if error != NULL:
        fail(out, error)
    else:
        replace_hash(shard, argv, entry != NULL, <const Arg *>pairs.data,
                     <uint32_t>(pairs.used // sizeof(Arg)))
        buffer_append(out, b"+OK\r\n", 5)
    buffer_free(&pairs)
    return NATIVE_DONE


def register(NativeLane lane):
    """Add this native handler to a shard's lane."""
    lane.add("HIMPORT|SET", himport_set)
