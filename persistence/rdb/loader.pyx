"""Reading RDB files of Redis and Valkey (dialect.pxd) into a keyspace, in steps of bounded time.

The bytes are the caller's, usually a file that is mapped (persistence/rdb/loading.py): what is read
is copied from there once, to where it stays, and no memory is taken for a length that only claims
to be there. What is said of values in decode.pxd holds: whatever comes in is sound, or refused.

Nobody is told of the keys that come in but those who keep a copy of what is there (snapshots): they
are no changes, and are neither logged nor announced.
"""

import logging

from actors.system.redaction import redacted
from persistence.files.rdb_header import COMPRESSED, COMPRESSED_REFUSAL, REDIS, VALKEY
from persistence.rdb.definitions import redis_indexes
from persistence.rdb.unsupported import refusal, shown_key

from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memset

from persistence.files.crc64 cimport crc64
from persistence.rdb.chunked cimport CHECK, DECODE, SKIP, Task, chunked_value, is_long_value
from persistence.rdb.decode cimport decode_value, decoded_free
from persistence.rdb.decoded cimport Decoded
from persistence.rdb.dialect cimport (
    OPCODE_INLINE_COMMAND, OPCODE_KEY_METADATA, OPCODE_SLOT_IMPORT, OPCODE_SLOT_INFO,
    OPCODE_TEMPLATE, RDB_UNKNOWN, VERSION_PATH_HASHES, VERSION_TEMPLATES, VERSION_VALKEY,
    is_known_version, is_no_evict, is_valkey, value_type,
)
from persistence.rdb.module_format cimport RDB_MODULE
from persistence.rdb.rdb cimport (
    CHECKSUM_BYTES, OPCODE_AUX, OPCODE_EOF, OPCODE_EXPIRETIME, OPCODE_EXPIRETIME_MS, OPCODE_FREQ,
    OPCODE_FUNCTION2, OPCODE_FUNCTION_PRE_GA, OPCODE_IDLE, OPCODE_MODULE_AUX, OPCODE_RESIZEDB,
    OPCODE_SELECTDB, SIGNATURE_BYTES,
)
from persistence.rdb.reader cimport Reader, Text, read_length, read_string, text_free
from persistence.rdb.skip cimport skip_module_fields, skip_value
from persistence.rdb.templates cimport (
    decode_templated, is_templated, read_template, skip_templated,
)
from persistence.rdb.unsupported cimport skip_key_metadata, unsupported_value
from protocol.native cimport CLOCK_MONOTONIC, clock_ns, load32, load64
from protocol.slots cimport SLOTS, key_slot
from shards.keyspace.entry cimport EXPIRE_NONE, TYPE_STRING, Entry
from shards.keyspace.keyspace cimport Key, Keyspace, Store, store_hash, store_set_string
from shards.keyspace.store cimport (
    FORM_SHORTEST, LISTEN_BEFORE, store_compresses, store_set_blob, store_set_compressed,
    store_set_usage, store_set_value,
)
from shards.memory.blob cimport Blob, blob_new, blob_release
from shards.memory.moves cimport MOVE_BYTES_MIN, move_bytes
from shards.types.registry cimport VERSION_BITS, module_name

cdef enum:
    KEYS_PER_CLOCK = 32         # between two looks at the clock
    VERSION_CHECKSUM = 5        # the first with a checksum


class RdbError(Exception):
    """The file can't be loaded; the text says why, as redis-server's log does."""


cdef class RdbLoader:
    """One file on its way into a keyspace.

    slots: load keys of these only (a byte for each slot, 1: it is wanted); None: all.
    preamble: it is the base of a log, whose keys are as they were: expired ones come in, too.
    replace: keys that are there already are replaced, instead of being a mistake of the file.
    relaxed: a version newer than any known one is read, as long as its types and opcodes are known.
    chunked: a step may end inside a long value. Flush no database while `is_in_value`.
    partial: with `chunked`, the data may end inside a value; see `needs_input`.
    drops_long: with `chunked`, long values are validated but not stored.
    """

    def __init__(self, Keyspace keyspace not None, data, *, bytes slots=None, bint preamble=False,
                 bint replace=False, bint checked=True, bint relaxed=False, bint chunked=False,
                 bint partial=False, bint drops_long=False):
        if slots is not None and len(slots) != SLOTS:
            raise ValueError("a byte for each slot")
        self.keyspace = keyspace
        self.slots = slots
        self.preamble = preamble
        self.replace = replace
        self.checked = checked
        self.relaxed = relaxed
        self.chunked = chunked
        self.partial = partial
        self.drops_long = drops_long
        self.templates = {}
        self.empty = []
        self.blessed = set()
        self.aux = []
        self.libraries = []
        self.remarks = []
        self.spans = {}
        self.database = keyspace.store.physical[0]
        open_input(self, data)
        self.forget_label()

    def __dealloc__(self):
        PyBuffer_Release(&self.view)

    @property
    def position(self):
        """How many bytes were read; once it is done, where the file's other content begins."""
        return self.reader.p - self.start

    @property
    def is_in_value(self):
        return self.long_value is not None

    @property
    def needs_input(self):
        return (self.long_value is not None and self.long_value.task.wanted > 0
                and self.reader.p == self.reader.end)

    def extend(self, data):
        if not (self.partial and self.needs_input):
            raise ValueError("the loader is not waiting for input")
        PyBuffer_Release(&self.view)
        open_input(self, data)

    def close(self):
        if self.long_value is not None:
            self.long_value.close()
            self.long_value = None

    def step(self, int64_t budget_us) -> bool:
        """Go on for about so long; whether all is loaded. Raises RdbError.

        A single large value takes as long as it takes, unless the loader is `chunked`.
        """
        cdef int64_t deadline = clock_ns(CLOCK_MONOTONIC) + budget_us * 1000
        cdef Store *store = self.keyspace.store
        cdef uint32_t listening = store.listening
        cdef uint32_t left = KEYS_PER_CLOCK
        if self.version == 0:
            self.read_signature()
        store.listening &= LISTEN_BEFORE
        try:
            while not self.done:
                if self.long_value is not None:
                    if not self.read_chunk():
                        if self.partial:
                            break
                        self.close()
                        raise self.short_read()
                    if self.long_value.done:
                        self.end_long_value()
                    if clock_ns(CLOCK_MONOTONIC) >= deadline:
                        break
                    continue
                left -= 1
                if left == 0:
                    left = KEYS_PER_CLOCK
                    if clock_ns(CLOCK_MONOTONIC) >= deadline:
                        break
                self.read_next()
        finally:
            store.listening = listening
        if not self.done:
            self.sum_up()
        return self.done

    cdef void sum_up(self) noexcept:
        if self.checked:
            self.checksum = crc64(self.checksum, self.summed, self.reader.p - self.summed)
        self.summed = self.reader.p

    cdef void forget_label(self) noexcept:
        self.expire_ms = EXPIRE_NONE
        self.idle_seconds = -1
        self.frequency = -1

    cdef const uint8_t *take(self, size_t n) except NULL:
        cdef const uint8_t *p = self.reader.p
        if self.reader.failed or <size_t>(self.reader.end - p) < n:
            self.reader.starved |= not self.reader.failed
            raise self.short_read()
        self.reader.p = p + n
        return p

    def short_read(self):
        return RdbError(
            "Short read or OOM loading DB. Unrecoverable error, aborting now.\n"
            + self.at_offset("Unexpected EOF reading RDB file")
        )

    def at_offset(self, str reason):
        return f"Internal error in RDB reading offset {self.position} -> {reason}"

    cdef uint64_t length(self) except? 0x5348:
        cdef uint64_t length = read_length(&self.reader)
        if self.reader.failed:
            raise self.short_read()
        return length

    cdef bytes string(self):
        cdef Text text
        if not read_string(&self.reader, &text):
            raise self.short_read()
        try:
            return PyBytes_FromStringAndSize(<const char *>text.data, text.n)
        finally:
            text_free(&text)

    cdef int read_signature(self) except -1:
        cdef bytes signature = self.take(SIGNATURE_BYTES)[:SIGNATURE_BYTES]
        cdef bint valkey = signature.startswith(VALKEY)
        if signature.startswith(COMPRESSED):
            raise RdbError(COMPRESSED_REFUSAL)
        if not valkey and not signature.startswith(REDIS):
            raise RdbError("Wrong signature trying to load DB from file")
        digits = signature.removeprefix(VALKEY if valkey else REDIS)
        version = int(digits) if digits.isdigit() else 0
        if version == 0 or is_valkey(version) != valkey:
            raise RdbError(f"Can't handle RDB format version {version}")
        if not (self.relaxed or is_known_version(version)):
            raise RdbError(
                f"Can't handle RDB format version {version}. If it has only known data types, it "
                "loads with rdb-version-check relaxed")
        self.version = version
        return 0

    def read_slot_import(self):
        raise RdbError(
            "The RDB file was saved during a slot import and holds incomplete slots. "
            "Finish or cancel the slot migration, then save again")

    cdef int read_next(self) except -1:
        """One opcode, or one key."""
        cdef uint8_t opcode = self.take(1)[0]
        cdef uint64_t number
        if opcode == OPCODE_EXPIRETIME_MS:
            self.expire_ms = <int64_t>load64(self.take(8))
            if self.expire_ms < EXPIRE_NONE:
                self.expire_ms = 0      # long ago, and no value with a meaning here
        elif opcode == OPCODE_EXPIRETIME:
            self.expire_ms = <int64_t>load32(self.take(4)) * 1000
        elif opcode == OPCODE_FREQ:
            self.frequency = self.take(1)[0]
        elif opcode == OPCODE_IDLE:
            number = self.length()
            self.idle_seconds = <int64_t>min(number, <uint64_t>1 << 40)
        elif opcode == OPCODE_SELECTDB:
            number = self.length()
            if number >= self.keyspace.store.database_count:
                raise RdbError(
                    "FATAL: Data file was created with a Redis server configured to handle more "
                    f"than {self.keyspace.store.database_count} databases. Exiting")
            self.database = self.keyspace.store.physical[number]
            self.selected = <uint32_t>number
        elif opcode == OPCODE_RESIZEDB:
            self.length()       # tables grow without a stall: there is no need for a hint
            self.length()
        elif opcode == OPCODE_SLOT_INFO:
            for _ in range(3):  # the slot, and the same hint for it
                self.length()
        elif opcode == OPCODE_SLOT_IMPORT and is_valkey(self.version):
            self.read_slot_import()
        elif opcode == OPCODE_KEY_METADATA:
            self.refuse_key_metadata()
        elif opcode == OPCODE_AUX:
            name = self.string()
            self.aux.append((name, self.string()))
        elif opcode == OPCODE_FUNCTION2:
            self.libraries.append(self.string())
        elif opcode == OPCODE_FUNCTION_PRE_GA:
            raise RdbError(self.at_offset("Pre-release function format not supported."))
        elif opcode == OPCODE_MODULE_AUX:
            read_module_aux(self)
        elif opcode == OPCODE_EOF:
            self.read_end()
        elif opcode == OPCODE_TEMPLATE and VERSION_TEMPLATES <= self.version < VERSION_VALKEY:
            if not read_template(&self.reader, self.templates):
                raise self.short_read()
        elif opcode == OPCODE_INLINE_COMMAND and self.version >= VERSION_PATH_HASHES:
            raise RdbError(
                "The RDB file is from a forkless sync, and has commands among its keys. "
                "Run SAVE on the Valkey server that received it, and use the new file")
        elif is_no_evict(self.version, opcode):
            self.is_blessed = True
            self.drop_no_evict()
        elif value_type(self.version, opcode) == RDB_UNKNOWN and not is_known_version(self.version):
            raise RdbError(
                f"RDB format version {self.version} has the type or opcode {opcode} at offset "
                f"{self.position - 1}, which shardis does not know")
        else:
            if self.is_blessed and not has_expired(self):
                self.blessed.add((self.selected, self.expire_ms != EXPIRE_NONE))
            self.is_blessed = False
            self.read_key(opcode)
        return 0

    cdef int read_end(self) except -1:
        cdef uint64_t expected
        self.sum_up()
        if self.version >= VERSION_CHECKSUM:
            expected = load64(self.take(CHECKSUM_BYTES))
            if not self.checked:
                pass
            elif expected == 0:
                self.remarks.append(
                    "RDB file was saved with checksum disabled: no check performed.")
            elif expected != self.checksum:
                raise RdbError(
                    f"Wrong RDB checksum expected: ({self.checksum:x}) but got ({expected:x}). "
                    "Aborting now.\n" + self.at_offset("RDB CRC error"))
        self.done = True
        return 0

    cdef int drop_no_evict(self) except -1:
        if not self.has_no_evict:
            logging.getLogger("shardis").warning(
                "The RDB file has keys that BLESS protects from eviction. "
                "shardis does not keep that flag.")
        self.has_no_evict = True
        return 0

    cdef bint skip(self, uint8_t type) except -1:
        type = value_type(self.version, type)
        if is_templated(type):
            return skip_templated(type, &self.reader, self.templates)
        return skip_value(type, &self.reader)

    cdef bint decode(self, uint8_t type, uint32_t database, Decoded *decoded) except -1:
        cdef Store *store = self.keyspace.store
        type = value_type(self.version, type)
        if is_templated(type):
            return decode_templated(store, database, type, &self.reader, self.templates, decoded)
        return decode_value(store, database, type, &self.reader, decoded)

    cdef int read_key(self, uint8_t type) except -1:
        cdef Store *store = self.keyspace.store
        cdef bint is_skipped
        cdef Text name
        cdef Key key
        if not read_string(&self.reader, &name):
            raise self.short_read()
        key.data = <const char *>name.data
        key.length = name.n
        key.database = self.database
        key.slot = key_slot(key.data, key.length)
        try:
            is_skipped = self.slots is not None and not self.slots[key.slot]
            if not is_skipped and has_expired(self):
                is_skipped = True
                self.expired += 1
            if self.chunked and is_long_value(
                    &self.reader, value_type(self.version, type), self.partial):
                return self.begin_long_value(
                    type, &key, SKIP if is_skipped else CHECK if self.drops_long else DECODE)
            if not is_skipped:
                key.hash = store_hash(store, key.data, key.length)
                self.read_value(type, &key)
            elif not self.skip(type):
                self.refuse(type, &key)
        finally:
            text_free(&name)
        self.forget_label()
        return 0

    cdef int read_value(self, uint8_t type, const Key *key) except -1:
        cdef Decoded decoded
        cdef Blob *blob = NULL
        cdef const uint8_t *value = self.reader.p
        if not self.decode(type, key.database, &decoded):
            if type == RDB_MODULE:
                refuse_if_unsupported(self.reader, value, key)
            if not self.reader.empty:
                self.refuse(type, key)
            self.empty.append(PyBytes_FromStringAndSize(key.data, key.length))
            return 0
        if (decoded.type == TYPE_STRING and decoded.text.owned != NULL
                and decoded.text.n >= MOVE_BYTES_MIN):
            blob = blob_new(decoded.text.n, decoded.text.n, False)
            move_bytes(<char *>blob.data, <const char *>decoded.text.owned, decoded.text.n)
            text_free(&decoded.text)
        return store_decoded(self, key, &decoded, blob)

    cdef int begin_long_value(self, uint8_t type, const Key *key, Purpose purpose) except -1:
        self.long_key = key.data[:key.length]
        self.long_type = type
        self.long_value = chunked_value(
            self.keyspace, self.database, value_type(self.version, type), purpose)
        return 0

    cdef bint read_chunk(self) except -1:
        if self.needs_input:
            return False
        self.reader.p += self.long_value.feed(self.reader.p, self.reader.end - self.reader.p)
        return True

    cdef int end_long_value(self) except -1:
        cdef Task *task = &self.long_value.task
        cdef size_t length = self.long_value.consumed
        cdef Decoded decoded = task.decoded
        cdef Blob *blob = task.blob
        cdef Key key
        key.data, key.length, key.database = self.long_key, len(self.long_key), self.database
        key.slot = key_slot(key.data, key.length)
        key.hash = store_hash(self.keyspace.store, key.data, key.length)
        try:
            if not task.is_valid and task.reader.empty:
                self.empty.append(self.long_key)
            elif not task.is_valid:
                if task.type == RDB_MODULE and length <= <size_t>(self.reader.p - self.start):
                    refuse_if_unsupported(self.reader, self.reader.p - length, &key)
                raise corrupt_value(self, self.long_type, &key)
            elif task.purpose == DECODE:
                task.decoded.value, task.decoded.text.owned, task.blob = NULL, NULL, NULL
                store_decoded(self, &key, &decoded, blob)
                if task.type == RDB_MODULE and not self.partial:
                    self.spans[key.database, self.long_key] = self.position - length, self.position
        finally:
            self.close()
        self.forget_label()
        return 0

    cdef int refuse_key_metadata(self) except -1:
        skip_key_metadata(&self.reader)
        self.take(1)            # the type
        raise RdbError(refusal(self.string(), "module metadata"))

    cdef int refuse(self, uint8_t type, const Key *key) except -1:
        what = unsupported_value(value_type(self.version, type), &self.reader)
        if what is not None and not self.reader.failed:
            raise RdbError(refusal(key.data[:key.length], what))
        if self.reader.p >= self.reader.end:
            raise self.short_read()
        raise corrupt_value(self, type, key)


cdef inline bint has_expired(RdbLoader loader) noexcept:
    """Whether the next key is left out because of its TTL."""
    cdef const Store *store = loader.keyspace.store
    return (loader.expire_ms != EXPIRE_NONE and loader.expire_ms < store.now_ms
            and not loader.preamble and not store.replica)


cdef object corrupt_value(RdbLoader loader, uint8_t type, const Key *key):
    name = shown_key(key.data[:key.length])
    return RdbError(
        loader.at_offset(
            f"Unknown RDB type or corrupt value (type {type}): integrity check failed "
            f"for key {name}" + ", or it exceeds a size limit" * (type == RDB_MODULE)
        )
    )


cdef int open_input(RdbLoader loader, data) except -1:
    PyObject_GetBuffer(data, &loader.view, PyBUF_SIMPLE)
    memset(&loader.reader, 0, sizeof(Reader))
    loader.start = loader.summed = loader.reader.p = <const uint8_t *>loader.view.buf
    loader.reader.end = loader.start + loader.view.len
    return 0


cdef int store_decoded(RdbLoader loader, const Key *key, Decoded *decoded, Blob *blob) except -1:
    """Store a value and take it over. A string is in `blob`, unless that is NULL."""
    cdef Store *store = loader.keyspace.store
    cdef uint64_t before = size_of(store, key.database)
    cdef Entry *entry = NULL
    if blob != NULL and blob.length > store.inline_bytes_max:
        if store_compresses(store, blob.length):
            entry = store_set_compressed(store, key, blob.data, blob.length, loader.expire_ms)
        if entry != NULL:
            blob_release(blob)
        else:
            entry = store_set_blob(store, key, blob, loader.expire_ms)
    elif blob != NULL:
        entry = store_set_string(
            store, key, blob.data, blob.length, loader.expire_ms, FORM_SHORTEST)
        blob_release(blob)
    elif decoded.type == TYPE_STRING:
        entry = store_set_string(
            store, key, <const char *>decoded.text.data, decoded.text.n, loader.expire_ms,
            FORM_SHORTEST)
        text_free(&decoded.text)
    else:
        entry = store_set_value(
            store, key, decoded.type, decoded.encoding, decoded.value, loader.expire_ms)
    if loader.idle_seconds >= 0 or loader.frequency >= 0:
        store_set_usage(store, entry, loader.idle_seconds, loader.frequency)
    loader.loaded += 1
    if store.databases[key.database].size == before and not loader.replace:
        text = PyBytes_FromStringAndSize(key.data, key.length).decode(errors="replace")
        raise RdbError(
            f"RDB has duplicated key '{redacted(text)}'\nDuplicated key found in RDB file")
    return 0


cdef int refuse_if_unsupported(Reader reader, const uint8_t *value, const Key *key) except -1:
    """Raise if the module value that failed to decode is known to exceed a limit."""
    reader.p, reader.failed = value, False
    what = unsupported_value(RDB_MODULE, &reader)
    if what is not None and not reader.failed:
        raise RdbError(refusal(key.data[:key.length], what))
    return 0


NO_DICTIONARIES = b"\0", b"\2\0\0"     # RediSearch's records before and after the keys


cdef int read_module_aux(RdbLoader loader) except -1:
    """A module's state outside any key. Some modules write it even if they were never used."""
    cdef uint64_t id = loader.length()
    cdef const uint8_t *start = loader.reader.p
    name = module_name(id)
    skip_module_fields(&loader.reader)
    if loader.reader.starved:
        raise loader.short_read()
    if loader.reader.failed:
        raise RdbError(loader.at_offset(f"Corrupt AUX module data of '{name}'"))
    if name == "ft_index0":
        fields = start[:loader.reader.p - start - 1]    # without the end mark
        loader.aux.append(redis_indexes(id & ((1 << VERSION_BITS) - 1), fields))
    elif name != "scdtype00" or start[2:loader.reader.p - start] not in NO_DICTIONARIES:
        logging.getLogger("shardis").warning(
            "Skipped the auxiliary data of module type '%s' in the RDB file", name)
    return 0


cdef inline uint64_t size_of(const Store *store, uint32_t database) noexcept:
    return store.databases[database].size if store.databases[database] != NULL else 0
