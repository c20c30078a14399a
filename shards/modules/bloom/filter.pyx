"""Access to a key's Bloom filter: a view for Python handlers, and the native handlers."""

from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport uint32_t, uint64_t

from protocol.buffer cimport Buffer, buffer_append
from protocol.reply cimport reply_header, reply_integer
from shards.commands.arguments_native cimport fail
from shards.keyspace.entry cimport EXPIRE_NONE, Entry, EntryType, entry_pointer, entry_type
from shards.keyspace.store cimport store_find, store_pool, store_read, store_set_value, store_write
from shards.lane.events cimport EVENT_NONE
from shards.lane.handler cimport (
    NATIVE_DECLINED, NATIVE_DONE, Argv, NativeLane, Shard, shard_changed,
)
from shards.memory.allocation cimport Pool
from shards.modules.bloom.chain cimport (
    ADD_FULL, ADDED, ADDED_NOTHING, EXACT_SIZE, NONSCALING, WIDE_HASHES, Added, Chain, Layer,
    chain_add, chain_append, chain_free, chain_has, chain_new, chain_write, layer_is_valid,
    plan_layer,
)
from shards.types.datatype cimport ENCODING_MODULE
from shards.views.view cimport View

from shards.modules.bloom.datatype import TYPE
from shards.modules.bloom.layout import LayerShape, Shape

cdef EntryType TYPE_BLOOM = <EntryType><int>TYPE
FULL = b"ERR non scaling filter is full"
CANNOT_GROW = b"ERR problem inserting into filter"


cdef class Filter(View):
    """The Bloom filter of a key, which may not exist yet."""

    @staticmethod
    def open(ctx, bytes name, bint write=False):
        cdef Filter view = Filter.__new__(Filter)
        view.access(ctx, name, write, TYPE_BLOOM)
        return view

    @property
    def exists(self):
        return self.present() != NULL

    cdef Chain *chain(self) noexcept:
        return <Chain *>entry_pointer(self.present())

    cdef Pool *pool(self) noexcept:
        return store_pool(self.keyspace.store, self.key.database)

    cdef bint store(self, Chain *chain, bint is_complete) noexcept:
        if is_complete:
            store_set_value(
                self.keyspace.store, &self.key, TYPE_BLOOM, ENCODING_MODULE, chain, EXPIRE_NONE)
        else:
            chain_free(self.pool(), chain)
        return is_complete

    def create(self, uint64_t capacity, double error, uint32_t growth, bint scales):
        cdef uint32_t options = EXACT_SIZE | WIDE_HASHES | (0 if scales else NONSCALING)
        cdef Layer layer
        # The error rates of all layers add up to the one that was asked for.
        if not plan_layer(&layer, capacity, error * 0.5 if scales else error, options):
            return False
        cdef Chain *chain = chain_new(self.pool(), options, growth)
        return self.store(chain, chain_append(self.pool(), chain, &layer))

    def create_like(self, shape):
        cdef Layer layer
        if not shape.options & WIDE_HASHES or shape.options >> 4 or not shape.layers:
            return False
        cdef Chain *chain = chain_new(self.pool(), shape.options, shape.growth)
        for each in shape.layers:
            (size, layer.bits, layer.items, layer.error, layer.bits_per_item, layer.hashes,
             layer.capacity, layer.log_bits) = each
            if not (layer_is_valid(&layer) and size == layer.bits // 8
                    and chain_append(self.pool(), chain, &layer)):
                return self.store(chain, False)
        return self.store(chain, chain.items == shape.items)

    @property
    def shape(self):
        cdef const Chain *chain = self.chain()
        cdef const Layer *layer
        cdef uint32_t i
        layers = []
        for i in range(chain.count):
            layer = &chain.layers[i]
            layers.append(LayerShape(
                layer.bits // 8, layer.bits, layer.items, layer.error, layer.bits_per_item,
                layer.hashes, layer.capacity, layer.log_bits))
        return Shape(chain.items, chain.options, chain.growth, layers)

    cdef int check_range(self, uint32_t layer, uint64_t offset, uint64_t n) except -1:
        cdef const Chain *chain = self.chain()
        if layer >= chain.count or offset + n > chain.layers[layer].bits // 8:
            raise IndexError("beyond the bitmap")
        return 0

    def read(self, uint32_t layer, uint64_t offset, uint32_t n):
        self.check_range(layer, offset, n)
        cdef const char *bitmap = <const char *>self.chain().layers[layer].bitmap
        return PyBytes_FromStringAndSize(bitmap + offset, n)

    def write(self, uint32_t layer, uint64_t offset, bytes data not None):
        self.check_range(layer, offset, len(data))
        chain_write(self.pool(), self.chain(), layer, offset, data, len(data))

    def add(self, list items not None):
        cdef Chain *chain = self.chain()
        cdef Added added
        cdef bytes item
        results = []
        for item in items:
            added = chain_add(self.pool(), chain, item, len(item))
            if added == ADD_FULL:
                results.append(FULL)
                break
            results.append(added == ADDED if added <= ADDED else CANNOT_GROW)
        return results


cdef inline void reply_boolean(const Shard *shard, Buffer *out, bint value) noexcept nogil:
    if shard.resp == 2:
        reply_integer(out, value)
    elif value:
        buffer_append(out, b"#t\r\n", 4)
    else:
        buffer_append(out, b"#f\r\n", 4)


cdef int exists(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    """As in RedisBloom, a key of another type holds no items."""
    cdef const Entry *entry = store_read(shard.store, &argv.key, True)
    cdef bint is_filter = entry != NULL and entry_type(entry) == TYPE_BLOOM
    cdef uint32_t i
    for i in range(2, argv.argc):
        reply_boolean(shard, out, is_filter and chain_has(
            <const Chain *>entry_pointer(entry), argv.args[i].data, argv.args[i].length))
    return NATIVE_DONE


cdef int mexists(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    reply_header(out, c"*", argv.argc - 2)
    return exists(shard, argv, out)


cdef int add_items(Shard *shard, const Argv *argv, Buffer *out, bint is_list) noexcept:
    """Declines unless the filter exists and cannot turn out to be full."""
    cdef Entry *entry = store_find(shard.store, &argv.key)
    if entry == NULL or entry_type(entry) != TYPE_BLOOM:
        return NATIVE_DECLINED
    cdef Chain *chain = <Chain *>entry_pointer(entry)
    cdef const Layer *last = &chain.layers[chain.count - 1]
    if chain.options & NONSCALING and last.items + argv.argc - 2 > last.capacity:
        return NATIVE_DECLINED
    entry = store_write(shard.store, &argv.key)
    if entry == NULL:
        return NATIVE_DECLINED
    chain = <Chain *>entry_pointer(entry)
    cdef Pool *pool = store_pool(shard.store, argv.key.database)
    cdef uint64_t changes = 0
    cdef Added added
    cdef uint32_t i
    if is_list:
        reply_header(out, c"*", argv.argc - 2)
    for i in range(2, argv.argc):
        added = chain_add(pool, chain, argv.args[i].data, argv.args[i].length)
        changes += added == ADDED
        if added == ADDED or added == ADDED_NOTHING:
            reply_boolean(shard, out, added == ADDED)
        else:
            fail(out, b"ERR problem inserting into filter")
    shard_changed(shard, &argv.key, EVENT_NONE, changes)
    return NATIVE_DONE


cdef int add(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return add_items(shard, argv, out, False)


cdef int madd(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return add_items(shard, argv, out, True)


def register(NativeLane lane):
    lane.add("BF.ADD", add)
    lane.add("BF.MADD", madd)
    lane.add("BF.EXISTS", exists)
    lane.add("BF.MEXISTS", mexists)
