"""A copy of a keyspace as it is at one moment, the *cut*, written as an RDB file while it changes.

    snapshot = Snapshot(keyspace, write, ...)   the cut is now; `write` takes the file's bytes, or
                                                is the SnapshotFile itself
    while not snapshot.step(1000): ...          at any time between commands
    snapshot.close()                            sooner than that: the rest is given up

It is a consumer of effects. A walker goes through the databases slot by slot, and within a slot in
the order of the keys' reversed hashes, as SCAN does: how far it is says of any key whether it has
been written. A key that it has not come to is written the moment before it changes, and remembered
in a set of its slot, so that the walker passes over it; so is one that was not there at the cut.
The sets go with their slots.

A large value is *frozen* instead (persistence/snapshot/frozen), when the walker comes to it or when
it is about to change: it is written piece by piece, before the walker goes on, and of what changes
meanwhile only the parts concerned are copied. Should it be deleted, its memory is ours until it is
written. So is that of a database that is emptied.

Contract
1. What is written is exactly the keyspace at the cut: each key once, expired ones too, with the
   database numbers of the cut.
2. A step ends soon after its time is up. A value without parts takes as long as it takes.
3. `write` is called within `step`; within a command only when more than `pending_bytes_max` wait
   for a step, so that their memory is bounded: whoever changes much then waits for it. What it
   raises, or what is wrong with the file, comes out of `step`, and ends the snapshot.
4. Several snapshots can be under way at once.
"""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free, realloc
from libc.string cimport memset

from persistence.rdb.encode cimport COMPRESS_LATER, COMPRESS_NOT, MarkedBuffer, append_marked
from persistence.snapshot.frozen cimport (
    Frozen, frozen_add_trailer, frozen_free, frozen_leave, frozen_new, frozen_touch, frozen_write,
    is_large,
)
from persistence.rdb.rdb cimport (
    RdbWriter, write_aux, write_end, write_key, write_library, write_select, write_signature,
    write_sizes,
)
from persistence.rdb.stream_trailer cimport trailer_check
from persistence.snapshot.snapshot_file cimport (
    AFTER_HEAD, AFTER_VALUE, AT_END, INSIDE_VALUE, Packing, SnapshotFile, pack,
)
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.native cimport CLOCK_MONOTONIC, clock_ns, out_of_memory, prefetch, unlikely
from protocol.native_knobs cimport Knob, at_least, exceeds, knob, observed
from protocol.slots cimport SLOTS
from shards.keyspace.entry cimport Entry, entry_key
from shards.keyspace.fenwick cimport fenwick_next
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.reaper cimport Reaper, let_database_go
from shards.keyspace.store cimport LISTEN_BEFORE, Database, Key, Store, store_hash
from shards.keyspace.table cimport EntryList, Table, entries_free, reverse_bits, table_scan
from shards.memory.allocation cimport Pool
from shards.types.kinds cimport TYPE_STRING, EntryEncoding, TypeHooks
from shards.lane.effects cimport Consumer, EffectsState, effects_attach, effects_detach

cdef enum:
    GROUP_KEYS = 32             # looked up together, so that memory is waited for once
    GROUP_BYTES_MAX = 256 << 10     # written of them before the clock is looked at
    FROZEN_PLACES = 256
    PIECES_AT_ONCE = 16         # of frozen values, written for a change that has copied one
    HELD_BYTES_MAX = 512 << 20  # of long strings that have gone; beyond, changes wait

cdef Knob CHUNK_BYTES = knob("snapshot-chunk-bytes", 64 << 10, lowest=256)
cdef Knob PENDING_BYTES_MAX = knob("snapshot-pending-bytes", 32 << 20, lowest=1024)
# A smaller collection is written at once.
cdef Knob FROZEN_BYTES_MIN = knob("snapshot-cow-bytes", 128 << 10, lowest=256)
# How much of a larger one is written between two clock checks.
cdef Knob FROZEN_PIECE_BYTES = knob("snapshot-piece-bytes", 32 << 10, lowest=256)


cdef struct Touched:            # hashes of keys of one slot, by open addressing; they follow
    uint32_t count
    uint32_t mask

cdef struct Part:               # a database as it was at the cut
    uint32_t rank               # of its turn, from 1 on; 0: it was empty
    uint32_t logical
    uint64_t keys
    uint64_t expiring
    Touched **touched           # owned: [SLOTS] of owned sets, or NULL
    Database *emptied           # itself, since it was; NULL: it is where it was

cdef struct Held:               # a database that was emptied, and has what is to be written
    Held *next
    Database *database
    uint32_t rank               # until the walker has passed this one

cdef struct Deferred:           # a full chunk of `Walk.aside`; it begins with a SELECT
    Deferred *next
    RdbWriter writer

cdef struct Walk:
    Consumer consumer
    RdbWriter writer
    Store *store
    Part *parts                 # owned, by physical number
    uint32_t *order             # owned: physical numbers by rank
    uint32_t parts_count        # ranks go up to here
    uint32_t rank               # of the database that is walked
    uint32_t slot               # where in it
    uint64_t cursor             # where in the slot's table: homes before it have been written
    bint resumed                # the slot was begun in an earlier step
    bint interleaved            # its pieces are mixed with those of other shards
    const uint8_t *own_slots
    EntryList found
    Frozen *frozen              # owned, first come first written
    Frozen *last_frozen
    Frozen *writing             # the first one, once its label has been written, and
    RdbWriter aside             # other keys that change until it is finished
    Deferred *deferred          # owned; written before the next frozen value, in any order
    uint64_t deferred_bytes
    Frozen *by_structure[256]   # FROZEN_PLACES: those whose structures may change
    uint64_t frozen_min
    uint64_t written            # keys
    uint64_t copies             # bytes of parts of frozen collections
    uint64_t held               # bytes of frozen strings that are only ours, but the first one's
    uint64_t kept               # bytes of frozen collections that are only ours
    Held *databases             # owned
    uint64_t pending_max
    uint64_t piece_max          # written ahead of the walker before it is handed over
    uint64_t copied             # bytes written ahead of the walker at all
    uint64_t touched_bytes
    void *snapshot              # the Snapshot, borrowed


# Sets of hashes

cdef inline uint64_t *hashes_of(Touched *touched) noexcept nogil:
    return <uint64_t *>(touched + 1)


cdef inline bint touched_has(Touched *touched, uint64_t hash) noexcept nogil:
    cdef uint32_t i = <uint32_t>(hash >> 32) & touched.mask
    hash |= hash == 0
    while hashes_of(touched)[i]:
        if hashes_of(touched)[i] == hash:
            return True
        i = (i + 1) & touched.mask
    return False


cdef Touched *touched_new(Walk *walk, uint32_t size) noexcept nogil:
    cdef size_t bytes = sizeof(Touched) + size * sizeof(uint64_t)
    cdef Touched *touched = <Touched *>calloc(1, bytes)
    if touched == NULL:
        out_of_memory(bytes)
    touched.mask = size - 1
    walk.touched_bytes += bytes
    return touched


cdef void touched_free(Walk *walk, Touched **place) noexcept nogil:
    if place[0] != NULL:
        walk.touched_bytes -= sizeof(Touched) + (<uint64_t>place[0].mask + 1) * sizeof(uint64_t)
        free(place[0])
        place[0] = NULL


cdef inline void touched_put(Touched *touched, uint64_t hash) noexcept nogil:
    cdef uint32_t i = <uint32_t>(hash >> 32) & touched.mask
    while hashes_of(touched)[i]:
        i = (i + 1) & touched.mask
    hashes_of(touched)[i] = hash
    touched.count += 1


cdef void touched_add(Walk *walk, Touched **place, uint64_t hash) noexcept nogil:
    """Remember a key that is not in the set.

    Two keys of one slot with the same 64 bits would be taken for one: with ten million keys, which
    have some 600 in a slot, that happens once in ten thousand million snapshots.
    """
    cdef Touched *touched = place[0]
    cdef Touched *larger
    cdef uint32_t i
    if touched == NULL:
        touched = place[0] = touched_new(walk, 8)
    elif touched.count * 4 >= (<uint64_t>touched.mask + 1) * 3:
        larger = touched_new(walk, (touched.mask + 1) * 2)
        for i in range(touched.mask + 1):
            if hashes_of(touched)[i]:
                touched_put(larger, hashes_of(touched)[i])
        touched_free(walk, place)
        touched = place[0] = larger
    touched_put(touched, hash | (hash == 0))


# What has been written

cdef inline Touched **touched_of(Part *part, uint32_t slot) noexcept nogil:
    if part.touched == NULL:
        part.touched = <Touched **>calloc(SLOTS, sizeof(Touched *))
        if part.touched == NULL:
            out_of_memory(SLOTS * sizeof(Touched *))
    return &part.touched[slot]


cdef inline bint is_passed(const Walk *walk, const Part *part, uint32_t slot,
                           uint64_t hash) noexcept nogil:
    """Whether the walker has been where a key is, or would be."""
    if part.rank != walk.rank:
        return part.rank < walk.rank
    if slot != walk.slot:
        return slot < walk.slot
    return reverse_bits(hash) < reverse_bits(walk.cursor)


# Frozen collections

cdef inline Frozen **place_of(Walk *walk, const void *structure) noexcept nogil:
    return &walk.by_structure[(<size_t>structure >> 4) % FROZEN_PLACES]


cdef inline Frozen *find_frozen(Walk *walk, const void *structure) noexcept nogil:
    cdef Frozen *frozen = place_of(walk, structure)[0]
    while frozen != NULL and frozen.structure != structure:
        frozen = frozen.chained
    return frozen


cdef void forget_structure(Walk *walk, Frozen *frozen) noexcept nogil:
    """It does not change any more, or is gone."""
    cdef Frozen **at = place_of(walk, frozen.structure)
    while at[0] != NULL:
        if at[0] == frozen:
            at[0] = frozen.chained
            return
        at = &at[0].chained


cdef inline uint64_t held_bytes(const Frozen *frozen) noexcept nogil:
    """What a string takes that is nobody else's by now."""
    return frozen.length if frozen.kept and frozen.type == TYPE_STRING else 0


cdef void freeze(Walk *walk, Part *part, const Entry *entry) noexcept nogil:
    cdef Frozen *frozen = frozen_new(
        walk.store, part.logical, entry, walk.writer.idle, walk.writer.compress)
    cdef Frozen **place = place_of(walk, frozen.structure)
    frozen_add_trailer(frozen)
    frozen.chained = place[0]
    place[0] = frozen
    if walk.last_frozen == NULL:
        walk.frozen = frozen
    else:
        walk.last_frozen.next = frozen
    walk.last_frozen = frozen


cdef void end_frozen(Walk *walk) noexcept nogil:
    """The first one is written, or given up."""
    cdef Frozen *frozen = walk.frozen
    walk.frozen = frozen.next
    if walk.frozen == NULL:
        walk.last_frozen = NULL
    else:
        walk.held -= held_bytes(walk.frozen)
    if frozen.type != TYPE_STRING:
        walk.kept -= frozen.length
    if frozen.structure != NULL:
        forget_structure(walk, frozen)
    walk.copies -= frozen.copied_bytes
    frozen_free(walk.store, frozen)


cdef void defer_aside(Walk *walk) noexcept nogil:
    cdef Buffer *out = &walk.aside.text.out
    cdef Deferred *chunk = <Deferred *>calloc(1, sizeof(Deferred))
    out.data, out.size = <char *>realloc(out.data, out.used), out.used
    if chunk == NULL or out.data == NULL:
        out_of_memory(out.used)
    chunk.next, chunk.writer = walk.deferred, walk.aside
    walk.deferred = chunk
    walk.deferred_bytes += out.used
    memset(&walk.aside.text, 0, sizeof(MarkedBuffer))
    walk.aside.database = -1


cdef void pop_deferred(Walk *walk) noexcept nogil:
    cdef Deferred *chunk = walk.deferred
    walk.deferred = chunk.next
    walk.deferred_bytes -= chunk.writer.text.out.size
    text_free(&chunk.writer.text)
    free(chunk)


cdef void write_frozen(Walk *walk) noexcept nogil:
    """The next piece of the first one, or of the keys that changed during the previous one."""
    cdef Frozen *frozen = walk.frozen
    cdef RdbWriter *writer = &walk.writer
    cdef size_t copied
    cdef bint ended
    if walk.writing == NULL and walk.deferred != NULL:
        append_marked(&writer.text, &walk.deferred.writer.text)
        writer.database = walk.deferred.writer.database
        pop_deferred(walk)
        return
    if walk.writing == NULL:
        walk.writing = frozen
        write_select(writer, frozen.database)
        buffer_append(&writer.text.out, frozen.label.data, frozen.label.used)
    copied = frozen.copied_bytes
    ended = frozen_write(frozen, &writer.text.out, FROZEN_PIECE_BYTES.value)
    observed(not ended, FROZEN_PIECE_BYTES)
    walk.copies -= copied - frozen.copied_bytes
    if not ended:
        return
    walk.writing = NULL
    walk.written += 1
    end_frozen(walk)
    if walk.aside.text.out.used:
        defer_aside(walk)


cdef inline void text_free(MarkedBuffer *text) noexcept nogil:
    buffer_free(&text.out)
    buffer_free(&text.marks)


cdef inline uint64_t pending_of(const Walk *walk) noexcept nogil:
    """Bytes that are written or copied, and not handed over."""
    return (walk.writer.text.out.used + walk.aside.text.out.used + walk.deferred_bytes
            + walk.copies + walk.held)


cdef void count_copied(Walk *walk, size_t bytes) noexcept nogil:
    walk.copied += bytes
    if unlikely(observed(pending_of(walk) > walk.pending_max, PENDING_BYTES_MAX)
                or walk.writer.text.out.used > walk.piece_max):
        relieve(walk)


cdef void copied_parts(Walk *walk, size_t bytes) noexcept nogil:
    walk.copies += bytes
    count_copied(walk, bytes)


cdef void on_before_node(void *owner, const void *structure, const void *node) noexcept nogil:
    cdef Walk *walk = <Walk *>owner
    cdef Frozen *frozen
    cdef size_t copied = 0
    if walk.frozen == NULL:
        return
    frozen = find_frozen(walk, structure)
    if frozen == NULL:
        return
    if node == structure:
        forget_structure(walk, frozen)
        copied = frozen_leave(frozen)
    else:
        while frozen != NULL:       # COPY lets several keys have the same string
            if frozen.structure == structure:
                copied += frozen_touch(frozen, node)
            frozen = frozen.chained
    copied_parts(walk, copied)


cdef bint on_keep_value(void *owner, const TypeHooks *hooks, EntryEncoding encoding,
                        void *value) noexcept nogil:
    cdef Walk *walk = <Walk *>owner
    cdef Frozen *frozen = find_frozen(walk, value) if walk.frozen != NULL else NULL
    if frozen == NULL:
        return False
    frozen.kept = True
    if frozen.type == TYPE_STRING:      # we have a reference of our own, and others may
        if frozen != walk.frozen:
            walk.held += held_bytes(frozen)
        return False
    frozen.hooks = hooks
    if frozen.length == 0:
        frozen.length = hooks.footprint(encoding, value)
        walk.kept += frozen.length
    return True


# What is told by the store

cdef void on_before_change(void *owner, Store *store, const Key *key,
                           Entry *entry) noexcept nogil:
    cdef Walk *walk = <Walk *>owner
    cdef Part *part = &walk.parts[key.database]
    cdef RdbWriter *writer = &walk.writer if walk.writing == NULL else &walk.aside
    cdef Touched **place
    cdef size_t before
    if is_passed(walk, part, key.slot, key.hash):
        return
    if part.emptied != NULL and part.emptied != store.databases[key.database]:
        return                  # whatever is there now was not there at the cut
    place = touched_of(part, key.slot)
    if place[0] != NULL and touched_has(place[0], key.hash):
        return
    touched_add(walk, place, key.hash)
    if entry == NULL:
        return
    if is_large(store, entry, walk.frozen_min):
        freeze(walk, part, entry)
        count_copied(walk, 0)   # strings that were dropped before may be too many by now
        return
    before = writer.text.out.used
    write_key(writer, store, part.logical, entry)
    walk.written += 1
    count_copied(walk, writer.text.out.used - before)
    if at_least(walk.aside.text.out.used, CHUNK_BYTES):
        defer_aside(walk)


cdef void relieve(Walk *walk) noexcept with gil:
    """Too much waits for a step: whoever changes so much waits for it to be written."""
    (<Snapshot>walk.snapshot).hand_over_now()


cdef void on_emptied(void *owner, Store *store, uint32_t database) noexcept nogil:
    """A database goes: it stays ours as long as it has what the walker has not come to.

    It may be back, if that is undone; then it changes again.
    """
    cdef Walk *walk = <Walk *>owner
    cdef Part *part = &walk.parts[database]
    cdef Held *held
    cdef bint is_left = part.rank >= walk.rank
    if is_left and part.emptied != NULL:
        if part.emptied == store.databases[database]:
            return
        is_left = False         # another one has taken its place
    # A frozen collection may be there by now, wherever it was.
    if not is_left and walk.frozen == NULL:
        return
    held = <Held *>calloc(1, sizeof(Held))
    if held == NULL:
        out_of_memory(sizeof(Held))
    held.database = store.databases[database]
    held.database.holders += 1
    held.rank = part.rank if is_left else walk.rank
    held.next = walk.databases
    walk.databases = held
    if is_left:
        part.emptied = held.database


cdef void let_databases_go(Walk *walk, Reaper *reaper, uint32_t rank) noexcept nogil:
    """Those that nobody needs once the walker is at this rank. Nothing is frozen."""
    cdef Held **at = &walk.databases
    cdef Held *held
    while at[0] != NULL:
        held = at[0]
        if held.rank >= rank:
            at = &held.next
            continue
        at[0] = held.next
        let_database_go(reaper, held.database)
        free(held)


# The walker

cdef bint write_group(Walk *walk, Part *part, Touched *touched, uint64_t start) noexcept nogil:
    """Write the keys that were found; False: so much that the group is not finished yet."""
    cdef EntryList *found = &walk.found
    cdef Entry *entry
    cdef const char *key
    cdef size_t n, i
    cdef size_t limit = walk.writer.text.out.used + GROUP_BYTES_MAX
    cdef uint64_t hash
    cdef bint known = touched != NULL or walk.resumed
    for i in range(found.count):
        prefetch(found.entries[i])
        prefetch(<char *>found.entries[i] + 64)
    for i in range(found.count):
        entry = found.entries[i]
        if known:
            key = entry_key(entry, &n)
            hash = store_hash(walk.store, key, n)
            if reverse_bits(hash) < reverse_bits(start):
                continue        # a smaller table shows it again
            if touched != NULL and touched_has(touched, hash):
                continue
        if unlikely(observed(is_large(walk.store, entry, walk.frozen_min), FROZEN_BYTES_MIN)):
            freeze(walk, part, entry)
        else:
            write_key(&walk.writer, walk.store, part.logical, entry)
            walk.written += 1
        if unlikely(walk.writer.text.out.used > limit) and i + 1 < found.count:
            mark_written(walk, part, start, i + 1)
            return False
    return True


cdef void mark_written(Walk *walk, Part *part, uint64_t start, size_t count) noexcept nogil:
    """The first of a group's keys have been written, and the walker stays before them."""
    cdef Touched **place = touched_of(part, walk.slot)
    cdef const char *key
    cdef size_t n, i
    cdef uint64_t hash
    for i in range(count):
        key = entry_key(walk.found.entries[i], &n)
        hash = store_hash(walk.store, key, n)
        if reverse_bits(hash) >= reverse_bits(start) and (
                place[0] == NULL or not touched_has(place[0], hash)):
            touched_add(walk, place, hash)


cdef bint walk_slot(Walk *walk, Part *part, Table *table, int64_t deadline) noexcept nogil:
    """Whether all of the slot has been written; else the time is up."""
    cdef uint64_t cursor
    cdef Touched *touched
    while True:
        touched = part.touched[walk.slot] if part.touched != NULL else NULL
        walk.found.count = 0
        cursor = walk.cursor
        while True:
            cursor = table_scan(&walk.store.rules, table, cursor, &walk.found)
            if cursor == 0 or walk.found.count >= GROUP_KEYS:
                break
        if write_group(walk, part, touched, walk.cursor):
            walk.cursor = cursor
            if cursor == 0:
                return True
        if walk.frozen != NULL or clock_ns(CLOCK_MONOTONIC) >= deadline:
            walk.resumed = True
            return False


cdef bint walk_database(Walk *walk, int64_t deadline) noexcept nogil:
    """Whether all of the database `walk.rank` has been written."""
    cdef uint32_t physical = walk.order[walk.rank]
    cdef Part *part = &walk.parts[physical]
    cdef Database *database = (
        part.emptied if part.emptied != NULL else walk.store.databases[physical])
    cdef Table *table
    while True:
        if walk.cursor == 0:
            walk.slot = fenwick_next(database.keys_tree, walk.slot) if (
                database != NULL and walk.slot < SLOTS) else SLOTS
        if walk.slot >= SLOTS:
            return True
        table = database.keys[walk.slot] if database != NULL else NULL
        # Keys in slots of others are lent to a command, and not ours to keep.
        if table != NULL and (walk.own_slots == NULL or walk.own_slots[walk.slot]):
            if not walk_slot(walk, part, table, deadline):
                return False
        if part.touched != NULL:
            touched_free(walk, &part.touched[walk.slot])
        walk.slot += 1
        walk.cursor = 0
        walk.resumed = False
        if (walk.frozen != NULL or at_least(walk.writer.text.out.used, CHUNK_BYTES)
                or clock_ns(CLOCK_MONOTONIC) >= deadline):
            return False


cdef void begin_database(Walk *walk) noexcept nogil:
    cdef Part *part = &walk.parts[walk.order[walk.rank]]
    walk.slot = 0
    walk.cursor = 0
    walk.resumed = False
    if walk.interleaved:        # the replicator writes the total sizes
        return
    write_select(&walk.writer, part.logical)
    write_sizes(&walk.writer, part.keys, part.expiring)


cdef void part_free(Walk *walk, Part *part) noexcept nogil:
    cdef uint32_t slot
    if part.touched != NULL:
        for slot in range(<uint32_t>SLOTS):
            touched_free(walk, &part.touched[slot])
        free(part.touched)
        part.touched = NULL


@cython.final
@cython.no_gc_clear
cdef class Snapshot:
    """See the module. `write(data)` is given the file piece by piece.

    policy: maxmemory-policy, which says what is kept of the keys' use. aux: (name, value), which
    the file begins with. own_slots: a byte for each slot, 1: it is ours; None: all are.
    """

    cdef Walk walk
    cdef Keyspace keyspace
    cdef object write
    cdef object error           # what `write` has raised within a command
    cdef bytes own_slots
    cdef bint attached
    cdef SnapshotFile file      # where it goes; or None, and `write` is called
    cdef Packing packing
    cdef readonly uint64_t keys     # at the cut
    cdef readonly bint done

    def __cinit__(self, Keyspace keyspace not None, write, *, aux=(), libraries=(),
                  bint compress=True, bint checked=True, bytes policy=b"noeviction",
                  bytes own_slots=None, uint64_t pending_bytes_max=PENDING_BYTES_MAX.value,
                  uint64_t frozen_bytes_min=FROZEN_BYTES_MIN.value):
        cdef Walk *walk = &self.walk
        cdef Store *store = keyspace.store
        cdef Database *database
        cdef Part *part
        cdef uint32_t logical, physical
        self.keyspace = keyspace
        self.write = write
        self.file = write if isinstance(write, SnapshotFile) else None
        self.packing.checked = checked
        self.own_slots = own_slots
        walk.store = store
        walk.snapshot = <void *>self
        walk.pending_max = pending_bytes_max
        walk.piece_max = CHUNK_BYTES.value if self.file is not None else pending_bytes_max
        walk.found.pool = &store.pool
        if own_slots is not None:
            walk.own_slots = <const uint8_t *>PyBytes_AS_STRING(own_slots)
        walk.writer.compress = COMPRESS_LATER if compress else COMPRESS_NOT
        walk.writer.idle = policy.endswith((b"-lru", b"-lrm", b"-density"))
        walk.writer.database = -1
        walk.aside = walk.writer
        walk.frozen_min = frozen_bytes_min
        walk.parts = <Part *>calloc(store.database_count, sizeof(Part))
        walk.order = <uint32_t *>calloc(store.database_count + 1, sizeof(uint32_t))
        if walk.parts == NULL or walk.order == NULL:
            raise MemoryError
        for logical in range(store.database_count):
            physical = store.physical[logical]
            database = store.databases[physical]
            if database == NULL or database.size == 0:
                continue
            part = &walk.parts[physical]
            walk.parts_count += 1
            part.rank = walk.parts_count
            part.logical = logical
            part.keys = database.size
            part.expiring = database.expiring_size
            walk.order[part.rank] = physical
            self.keys += database.size
        write_signature(&walk.writer, walk.store)
        for name, value in aux:
            write_aux(&walk.writer, name, len(name), value, len(value))
        for text in libraries:
            write_library(&walk.writer, text, len(text))
        walk.interleaved = self.file is not None and self.file.is_socket
        if walk.interleaved:
            self.file.give(&walk.writer.text, AFTER_HEAD)
        walk.rank = 1
        if walk.parts_count:
            begin_database(walk)
        walk.consumer.owner = walk
        walk.consumer.wants = LISTEN_BEFORE
        walk.consumer.before_change = on_before_change
        walk.consumer.before_node = on_before_node
        walk.consumer.keep_value = on_keep_value
        walk.consumer.emptied = on_emptied
        if store.hooks.effects == NULL:
            raise ValueError("the keyspace has no effects")
        effects_attach(store, &walk.consumer)
        self.attached = True

    def __dealloc__(self):
        self.release()

    cdef void release(self) noexcept:
        """Stop listening, and free what was for the walk."""
        cdef uint32_t i
        if self.attached and self.walk.store.hooks.effects != NULL:
            effects_detach(self.walk.store, &self.walk.consumer)
        self.attached = False
        if self.walk.parts != NULL:
            for i in range(self.walk.store.database_count):
                part_free(&self.walk, &self.walk.parts[i])
        while self.walk.frozen != NULL:
            end_frozen(&self.walk)
        if self.walk.databases != NULL:
            let_databases_go(&self.walk, self.keyspace.reaper, <uint32_t>-1)
        while self.walk.deferred != NULL:
            pop_deferred(&self.walk)
        text_free(&self.walk.aside.text)
        free(self.walk.parts)
        free(self.walk.order)
        self.walk.parts = NULL
        self.walk.order = NULL
        entries_free(&self.walk.found)
        text_free(&self.walk.writer.text)
        buffer_free(&self.packing.out)

    @property
    def written(self):
        """How many keys have been written."""
        return self.walk.written

    @property
    def copied_bytes(self):
        """What was written ahead of the walker, as it was about to change."""
        return self.walk.copied

    @property
    def pending_bytes_max(self):
        """Beyond this, a command that changes an unwritten key waits for the file."""
        return self.walk.pending_max

    @pending_bytes_max.setter
    def pending_bytes_max(self, uint64_t size):
        self.walk.pending_max = size

    @property
    def pending_bytes(self):
        """The memory it takes now."""
        cdef uint64_t bytes = pending_of(&self.walk) + self.walk.touched_bytes + self.walk.kept
        cdef Held *held = self.walk.databases
        while held != NULL:
            bytes += held.database.pool.bytes if held.database.dropped else 0
            held = held.next
        return bytes

    def step(self, int64_t budget_us, *, bint may_finish=True) -> bool:
        """Go on for about so long (0: to the end); whether all of it has been written.

        Without `may_finish`, the end of the file is left to a later step.
        """
        cdef Walk *walk = &self.walk
        cdef int64_t deadline = clock_ns(CLOCK_MONOTONIC) + budget_us * 1000 if budget_us else 0
        if self.error is not None:
            raise self.error
        if self.file is not None:
            self.file.raise_if_failed()
        if self.done:
            return True
        if not self.attached:
            raise ValueError("the snapshot has been closed")
        while walk.frozen != NULL or walk.deferred != NULL or walk.rank <= walk.parts_count:
            if walk.frozen != NULL or walk.deferred != NULL:
                write_frozen(walk)
                if walk.interleaved and walk.writing == NULL:
                    self.hand_over(False)       # another shard can have a turn
            elif walk_database(walk, deadline if deadline else <int64_t>1 << 62):
                part_free(walk, &walk.parts[walk.order[walk.rank]])
                walk.rank += 1
                let_databases_go(walk, self.keyspace.reaper, walk.rank)
                if walk.rank <= walk.parts_count:
                    begin_database(walk)
            if at_least(walk.writer.text.out.used, CHUNK_BYTES):
                self.hand_over(False)
            if deadline and clock_ns(CLOCK_MONOTONIC) >= deadline:
                return False
        if may_finish:
            self.finish()
        return True

    def check(self):
        """Raise AssertionError if an invariant of the frozen values is broken. O(their size)"""
        cdef const Frozen *frozen = self.walk.frozen
        cdef const Deferred *chunk = self.walk.deferred
        cdef uint64_t copies = 0, kept = 0
        while chunk != NULL:
            copies += chunk.writer.text.out.used
            chunk = chunk.next
        while frozen != NULL:
            trailer_check(&frozen.trailer)
            copies += frozen.copied_bytes
            kept += frozen.length if frozen.type != TYPE_STRING else 0
            frozen = frozen.next
        if copies != self.walk.copies + self.walk.deferred_bytes or kept != self.walk.kept:
            raise AssertionError("the copied bytes are counted wrongly")

    def close(self):
        """Give up what has not been written. More than once does no harm."""
        self.release()

    cdef int finish(self) except -1:
        if not self.walk.interleaved:
            write_end(&self.walk.writer)
        self.hand_over(True)
        self.done = True
        self.release()
        return 0

    cdef int hand_over(self, bint last) except -1:
        cdef MarkedBuffer *text = &self.walk.writer.text
        cdef Buffer *packed = &self.packing.out
        if self.file is not None:
            if self.walk.writing != NULL:
                self.file.give(text, INSIDE_VALUE)
                return 0
            self.file.give(text, AT_END if last else AFTER_VALUE)
            if self.walk.interleaved:
                self.walk.writer.database = -1
            return 0
        pack(&self.packing, text, last)
        text.out.used = text.marks.used = 0
        self.write(PyBytes_FromStringAndSize(packed.data, packed.used))
        return 0

    cdef void wait_for_file(self) noexcept:
        if self.file is not None:
            self.file.wait_below(self.walk.pending_max)

    cdef bint is_backed_up(self) noexcept:
        """Whether writing a frozen value early would only queue it for a slow replica.

        Beyond the limit it is written all the same, which fails the sync unless the replica reads.
        """
        return (self.walk.interleaved and self.file.writing.waiting > self.walk.pending_max // 4
                and pending_of(&self.walk) <= self.file.writing.backlog_max)

    cdef void hand_over_now(self) noexcept:
        """Within a command: what goes wrong is told by the next step."""
        cdef Walk *walk = &self.walk
        cdef int pieces = 0
        if self.error is not None:
            walk.writer.text.out.used = walk.writer.text.marks.used = 0
            return
        try:
            self.hand_over(False)
            while (pending_of(walk) > walk.pending_max // 2 and walk.frozen != NULL
                    and not self.is_backed_up()
                    and (pieces < PIECES_AT_ONCE or pending_of(walk) > HELD_BYTES_MAX)):
                # All of a large value would take a second. The next change goes on with it.
                pieces += 1
                write_frozen(walk)
                if exceeds(walk.writer.text.out.used, CHUNK_BYTES):
                    self.hand_over(False)
                    self.wait_for_file()
            self.wait_for_file()
        except Exception as error:
            self.error = error
