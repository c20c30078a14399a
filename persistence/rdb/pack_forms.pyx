"""Finds the listpacks in RDB data that another server would misread; see back_lengths.pxd."""

from libc.stdint cimport uint8_t, uint64_t
from libc.string cimport memset

from persistence.rdb.back_lengths cimport convert
from persistence.rdb.dialect cimport value_type
from persistence.rdb.encode cimport (
    RDB_HASH_LISTPACK, RDB_LIST_QUICKLIST_2, RDB_SET_LISTPACK, RDB_STREAM_LISTPACKS,
    RDB_STREAM_LISTPACKS_2, RDB_STREAM_LISTPACKS_3, RDB_ZSET_LISTPACK,
)
from persistence.rdb.hash_ttls cimport RDB_HASH_LISTPACK_EX
from persistence.rdb.loader cimport RdbLoader
from persistence.rdb.rdb cimport (
    OPCODE_EXPIRETIME_MS, OPCODE_FREQ, OPCODE_IDLE, OPCODE_RESIZEDB, OPCODE_SELECTDB,
)
from persistence.rdb.reader cimport Reader, Text, read_length, read_string, take, text_free
from persistence.rdb.skip cimport skip_string, skip_value
from shards.keyspace.keyspace cimport Keyspace

from persistence.files.rdb_length import pack_length

cdef enum:
    NODE_PACKED = 2         # of a quicklist


cdef list replacements(uint8_t type, Reader reader, bint narrow):
    """Return (start, end, new listpack) for each string of a value that has the other form."""
    cdef bint is_stream = type in (
        RDB_STREAM_LISTPACKS, RDB_STREAM_LISTPACKS_2, RDB_STREAM_LISTPACKS_3)
    cdef const uint8_t *value = reader.p
    cdef const uint8_t *start
    cdef uint64_t nodes = 1
    cdef list found = []
    cdef Text text
    if is_stream or type == RDB_LIST_QUICKLIST_2:
        nodes = read_length(&reader)
    elif type == RDB_HASH_LISTPACK_EX:
        take(&reader, 8)        # the earliest deadline
    elif type not in (RDB_HASH_LISTPACK, RDB_SET_LISTPACK, RDB_ZSET_LISTPACK):
        return found
    while nodes and not reader.failed:
        nodes -= 1
        if is_stream:
            skip_string(&reader)    # the node's first ID
        elif type == RDB_LIST_QUICKLIST_2 and read_length(&reader) != NODE_PACKED:
            skip_string(&reader)
            continue
        start = reader.p
        if read_string(&reader, &text):
            try:
                if convert(&text, narrow):
                    pack = (<const char *>text.data)[:text.n]
                    found.append((start - value, reader.p - value, pack))
            finally:
                text_free(&text)
    return found


def narrowed_records(bytes data not None):
    cdef const uint8_t *first = data
    cdef uint8_t type
    cdef Reader reader
    memset(&reader, 0, sizeof(reader))
    reader.p = first
    reader.end = first + len(data)
    pieces, copied = [], 0
    while reader.p < reader.end:
        type = take(&reader, 1)[0]
        if type == OPCODE_EXPIRETIME_MS or type == OPCODE_FREQ:
            take(&reader, 8 if type == OPCODE_EXPIRETIME_MS else 1)
        elif type == OPCODE_IDLE or type == OPCODE_SELECTDB or type == OPCODE_RESIZEDB:
            read_length(&reader)
            if type == OPCODE_RESIZEDB:
                read_length(&reader)
        else:
            skip_string(&reader)
            for start, end, pack in replacements(type, reader, True):
                pieces += data[copied:reader.p - first + start], pack_length(len(pack)), pack
                copied = reader.p - first + end
            reader.failed = not skip_value(type, &reader)
        if reader.failed:
            raise ValueError("invalid RDB record")
    return b"".join([*pieces, data[copied:]])


cdef class OtherForm(RdbLoader):
    """See the stub."""

    cdef bint narrow
    cdef readonly bint is_found

    def __init__(self, int databases, data, *, bint narrow):
        RdbLoader.__init__(self, Keyspace(databases), data, preamble=True, relaxed=True)
        self.narrow = narrow

    cdef int read_key(self, uint8_t type) except -1:
        cdef Reader before = self.reader
        skip_string(&self.reader)
        if replacements(value_type(self.version, type), self.reader, self.narrow):
            self.is_found = True
        if self.skip(type):
            return 0
        self.reader = before
        return RdbLoader.read_key(self, type)   # which says what is wrong
