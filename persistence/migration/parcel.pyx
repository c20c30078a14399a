"""A key on its way between two shards of one server, as bytes: `lend`, and `Parcel` where it goes.

Unlike DUMP's payload, which is Redis's and made anew by the limits of whoever restores it, a parcel
keeps all that can be seen of a key: expiry, encoding, LRU or LFU field, and the two limits that a
quicklist was made with. It has neither version nor checksum, and nothing in it is compressed for
the way, as it never leaves the machine: Label, then the value in RDB's format. No bytes at all
stand for a key that does not exist. A compressed string travels plain, and is compressed again even
if compress-strings has been switched off since: moving keys must not multiply their memory.

A large one goes in pieces, so that nobody waits for all of it: `Lent` gives them as the value is
when it is lent (persistence/snapshot/frozen), and they are unpacked piece by piece, too. The groups
of a stream go with its first piece. The module values of a transaction have a format of their own
(persistence/migration/streaming). A slot migration uses it for a large JSON document too.
"""

from persistence.migration.streaming import TablePartReceiver, has_tables, receives_parts

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
cimport cython
from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free, malloc
from libc.string cimport memcpy, memset

from persistence.migration.piece_log cimport PieceLog
from persistence.migration.streaming cimport Receiver, Sender, new_receiver, new_sender
from persistence.rdb.core_types cimport CoreType, core_type
from persistence.rdb.decode cimport decode_piece, decode_value, decoded_free
from persistence.rdb.decoded cimport Decoded, Growing
from persistence.rdb.encode cimport (
    COMPRESS_NOT, RDB_HASH, RDB_HASH_LISTPACK, RDB_STRING, encode_length, encode_string,
)
from persistence.rdb.exact cimport exact_type
from persistence.rdb.module_format cimport MODULE_STRING, RDB_MODULE
from persistence.rdb.reader cimport Reader, read_length
from persistence.rdb.values cimport encode_as, rdb_type
from persistence.snapshot.frozen cimport (
    Frozen, frozen_free, frozen_length, frozen_new, frozen_write, has_parts,
)
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.native cimport unlikely
from shards.keyspace.entry cimport (
    EMBSTR_BYTES_MAX, ENCODING_COMPRESSED, ENCODING_EMBSTR, ENCODING_INT, ENCODING_QUICKLIST,
    TYPE_STRING, Entry, EntryEncoding, entry_blob, entry_bytes, entry_encoding, entry_expire_ms,
    entry_is_compressed, entry_lru, entry_pointer, entry_set_lru, entry_string_length, entry_type,
)
from shards.keyspace.keyspace cimport Key, Keyspace
from shards.keyspace.reaper cimport let_database_go
from shards.keyspace.store cimport (
    FORM_PLAIN, FORM_SHORTEST, FORM_TEXT, FREE_LATER_BYTES, FREE_LATER_EFFORT, LISTEN_BEFORE,
    REMOVED_EXPIRED, Database, Store, store_delete, store_find, store_is_expired, store_pool,
    store_entry_footprint, store_prefetch_all, store_remove, store_set_blob, store_set_compressed,
    store_set_string, store_set_usage, store_set_value,
)
from shards.lane.effects cimport Consumer, effects_attach, effects_detach, log_argument, log_done
from shards.memory.allocation cimport pool_charge, pool_discharge
from shards.memory.blob cimport Blob, blob_footprint, blob_new, blob_release
from shards.types.datatype cimport Encoder
from shards.types.dict cimport Dict, dict_grow
from shards.types.hash cimport Hash, HashItem, hash_deadline, hash_get
from shards.types.kinds cimport (
    ENCODING_HT, ENCODING_LISTPACK, TYPE_HASH, TYPE_SET, EntryType, TypeHooks,
)
from shards.types.quicklist cimport PLAIN_BYTES_MIN, ListRules, Quicklist
from shards.types.registry cimport load_type, module_id
from shards.views.hash_entry cimport hash_load


cdef packed struct Label:
    int64_t expire_ms           # or EXPIRE_NONE
    uint32_t lru                # the entry's LRU clock or LFU, as it is
    int32_t fill                # of a quicklist; a hash table's buckets; a module's EntryType
    uint32_t compress_depth     # of a quicklist
    uint8_t type                # RDB's
    uint8_t encoding            # EntryEncoding
    uint8_t grows               # it is a collection that is packed piece by piece; see below

cdef enum:                      # values of `grows` other than 1, for module values in a migration
    GROWS_TABLES = 2            # a length and the value without its tables precede its parts
    GROWS_DOCUMENT = 3          # its Receiver also produces the text that the AOF needs

cdef packed struct Labelled:    # before each key of many
    uint32_t key_length
    uint32_t number             # the bytes of its parcel, which is next; or its usage

cdef enum:
    LARGE = 0xFFFFFFFF          # the bytes of a parcel that is left out
    PIECE_BYTES = 256 << 10     # of what is packed whole
    NEW_KEY_FREQUENCY = 5       # its LFU counter
    PROJECTED_BYTES_MIN = 512   # a smaller collection is cheaper to copy whole
    ORDERED_BUCKETS_MAX = 8192  # splitting more would stall the shard


cdef inline bint is_hash_table(EntryType type, uint8_t encoding) noexcept nogil:
    return encoding == ENCODING_HT and (type == TYPE_HASH or type == TYPE_SET)


cdef void restore_order(Store *store, const Key *key, Decoded *decoded,
                        const Label *label) noexcept:
    """A table that has shrunk has more buckets than its copy, and so another iteration order."""
    if is_hash_table(decoded.type, decoded.encoding) and 0 < label.fill <= ORDERED_BUCKETS_MAX:
        dict_grow(store_pool(store, key.database), <Dict *>decoded.value, label.fill)


cdef void start(Buffer *out, const Entry *entry, uint8_t grows=0) noexcept nogil:
    """The label of a parcel, which it begins with."""
    cdef const Quicklist *quicklist
    cdef Label label
    memset(&label, 0, sizeof(label))
    label.expire_ms = entry_expire_ms(entry)
    label.lru = entry_lru(entry)
    label.type = rdb_type(entry)
    label.encoding = <uint8_t>entry_encoding(entry)
    if label.type == RDB_HASH_LISTPACK:     # also a listpackex whose TTLs are all gone
        label.encoding = ENCODING_LISTPACK
    label.grows = grows
    if grows and label.type == RDB_MODULE:
        label.fill = <int32_t>entry_type(entry)
    if label.encoding == ENCODING_QUICKLIST:
        quicklist = <const Quicklist *>entry_pointer(entry)
        label.fill = quicklist.fill
        label.compress_depth = quicklist.compress_depth
    elif is_hash_table(entry_type(entry), label.encoding):
        label.fill = <int32_t>(<const Dict *>entry_pointer(entry)).buckets
    buffer_append(out, &label, sizeof(label))


cdef bint on_keep_value(void *owner, const TypeHooks *hooks, EntryEncoding encoding,
                        void *value) noexcept nogil:
    cdef Frozen *frozen = <Frozen *>owner
    if frozen.structure != value:
        return False
    frozen.kept = True
    frozen.hooks = hooks
    return True


cdef inline bint has_trailer(EntryType type) noexcept nogil:
    return core_type(type) != NULL and core_type(type).encode_trailer != NULL


@cython.final
@cython.no_gc_clear
cdef class Lent:
    """A large value on its way to another shard, as it was when it was lent.

    Either nobody changes it meanwhile, or whoever owns it tells `frozen` of that before. Its key
    may go all the same: who reads one that has expired removes it, and a lock lets others read.
    """

    def __dealloc__(self):
        self.end()
        buffer_free(&self.out)

    cdef void end(self) noexcept:
        """Nothing more is wanted of it."""
        cdef Frozen *frozen = self.frozen
        self.frozen = NULL
        if frozen != NULL:
            if self.keyspace.store.hooks.effects != NULL:
                effects_detach(self.keyspace.store, &self.consumer)
            frozen_free(self.keyspace.store, frozen)

    cdef void watch(self) noexcept:
        """Take the collection over if it is about to be freed."""
        memset(&self.consumer, 0, sizeof(Consumer))
        self.consumer.owner = self.frozen
        self.consumer.wants = LISTEN_BEFORE
        self.consumer.keep_value = on_keep_value
        effects_attach(self.keyspace.store, &self.consumer)

    def next_piece(self):
        """Whole elements, or bytes of a string; nothing after the last ones. O(the piece)"""
        cdef bytes piece
        if self.compressed is not None:
            parcel_write(&self.out, <const Entry *>PyBytes_AS_STRING(self.compressed))
            self.parcel, self.compressed = self.out.data[:self.out.used], None
            buffer_free(&self.out)
        if self.parcel is not None:
            piece = self.parcel[self.sent : self.sent + PIECE_BYTES]
            self.sent += PIECE_BYTES
            if self.sent >= <size_t>len(self.parcel):
                self.parcel = b""
            return piece
        if self.out.used == 0 or not has_trailer(self.frozen.type):
            frozen_write(self.frozen, &self.out, self.piece_bytes)
        piece = PyBytes_FromStringAndSize(self.out.data, self.out.used)
        self.out.used = 0
        return piece


def lend(ctx, bytes key not None, database=None, stream_bytes_min=None):
    """The parcel of a key, or if it is large, what gives it piece by piece.

    A slot migration passes `stream_bytes_min`: a document of that size is Streamed.
    O(n), but for what is large: O(1) for a string, O(n / 100) or so for a collection
    """
    cdef Keyspace keyspace = ctx.keyspace
    cdef Key native = keyspace.key(key, ctx.database if database is None else database)
    cdef Entry *entry = store_find(keyspace.store, &native)
    cdef Lent lent = Lent.__new__(Lent)
    cdef bint live = entry != NULL and not store_is_expired(keyspace.store, entry)
    cdef size_t bytes_max = keyspace.store.inline_bytes_max
    cdef bint is_collection = live and has_parts(entry) and parcel_is_large(keyspace.store, entry)
    cdef Encoder encoder
    lent.keyspace = keyspace
    if (live and database is None and ctx.transaction is not None
            and parcel_is_large(keyspace.store, entry)):
        sender = new_sender(entry_type(entry), entry_pointer(entry))
        if sender is not None:
            return stream(lent, sender, entry, 1)
    elif (live and stream_bytes_min is not None and not has_parts(entry)
          and not has_tables(entry_type(entry))
          and store_entry_footprint(keyspace.store, entry) >= stream_bytes_min):
        sender = new_sender(entry_type(entry), entry_pointer(entry))
        if sender is not None:
            return stream(lent, sender, entry, GROWS_DOCUMENT)
    if live and entry_is_compressed(entry) and parcel_is_large(keyspace.store, entry):
        lent.compressed = (<const char *>entry)[:entry_bytes(entry)]
        return lent
    if is_collection or (live and is_long(keyspace.store, entry)):
        lent.frozen = frozen_new(keyspace.store, native.database, entry, False, COMPRESS_NOT)
        # Of a collection 32 KiB: a millisecond, in which it is made elsewhere.
        lent.piece_bytes = bytes_max // 2 if is_collection else bytes_max * 3
        if is_collection:
            lent.watch()
        if is_collection and stream_bytes_min is not None and has_tables(entry_type(entry)):
            start_tables(&lent.out, entry)
        else:       # other module values are decoded whole
            start(&lent.out, entry, is_collection and (
                lent.frozen.core != NULL or receives_parts(entry_type(entry))))
        encode_length(&lent.out, frozen_length(lent.frozen))
        if has_trailer(entry_type(entry)):
            encoder = Encoder(&lent.out, COMPRESS_NOT, entry_encoding(entry), rdb_type(entry))
            lent.frozen.core.encode_trailer(&encoder, entry_pointer(entry))
        return lent
    lent.parcel = pack(ctx, key, database)
    return lent.parcel if <size_t>len(lent.parcel) <= bytes_max else lent


cdef int start_tables(Buffer *out, const Entry *entry) except -1:
    cdef uint64_t length = 0
    start(out, entry, GROWS_TABLES)
    cdef size_t at = out.used
    buffer_append(out, &length, sizeof(length))
    new_sender(entry_type(entry), entry_pointer(entry)).write(out, 0)
    length = out.used - at - sizeof(length)
    memcpy(out.data + at, &length, sizeof(length))
    return 0


@cython.final
cdef class Streamed:
    """Like Lent, for a module value that must not change before its last piece is read."""

    cdef Lent lent
    cdef Sender sender

    def next_piece(self):
        cdef Buffer *out = &self.lent.out
        self.sender.write(out, self.lent.piece_bytes)
        piece = PyBytes_FromStringAndSize(out.data, out.used)
        out.used = 0
        return piece


cdef Streamed stream(Lent lent, Sender sender, const Entry *entry, uint8_t grows):
    cdef Streamed streamed = Streamed.__new__(Streamed)
    streamed.lent, streamed.sender = lent, sender
    lent.frozen = <Frozen *>calloc(1, sizeof(Frozen))       # it only keeps the value alive
    if lent.frozen == NULL:
        raise MemoryError
    lent.frozen.structure = entry_pointer(entry)
    lent.frozen.type, lent.frozen.encoding = entry_type(entry), entry_encoding(entry)
    lent.piece_bytes = lent.keyspace.store.inline_bytes_max // 2 + 1
    lent.watch()
    start(&lent.out, entry, grows)
    return streamed


cdef inline bint is_long(const Store *store, const Entry *entry) noexcept nogil:
    """Whether it is a string whose bytes are a blob."""
    return (
        entry_type(entry) == TYPE_STRING and entry_blob(entry) != NULL
        and entry_blob(entry).length > store.inline_bytes_max
    )


cdef bint parcel_is_large(const Store *store, const Entry *entry) noexcept nogil:
    if entry_is_compressed(entry):
        return entry_string_length(entry) > store.inline_bytes_max
    if entry_type(entry) == TYPE_STRING:
        return is_long(store, entry)
    return store.types[<int>entry_type(entry)].footprint(
        entry_encoding(entry), entry_pointer(entry)) >= store.inline_bytes_max


@cython.final
@cython.no_gc_clear
cdef class Parcel:
    """A parcel that comes in pieces, until it is put under a key.

    log: is told of each piece, unless the value was packed whole; see `is_logged`.
    """

    cdef list pieces            # of all but a long string and a large collection
    cdef Label label            # of these two
    cdef Blob *blob             # of a long string; owned
    cdef size_t filled          # of its bytes
    cdef Growing growing        # a large collection, in the pool of
    cdef uint32_t database      # this,
    cdef Database *held         # which may be emptied meanwhile; then there must be no more pieces
    cdef Keyspace keyspace      # of the first piece
    cdef public PieceLog log    # or None
    cdef Receiver receiver      # of a module value that grows
    cdef uint64_t text_bytes    # logged of a document

    def __cinit__(self, PieceLog log=None):
        self.log = log
        self.pieces = []

    def __dealloc__(self):
        cdef Store *store
        if self.blob != NULL:
            store = self.keyspace.store
            pool_discharge(&store.kept, blob_footprint(self.blob))
            if store.hooks.free_blob != NULL and self.blob.length > FREE_LATER_BYTES:
                store.hooks.free_blob(store.hooks.reaper, self.blob)
            else:
                blob_release(self.blob)
        self._let_go()

    cdef void _let_go(self) noexcept:
        """The database may go, which was held since the first piece; and what was not put there."""
        cdef Decoded *decoded = &self.growing.decoded
        cdef Database *held = self.held
        cdef const TypeHooks *hooks
        cdef Store *store
        cdef uint64_t *total
        cdef uint64_t elsewhere
        if held == NULL:
            return
        self.held = NULL
        if decoded.value != NULL:
            total = held.pool.total
            if total == NULL:           # cut off, but it may be put back, rightly counted
                elsewhere = held.pool.bytes
                held.pool.total = &elsewhere
            store = self.keyspace.store
            hooks = &held.types[<int>decoded.type]
            if (store.hooks.free_value != NULL
                    and hooks.effort(decoded.encoding, decoded.value) > FREE_LATER_EFFORT):
                pool_discharge(&held.pool, hooks.footprint(decoded.encoding, decoded.value))
                store.hooks.free_value(
                    store.hooks.reaper, hooks, decoded.encoding, decoded.value)
            else:
                hooks.free(&held.pool, decoded.encoding, decoded.value)
            held.pool.total = total
            decoded.value = NULL
        let_database_go(self.keyspace.reaper, held)

    cdef int _receive(self, const uint8_t *data, size_t n) except -1:
        cdef Decoded *decoded = &self.growing.decoded
        cdef uint64_t length
        self.growing.left = 1       # in case it fails
        if self.receiver is None:
            decoded.type = <EntryType>self.label.fill
            decoded.encoding = <EntryEncoding>self.label.encoding
            if self.label.grows == GROWS_TABLES:
                load_type(decoded.type)
                self.receiver = TablePartReceiver()
                self.receiver.type = decoded.type
                memcpy(&length, data, sizeof(length))
                self.receiver.read(&self.held.pool, <const char *>data + sizeof(length), length)
                decoded.value = self.receiver.value
                data += sizeof(length) + length
                n -= sizeof(length) + length
            else:
                self.receiver = new_receiver(decoded.type)
                if self.label.grows == GROWS_DOCUMENT:
                    (<object>self.receiver).writes_text = self.log is not None
                elif not receives_parts(decoded.type):
                    self.log = None
        self.growing.left = self.receiver.read(&self.held.pool, <const char *>data, n)
        decoded.value = self.receiver.value
        if self.log is not None and self.label.grows == GROWS_DOCUMENT:
            text = (<object>self.receiver).take_text()
            self.text_bytes += len(text)
            self._log_piece(b"RPUSH", text, len(text))
        elif self.log is not None:
            self._log_piece(b"RPUSH", <const char *>data, n)
        return 0

    cdef void _log_piece(self, const char *push, const char *data, size_t n) noexcept:
        """A module value is logged as a list of the pieces of its RDB encoding, until `put`."""
        self.log.begin(3, push)
        log_argument(self.keyspace.store, data, n)
        log_done(self.keyspace.store)

    cdef void _log_document_frame(self) noexcept:
        """Turn the logged text into a module value. Its length is known only now."""
        cdef Buffer head = Buffer(NULL, 0, 0)
        encode_length(&head, module_id(self.growing.decoded.type))
        encode_length(&head, MODULE_STRING)
        encode_length(&head, self.text_bytes)
        self._log_piece(b"LPUSH", head.data, head.used)
        self._log_piece(b"RPUSH", b"\0", 1)     # the end mark
        buffer_free(&head)

    cdef int _grow(self, const uint8_t *data, size_t n) except -1:
        cdef ListRules rules
        cdef Reader reader, again
        if self.label.type == RDB_MODULE:
            return self._receive(data, n)
        rules.fill = self.label.fill
        rules.compress_depth = self.label.compress_depth
        rules.plain_bytes_min = PLAIN_BYTES_MIN
        memset(&reader, 0, sizeof(reader))
        reader.p = data
        reader.end = data + n
        reader.exact = True
        reader.rules = &rules
        again = reader
        cdef bint is_first = self.growing.decoded.value == NULL
        if is_first:
            read_length(&again)         # of elements
        if not decode_piece(
                self.keyspace.store, self.database, self.label.type, &reader, &self.growing):
            raise AssertionError("another shard sent a broken piece")
        if self.log is not None:
            core_type(self.growing.decoded.type).log_piece(
                self.log, self.label.type, &again, self.growing.decoded.value, is_first)
        return 0

    @property
    def is_logged(self):
        """Whether the log has all of it, until it is put under its key."""
        return self.log is not None and (self.held != NULL or self.blob != NULL)

    def add(self, ctx, bytes piece not None):
        """Take the next piece. O(its bytes)"""
        cdef const uint8_t *data = <const uint8_t *>PyBytes_AS_STRING(piece)
        cdef size_t n = PyBytes_GET_SIZE(piece)
        cdef Reader reader
        cdef Key native
        cdef uint64_t length = 0
        cdef size_t bytes_max = (<Keyspace>ctx.keyspace).store.inline_bytes_max
        if self.held != NULL:
            self._grow(data, n)
            return
        self.keyspace = ctx.keyspace
        if self.blob == NULL and not self.pieces and n > sizeof(Label) and (
                (<const Label *>data).grows):
            memcpy(&self.label, data, sizeof(Label))
            native = self.keyspace.key(b"", ctx.database)
            self.database = native.database
            store_pool(self.keyspace.store, self.database)      # it may be a new one
            self.held = self.keyspace.store.databases[self.database]
            self.held.holders += 1
            self._grow(data + sizeof(Label), n - sizeof(Label))
            return
        if self.blob == NULL:
            if not self.pieces and n > bytes_max and (<const Label *>data).type == RDB_STRING:
                memset(&reader, 0, sizeof(reader))
                reader.p = data + sizeof(Label)
                reader.end = data + n
                length = read_length(&reader)
            if length <= bytes_max:
                self.pieces.append(piece)
                return
            memcpy(&self.label, data, sizeof(Label))
            if self.label.encoding == ENCODING_COMPRESSED:
                self.log = None         # APPENDs would leave it plain on a replica or a restart
            self.blob = blob_new(length, 0, False)
            pool_charge(&self.keyspace.store.kept, blob_footprint(self.blob))   # in transit
            n = reader.end - reader.p
            data = reader.p
        assert n <= self.blob.length - self.filled, "another shard sent more than it said"
        memcpy(<char *>self.blob.data + self.filled, data, n)
        self.filled += n
        if self.log is not None:
            self.log.append(<const char *>data, n)

    def put(self, ctx, bytes key not None):
        """Make a key of the context's database what was packed. Once. O(n); what is large O(1)"""
        cdef Keyspace keyspace = ctx.keyspace
        cdef Key native
        cdef Entry *entry
        cdef Blob *blob = self.blob
        cdef const CoreType *core = core_type(self.growing.decoded.type)
        if self.is_logged and self.receiver is not None:
            if self.label.grows == GROWS_DOCUMENT:
                self._log_document_frame()
            self.log.begin(2, b"SHARDIS.ASSEMBLE")
            log_done(keyspace.store)
        elif self.is_logged and self.held != NULL and core.log_end != NULL:
            core.log_end(self.log, self.growing.decoded.value)
        if self.is_logged and self.label.expire_ms >= 0:
            self.log.expire(self.label.expire_ms)
        if self.held != NULL:
            native = keyspace.key(key, ctx.database)
            assert self.growing.left == 0, "another shard sent less than it said"
            assert native.database == self.database
            restore_order(keyspace.store, &native, &self.growing.decoded, &self.label)
            entry = store_set_value(
                keyspace.store, &native, self.growing.decoded.type, self.growing.decoded.encoding,
                self.growing.decoded.value, self.label.expire_ms)
            self.growing.decoded.value = NULL
            self._let_go()
            entry_set_lru(entry, self.label.lru)
            return
        if blob == NULL:
            unpack(ctx, key, b"".join(self.pieces))
            return
        assert self.filled == blob.length, "another shard sent less than it said"
        native = keyspace.key(key, ctx.database)
        if self.label.encoding == ENCODING_COMPRESSED:
            entry = store_set_compressed(
                keyspace.store, &native, blob.data, blob.length, self.label.expire_ms)
            if entry != NULL:
                entry_set_lru(entry, self.label.lru)
                self.blob = NULL
                pool_discharge(&keyspace.store.kept, blob_footprint(blob))
                blob_release(blob)
                return
        self.blob = NULL
        pool_discharge(&keyspace.store.kept, blob_footprint(blob))
        entry_set_lru(
            store_set_blob(keyspace.store, &native, blob, self.label.expire_ms), self.label.lru
        )


cdef bint write_parcel(Keyspace keyspace, const Key *key, Buffer *out, bint small) noexcept:
    """Append a key's parcel; False: it would be large, and only small ones are wanted. O(n)"""
    cdef Entry *entry = store_find(keyspace.store, key)
    cdef size_t before = out.used
    if entry == NULL:
        return True
    if store_is_expired(keyspace.store, entry):
        if not keyspace.store.quiet:
            store_remove(keyspace.store, key, entry, REMOVED_EXPIRED)
        return True
    if small and parcel_is_large(keyspace.store, entry):
        return False
    parcel_write(out, entry)
    if small and out.used - before > keyspace.store.inline_bytes_max:
        out.used = before
        return False
    return True


def pack(ctx, bytes key not None, database=None) -> bytes:
    """A key's parcel; b"" without it. It does not count as used by that. O(n)"""
    cdef Keyspace keyspace = ctx.keyspace
    cdef Key native = keyspace.key(key, ctx.database if database is None else database)
    cdef Buffer out
    memset(&out, 0, sizeof(out))
    write_parcel(keyspace, &native, &out, False)
    try:
        return PyBytes_FromStringAndSize(out.data, out.used)
    finally:
        buffer_free(&out)


cdef bint write_fields(Store *store, const Key *key, list fields, Buffer *out) except -1:
    """Append a collection as a hash of only these fields; False if it has to be copied whole."""
    cdef Entry *entry = store_find(store, key)
    cdef list texts = [b"", b""]        # keeps the hash nonempty; no pattern can name this field
    cdef bytes text
    cdef HashItem item
    cdef Hash hash
    if (entry == NULL or entry_type(entry) == TYPE_STRING or store_is_expired(store, entry)
            or store_entry_footprint(store, entry) < PROJECTED_BYTES_MIN):
        return False
    if entry_type(entry) == TYPE_HASH:
        hash_load(store, key, entry, &hash)
        for text in fields:
            if hash_deadline(&hash, text, len(text)):
                return False
            if hash_get(&hash, text, len(text), &item):
                texts += [text, item.value[:item.value_length]]
    cdef Label label = Label(
        entry_expire_ms(entry), entry_lru(entry), 0, 0, RDB_HASH, ENCODING_HT, False)
    buffer_append(out, &label, sizeof(label))
    encode_length(out, len(texts) // 2)
    for text in texts:
        encode_string(out, <const char *>text, len(text), COMPRESS_NOT)
    return True


def pack_small(ctx, list keys not None, list large not None, list fields not None,
               size_t bytes_max) -> bytes:
    """Take keys off the list, and pack them for `unpack_small`, until that exceeds `bytes_max`.

    large: gets the keys that are left out. fields: only strings and these distinct hash fields
    will be read. O(keys + the result)
    """
    cdef Keyspace keyspace = ctx.keyspace
    cdef uint32_t i, count = <uint32_t>len(keys)
    cdef Key *natives = <Key *>malloc(count * sizeof(Key))
    cdef Labelled labelled
    cdef Buffer out
    cdef size_t at, start
    if natives == NULL:
        raise MemoryError
    memset(&out, 0, sizeof(out))
    for i in range(count):
        natives[i] = keyspace.key(keys[i], ctx.database)
    store_prefetch_all(keyspace.store, natives, count)
    for i in range(count):
        at = out.used
        labelled.key_length = <uint32_t>natives[i].length
        buffer_append(&out, &labelled, sizeof(labelled))
        buffer_append(&out, natives[i].data, natives[i].length)
        start = out.used
        labelled.number = LARGE
        if (write_fields(keyspace.store, &natives[i], fields, &out)
                or write_parcel(keyspace, &natives[i], &out, True)):
            labelled.number = <uint32_t>(out.used - start)
        else:
            large.append(keys[i])
        memcpy(out.data + at, &labelled, sizeof(labelled))
        if out.used > bytes_max:
            count = i + 1
            break
    free(natives)
    del keys[:count]
    try:
        return PyBytes_FromStringAndSize(out.data, out.used)
    finally:
        buffer_free(&out)


cdef size_t begin_labelled(Buffer *out, const Key *key) noexcept nogil:
    cdef Labelled labelled = Labelled(<uint32_t>key.length, 0)
    cdef size_t at = out.used
    buffer_append(out, &labelled, sizeof(labelled))
    buffer_append(out, key.data, key.length)
    return at


cdef void end_labelled(Buffer *out, size_t at) noexcept nogil:
    cdef Labelled *labelled = <Labelled *>(out.data + at)
    labelled.number = <uint32_t>(out.used - at - sizeof(Labelled) - labelled.key_length)


cdef void parcel_add(Buffer *out, const Key *key, const Entry *entry) noexcept nogil:
    cdef size_t at = begin_labelled(out, key)
    if entry != NULL:
        parcel_write(out, entry)
    end_labelled(out, at)


cdef void parcel_add_string(Buffer *out, const Key *key, const Entry *entry, const char *data,
                            size_t n) noexcept nogil:
    cdef size_t at = begin_labelled(out, key)
    cdef Label label = Label(
        entry_expire_ms(entry), entry_lru(entry), 0, 0, RDB_STRING, ENCODING_EMBSTR, False)
    buffer_append(out, &label, sizeof(label))
    encode_length(out, n)
    buffer_append(out, data, n)
    end_labelled(out, at)


cdef bytes next_labelled(const char **data, const char *end, uint32_t *number):
    """The next key, and its number; `data` is then after the key."""
    cdef Labelled labelled
    cdef bytes key
    assert sizeof(labelled) <= <size_t>(end - data[0])
    memcpy(&labelled, data[0], sizeof(labelled))
    data[0] += sizeof(labelled)
    assert labelled.key_length <= <size_t>(end - data[0])
    key = PyBytes_FromStringAndSize(data[0], labelled.key_length)
    data[0] += labelled.key_length
    number[0] = labelled.number
    return key


cdef inline int keep_aside(ctx, Keyspace keyspace, const Key *native, bytes key,
                           dict aside) except -1:
    if unlikely(store_find(keyspace.store, native) != NULL):
        aside[key] = pack(ctx, key)
    return 0


def set_aside(ctx, keys) -> dict:
    """The parcels of lent keys that are here already: their slots are about to come. O(keys)

    Put them back with `unpack` when the loan has ended: the other shard thinks that we have them.
    """
    cdef Keyspace keyspace = ctx.keyspace
    cdef Key native
    cdef dict aside = {}
    for key in keys:
        native = keyspace.key(key, ctx.database)
        keep_aside(ctx, keyspace, &native, key, aside)
    return aside


def unpack_small(ctx, bytes parcels not None, list large not None, dict aside not None) -> list:
    """Make keys what `pack_small` was given elsewhere; the names of others go to `large`. O(n)

    aside: gets what `set_aside` would have found.
    """
    cdef Keyspace keyspace = ctx.keyspace
    cdef int database = ctx.database
    cdef const char *data = PyBytes_AS_STRING(parcels)
    cdef const char *end = data + PyBytes_GET_SIZE(parcels)
    cdef uint32_t length = 0
    cdef Key native
    cdef bytes key
    cdef list keys = []
    while data < end:
        key = next_labelled(&data, end, &length)
        if length == LARGE:
            large.append(key)
            continue
        assert length <= <size_t>(end - data)
        native = keyspace.key(key, database)
        keep_aside(ctx, keyspace, &native, key, aside)
        parcel_put(keyspace.store, &native, <const uint8_t *>data, length)
        keys.append(key)
        data += length
    return keys


def end_small(ctx, bytes parcels not None) -> bytes:
    """Delete what `unpack_small` has made; what `set_usages` needs of those used since. O(keys)"""
    cdef Keyspace keyspace = ctx.keyspace
    cdef int database = ctx.database
    cdef const char *data = PyBytes_AS_STRING(parcels)
    cdef const char *end = data + PyBytes_GET_SIZE(parcels)
    cdef uint32_t length = 0
    cdef Entry *entry
    cdef Key native
    cdef Labelled labelled
    cdef Buffer used
    cdef bytes key
    memset(&used, 0, sizeof(used))
    while data < end:
        key = next_labelled(&data, end, &length)
        if length == LARGE:
            continue
        native = keyspace.key(key, database)
        entry = keyspace.live_entry(&native)
        if length and entry != NULL and entry_lru(entry) != (<const Label *>data).lru:
            labelled.key_length = <uint32_t>native.length
            labelled.number = entry_lru(entry)
            buffer_append(&used, &labelled, sizeof(labelled))
            buffer_append(&used, native.data, native.length)
        store_delete(keyspace.store, &native)
        data += length
    try:
        return PyBytes_FromStringAndSize(used.data, used.used)
    finally:
        buffer_free(&used)


def set_usages(ctx, bytes used not None) -> None:
    """`set_usage` for all keys of which `end_small` has told elsewhere. O(keys)"""
    cdef Keyspace keyspace = ctx.keyspace
    cdef const char *data = PyBytes_AS_STRING(used)
    cdef const char *end = data + PyBytes_GET_SIZE(used)
    cdef uint32_t lru = 0
    cdef int database = ctx.database
    cdef Entry *entry
    cdef Key native
    while data < end:
        key = next_labelled(&data, end, &lru)
        native = keyspace.key(key, database)
        entry = keyspace.live_entry(&native)
        if entry != NULL:
            entry_set_lru(entry, lru)


cdef void parcel_write(Buffer *out, const Entry *entry) noexcept nogil:
    start(out, entry)
    encode_as(out, entry, exact_type(rdb_type(entry)), COMPRESS_NOT)


cdef Contents parcel_contents(const uint8_t *data, size_t n) noexcept nogil:
    cdef const Label *label = <const Label *>data
    cdef Contents contents
    contents.expire_ms = label.expire_ms
    contents.type = label.type
    contents.value = data + sizeof(Label)
    contents.length = n - sizeof(Label)
    return contents


cdef Entry *put_string(Store *store, const Key *key, const char *data, size_t n,
                       const Label *label) noexcept:
    """Give a string the encoding that it had. A plain one may be a bitmap that is in use."""
    cdef int form = FORM_PLAIN
    cdef Entry *entry
    if label.encoding == ENCODING_INT:
        form = FORM_SHORTEST
    elif label.encoding == ENCODING_EMBSTR and n <= EMBSTR_BYTES_MAX:
        form = FORM_TEXT
    elif label.encoding == ENCODING_COMPRESSED:
        entry = store_set_compressed(store, key, data, n, label.expire_ms)
        if entry != NULL:
            return entry
        form = FORM_TEXT
    return store_set_string(store, key, data, n, label.expire_ms, form)


cdef int parcel_put(Store *store, const Key *key, const uint8_t *data, size_t n) except -1:
    cdef Label label
    cdef ListRules rules
    cdef Reader reader
    cdef Decoded decoded
    cdef Entry *entry
    if n == 0:
        store_delete(store, key)
        return 0
    assert n > sizeof(label), "another shard sent a parcel without a value"
    memcpy(&label, data, sizeof(label))
    rules.fill = label.fill
    rules.compress_depth = label.compress_depth
    rules.plain_bytes_min = PLAIN_BYTES_MIN
    reader.p = data + sizeof(label)
    reader.end = data + n
    reader.failed = False
    reader.feed = NULL
    reader.exact = True
    reader.rules = &rules if label.encoding == ENCODING_QUICKLIST else NULL
    if not decode_value(store, key.database, label.type, &reader, &decoded):
        raise AssertionError("another shard sent a broken value")
    if decoded.type == TYPE_STRING:
        entry = put_string(store, key, <const char *>decoded.text.data, decoded.text.n, &label)
        decoded_free(store, key.database, &decoded)
    else:
        assert decoded.encoding == label.encoding
        restore_order(store, key, &decoded, &label)
        entry = store_set_value(
            store, key, decoded.type, decoded.encoding, decoded.value, label.expire_ms)
    entry_set_lru(entry, label.lru)
    return 0


def unpack(ctx, bytes key not None, bytes parcel not None) -> None:
    """Make a key of the context's database what `pack` was given elsewhere. O(n)"""
    cdef Keyspace keyspace = ctx.keyspace
    cdef Key native = keyspace.key(key, ctx.database)
    parcel_put(
        keyspace.store, &native, <const uint8_t *>PyBytes_AS_STRING(parcel),
        PyBytes_GET_SIZE(parcel))


def usage(ctx, bytes key not None) -> int:
    """A key's LRU clock or LFU, as its entry has it; -1 without the key. O(1)"""
    cdef Keyspace keyspace = ctx.keyspace
    cdef Key native = keyspace.key(key, ctx.database)
    cdef Entry *entry = keyspace.live_entry(&native)
    return <int64_t>-1 if entry == NULL else <int64_t>entry_lru(entry)


def reset_usage(ctx, bytes key not None) -> None:
    """Give a key, if it exists, the LRU clock or LFU of a new one. O(1)"""
    cdef Keyspace keyspace = ctx.keyspace
    cdef Key native = keyspace.key(key, ctx.database)
    cdef Entry *entry = keyspace.live_entry(&native)
    if entry != NULL:
        store_set_usage(keyspace.store, entry, 0, NEW_KEY_FREQUENCY)


def set_usage(ctx, bytes key not None, uint32_t lru) -> None:
    """Give a key, if it exists, what `usage` has said elsewhere. O(1)"""
    cdef Keyspace keyspace = ctx.keyspace
    cdef Key native = keyspace.key(key, ctx.database)
    cdef Entry *entry = keyspace.live_entry(&native)
    if entry != NULL:
        entry_set_lru(entry, lru)
