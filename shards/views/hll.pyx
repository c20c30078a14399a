"""The HyperLogLog at a key, for PFDEBUG."""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.stdint cimport uint8_t
from libc.stdlib cimport free
from libc.string cimport memcmp, memcpy

from protocol.errors import WRONG_TYPE, CommandError

from shards.kernels.hll cimport (
    DENSE, DENSE_BYTES, HEADER_BYTES, REGISTER_COUNT, SPARSE, Run, Sketch, dense_get,
    run_at, sketch_new, sketch_resize, sketch_to_dense,
)
from shards.keyspace.entry cimport entry_plain_encoding
from shards.keyspace.keyspace cimport (
    ENCODING_BLOB, ENCODING_RAW, EXPIRE_KEEP, TYPE_STRING, Entry, Key, Keyspace,
    entry_string, entry_type, store_read, store_set_string, store_write,
)
from shards.keyspace.store cimport FORM_PLAIN

INVALID = b"INVALIDOBJ Corrupted HLL object detected"
NOT_ONE = b"WRONGTYPE Key is not a valid HyperLogLog string value."


@cython.final
cdef class Hll:
    """A HyperLogLog: a copy of a key's value, to be changed and put back."""

    cdef Keyspace keyspace
    cdef bytes name
    cdef Key key                # its data is `name`
    cdef Sketch sketch
    cdef bint raw               # the stored value is one already
    cdef readonly bint found

    def __dealloc__(self):
        free(self.sketch.data)

    @staticmethod
    def open(ctx, bytes key not None, bint write=False) -> Hll:
        """The HyperLogLog at a key; a missing one is empty. Raises WRONGTYPE. O(n)"""
        cdef Hll hll = Hll.__new__(Hll)
        cdef Entry *entry
        cdef char scratch[24]
        cdef const char *data
        cdef size_t n
        hll.keyspace = ctx.keyspace
        hll.name = key
        hll.key = hll.keyspace.key(key, ctx.database)
        hll.sketch.sparse_bytes_max = hll.keyspace.store.limits.hll_sparse_max_bytes
        if write:
            entry = store_write(hll.keyspace.store, &hll.key)
        else:
            entry = store_read(hll.keyspace.store, &hll.key, True)
        if entry == NULL:
            sketch_new(&hll.sketch)
            return hll
        if entry_type(entry) != TYPE_STRING:
            raise CommandError(WRONG_TYPE)
        data = entry_string(entry, scratch, &n)
        if n < HEADER_BYTES or memcmp(data, b"HYLL", 4) or <uint8_t>data[4] > SPARSE or (
                data[4] == DENSE and n != DENSE_BYTES):
            raise CommandError(NOT_ONE)
        sketch_resize(&hll.sketch, n)
        memcpy(hll.sketch.data, data, n)
        hll.found = True
        hll.raw = entry_plain_encoding(entry) in (ENCODING_RAW, ENCODING_BLOB)
        return hll

    @property
    def dense(self) -> bool:
        return self.sketch.data[4] == DENSE

    def to_dense(self) -> bool:
        """Make it dense; whether it was not. Raises INVALIDOBJ."""
        if self.dense:
            return False
        if not sketch_to_dense(&self.sketch):
            raise CommandError(INVALID)
        return True

    def registers(self) -> bytes:
        """The registers of a dense one, a byte each."""
        cdef bytes result = PyBytes_FromStringAndSize(NULL, REGISTER_COUNT)
        cdef uint8_t *out = <uint8_t *>PyBytes_AS_STRING(result)
        cdef int index
        assert self.dense
        for index in range(REGISTER_COUNT):
            out[index] = <uint8_t>dense_get(self.sketch.data + HEADER_BYTES, index)
        return result

    def decode(self) -> bytes:
        """The runs of a sparse one: z and Z for short and long ones of zeros, v for values."""
        cdef uint8_t *p = self.sketch.data + HEADER_BYTES
        cdef uint8_t *end = self.sketch.data + self.sketch.length
        cdef Run run
        cdef list words = []
        while p < end:
            run_at(p, end, &run)
            if run.value:
                words.append(b"v:%d,%d" % (run.value, run.length))
            else:
                words.append((b"z:%d" if run.bytes == 1 else b"Z:%d") % run.length)
            p = run.next
        return b" ".join(words)

    def store(self) -> None:
        """Put it back as the key's value, which is raw and keeps its expiry. O(n)"""
        store_set_string(self.keyspace.store, &self.key, <const char *>self.sketch.data,
                         self.sketch.length, EXPIRE_KEEP, FORM_PLAIN)
        self.raw = True

    def unshare(self) -> None:
        """Make the value raw, as Redis does before it looks at one that it may change."""
        if self.found and not self.raw:
            self.store()
