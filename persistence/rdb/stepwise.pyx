"""See stepwise.pxd."""

from libc.string cimport memset

from persistence.rdb.module_format cimport MODULE_END
from persistence.rdb.reader cimport read_length
from persistence.rdb.skip cimport read_module_id
from shards.keyspace.store cimport store_pool
from shards.memory.allocation cimport pool_charge
from shards.types.datatype cimport ENCODING_MODULE
from shards.types.registry cimport load_type

cdef dict KINDS = {}


cdef class Steps:
    cdef bint step(self) except -1:
        raise NotImplementedError


cdef int register_steps(EntryType type, kind) except -1:
    KINDS[type] = kind
    return 0


cdef Steps steps_for(const Reader *reader):
    cdef Reader own = reader[0]
    cdef EntryType type
    cdef uint32_t version
    if not read_module_id(&own, &type, &version):
        return None
    load_type(type)
    if type not in KINDS:
        return None
    cdef Steps steps = KINDS[type]()
    steps.reader, steps.type, steps.pool.total = own, type, &steps.total
    steps.decoder.reader, steps.decoder.pool = &steps.reader, &steps.pool
    steps.decoder.version = version
    return steps


cdef bint take_value(Steps steps, Store *store, uint32_t database, Reader *reader,
                     Decoded *decoded) noexcept:
    if steps.value == NULL or read_length(&steps.reader) != MODULE_END or steps.reader.failed:
        return False
    memset(decoded, 0, sizeof(Decoded))
    decoded.type, decoded.encoding, decoded.value = steps.type, ENCODING_MODULE, steps.value
    steps.value = NULL
    pool_charge(store_pool(store, database), steps.pool.bytes)
    reader[0] = steps.reader
    return True
