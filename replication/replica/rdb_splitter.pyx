"""Parses an RDB file as it arrives, and either validates it or divides it among the shards."""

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
from protocol.buffer cimport Buffer, buffer_append, buffer_consume, buffer_free
from protocol.slots cimport SLOTS, key_slot
from shards.keyspace.keyspace cimport Key, Keyspace

VALUE_BYTES_MAX = 32 << 30
"""A value is buffered until it is complete."""
cdef bytes UNCHECKED_END = bytes([OPCODE_EOF]) + bytes(<int>CHECKSUM_BYTES)


@cython.final
cdef class Output:
    cdef Buffer records
    cdef uint32_t database

    def __dealloc__(self):
        buffer_free(&self.records)


@cython.final
cdef class RdbSplitter(RdbLoader):
    """`ranges` are (first slot, last slot, shard). Without any, values are decoded and dropped."""

    cdef Buffer input
    cdef uint64_t consumed
    cdef size_t retry_bytes             # of input before an incomplete value is parsed again
    cdef const uint8_t *record          # where the current key begins, with its expiry and LRU
    cdef bytes signature
    cdef list outputs
    cdef uint16_t owners[16384]

    def __init__(self, int databases, ranges=(), *, bint checked=True):
        cdef uint32_t first, last, slot
        RdbLoader.__init__(self, Keyspace(databases), b"", preamble=True, checked=checked)
        self.keyspace.replica = True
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

        Returns the keys that are now complete, as one small RDB file per shard.
        """
        cdef Output output
        buffer_append(&self.input, <const char *>data, len(data))
        if self.input.used > VALUE_BYTES_MAX:
            raise RdbError(f"A value exceeds {VALUE_BYTES_MAX} bytes")
        if self.input.used and (self.input.used >= self.retry_bytes or not data):
            self._parse(not data)
        if self.done and self.input.used:
            raise RdbError("Unexpected data after the end of the RDB file")
        if not data and not self.done:
            raise self.short_read()
        files = {}
        for shard, output in enumerate(self.outputs):
            if output.records.used:
                buffer_append(&output.records, <const char *>UNCHECKED_END, len(UNCHECKED_END))
                files[shard] = output.records.data[:output.records.used]
                output.records.used = output.database = 0
        return files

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
            if not self.reader.starved:
                raise
        self.reader.p = self.record
        self.sum_up()
        self.consumed += self.record - self.start
        buffer_consume(&self.input, self.record - self.start)
        self.reader.p = self.start
        self.retry_bytes = 2 * self.input.used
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
        buffer_append(&output.records, self.record, self.reader.p - self.record)
        return 0
