"""Parses an RDB file as it arrives, and either validates it or divides it among the shards."""

from actors.system.container import memory_bytes
from persistence.rdb.loader import RdbError

cimport cython
from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memset

from persistence.rdb.chunked cimport CHECK, SKIP, is_long_value
from persistence.rdb.decode cimport decoded_free
from persistence.rdb.decoded cimport Decoded
from persistence.rdb.dialect cimport value_type
from persistence.rdb.encode cimport RDB_HASH, encode_length
from persistence.rdb.loader cimport RdbLoader, is_label
from persistence.rdb.rdb cimport CHECKSUM_BYTES, OPCODE_EOF, OPCODE_SELECTDB, SIGNATURE_BYTES
from persistence.rdb.reader cimport Reader, Text, read_string, text_free
from persistence.rdb.templates cimport expand_templated, is_templated
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.slots cimport SLOTS, key_slot
from shards.keyspace.keyspace cimport Key, Keyspace
from shards.memory.moves cimport MOVE_BYTES_MIN, buffer_append_moved, buffer_discard, take_piece

VALUE_BYTES_MAX = 32 << 30
"""The limit on the size of one value. It must also fit in this machine's memory."""
PIECE_BYTES_MAX = 2 << 20
cdef bytes UNCHECKED_END = bytes([OPCODE_EOF]) + bytes(<int>CHECKSUM_BYTES)


@cython.final
cdef class Output:
    cdef Buffer records
    cdef size_t taken
    cdef uint32_t database
    cdef bint is_open       # its file has a signature, but no end yet

    def __dealloc__(self):
        buffer_free(&self.records)


@cython.final
cdef class RdbSplitter(RdbLoader):
    """`ranges` are (first slot, last slot, shard). Without any, values are only validated."""

    cdef Buffer input
    cdef uint64_t consumed
    cdef uint64_t value_bytes_max
    cdef size_t retry_bytes             # of input before an incomplete value is parsed again
    cdef const uint8_t *record          # where the current key begins, with its expiry and LRU
    cdef const uint8_t *no_evict        # that opcode of the current key, or NULL
    cdef bytes signature
    cdef list outputs
    cdef Output long_output             # where `long_value` goes; or None
    cdef uint16_t owners[16384]

    def __init__(self, int databases, ranges=(), *, bint checked=True, bint relaxed=False):
        cdef uint32_t first, last, slot
        RdbLoader.__init__(
            self, Keyspace(databases), b"", preamble=True, checked=checked, relaxed=relaxed)
        self.keyspace.replica = True
        self.value_bytes_max = min(VALUE_BYTES_MAX, memory_bytes())
        self.outputs = []
        for first, last, shard in ranges:
            assert last < SLOTS
            self.outputs += [Output() for _ in range(len(self.outputs), shard + 1)]
            for slot in range(first, last + 1):
                self.owners[slot] = shard

    def __dealloc__(self):
        buffer_free(&self.input)

    @property
    def position(self):
        return self.consumed + (self.reader.p - self.start)

    def feed(self, bytes data not None):
        """Parse more input; b"" is its end. Raises RdbError. Amortized O(bytes)

        The keys that are now complete form one small RDB file per shard. Call `take_pieces` until
        all of them are taken. A file may end inside a long value. That shard's next file then
        continues it, as a `partial` RdbLoader expects.
        """
        cdef Output output
        buffer_append(&self.input, <const char *>data, len(data))
        self._check_size(self.input.used)
        if self.input.used and (self.input.used >= self.retry_bytes or not data):
            self._parse(not data)
        if self.done and self.input.used:
            raise RdbError("Unexpected data after the end of the RDB file")
        if not data and not self.done:
            raise self.short_read()
        for output in self.outputs:
            if output.is_open and output is not self.long_output:
                buffer_append(&output.records, <const char *>UNCHECKED_END, len(UNCHECKED_END))
                output.database, output.is_open = 0, False

    def take_pieces(self):
        """(shard, the next piece of its file, whether that is the last) for each file left."""
        cdef Output output
        pieces = []
        for shard, output in enumerate(self.outputs):
            if output.records.used:
                piece = take_piece(&output.records, &output.taken, PIECE_BYTES_MAX)
                pieces.append((shard, piece, output.records.used == 0))
        return pieces

    def read_slot_import(self):
        """Keep Valkey's record as the aux field "slot-import": job name, first and last slots."""
        cdef uint64_t _
        words = [b"".join(self.string().split()) or b"?"]
        for _ in range(self.length()):
            words += b"%d" % self.length(), b"%d" % self.length()
        self.aux.append((b"slot-import", b" ".join(words)))

    cdef int _check_size(self, uint64_t size) except -1:
        if size > self.value_bytes_max:
            raise RdbError(
                f"A value needs at least {size} bytes, but the limit is {self.value_bytes_max}")
        return 0

    cdef int _parse(self, bint is_last) except -1:
        cdef uint8_t opcode
        memset(&self.reader, 0, sizeof(Reader))
        self.start = self.summed = self.record = self.reader.p = <const uint8_t *>self.input.data
        self.reader.end = self.start + self.input.used
        self.no_evict = NULL
        try:
            if self.version == 0:
                self.read_signature()
                self.signature = self.start[:SIGNATURE_BYTES]
                self.record = self.reader.p
            while self._pass_long_value() and not self.done and self.reader.p < self.reader.end:
                opcode = self.reader.p[0]
                if (opcode == OPCODE_EOF and not is_last
                        and self.reader.end - self.reader.p <= CHECKSUM_BYTES):
                    break
                self.read_next()
                if not is_label(opcode):
                    self.record, self.no_evict = self.reader.p, NULL
        except RdbError:
            self._check_size(self.reader.claimed)
            if not self.reader.starved:
                raise
        self.reader.p = self.record
        if is_last and not self.done:   # `summed` may be past `record`, if the checksum is cut off
            raise self.short_read()
        self.sum_up()
        self.consumed += self.record - self.start
        buffer_discard(&self.input, self.record - self.start)
        self.reader.p = self.start
        self.retry_bytes = self.input.used + self.input.used // 4
        return 0

    cdef bint _pass_long_value(self) except -1:
        """Validate or forward what has arrived of a long value. False: more is to come."""
        while self.long_value is not None:
            if not self.read_chunk():
                return False
            self._check_size(max(self.long_value.consumed, self.long_value.task.reader.claimed))
            if self.long_output is not None:
                self._copy(self.long_output)
            self.record = self.reader.p
            if self.long_value.done:
                self.end_long_value()
                self.long_output = None
                self.loaded += 1
        return True

    cdef int drop_no_evict(self) except -1:
        self.no_evict = self.reader.p - 1
        return RdbLoader.drop_no_evict(self)

    cdef int read_key(self, uint8_t type) except -1:
        cdef const uint8_t *type_at = self.reader.p - 1
        cdef Text name
        cdef Key key
        cdef const uint8_t *value
        if not read_string(&self.reader, &name):
            raise self.short_read()
        key.data = <const char *>name.data
        key.length = name.n
        value = self.reader.p
        try:
            if is_long_value(&self.reader, value_type(self.version, type), False):
                if self.outputs:
                    self.long_output = self._begin_record(&key)
                    self._copy(self.long_output)
                return self.begin_long_value(type, &key, SKIP if self.outputs else CHECK)
            if not self.skip(type):
                self.refuse(type, &key)
            self._check_size(self.reader.claimed)
            if not self.outputs:
                self._validate(type, &key, value)
            elif is_templated(value_type(self.version, type)):
                self._copy_templated(type_at, &key, value)
            else:
                self._copy(self._begin_record(&key))
        finally:
            text_free(&name)
        self.loaded += 1
        return 0

    cdef int _validate(self, uint8_t type, const Key *key, const uint8_t *value) except -1:
        cdef Decoded decoded
        self.reader.p = value
        if self.decode(type, 0, &decoded):
            decoded_free(self.keyspace.store, 0, &decoded)
        elif not self.reader.empty:
            self.reader.starved = False     # all of the value is here
            self.refuse(type, key)
        return 0

    cdef Output _begin_record(self, const Key *key):
        """The output of the key's shard. The rest of the key is to be copied from `record` on."""
        cdef Output output = self.outputs[self.owners[key_slot(key.data, key.length)]]
        cdef uint8_t opcode = OPCODE_SELECTDB
        if not output.is_open:
            output.is_open = True
            buffer_append(&output.records, <const char *>self.signature, SIGNATURE_BYTES)
        if output.database != self.database:
            output.database = self.database
            buffer_append(&output.records, &opcode, 1)
            encode_length(&output.records, self.database)
        if self.no_evict != NULL:           # or each shard would log the warning again
            buffer_append(&output.records, self.record, self.no_evict - self.record)
            self.record = self.no_evict + 1
        return output

    cdef int _copy(self, Output output) except -1:
        if self.reader.p - self.record >= MOVE_BYTES_MIN:
            self.sum_up()   # before the move destroys it
        buffer_append_moved(&output.records, <const char *>self.record, self.reader.p - self.record)
        return 0

    cdef int _copy_templated(self, const uint8_t *type_at, const Key *key,
                             const uint8_t *value) except -1:
        """Write an ordinary hash, because the shards do not get the templates."""
        cdef uint8_t plain_type = RDB_HASH
        self.reader.p = value
        cdef bytes plain = expand_templated(type_at[0], &self.reader, self.templates)
        if plain is None:
            self.refuse(type_at[0], key)
        cdef Output output = self._begin_record(key)
        buffer_append(&output.records, self.record, type_at - self.record)
        buffer_append(&output.records, &plain_type, 1)
        buffer_append(&output.records, type_at + 1, value - type_at - 1)
        buffer_append(&output.records, <const char *>plain, len(plain))
        return 0
