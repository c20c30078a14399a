"""See streaming.pxd.

A type may register None as its Sender. Its Receiver then reads the value's snapshot parts, which
need no lock, so it also serves slot migration.
"""

cimport cython
from libc.stdint cimport uint8_t
from libc.string cimport memcpy, memset

from persistence.rdb.encode cimport COMPRESS_NOT
from persistence.rdb.module_io cimport omit_tables
from persistence.rdb.reader cimport Reader
from protocol.buffer cimport buffer_append, buffer_free
from shards.types.datatype cimport ENCODING_MODULE, Decoder, Encoder
from shards.types.registry cimport VERSION_BITS, data_types, load_type, module_id

cdef enum:
    TABLE_SPEEDUP = 6           # over the elements of a collection

cdef dict senders = {}, receivers = {}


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


@cython.final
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
