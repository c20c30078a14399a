"""Copies of what keys were before they were changed, and the way back; the contract is in undo.pxd."""

cimport cython
from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.string cimport memcmp, memcpy, memset

from protocol.buffer cimport buffer_free
from protocol.native cimport store64
from protocol.slots cimport key_slot
from shards.commands.common_native cimport is_word
from shards.execution.undo.reversals cimport (
    WAY_MOVE, WAY_POP_HEAD, WAY_POP_TAIL, WAY_PUSH_HEAD, WAY_PUSH_TAIL, WAY_ROTATE, Reversal, Way, reversal_free,
    reversal_new, reversal_use,
)
from shards.keyspace.entry cimport (
    ENCODING_EMBSTR, ENCODING_INT, TYPE_STRING, Entry, EntryEncoding, entry_blob, entry_bytes,
    entry_encoding, entry_expire_ms, entry_has_pointer, entry_integer, entry_key, entry_lru,
    entry_pointer, entry_set_lru, entry_type, entry_value,
)
from shards.keyspace.keyspace cimport Keyspace, store_hash
from shards.keyspace.reaper cimport reaper_free_database
from shards.keyspace.store cimport (
    FORM_RAW, FORM_TEXT, FREE_LATER_BYTES, FREE_LATER_EFFORT, LISTEN_BEFORE, Database, Key, Store,
    database_free, store_attach_database, store_clear, store_is_expired, store_pool, store_set_blob,
    store_set_integer, store_set_string, store_set_value, store_swap,
)
from shards.lane.effects cimport (
    EffectsState, begin_command, effects_attach, effects_detach, effects_set_aside, effects_take_up,
    end_command,
)
from shards.lane.handler cimport Arg, Argv
from shards.memory.allocation cimport (
    Pool, pool_alloc, pool_charge, pool_discharge, pool_free, pool_resize, pool_zeroed,
)
from shards.memory.blob cimport (
    Blob, blob_footprint, blob_references, blob_release, blob_retain,
)
from shards.types.kinds cimport TypeHooks

cdef enum:
    IMAGES_FIRST = 8            # a power of two
    REVERSALS_MAX = 4096        # of one transaction: with more, a copy of the key takes less
    TRUSTED_REVERSALS_MAX = 1 << 18     # where large keys are not copied


# Copies of entries

cdef Entry *copy_entry(Store *store, const Entry *entry) noexcept nogil:
    """An entry in no table, with its own value, in the memory of what is kept. O(its size)"""
    cdef size_t n = entry_bytes(entry)
    cdef Entry *copy = <Entry *>pool_alloc(&store.kept, n)
    cdef void *value
    memcpy(copy, entry, n)
    if entry_blob(entry) != NULL:
        blob_retain(entry_blob(entry))
        pool_charge(&store.kept, blob_footprint(entry_blob(entry)))
    elif entry_has_pointer(entry):
        value = store.types[<int>entry_type(entry)].copy(
            &store.kept, entry_encoding(entry), entry_pointer(entry))
        store64(entry_value(copy), <uint64_t><size_t>value)
    return copy


cdef void free_copy(Store *store, Entry *entry) noexcept nogil:
    """O(1), or O(its size) without a reaper."""
    cdef Blob *blob = entry_blob(entry)
    cdef EntryEncoding encoding = entry_encoding(entry)
    cdef const TypeHooks *hooks
    if blob != NULL:
        pool_discharge(&store.kept, blob_footprint(blob))
        if (store.hooks.free_blob != NULL and blob.length > FREE_LATER_BYTES
                and blob_references(blob) == 1):
            store.hooks.free_blob(store.hooks.reaper, blob)
        else:
            blob_release(blob)
    elif entry_has_pointer(entry):
        hooks = &store.types[<int>entry_type(entry)]
        if (store.hooks.free_value != NULL
                and hooks.effort(encoding, entry_pointer(entry)) > FREE_LATER_EFFORT):
            pool_discharge(&store.kept, hooks.footprint(encoding, entry_pointer(entry)))
            store.hooks.free_value(store.hooks.reaper, hooks, encoding, entry_pointer(entry))
        else:
            hooks.free(&store.kept, encoding, entry_pointer(entry))
    pool_free(&store.kept, entry)


cdef void use_copy(Store *store, const Key *key, Entry *copy) noexcept:
    """Make a key, which is absent, what a copy says, and free that. The key's bytes may be the copy's."""
    cdef Entry *entry
    cdef Blob *blob = entry_blob(copy)
    cdef EntryEncoding encoding = entry_encoding(copy)
    cdef uint64_t charged
    cdef int64_t number = 0
    if blob != NULL:
        pool_discharge(&store.kept, blob_footprint(blob))
        entry = store_set_blob(store, key, blob, entry_expire_ms(copy))
    elif entry_has_pointer(copy):
        charged = store.types[<int>entry_type(copy)].footprint(encoding, entry_pointer(copy))
        pool_discharge(&store.kept, charged)
        pool_charge(store_pool(store, key.database), charged)
        entry = store_set_value(
            store, key, entry_type(copy), encoding, entry_pointer(copy), entry_expire_ms(copy))
    elif encoding == ENCODING_INT:
        entry_integer(copy, &number)
        entry = store_set_integer(store, key, number, entry_expire_ms(copy))
    else:
        entry = store_set_string(
            store, key, entry_value(copy), copy.value_length, entry_expire_ms(copy),
            FORM_TEXT if encoding == ENCODING_EMBSTR else FORM_RAW)
    entry_set_lru(entry, entry_lru(copy))
    pool_free(&store.kept, copy)


# Images

cdef inline const char *name_of(const Image *image, size_t *n) noexcept nogil:
    if image.entry != NULL:
        return entry_key(image.entry, n)
    n[0] = image.length
    return image.name


cdef inline uint32_t *place_of(UndoLog *log, uint64_t hash) noexcept nogil:
    return &log.index[hash & (log.size - 1)]


cdef bint has_image(UndoLog *log, const Key *key) noexcept nogil:
    """Whether what a key was before the first change is kept. O(1)"""
    cdef uint32_t at = place_of(log, key.hash)[0] if log.count else 0
    cdef const Image *image
    cdef const char *name
    cdef size_t n
    while at:
        image = &log.images[at - 1]
        if image.hash == key.hash and image.database == key.database:
            name = name_of(image, &n)
            if n == key.length and memcmp(name, key.data, n) == 0:
                return True
        at = image.before
    return False


cdef void index_image(UndoLog *log, uint32_t number) noexcept nogil:
    cdef Image *image = &log.images[number]
    cdef uint32_t *place
    if image.kind == IMAGE_KEY:
        place = place_of(log, image.hash)
        image.before = place[0]
        place[0] = number + 1


cdef void index_anew(UndoLog *log) noexcept nogil:
    cdef uint32_t number
    memset(log.index, 0, log.size * sizeof(uint32_t))
    for number in range(log.first, log.count):
        index_image(log, number)


cdef Image *add_image(UndoLog *log, ImageKind kind) noexcept nogil:
    """Room for one more, to be filled in and put into the index."""
    cdef Pool *pool = &log.store.kept
    cdef Image *image
    if log.count == log.size:
        log.size = log.size * 2 if log.size else <uint32_t>IMAGES_FIRST
        if log.images == NULL:
            log.images = <Image *>pool_alloc(pool, log.size * sizeof(Image))
        else:
            log.images = <Image *>pool_resize(pool, log.images, log.size * sizeof(Image))
        pool_free(pool, log.index)
        log.index = <uint32_t *>pool_zeroed(pool, log.size * sizeof(uint32_t))
        index_anew(log)
    image = &log.images[log.count]
    memset(image, 0, sizeof(Image))
    image.kind = kind
    log.count += 1
    return image


cdef void name_image(UndoLog *log, Image *image, const Key *key) noexcept nogil:
    image.database = key.database
    image.slot = key.slot
    image.hash = key.hash
    image.length = key.length
    image.name = <char *>pool_alloc(&log.store.kept, key.length + 1)
    memcpy(image.name, key.data, key.length)


cdef void free_log(UndoLog *log) noexcept nogil:
    pool_free(&log.store.kept, log.images)
    pool_free(&log.store.kept, log.index)
    log.images = NULL
    log.index = NULL
    log.count = log.size = log.first = 0


# What the effects tell

cdef void on_before_change(void *owner, Store *store, const Key *key, Entry *entry) noexcept nogil:
    cdef UndoLog *log = <UndoLog *>owner
    cdef Image *image
    cdef uint32_t i
    for i in range(log.foreseen_count):
        if log.foreseen[i] == key.hash:
            return
    if has_image(log, key):
        return
    if (log.value_bytes_max and entry != NULL and entry_has_pointer(entry) and entry_blob(entry) == NULL
            and store.types[<int>entry_type(entry)].footprint(
                entry_encoding(entry), entry_pointer(entry)) > log.value_bytes_max):
        log.incomplete = True
        return
    image = add_image(log, IMAGE_KEY)
    image.database = key.database
    image.slot = key.slot
    image.hash = key.hash
    if entry != NULL and not store_is_expired(store, entry):
        image.entry = copy_entry(store, entry)
    else:
        name_image(log, image, key)
    index_image(log, log.count - 1)


cdef void on_swapped(void *owner, Store *store, uint32_t first, uint32_t second) noexcept nogil:
    cdef Image *image = add_image(<UndoLog *>owner, IMAGE_SWAP)
    image.database = first
    image.other = second


cdef bint keep_database(void *keeper, uint32_t number, Database *database) noexcept nogil:
    """It has been emptied: what comes there now was absent before."""
    cdef UndoLog *log = <UndoLog *>keeper
    cdef Image *image = add_image(log, IMAGE_DATABASE)
    image.database = number
    image.emptied = database
    log.first = log.count
    index_anew(log)
    return True


@cython.final
@cython.no_gc_clear
cdef class Undo:
    """What one transaction or script has changed in a shard, as it was before."""

    def __cinit__(self, Keyspace keyspace not None):
        self.keyspace = keyspace
        self.log.store = keyspace.store
        self.consumer.owner = &self.log
        self.consumer.wants = LISTEN_BEFORE
        self.consumer.before_change = on_before_change
        self.consumer.swapped = on_swapped

    def __dealloc__(self):
        if self.active:
            self._leave()
        buffer_free(&self.aside.log)
        self._clear()

    @property
    def count(self):
        """How much is kept: keys, databases that were emptied, and swaps."""
        return self.log.count

    @property
    def kept_bytes(self):
        """The memory of all that is kept in this shard."""
        return self.keyspace.store.kept.bytes

    cdef int spare(self, uint64_t value_bytes_max) except -1:
        self.log.value_bytes_max = value_bytes_max
        return 0

    cdef void foresee(self, Way way, const Argv *argv) noexcept:
        cdef const Arg *name
        cdef Key target
        cdef bint from_tail, to_tail
        self.log.foreseen_count = 0
        if way == WAY_ROTATE or way == WAY_MOVE:
            if argv.argc != <uint32_t>(3 if way == WAY_ROTATE else 5):
                return
            name = &argv.args[2]
            target.database = argv.key.database
            target.data = name.data
            target.length = name.length
            target.hash = store_hash(self.keyspace.store, name.data, name.length)
            target.slot = key_slot(name.data, name.length)
            if target.hash == argv.key.hash:
                return
            from_tail = way == WAY_ROTATE or is_word(&argv.args[3], b"right", 5)
            to_tail = way == WAY_MOVE and is_word(&argv.args[4], b"right", 5)
            self._keep(&argv.key, WAY_POP_TAIL if from_tail else WAY_POP_HEAD, argv)
            self._keep(&target, WAY_PUSH_TAIL if to_tail else WAY_PUSH_HEAD, argv)
        elif argv.argc == 2 or (way != WAY_POP_HEAD and way != WAY_POP_TAIL):
            self._keep(&argv.key, way, argv)

    cdef void _keep(self, const Key *key, Way way, const Argv *argv) noexcept:
        cdef Store *store = self.keyspace.store
        cdef const EffectsState *state = <const EffectsState *>store.hooks.effects
        cdef Reversal *reversal
        cdef Image *image
        cdef bint unchanged = False
        cdef uint32_t most = TRUSTED_REVERSALS_MAX if self.log.value_bytes_max else REVERSALS_MAX
        if (
            self.log.incomplete or self.log.count >= most
            or (state.own_slots != NULL and not state.own_slots[key.slot]) or has_image(&self.log, key)
        ):
            return
        reversal = reversal_new(store, key, way, argv, &unchanged)
        if reversal != NULL:
            image = add_image(&self.log, IMAGE_REVERSAL)
            name_image(&self.log, image, key)
            image.reversal = reversal
        elif not unchanged:
            return
        self.log.foreseen[self.log.foreseen_count] = key.hash
        self.log.foreseen_count += 1

    cpdef int begin(self) except -1:
        """Keep what changes from now on as it is."""
        cdef Store *store = self.keyspace.store
        cdef EffectsState *state = <EffectsState *>store.hooks.effects
        assert not self.active and store.hooks.keeper == NULL
        effects_attach(store, &self.consumer)
        if self.begun:
            effects_take_up(store, &self.aside)
        elif state.depth:
            self.outer = False
            self.mark = state.commands, state.log.used, state.last_database
        else:
            self.outer = True
            begin_command(store, 0, NULL, 0, 0, 0)
        store.hooks.keeper = &self.log
        store.hooks.keep_database = keep_database
        self.changes_before = store.changes
        self.active = self.begun = True
        return 0

    cdef void _leave(self) noexcept:
        """Keep no more."""
        cdef Store *store = self.keyspace.store
        store.hooks.keeper = NULL
        store.hooks.keep_database = NULL
        self.changes += store.changes - self.changes_before
        self.active = False
        effects_detach(store, &self.consumer)

    cpdef int end(self) except -1:
        """Others run now; `begin` goes on."""
        assert self.active
        effects_set_aside(self.keyspace.store, &self.aside)
        self._leave()
        return 0

    cpdef int forget(self, uint64_t transaction=0) except -1:
        """Leave everything as it is now, and log it under the transaction's number. O(what was kept)"""
        cdef Store *store = self.keyspace.store
        cdef EffectsState *state = <EffectsState *>store.hooks.effects
        if not self.begun:
            return 0
        if self.active:
            self._leave()
        else:
            effects_take_up(store, &self.aside)
        if self.outer:
            state.said = True
            state.transaction = transaction
            end_command(store)
        self._clear()
        return 0

    cpdef int put_back(self) except -1:
        """Make everything what it was before the first `begin`. O(what was kept)"""
        cdef Store *store = self.keyspace.store
        cdef EffectsState *state = <EffectsState *>store.hooks.effects
        cdef Image *image
        cdef Key key
        assert not self.log.incomplete
        if not self.begun:
            return 0
        if self.active:
            self._leave()
        else:
            effects_take_up(store, &self.aside)
        state.commands, state.log.used, state.last_database = (0, 0, 0) if self.outer else self.mark
        if self.outer:
            state.said = True
            end_command(store)
        while self.log.count:
            self.log.count -= 1
            image = &self.log.images[self.log.count]
            if image.kind == IMAGE_SWAP:
                store_swap(store, image.database, image.other)
            elif image.kind == IMAGE_DATABASE:
                store_attach_database(store, image.database, image.emptied)
            else:
                key.database = image.database
                key.slot = image.slot
                key.hash = image.hash
                key.data = name_of(image, &key.length)
                if image.kind == IMAGE_REVERSAL:
                    reversal_use(store, &key, image.reversal)
                    reversal_free(store, image.reversal)
                    pool_free(&store.kept, image.name)
                    continue
                store_clear(store, &key)
                if image.entry != NULL:
                    use_copy(store, &key, image.entry)
                else:
                    pool_free(&store.kept, image.name)
        store.changes -= self.changes
        self._clear()
        return 0

    cdef void _clear(self) noexcept:
        cdef Store *store = self.keyspace.store
        cdef Image *image
        cdef uint32_t i
        for i in range(self.log.count):
            image = &self.log.images[i]
            if image.entry != NULL:
                free_copy(store, image.entry)
            pool_free(&store.kept, image.name)
            if image.reversal != NULL:
                reversal_free(store, image.reversal)
            if image.emptied != NULL:
                if self.keyspace.reaper != NULL:
                    reaper_free_database(self.keyspace.reaper, image.emptied)
                else:
                    database_free(image.emptied)
        free_log(&self.log)
        self.log.incomplete = False
        self.begun = False
        self.changes = 0
        self.mark = None
