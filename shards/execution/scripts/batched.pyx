"""Rehearses cross-shard commands; see batched.pxd."""

from persistence.migration.parcel import pack
from protocol.commands import F
from protocol.probes import AWAITED, EXPIRED, FILTERS, LARGE, MOVES, POPS, STORES, UNBATCHED

from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport uint8_t, uint32_t, uint64_t
from libc.stdlib cimport strtoul
from libc.string cimport strchr

from persistence.migration.parcel cimport parcel_is_large
from protocol.buffer cimport Buffer, buffer_append
from protocol.envelope cimport CommandHeader
from sessions.buffers.queue cimport split_command
from shards.execution.call.runner cimport RAN_BLOB, Call, Runner
from shards.execution.call.serving cimport Serving
from shards.execution.scripts.rehearsals cimport Rehearsal
from shards.execution.state.blocking cimport blocking_queue_of
from shards.keyspace.keyspace cimport Entry, Key, Store, store_find, store_hash, store_is_expired

cdef uint32_t FLAG_BLOCKING = F.BLOCKING


cdef bytes probe_keys(Runner runner, Serving serving, list keys):
    cdef Store *store = runner.shard.store
    cdef bytearray flags = bytearray(len(keys))
    cdef Entry *entry
    cdef Key key
    cdef Py_ssize_t i
    for i in range(len(keys)):
        key = runner.keyspace.key(keys[i], runner.shard.database)
        entry = store_find(store, &key)
        if entry != NULL and store_is_expired(store, entry):
            flags[i] = EXPIRED
        elif entry != NULL and parcel_is_large(store, entry):
            flags[i] = LARGE
        if blocking_queue_of(serving.table, runner.shard.database, &key) != NULL:
            flags[i] |= <uint8_t>AWAITED
    return bytes(flags)


cdef bint rehearse_command(Rehearsal rehearsal, Call *call, const CommandHeader *header,
                           const char *raw, Buffer *out) except -1:
    cdef Runner runner = rehearsal.runner
    cdef Store *store = runner.shard.store
    cdef uint64_t changes = store.changes
    cdef size_t start = out.used
    cdef list args = split_command(raw)
    cdef Buffer reply
    cdef int ran
    call.keyed = True
    call.argv.raw = raw
    call.argv.raw_length = header.length
    call.argv.key.data = raw + header.key_offset
    call.argv.key.length = header.key_length
    call.argv.key.slot = header.slot
    call.argv.key.database = store.physical[call.database]
    call.argv.key.hash = store_hash(store, call.argv.key.data, header.key_length)
    command = runner.table.table.by_id[call.id]
    name = command.name
    if not may_run(rehearsal, call, name, args):
        return unbatch(out, start)
    runner.depth += 1
    try:
        ran = runner.run_one(call, out)
    finally:
        runner.depth -= 1
    assert not ran & RAN_BLOB
    reply.data = out.data + start
    reply.used = out.used - start
    if store.changes == changes:
        if runner.table.specs[call.id].flags & FLAG_BLOCKING and reply.data[0] != c"-":
            return unbatch(out, start)
    elif name in MOVES:
        rehearsal.note_parts(call, &reply)
    elif name in POPS:
        note_pop(rehearsal, args, command.keys[0].count_at, first_element(reply.data))
    elif name in STORES:
        return note_values(rehearsal, args[STORES[name]], store.changes - changes)
    return True


cdef bint may_run(Rehearsal rehearsal, const Call *call, str name, list args) except -1:
    cdef Runner runner = rehearsal.runner
    cdef const Key *first = &call.argv.key
    if rehearsal.large and (
            runner.is_foreign(first.data, first.length, first.slot) or runner.foreign(call)):
        return False
    if name == "COPY" and len(args) > 4:
        return False            # to another database, of which nothing was copied here
    if name in STORES:
        return not any_large(rehearsal, args[STORES[name]] if name in FILTERS else [
            args[at] for at in runner.table.keys(call.id, args)])
    return True


cdef bint unbatch(Buffer *out, size_t start) except -1:
    cdef bytes reply = UNBATCHED
    out.used = start
    buffer_append(out, <const char *>reply, len(reply))
    return True


cdef bint any_large(Rehearsal rehearsal, list keys) except -1:
    cdef Store *store = rehearsal.runner.shard.store
    cdef Entry *entry
    cdef Key key
    for name in keys:
        key = rehearsal.runner.keyspace.key(name, rehearsal.database)
        entry = store_find(store, &key)
        if entry != NULL and parcel_is_large(store, entry):
            return True
    return False


cdef bytes first_element(const char *array):
    """The bulk string that an array reply begins with."""
    cdef char *end
    cdef size_t length = strtoul(strchr(array, c"$") + 1, &end, 10)
    return PyBytes_FromStringAndSize(end + 2, length)


cdef int note_pop(Rehearsal rehearsal, list args, int count_at, bytes key) except -1:
    """Have the pop repeated on this key alone. count_at: the index of `numkeys`, or 0."""
    if count_at == 0:
        return rehearsal.add([args[0], key, args[len(args) - 1]])
    options = args[count_at + 1 + int(args[count_at]):]
    return rehearsal.add([*args[:count_at], b"1", key, *options], count_at + 1)


cdef bint note_values(Rehearsal rehearsal, list keys, uint64_t changes) except -1:
    """Have these keys set to their present values; False if one is large."""
    if any_large(rehearsal, keys):
        return False
    for key in keys:
        parcel = pack(rehearsal.runner.context, key, rehearsal.database)
        rehearsal.add([b"SHARDIS.PUT", key, parcel, b"%d" % changes])
        changes = 0
    return True
