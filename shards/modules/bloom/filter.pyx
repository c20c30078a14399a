"""Access to a key's Bloom filter: a view for Python handlers, and the native handlers."""

from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport uint32_t, uint64_t

from protocol.buffer cimport Buffer
from protocol.reply cimport Reply, insert_header, reply_header
from shards.commands.arguments_native cimport fail
from shards.commands.common_native cimport raise_wrong_type
from shards.keyspace.entry cimport EXPIRE_NONE, Entry, EntryType, entry_pointer, entry_type
from shards.keyspace.store cimport store_pool, store_read, store_set_value, store_write
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context, arg_bytes, arg_list
from shards.lane.effects cimport effects_changed
from shards.lane.events cimport EVENT_NONE
from shards.lane.handler cimport NATIVE_DONE, Argv, NativeLane, Shard, shard_changed
from shards.memory.allocation cimport Pool
from shards.modules.bloom.chain cimport (
    ADD_FULL, ADDED, ADDED_NOTHING, CHAIN_BYTES_MAX, EXACT_SIZE, NONSCALING, WIDE_HASHES, Added,
    Chain, Layer, chain_add, chain_append, chain_free, chain_has, chain_new, chain_write,
    growth_bytes, layer_is_valid, plan_layer,
)
from shards.modules.sketch.admission cimport NO_ROOM, has_room
from shards.modules.sketch.handlers cimport reply_boolean
from shards.types.datatype cimport ENCODING_MODULE
from shards.views.view cimport View

from protocol.errors import CommandError
from shards.modules.bloom.datatype import TYPE
from shards.modules.bloom.layout import LayerShape, Shape
from shards.modules.bloom.options import defaults

cdef EntryType TYPE_BLOOM = <EntryType><int>TYPE


cdef inline int require_room(ctx, uint64_t size) except -1:
    if not has_room(ctx, size):
        raise CommandError(NO_ROOM)
    return 0


cdef inline Chain *with_room(ctx, Chain *chain, uint64_t items) except NULL:
    """Assumes that all items are new, so that a refused command changes nothing."""
    require_room(
        ctx, growth_bytes(chain.layers[chain.count - 1], chain.growth, chain.options, items))
    return chain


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

    def create(self, ctx, options, uint64_t items=0):
        cdef uint32_t flags = EXACT_SIZE | WIDE_HASHES | (0 if options.scales else NONSCALING)
        # The error rates of all layers add up to the one that was asked for.
        cdef double error = options.error * 0.5 if options.scales else options.error
        cdef Layer layer
        cdef Chain *chain
        if plan_layer(&layer, options.capacity, error, flags):
            require_room(
                ctx, layer.bits // 8 + growth_bytes(layer, options.expansion, flags, items))
            chain = chain_new(self.pool(), flags, options.expansion)
            if self.store(chain, chain_append(self.pool(), chain, &layer)):
                return
        raise CommandError(b"ERR could not create filter")

    cdef Chain *create_for(self, ctx, options, list items) except NULL:
        """A new filter is logged with its options, since a replica may have other defaults."""
        self.create(ctx, options, len(items))
        ctx.propagate([b"BF.INSERT", self.name, *options.as_arguments(), b"ITEMS", *items])
        return self.chain()

    def create_like(self, ctx, shape):
        cdef Layer layer
        if not shape.options & WIDE_HASHES or shape.options >> 4 or not shape.layers:
            return False
        cdef object total = sum([each.size for each in shape.layers])
        if total > CHAIN_BYTES_MAX:
            return False
        require_room(ctx, total)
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

    def insert(self, ctx, options, list items not None, Reply reply not None):
        cdef bint is_new = not self.exists
        cdef Chain *chain = (self.create_for(ctx, options, items) if is_new
                             else with_room(ctx, self.chain(), len(items)))
        cdef size_t start = reply.out.used
        cdef uint64_t before = chain.items, count = 0
        cdef bytes item
        for item in items:
            count += 1
            if not reply_added(reply.resp, reply.out,
                               chain_add(self.pool(), chain, item, len(item))):
                break
        insert_header(reply.out, start, count)
        if is_new or chain.items != before:
            effects_changed(
                self.keyspace.store, &self.key, EVENT_NONE, is_new + chain.items - before)


cdef int exists(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    """As in RedisBloom, a key of another type holds no items."""
    cdef const Entry *entry = store_read(shard.store, &argv.key, True)
    cdef bint is_filter = entry != NULL and entry_type(entry) == TYPE_BLOOM
    cdef uint32_t i
    for i in range(2, argv.argc):
        reply_boolean(shard.resp, out, is_filter and chain_has(
            <const Chain *>entry_pointer(entry), argv.args[i].data, argv.args[i].length))
    return NATIVE_DONE


cdef int mexists(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    reply_header(out, c"*", argv.argc - 2)
    return exists(shard, argv, out)


cdef bint reply_added(int resp, Buffer *out, Added added) noexcept nogil:
    """False: the filter is full, which ends the command."""
    if added == ADDED or added == ADDED_NOTHING:
        reply_boolean(resp, out, added == ADDED)
    elif added == ADD_FULL:
        fail(out, b"ERR non scaling filter is full")
    else:
        fail(out, b"ERR problem inserting into filter")
    return added != ADD_FULL


cdef int add_items(Context ctx, Shard *shard, const Argv *argv, Buffer *out,
                   bint is_list) except -1:
    cdef Entry *entry = store_write(shard.store, &argv.key)
    cdef Pool *pool = store_pool(shard.store, argv.key.database)
    cdef size_t start = out.used
    cdef uint64_t changes = entry == NULL
    cdef Chain *chain
    cdef Added added
    cdef uint32_t i, count = 0
    if entry == NULL:
        chain = (<Filter>Filter.open(ctx, arg_bytes(&argv.args[1]), True)).create_for(
            ctx, defaults(ctx.settings), arg_list(argv, 2))
    elif entry_type(entry) == TYPE_BLOOM:
        chain = with_room(ctx, <Chain *>entry_pointer(entry), argv.argc - 2)
    else:
        return raise_wrong_type()
    for i in range(2, argv.argc):
        added = chain_add(pool, chain, argv.args[i].data, argv.args[i].length)
        if added == ADD_FULL and not is_list and shard.store.replaying:
            added = ADDED_NOTHING       # RedisBloom propagates BF.ADD even then
        changes += added == ADDED
        count += 1
        if not reply_added(shard.resp, out, added):
            break
    if is_list:
        insert_header(out, start, count)
    shard_changed(shard, &argv.key, EVENT_NONE, changes)
    return NATIVE_DONE


cdef int add(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    return add_items(ctx, shard, argv, out, False)


cdef int madd(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    return add_items(ctx, shard, argv, out, True)


def register(NativeLane lane):
    add_with_context(lane, "BF.ADD", add)
    add_with_context(lane, "BF.MADD", madd)
    lane.add("BF.EXISTS", exists)
    lane.add("BF.MEXISTS", mexists)
