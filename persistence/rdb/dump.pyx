"""DUMP's payload: type, value, version (2 bytes) and checksum (8) of one key."""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint8_t, uint16_t, uint64_t
from libc.string cimport memset

from persistence.files.crc64 cimport crc64
from persistence.rdb.decode cimport decode_value, decoded_free
from persistence.rdb.decoded cimport Decoded
from persistence.rdb.dialect cimport is_known_version, is_no_evict, value_type
from persistence.rdb.encode cimport (
    COMPRESS_NOT, COMPRESS_NOW, RDB_VERSION, RDB_VERSION_70, Compression,
)
from persistence.rdb.exact cimport exact_type
from persistence.rdb.hash_ttls cimport version_for
from persistence.rdb.reader cimport Reader
from persistence.rdb.templates cimport decode_templated, is_templated
from persistence.rdb.values cimport encode_as, encode_for_70, rdb_type
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.native cimport load16, load64
from shards.keyspace.entry cimport TYPE_STRING, Entry, entry_expire_ms
from shards.keyspace.keyspace cimport Key, Keyspace
from shards.keyspace.store cimport (
    FORM_SHORTEST, Store, store_read, store_set_string, store_set_usage, store_set_value,
)
from shards.lane.effects cimport AUDIENCE_REPLICAS, LISTEN_REPLICAS, EffectsState

cdef enum:
    FOOTER_BYTES = 10


def dump(ctx, bytes key not None, database=None) -> bytes | None:
    """A key's value with version and checksum, as DUMP gives it; None without the key. O(n)"""
    cdef Keyspace keyspace = ctx.keyspace
    cdef Key native = keyspace.key(key, ctx.database if database is None else database)
    cdef Entry *entry = store_read(keyspace.store, &native, True)
    return payload(entry, ctx.settings.rdbcompression) if entry != NULL else None


def dump_to_send(ctx, bytes key not None, bint older) -> bytes | None:
    """The same after its expiry in Unix ms, 8 bytes, 0 without; `older`: as Redis 7.0 reads it.

    O(n)
    """
    cdef Keyspace keyspace = ctx.keyspace
    cdef Key native = keyspace.key(key, ctx.database)
    cdef Entry *entry = store_read(keyspace.store, &native, True)
    cdef int64_t expire_ms
    if entry == NULL:
        return None
    expire_ms = max(entry_expire_ms(entry), 0)
    head = PyBytes_FromStringAndSize(<const char *>&expire_ms, 8)
    return payload(entry, ctx.settings.rdbcompression, older, head)


cdef inline bint reaches_replicas(const Store *store) noexcept:
    return store.listening & LISTEN_REPLICAS and not (
        (<const EffectsState *>store.hooks.effects).excluded & AUDIENCE_REPLICAS)


def as_restore(ctx, bytes key not None, database=None, *, bint for_redis=False) -> list[bytes]:
    """What gives a key its value and expiry anywhere: a RESTORE, or a DEL without the key. O(n)

    No look is counted. Redis can read it if that is asked for, or if replicas would get it.
    """
    cdef Keyspace keyspace = ctx.keyspace
    cdef Key native = keyspace.key(key, ctx.database if database is None else database)
    cdef Entry *entry = keyspace.live_entry(&native)
    if entry == NULL:
        return [b"DEL", key]
    cdef bint exact = not (for_redis or reaches_replicas(keyspace.store))
    return [
        b"RESTORE", key, b"%d" % max(entry_expire_ms(entry), 0),
        payload(entry, ctx.settings.rdbcompression, False, b"", exact), b"REPLACE", b"ABSTTL",
    ]


cdef bytes payload(const Entry *entry, bint compressed, bint older=False, bytes head=b"",
                   bint exact=False):
    """A value as DUMP gives it, after `head`."""
    cdef Buffer out
    cdef uint8_t type = rdb_type(entry)
    cdef uint16_t version = version_for(type, RDB_VERSION_70 if older else RDB_VERSION)
    cdef size_t start = PyBytes_GET_SIZE(head)
    cdef Compression compression = COMPRESS_NOW if compressed else COMPRESS_NOT
    cdef uint64_t checksum
    memset(&out, 0, sizeof(out))
    buffer_append(&out, PyBytes_AS_STRING(head), start)
    if older:
        encode_for_70(&out, entry, compression)
    else:
        buffer_append(&out, &type, 1)
        encode_as(&out, entry, exact_type(type) if exact else type, compression)
    buffer_append(&out, &version, 2)
    checksum = crc64(0, out.data + start, out.used - start)
    buffer_append(&out, &checksum, 8)
    try:
        return PyBytes_FromStringAndSize(out.data, out.used)
    finally:
        buffer_free(&out)


def is_intact(bytes payload not None, bint may_lack_checksum=False, *, bint relaxed=False) -> bool:
    """Whether version and checksum of a dump are right. Redis 8 omits it in slot migrations."""
    cdef const char *data = PyBytes_AS_STRING(payload)
    cdef size_t n = PyBytes_GET_SIZE(payload)
    if n < FOOTER_BYTES or not (relaxed or is_known_version(load16(data + n - FOOTER_BYTES))):
        return False
    if may_lack_checksum and load64(data + n - 8) == 0:
        return True
    return crc64(0, data, n - 8) == load64(data + n - 8)


def is_blessed(bytes payload not None) -> bool:
    """Whether a dump has Redis's flag NO-EVICT before its value."""
    cdef const uint8_t *data = payload
    cdef size_t n = PyBytes_GET_SIZE(payload)
    return n > FOOTER_BYTES + 1 and is_no_evict(load16(data + n - FOOTER_BYTES), data[0])


@cython.final
cdef class Restored:
    """A value out of a dump, not yet a key's."""

    cdef Keyspace keyspace
    cdef bytes name
    cdef bytes payload          # what a string may lie in
    cdef Key key                # its data is `name`
    cdef Decoded decoded
    cdef bint waits             # it is not a key's yet

    def __dealloc__(self):
        if self.waits:
            decoded_free(self.keyspace.store, self.key.database, &self.decoded)

    def put(self, int64_t expire_ms=-1, int64_t idle_seconds=-1, int frequency=-1) -> None:
        """Make it the key's value, whatever was there. Once."""
        cdef Entry *entry
        assert self.waits
        self.waits = False
        if self.decoded.type == TYPE_STRING:
            entry = store_set_string(
                self.keyspace.store, &self.key, <const char *>self.decoded.text.data,
                self.decoded.text.n, expire_ms, FORM_SHORTEST)
            decoded_free(self.keyspace.store, self.key.database, &self.decoded)
        else:
            entry = store_set_value(
                self.keyspace.store, &self.key, self.decoded.type, self.decoded.encoding,
                self.decoded.value, expire_ms)
        store_set_usage(self.keyspace.store, entry, idle_seconds, frequency)


def restore(ctx, bytes key not None, bytes payload not None, database=None) -> Restored | None:
    """What an intact dump holds, encoded as the limits ask for; None if it is broken. O(n)"""
    cdef Restored restored = Restored.__new__(Restored)
    cdef Reader reader
    cdef const uint8_t *data
    cdef size_t n = PyBytes_GET_SIZE(payload)
    restored.keyspace = ctx.keyspace
    restored.name = key
    restored.payload = payload
    restored.key = restored.keyspace.key(key, ctx.database if database is None else database)
    if n <= FOOTER_BYTES:
        return None
    data = <const uint8_t *>PyBytes_AS_STRING(payload)
    reader.end = data + n - FOOTER_BYTES
    if is_blessed(payload):
        data += 1
    reader.p = data + 1
    reader.failed = False
    reader.exact = False
    reader.rules = NULL
    reader.feed = NULL
    cdef uint8_t type = value_type(load16(reader.end), data[0])
    if is_templated(type):
        restored.waits = decode_templated(restored.keyspace.store, restored.key.database, type,
                                          &reader, {}, &restored.decoded)
    else:
        restored.waits = decode_value(restored.keyspace.store, restored.key.database, type,
                                      &reader, &restored.decoded)
    return restored if restored.waits else None
