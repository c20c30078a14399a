"""Finds the records of an RDB file that this server cannot load, so that a copy can omit them."""

from libc.stdint cimport uint8_t, uint64_t

from persistence.rdb.dialect cimport RDB_ARRAY, value_type
from persistence.rdb.loader cimport RdbLoader
from persistence.rdb.module_format cimport RDB_MODULE
from persistence.rdb.rdb cimport OPCODE_EXPIRETIME, OPCODE_EXPIRETIME_MS, OPCODE_FREQ, OPCODE_IDLE
from persistence.rdb.reader cimport Reader, read_length, take
from persistence.rdb.skip cimport skip_module_fields, skip_string, skip_value
from persistence.rdb.unsupported cimport skip_key_metadata, unsupported_value
from shards.keyspace.keyspace cimport Key, Keyspace

METADATA = "module metadata"

cdef enum:                      # of an array's element; the other two kinds are strings
    TAG_INTEGER = 1
    TAG_DOUBLE = 2


cdef void skip_array(Reader *reader) noexcept:
    cdef uint64_t tag, count = read_length(reader)
    if read_length(reader):
        read_length(reader)     # where ARINSERT continues
    while count and not reader.failed:
        count -= 1
        read_length(reader)     # the element's index
        tag = read_length(reader)
        if tag == TAG_INTEGER or tag == TAG_DOUBLE:
            take(reader, 8)
        else:
            skip_string(reader)


cdef class UnsupportedRecords(RdbLoader):
    """See the stub."""

    cdef const uint8_t *record          # where the current key begins, with its expiry and LRU
    cdef const uint8_t *metadata        # where its metadata begins, or NULL
    cdef readonly list found

    def __init__(self, int databases, data):
        RdbLoader.__init__(self, Keyspace(databases), data, preamble=True)
        self.found = []

    cdef int read_next(self) except -1:
        cdef const uint8_t *opcode = self.reader.p
        if self.record == NULL:
            self.record = opcode
        RdbLoader.read_next(self)
        if opcode[0] not in (OPCODE_EXPIRETIME_MS, OPCODE_EXPIRETIME, OPCODE_FREQ, OPCODE_IDLE):
            self.record = self.metadata = NULL
        return 0

    cdef int refuse_key_metadata(self) except -1:
        self.metadata = self.reader.p - 1
        skip_key_metadata(&self.reader)
        return self.read_key(self.take(1)[0])

    cdef int read_key(self, uint8_t type) except -1:
        cdef const uint8_t *type_at = self.reader.p - 1
        cdef uint8_t kind = value_type(self.version, type)
        cdef bytes name = self.string()
        cdef const uint8_t *value = self.reader.p
        cdef Key key
        if skip_value(kind, &self.reader):
            if self.metadata != NULL:
                self.add(self.metadata, type_at, name, METADATA)
            return 0
        what = unsupported_value(kind, &self.reader)
        if what is None or kind not in (RDB_ARRAY, RDB_MODULE):
            key.data, key.length, self.reader.p = name, len(name), value
            return self.refuse(type, &key)
        if kind == RDB_ARRAY:
            skip_array(&self.reader)
        else:
            skip_module_fields(&self.reader)
        self.take(0)            # raises if that failed
        return self.add(self.record, self.reader.p, name, what)

    cdef int add(self, const uint8_t *start, const uint8_t *end, bytes key, str what) except -1:
        self.found.append((start - self.start, end - self.start, self.database, key, what))
        return 0
