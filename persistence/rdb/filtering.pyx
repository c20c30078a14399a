"""Finds the records of an RDB file that this server cannot load, so that a copy can omit them."""

from libc.stdint cimport uint8_t

from persistence.rdb.dialect cimport value_type
from persistence.rdb.loader cimport RdbLoader, is_label
from persistence.rdb.reader cimport Reader
from persistence.rdb.unsupported cimport skip_key_metadata, skip_unsupported, unsupported_value
from shards.keyspace.keyspace cimport Key, Keyspace

METADATA = "module metadata"


cdef class UnsupportedRecords(RdbLoader):
    """See the stub."""

    cdef const uint8_t *record          # where the current key begins, with its expiry and LRU
    cdef const uint8_t *metadata        # where its metadata begins, or NULL
    cdef readonly list found

    def __init__(self, int databases, data):
        RdbLoader.__init__(self, Keyspace(databases), data, preamble=True, relaxed=True)
        self.found = []

    cdef int read_next(self) except -1:
        cdef const uint8_t *opcode = self.reader.p
        if self.record == NULL:
            self.record = opcode
        RdbLoader.read_next(self)
        if not is_label(opcode[0]):
            self.record = self.metadata = NULL
        return 0

    cdef int drop_no_evict(self) except -1:
        return 0                # the copy keeps it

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
        cdef Reader probe = self.reader
        if unsupported_value(kind, &probe) is None and self.skip(type):
            if self.metadata != NULL:
                self.add(self.metadata, type_at, name, METADATA)
            return 0
        what = unsupported_value(kind, &self.reader)
        if what is None or not skip_unsupported(kind, &self.reader):
            key.data, key.length, self.reader.p = name, len(name), value
            return self.refuse(type, &key)
        self.take(0)            # raises if that failed
        return self.add(self.record, self.reader.p, name, what)

    cdef int add(self, const uint8_t *start, const uint8_t *end, bytes key, str what) except -1:
        self.found.append((start - self.start, end - self.start, self.database, key, what))
        return 0
