"""Parses an RDB file as it arrives, and either validates it or divides it among the shards."""

from actors.system.container import memory_bytes
from persistence.rdb.loader import RdbError

cimport cython
from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memset

from persistence.rdb.decode cimport decode_value, decoded_free
from persistence.rdb.decoded cimport Decoded
from persistence.rdb.dialect cimport value_type
from persistence.rdb.encode cimport encode_length
from persistence.rdb.loader cimport RdbLoader
from persistence.rdb.rdb cimport (
    CHECKSUM_BYTES, OPCODE_EOF, OPCODE_EXPIRETIME, OPCODE_EXPIRETIME_MS, OPCODE_FREQ, OPCODE_IDLE,
    OPCODE_SELECTDB, SIGNATURE_BYTES,
)
from persistence.rdb.reader cimport Reader, Text, read_string, text_free
from persistence.rdb.skip cimport skip_value
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.slots cimport SLOTS, key_slot
from shards.keyspace.keyspace cimport Key, Keyspace
from shards.memory.moves cimport MOVE_BYTES_MIN, buffer_append_moved, buffer_discard, take_piece

VALUE_BYTES_MAX = 32 << 30
"""A value is buffered until it is complete. It must also fit in this machine's memory."""
PIECE_BYTES_MAX = 2 << 20
cdef bytes UNCHECKED_END = bytes([OPCODE_EOF]) + bytes(<int>CHECKSUM_BYTES)


@cython.final
cdef class Output:
    cdef Buffer records
    cdef size_t taken
    cdef uint32_t database

    def __dealloc__(self):
        buffer_free(&self.records)


@cython.final
cdef class RdbSplitter(RdbLoader):
    """`ranges` are (first slot, last slot, shard). Without any, values are decoded and dropped."""

    cdef Buffer input
    cdef uint64_t consumed
    cdef uint64_t value_bytes_max
    cdef size_t retry_bytes             # of input before an incomplete value is parsed again
    cdef const uint8_t *record          # where the current key begins, with its expiry and LRU
    cdef bytes signature
    cdef list outputs
    cdef uint16_t owners[16384]

    def __init__(self, int databases, ranges=(), *, bint checked=True):
        cdef uint32_t first, last, slot
        RdbLoader.__init__(self, Keyspace(databases), b"", preamble=True, checked=checked)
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
        all of them are taken.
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
            if output.records.used:
                buffer_append(&output.records, <const char *>UNCHECKED_END, len(UNCHECKED_END))
                output.database = 0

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
        try:
            if self.version == 0:
                self.read_signature()
                self.signature = self.start[:SIGNATURE_BYTES]
                self.record = self.reader.p
            while not self.done and self.reader.p < self.reader.end:
                opcode = self.reader.p[0]
                if (opcode == OPCODE_EOF and not is_last
                        and self.reader.end - self.reader.p <= CHECKSUM_BYTES):
                    break
                self.read_next()
                if opcode not in (
                    OPCODE_EXPIRETIME_MS, OPCODE_EXPIRETIME, OPCODE_FREQ, OPCODE_IDLE,
                ):
                    self.record = self.reader.p
        except RdbError:
            self._check_size(self.reader.claimed)
            if not self.reader.starved:
                raise
        self.reader.p = self.record
        self.sum_up()
        self.consumed += self.record - self.start
        buffer_discard(&self.input, self.record - self.start)
        self.reader.p = self.start
        self.retry_bytes = self.input.used + self.input.used // 4
        return 0

    cdef int read_key(self, uint8_t type) except -1:
        cdef Text name
        cdef Key key
        cdef const uint8_t *value
        if not read_string(&self.reader, &name):
            raise self.short_read()
        key.data = <const char *>name.data
        key.length = name.n
        value = self.reader.p
        try:
            if not skip_value(value_type(self.version, type), &self.reader):
                self.refuse(type, &key)
            self._check_size(self.reader.claimed)
            if self.outputs:
                self._copy(self.outputs[self.owners[key_slot(key.data, key.length)]])
            else:
                self._validate(type, &key, value)
        finally:
            text_free(&name)
        self.loaded += 1
        return 0

    cdef int _validate(self, uint8_t type, const Key *key, const uint8_t *value) except -1:
        cdef Decoded decoded
        self.reader.p = value
        if decode_value(self.keyspace.store, 0, value_type(self.version, type), &self.reader,
                        &decoded):
            decoded_free(self.keyspace.store, 0, &decoded)
        elif not self.reader.empty:
            self.reader.starved = False     # all of the value is here
            self.refuse(type, key)
        return 0

    cdef int _copy(self, Output output) except -1:
        cdef uint8_t opcode = OPCODE_SELECTDB
        if output.records.used == 0:
            buffer_append(&output.records, <const char *>self.signature, SIGNATURE_BYTES)
        if output.database != self.database:
            output.database = self.database
            buffer_append(&output.records, &opcode, 1)
            encode_length(&output.records, self.database)
        if self.reader.p - self.record >= MOVE_BYTES_MIN:
            self.sum_up()   # before the move destroys it
        buffer_append_moved(&output.records, <const char *>self.record, self.reader.p - self.record)
        return 0
