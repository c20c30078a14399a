"""Reading values in Redis's RDB formats; the contract is in decode.pxd."""

import logging

from libc.stdint cimport uint8_t, uint32_t
from libc.string cimport memset

from persistence.rdb.core_types cimport core_type, type_of
from persistence.rdb.decoded cimport Decoded, Growing
from persistence.rdb.encode cimport RDB_STRING
from persistence.rdb.module_format cimport MODULE_END, RDB_MODULE
from persistence.rdb.reader cimport Reader, read_length, read_string, text_free
from persistence.rdb.skip cimport read_module_id
from shards.keyspace.store cimport Store, store_pool
from shards.types.datatype cimport ENCODING_MODULE, DataType, Decoder
from shards.types.kinds cimport TYPE_STRING
from shards.types.registry cimport data_types, load_type

cdef const DataType *TYPES = data_types()


cdef inline Decoder new_decoder(Store *store, uint32_t database, uint8_t type,
                                Reader *reader) noexcept nogil:
    return Decoder(reader, store_pool(store, database), 0, store, database, type, ENCODING_MODULE)


cdef bint decode_module(Store *store, uint32_t database, Reader *reader,
                        Decoded *decoded) noexcept:
    cdef Decoder decoder = new_decoder(store, database, RDB_MODULE, reader)
    if not read_module_id(reader, &decoded.type, &decoder.version):
        return False
    decoded.encoding = ENCODING_MODULE
    try:
        load_type(decoded.type)
        decoded.value = TYPES[<int>decoded.type].decode(&decoder)
    except ValueError:
        pass
    except Exception:
        logging.getLogger("shardis").exception("Failed to decode a module value")
    if decoded.value == NULL or read_length(reader) != MODULE_END or reader.failed:
        reader.failed = True
        decoded_free(store, database, decoded)
    return not reader.failed


cdef bint decode_value(Store *store, uint32_t database, uint8_t type, Reader *reader,
                       Decoded *decoded) noexcept:
    memset(decoded, 0, sizeof(Decoded))
    reader.empty = False
    if type == RDB_STRING:
        decoded.type = TYPE_STRING
        return read_string(reader, &decoded.text)
    if type == RDB_MODULE:
        return decode_module(store, database, reader, decoded)
    if not type_of(type, &decoded.type):
        return False
    cdef Decoder decoder = new_decoder(store, database, type, reader)
    decoded.value = TYPES[<int>decoded.type].decode(&decoder)
    decoded.encoding = decoder.encoding
    return decoded.value != NULL


cdef void decoded_free(Store *store, uint32_t database, Decoded *decoded) noexcept:
    text_free(&decoded.text)
    if decoded.value != NULL:
        store.types[<int>decoded.type].free(
            store_pool(store, database), decoded.encoding, decoded.value)
        decoded.value = NULL


cdef bint decode_piece(Store *store, uint32_t database, uint8_t type, Reader *reader,
                       Growing *growing) noexcept nogil:
    cdef Decoder decoder = new_decoder(store, database, type, reader)
    if growing.decoded.value == NULL:
        growing.left = read_length(reader)
        if reader.failed or growing.left == 0 or not type_of(type, &growing.decoded.type):
            return False
    return core_type(growing.decoded.type).decode_piece(&decoder, growing)
