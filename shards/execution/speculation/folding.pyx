"""Shrinks the copies of strings that a batch only combines, such as the sources of a PFCOUNT.

One key of a group is copied with the combined value of all, and the others with a value that has no
effect on the result. So the ordinary handler still finds every key, with its TTL and usage.
"""

from protocol.probes import FOLD_KINDS, FOLD_OR, FOLD_REGISTERS, FOLDED_TTL_MS_MIN

from libc.stdint cimport int64_t, uint8_t
from libc.stdlib cimport free
from libc.string cimport memcmp, memcpy, memset

from persistence.migration.parcel cimport parcel_is_large
from shards.execution.call.runner cimport Runner
from shards.kernels.hll cimport (
    DENSE, DENSE_BYTES, HEADER_BYTES, PADDING, REGISTER_COUNT, Sketch, dense_pack, sketch_maxima,
    sketch_new,
)
from shards.keyspace.entry cimport (
    EXPIRE_NONE, TYPE_STRING, Entry, entry_expire_ms, entry_string, entry_type,
)
from shards.keyspace.keyspace cimport Key, Store, store_find

cdef enum:
    FOLDED_BYTES_MIN = 256      # a shorter string is copied as it is


def fold(Runner runner not None, list keys not None, bytes groups not None):
    """The value to copy for each folded key. `groups` has a byte per key: see protocol/probes."""
    cdef dict members = {}, values = {}
    for name, group in zip(keys, groups):
        if group:
            members.setdefault(group, []).append(name)
    for group, names in members.items():
        if group % FOLD_KINDS == FOLD_REGISTERS:
            values.update(fold_registers(runner, names))
        else:
            values.update(fold_bits(runner, names, group % FOLD_KINDS == FOLD_OR))
    return values


cdef const uint8_t *foldable(Runner runner, bytes name, size_t *n) except? NULL:
    """A key's string; NULL unless it is small enough to copy, and will outlive the batch."""
    cdef Store *store = runner.shard.store
    cdef Key key = runner.keyspace.key(name, runner.shard.database)
    cdef Entry *entry = store_find(store, &key)
    cdef char scratch[24]
    if entry == NULL or entry_type(entry) != TYPE_STRING or parcel_is_large(store, entry):
        return NULL
    cdef int64_t expire_ms = entry_expire_ms(entry)
    if expire_ms != EXPIRE_NONE and expire_ms - store.now_ms < 2 * FOLDED_TTL_MS_MIN:
        return NULL
    cdef const char *data = entry_string(entry, scratch, n)
    return <const uint8_t *>data if n[0] >= FOLDED_BYTES_MIN else NULL


cdef dict fold_registers(Runner runner, list names):
    """Only dense sketches are folded, as they cannot be corrupted and make any merge dense."""
    cdef uint8_t maxima[REGISTER_COUNT]
    cdef uint8_t merged[DENSE_BYTES + PADDING]
    cdef Sketch sketch = Sketch(NULL, 0, 0)
    cdef list folded = []
    memset(maxima, 0, REGISTER_COUNT)
    for name in names:
        sketch.data = <uint8_t *>foldable(runner, name, &sketch.length)
        if (sketch.data != NULL and sketch.length == DENSE_BYTES
                and memcmp(sketch.data, b"HYLL", 4) == 0 and sketch.data[4] == DENSE):
            sketch_maxima(&sketch, maxima)
            memcpy(merged, sketch.data, HEADER_BYTES)
            folded.append(name)
    if not folded:
        return {}
    dense_pack(merged + HEADER_BYTES, maxima)
    cdef dict values = dict.fromkeys(folded, empty_sketch())
    values[folded[0]] = merged[:DENSE_BYTES]
    return values


cdef bytes empty_sketch():
    cdef Sketch sketch = Sketch(NULL, 0, 0)
    sketch_new(&sketch)
    try:
        return sketch.data[:sketch.length]
    finally:
        free(sketch.data)


cdef dict fold_bits(Runner runner, list names, bint is_or):
    cdef bytearray merged = bytearray()
    cdef dict values = {}
    cdef const uint8_t *data
    cdef uint8_t *out
    cdef size_t i, n = 0
    for name in names:
        data = foldable(runner, name, &n)
        if data == NULL:
            continue
        if n > <size_t>len(merged):
            merged += bytes(n - len(merged))
        out = merged
        for i in range(n):
            out[i] = out[i] | data[i] if is_or else out[i] ^ data[i]
        values[name] = b""
    if values:
        values[next(iter(values))] = bytes(merged)
    return values
