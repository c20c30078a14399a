"""See streaming.pxd.

A type may register None as its Sender. Its Receiver then reads the value's snapshot parts, which
need no lock, so it also serves slot migration. A type made of tables migrates likewise, through
TablePartReceiver.
"""

cimport cython
from libc.stdint cimport uint8_t, uint64_t
from libc.string cimport memcmp, memcpy, memset

from persistence.rdb.encode cimport COMPRESS_NOT
from persistence.rdb.module_format cimport MODULE_DOUBLE, MODULE_STRING, MODULE_UNSIGNED
from persistence.rdb.module_io cimport omit_tables
from persistence.rdb.reader cimport Reader, read_length, take
from protocol.buffer cimport buffer_append, buffer_free
from shards.types.datatype cimport ENCODING_MODULE, Decoder, Encoder
from shards.types.registry cimport VERSION_BITS, data_types, load_type, module_id

cdef enum:
    TABLE_SPEEDUP = 6           # over the elements of a collection

cdef dict senders = {}, receivers = {}

# By type: a function that searches part of a value for its largest piece. It takes the value's
# address and a cursor (a list of integers, empty at the start and the end), and returns the next
# cursor and the size. The value may change between calls.
piece_finders = {}


cdef class Sender:
    cdef int write(self, Buffer *out, size_t size) except -1:
        raise NotImplementedError


cdef class Receiver:
    cdef bint read(self, Pool *pool, const char *data, size_t n) except -1:
        raise NotImplementedError


cdef int register_streaming(EntryType type, sender, receiver) except -1:
    senders[<int>type], receivers[<int>type] = sender, receiver
    return 0


cdef int register_table_streaming(EntryType type) except -1:
    return register_streaming(type, TableSender, TableReceiver)


cdef Sender new_sender(EntryType type, const void *value):
    if senders.get(<int>type) is None:
        return None
    cdef Sender sender = senders[<int>type]()
    sender.type, sender.value = type, value
    return sender


def receives_parts(int type) -> bool:
    return type in senders and senders[type] is None


def has_tables(int type) -> bool:
    return senders.get(type) is TableSender


def has_sender(int type) -> bool:
    return senders.get(type) is not None


cdef Receiver new_receiver(EntryType type):
    load_type(type)
    cdef Receiver receiver = receivers[<int>type]()
    receiver.type = type
    return receiver


cdef Buffer *unfinished(Buffer *tables) noexcept:
    """The last table with bytes left to copy, or NULL."""
    cdef Buffer *table
    while tables.used:
        table = <Buffer *>(tables.data + tables.used) - 1
        if table.used < table.size:
            return table
        tables.used -= sizeof(Buffer)
    return NULL


@cython.final
@cython.internal
cdef class TableSender(Sender):
    """The first piece is the value without its tables. Each later one is part of one table."""

    cdef Buffer tables
    cdef bint has_begun

    def __dealloc__(self):
        buffer_free(&self.tables)

    cdef int write(self, Buffer *out, size_t size) except -1:
        cdef Encoder encoder = Encoder(out, COMPRESS_NOT, ENCODING_MODULE, 0)
        cdef Buffer *table = unfinished(&self.tables)
        if not self.has_begun:
            self.has_begun = True
            omit_tables(&encoder, &self.tables)
            data_types()[<int>self.type].encode(&encoder, self.value)
            omit_tables(NULL, NULL)
        elif table != NULL:
            size = min(size * TABLE_SPEEDUP, table.size - table.used)
            buffer_append(out, table.data + table.used, size)
            table.used += size
        return 0


@cython.internal
cdef class TableReceiver(Receiver):
    cdef Buffer tables

    def __dealloc__(self):
        buffer_free(&self.tables)

    cdef bint read(self, Pool *pool, const char *data, size_t n) except -1:
        cdef Buffer *table = unfinished(&self.tables)
        if self.value == NULL:
            self.allocate(pool, <const uint8_t *>data, n)
        elif table == NULL or n > table.size - table.used:
            raise AssertionError("another shard sent more than it said")
        else:
            memcpy(table.data + table.used, data, n)
            table.used += n
        return unfinished(&self.tables) != NULL

    cdef int allocate(self, Pool *pool, const uint8_t *data, size_t n) except -1:
        cdef Reader reader
        cdef Decoder decoder
        memset(&reader, 0, sizeof(reader))
        memset(&decoder, 0, sizeof(decoder))
        reader.p, reader.end = data, data + n
        decoder.reader, decoder.pool = &reader, pool
        decoder.version = module_id(self.type) & ((1 << VERSION_BITS) - 1)
        omit_tables(&decoder, &self.tables)
        try:
            self.value = data_types()[<int>self.type].decode(&decoder)
        finally:
            omit_tables(NULL, NULL)
        if self.value == NULL:
            self.tables.used = 0
            raise MemoryError
        return 0


@cython.final
cdef class TablePartReceiver(TableReceiver):
    """Takes TableSender's first piece, and then fills the tables from the value's snapshot parts.

    The tables are the first strings in those parts. All other fields were in the first piece.
    """

    cdef bint has_id
    cdef size_t filled          # the number of complete tables
    cdef uint64_t string_left   # bytes of the current string

    cdef bint read(self, Pool *pool, const char *data, size_t n) except -1:
        cdef Reader reader
        memset(&reader, 0, sizeof(reader))
        reader.p, reader.end = <const uint8_t *>data, <const uint8_t *>data + n
        if self.value == NULL:
            self.allocate(pool, reader.p, n)
            return True
        if not self.has_id:
            self.has_id = True
            read_length(&reader)
        while reader.p < reader.end and not reader.failed:
            if self.string_left:
                self.read_string(&reader)
                continue
            opcode = read_length(&reader)
            if opcode == MODULE_STRING:
                self.string_left = read_length(&reader)
            elif opcode == MODULE_UNSIGNED:
                read_length(&reader)
            elif opcode == MODULE_DOUBLE:
                take(&reader, sizeof(double))
        if reader.failed:
            raise AssertionError("another shard sent a broken piece")
        return self.filled * sizeof(Buffer) < self.tables.used

    cdef int read_string(self, Reader *reader) except -1:
        cdef size_t n = min(self.string_left, <uint64_t>(reader.end - reader.p))
        cdef Buffer *table
        if self.filled * sizeof(Buffer) < self.tables.used:
            table = <Buffer *>self.tables.data + self.filled
            if self.string_left != table.size - table.used:
                raise AssertionError("another shard sent a table of the wrong size")
            if memcmp(table.data + table.used, reader.p, n):    # unused pages stay unmapped
                memcpy(table.data + table.used, reader.p, n)
            table.used += n
            self.filled += table.used == table.size
        reader.p += n
        self.string_left -= n
        return 0
