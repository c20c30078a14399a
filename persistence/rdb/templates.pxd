"""Reads Redis's templated hashes, which share their field names, as ordinary hashes.

    opcode 242   id count field...              defines a template for the rest of a file
    type 29      fields listpack                the listpack has an ID, and then the values
    type 30      listpack                       the same, with the fields of that ID's template
    type 31      fields value...
    type 32      id value...
    fields       0 listpack, or 1 count field...

`templates` maps each ID to its fields. A later definition replaces an earlier one, because the
files of a cluster's primaries are merged by concatenation. A failure sets `reader.failed`.
"""

from libc.stdint cimport uint8_t, uint32_t

from persistence.rdb.decoded cimport Decoded
from persistence.rdb.dialect cimport RDB_TEMPLATED_ARRAY_REFERENCE, RDB_TEMPLATED_LISTPACK
from persistence.rdb.reader cimport Reader
from shards.keyspace.store cimport Store

cdef bint read_template(Reader *reader, dict templates) except -1
cdef bint skip_templated(uint8_t type, Reader *reader, dict templates) except -1
# The value as RDB_HASH encodes it, or None. Its fields are not checked for duplicates.
cdef bytes expand_templated(uint8_t type, Reader *reader, dict templates)
# Like `decode_value`.
cdef bint decode_templated(Store *store, uint32_t database, uint8_t type, Reader *reader,
                           dict templates, Decoded *decoded) except -1


cdef inline bint is_templated(uint8_t type) noexcept nogil:
    return RDB_TEMPLATED_LISTPACK <= type <= RDB_TEMPLATED_ARRAY_REFERENCE
