"""The undo log; the contract is in undo.pxd."""

cimport cython
from libc.stdint cimport uint32_t, uint64_t
from libc.string cimport memcmp, memcpy, memset

from protocol.buffer cimport buffer_free
from shards.execution.undo.values cimport (
    discard_saved, is_in_place, restore_saved, save_copy, save_dropped, save_edit, save_entry,
)
from shards.keyspace.entry cimport Entry, entry_key
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.reaper cimport reaper_free_database
from shards.keyspace.store cimport (
    LISTEN_BEFORE, Database, Key, Store, database_free, store_attach_database, store_clear,
    store_find, store_swap,
)
from shards.lane.effects cimport (
    EffectsState, begin_command, effects_attach, effects_changed, effects_detach,
    effects_set_aside, effects_take_up, end_command,
)
from shards.lane.events cimport EVENT_NONE
from shards.memory.allocation cimport Pool, pool_alloc, pool_free, pool_resize, pool_zeroed
from shards.types.edits cimport Edit
from shards.types.idtree cimport idtree_init
from shards.types.kinds cimport EntryEncoding, TypeHooks

cdef enum:
    IMAGES_FIRST = 8            # a power of two


cdef object deferred_for(const Store *store, type kind):
    cdef dict deferred = <dict>(<UndoLog *>store.hooks.keeper).deferred
    found = deferred.get(kind)
    if found is None:
        found = deferred[kind] = kind()
    return found


# Images

cdef inline const char *name_of(const Image *image, size_t *n) noexcept nogil:
    if image.saved != NULL:
        return entry_key(image.saved.entry, n)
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
    if image.kind == IMAGE_KEY and not image.flushed:
        place = place_of(log, image.hash)
        image.before = place[0]
        place[0] = number + 1


cdef void index_anew(UndoLog *log) noexcept nogil:
    cdef uint32_t number
    memset(log.index, 0, log.size * sizeof(uint32_t))
    for number in range(log.count):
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


cdef void key_of(const Image *image, Key *key) noexcept nogil:
    key.database = image.database
    key.slot = image.slot
    key.hash = image.hash
    key.data = name_of(image, &key.length)


cdef void free_log(UndoLog *log) noexcept nogil:
    pool_free(&log.store.kept, log.images)
    pool_free(&log.store.kept, log.index)
    log.images = NULL
    log.index = NULL
    log.count = log.size = 0


# What the effects tell

cdef void on_before_change(void *owner, Store *store, const Key *key, Entry *entry) noexcept nogil:
    cdef UndoLog *log = <UndoLog *>owner
    cdef Image *image
    if log.rolling_back or has_image(log, key):
        return
    image = add_image(log, IMAGE_KEY)
    image.database = key.database
    image.slot = key.slot
    image.hash = key.hash
    if entry != NULL:
        image.saved = save_entry(&log.values, entry)
    else:
        image.length = key.length
        image.name = <char *>pool_alloc(&store.kept, key.length + 1)
        memcpy(image.name, key.data, key.length)
    index_image(log, log.count - 1)


cdef void on_before_node(void *owner, const void *structure, const void *node) noexcept nogil:
    cdef SavedValues *values = &(<UndoLog *>owner).values
    if structure == NULL:
        save_edit(values, <const Edit *>node)
    elif structure == node:     # it is about to be converted to another encoding
        save_copy(values, structure)


cdef bint on_keep_value(void *owner, const TypeHooks *hooks, EntryEncoding encoding,
                        void *value) noexcept nogil:
    return save_dropped(&(<UndoLog *>owner).values, value)


cdef void on_swapped(void *owner, Store *store, uint32_t first, uint32_t second) noexcept nogil:
    if (<UndoLog *>owner).rolling_back:
        return
    cdef Image *image = add_image(<UndoLog *>owner, IMAGE_SWAP)
    image.database = first
    image.other = second


cdef bint keep_database(void *keeper, uint32_t number, Database *database) noexcept nogil:
    """It has been emptied: what comes there now was absent before."""
    cdef UndoLog *log = <UndoLog *>keeper
    cdef Image *image = add_image(log, IMAGE_DATABASE)
    cdef uint32_t i
    image.database = number
    image.emptied = database
    for i in range(log.count):
        log.images[i].flushed |= log.images[i].database == number
    index_anew(log)
    return True


# Rollback

cdef void remove_changes(UndoLog *log) noexcept:
    """Restore the databases, and delete each changed key unless it still has its tracked value.

    This comes first for all keys, as deleting one takes back a value that was renamed to it.
    """
    cdef Store *store = log.store
    cdef Image *image
    cdef Key key
    cdef uint32_t i
    for i in range(log.count):
        image = &log.images[log.count - 1 - i]
        if image.kind == IMAGE_SWAP:
            store_swap(store, image.database, image.other)
        elif image.kind == IMAGE_DATABASE:
            store_attach_database(store, image.database, image.emptied)
            image.emptied = NULL
        else:
            key_of(image, &key)
            if image.saved == NULL or not is_in_place(image.saved, store_find(store, &key)):
                store_clear(store, &key)


cdef void ignore_creation(void *effects, Store *store, const Key *key) noexcept nogil:
    pass


cdef void restore_keys(UndoLog *log) noexcept:
    """Restore the saved keys, without expiring them or announcing them as new."""
    cdef Store *store = log.store
    cdef bint replaying = store.replaying
    cdef void (*created)(void *, Store *, const Key *) noexcept nogil
    cdef Image *image
    cdef Key key
    cdef uint32_t i
    created = store.hooks.created
    store.hooks.created = ignore_creation
    store.replaying = True
    for i in range(log.count):
        image = &log.images[i]
        if image.saved != NULL:
            key_of(image, &key)
            effects_changed(store, &key, EVENT_NONE, 0)
            restore_saved(&log.values, &key, image.saved)
            image.saved = NULL
    store.replaying = replaying
    store.hooks.created = created


@cython.final
@cython.no_gc_clear
cdef class Undo:
    """What one transaction or script has changed in a shard, as it was before."""

    def __cinit__(self, Keyspace keyspace not None):
        self.keyspace = keyspace
        self.deferred = {}
        self.log.store = self.log.values.store = keyspace.store
        self.log.deferred = <void *>self.deferred
        idtree_init(&self.log.values.tracked)
        self.consumer.owner = &self.log
        self.consumer.wants = LISTEN_BEFORE
        self.consumer.before_change = on_before_change
        self.consumer.before_node = on_before_node
        self.consumer.keep_value = on_keep_value
        self.consumer.swapped = on_swapped

    def __dealloc__(self):
        if self.active:
            self._leave()
        buffer_free(&self.aside.log)
        self._clear()

    cpdef int begin(self) except -1:
        """Keep what changes from now on as it is."""
        cdef Store *store = self.keyspace.store
        cdef EffectsState *state = <EffectsState *>store.hooks.effects
        assert not self.active and store.hooks.keeper == NULL
        store.hooks.keeper = &self.log
        effects_attach(store, &self.consumer)
        if self.begun:
            effects_take_up(store, &self.aside)
        elif state.depth:
            self.outer = False
            self.mark = state.commands, state.log.used, state.last_database
        else:
            self.outer = True
            begin_command(store, 0, NULL, 0, 0, 0)
        store.hooks.keep_database = keep_database
        self.changes -= store.changes
        self.expired -= store.expired
        self.active = self.begun = True
        return 0

    cdef void _leave(self) noexcept:
        """Keep no more."""
        cdef Store *store = self.keyspace.store
        store.hooks.keeper = NULL
        store.hooks.keep_database = NULL
        self.changes += store.changes
        self.expired += store.expired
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
        for work in self.deferred.values():
            work.commit()
        self._clear()
        return 0

    cpdef int put_back(self) except -1:
        """Make everything what it was before the first `begin`. O(what was kept)"""
        cdef Store *store = self.keyspace.store
        cdef EffectsState *state = <EffectsState *>store.hooks.effects
        if not self.begun:
            return 0
        if not self.active:
            self.begin()
        self.log.rolling_back = True
        remove_changes(&self.log)
        restore_keys(&self.log)
        self.log.rolling_back = False
        self._leave()
        state.commands, state.log.used, state.last_database = (0, 0, 0) if self.outer else self.mark
        if state.commands == 0:
            buffer_free(&state.log)     # a runaway script may have made it huge
        if self.outer:
            state.said = True
            end_command(store)
        for work in self.deferred.values():
            work.rollback()
        store.expired -= min(self.expired, store.expired)   # CONFIG RESETSTAT may have intervened
        store.changes -= self.changes
        self._clear()
        return 0

    cdef void _clear(self) noexcept:
        cdef Store *store = self.keyspace.store
        cdef Image *image
        cdef uint32_t i
        for i in range(self.log.count):
            image = &self.log.images[i]
            if image.saved != NULL:
                discard_saved(&self.log.values, image.saved)
            pool_free(&store.kept, image.name)
            if image.emptied != NULL:
                if self.keyspace.reaper != NULL:
                    reaper_free_database(self.keyspace.reaper, image.emptied)
                else:
                    database_free(image.emptied)
        free_log(&self.log)
        self.deferred.clear()
        self.begun = False
        self.changes = self.expired = 0
        self.mark = None
