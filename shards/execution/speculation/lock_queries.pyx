"""Answers a transaction's questions about the keys that it has locked in this shard."""

from protocol.probes import AWAITED, COST_SHIFT, LARGE, OVER_BUDGET, STUB
from shards.execution.speculation.folding import fold

cimport cython
from libc.stdint cimport INT64_MAX, int32_t, int64_t, uint8_t, uint32_t

from persistence.migration.parcel cimport parcel_add, parcel_add_string, parcel_is_large
from protocol.buffer cimport Buffer, buffer_free, buffer_reserve
from protocol.envelope cimport RUN_INTERNAL
from protocol.native_knobs cimport Knob, exceeds, knob
from shards.execution.call.delegates cimport Delegates
from shards.execution.call.runner cimport Runner, owns_slot
from shards.execution.call.serving cimport Serving
from shards.execution.state.blocking cimport blocking_queue_of
from shards.execution.state.locks cimport MODE_READS_ALL, Locks, Ticket, Want
from shards.execution.state.waiting cimport ParkedRun, Transaction, headers_of, run_of
from shards.keyspace.entry cimport entry_encoding, entry_pointer, entry_type
from shards.keyspace.keyspace cimport Entry, Key, Store, store_find, store_hash
from shards.keyspace.store cimport store_copy_footprint, store_prefetch_all
from shards.lane.events cimport CLASS_TYPE_CHANGED
from shards.lane.keyspace_events cimport KeyspaceEvents
from shards.types.kinds cimport ENCODING_HT, TYPE_STRING, TypeHooks

cdef enum:
    PREFETCHED_KEYS = 32
    FREE_COPY_BYTES = 1 << 10       # copying this costs about as much as locking the key
    ROUND_TRIP_ELEMENTS = 512       # and copying so many as much as a round trip

# Per shard and lock request, whatever its budget.
cdef Knob COPIED_BYTES_MAX = knob("speculation-copy-bytes", 4 << 20, lowest=1)
# A value that is not read is still copied up to this footprint, in case a script reads it later.
cdef Knob UNREAD_BYTES_MAX = knob("speculation-unread-bytes", 128, lowest=16)

cdef uint8_t IS_LARGE = LARGE, IS_AWAITED = AWAITED, IS_STUB = STUB, IS_OVER_BUDGET = OVER_BUDGET
cdef size_t COST_AT = COST_SHIFT, COST_MAX = 0xFF >> COST_SHIFT


@cython.final
cdef class LockQueries:
    """The transaction is that of the running command."""

    cdef Runner runner
    cdef Serving serving

    def __cinit__(self, Runner runner not None, Serving serving not None):
        self.runner = runner
        self.serving = serving

    cdef uint8_t flags_of(self, const Key *key, const Entry *entry) noexcept:
        cdef uint8_t flags = 0
        if entry != NULL and parcel_is_large(self.runner.shard.store, entry):
            flags = IS_LARGE
        if blocking_queue_of(self.serving.table, self.runner.shard.database, key) != NULL:
            flags |= IS_AWAITED
        return flags

    def probe(self, list keys not None):
        """See SHARDIS.PROBE."""
        cdef bytearray found = bytearray()
        cdef Key key
        for name in keys:
            key = self.runner.keyspace.key(name, self.runner.shard.database)
            found.append(self.flags_of(&key, store_find(self.runner.shard.store, &key)))
        return bytes(found)

    def copy(self, list keys not None, int64_t budget, size_t unread, bytes groups not None):
        """See SHARDIS.COPIES. An expired key is copied too, and expires when it is used."""
        cdef Runner runner = self.runner
        cdef Store *store = runner.shard.store
        cdef size_t i, start, count = len(keys), elements = 0
        cdef Buffer out = Buffer(NULL, 0, 0)
        cdef Key window[PREFETCHED_KEYS]
        cdef const Key *key
        cdef Entry *entry
        cdef uint8_t flags
        cdef dict folded = fold(runner, keys, groups) if groups else None
        cdef bytes value
        if (<KeyspaceEvents>runner.context.keyspace_events).hook.classes & CLASS_TYPE_CHANGED:
            unread = 0      # a stub is a string, whatever the key's type
        buffer_reserve(&out, count)
        out.used = count
        try:
            for i in range(count):
                if i % PREFETCHED_KEYS == 0:
                    prefetch_keys(runner, keys[i:i + PREFETCHED_KEYS], window)
                key = &window[i % PREFETCHED_KEYS]
                entry = store_find(store, key)
                flags = self.flags_of(key, entry)
                value = folded.get(keys[i]) if folded else None
                if entry == NULL or value is not None:      # a group must be copied whole
                    pass
                elif i < unread and exceeds(store_copy_footprint(store, entry), UNREAD_BYTES_MAX):
                    flags, value = flags & ~IS_LARGE | IS_STUB, b""
                elif not flags & IS_LARGE and (
                        budget <= 0 or exceeds(out.used - count, COPIED_BYTES_MAX)):
                    flags |= IS_LARGE | IS_OVER_BUDGET
                start = out.used
                if value is not None:
                    parcel_add_string(&out, key, entry, value, len(value))
                elif not flags & IS_LARGE:
                    parcel_add(&out, key, entry)
                if out.used - start > FREE_COPY_BYTES:
                    budget -= <int64_t>(out.used - start)
                    elements += 0 if flags & IS_STUB else rebuilt_elements(store, entry)
                    flags |= min(elements // ROUND_TRIP_ELEMENTS, COST_MAX) << COST_AT
                    elements %= ROUND_TRIP_ELEMENTS
                out.data[i] = flags
            return out.data[:out.used]
        finally:
            buffer_free(&out)

    def unlocked(self, list keys not None):
        """Those of the keys that belong to this shard, and that the transaction has not locked."""
        cdef Transaction transaction = self.runner.context.transaction
        cdef list found = []
        cdef Key key
        if transaction is None or transaction.ticket.mode & MODE_READS_ALL:
            return found
        for name in keys:
            key = self.runner.keyspace.key(name, 0)
            if owns_slot(self.runner, key.slot) and not self.serving.locks.holds(
                    transaction.ticket, key.hash):
                found.append(name)
        return found

    def backdate(self, int64_t position, list keys not None, int64_t time_us=0):
        """See SHARDIS.BACKDATE. `time_us` is the TIME that the transaction has read, if any."""
        (<Transaction>self.runner.context.transaction).ticket.position = position
        for key in keys if self.serving.table.claimants else ():
            (<Delegates>self.serving.delegates).close_all(self.runner.shard.database, key)
        cdef int64_t used = last_use_of(self.runner, keys)
        return used <= position and not (
            time_us and self.runner.last_use.time_until(used) > time_us)

    def order(self, int shards, list keys not None):
        """See SHARDIS.ORDER."""
        cdef Transaction transaction = self.runner.context.transaction
        cdef Ticket ticket, held = transaction.ticket
        cdef list positions = []
        cdef int64_t first = INT64_MAX
        for ticket in waiting_behind(self.serving.locks, held):
            if is_probe(self.runner, ticket):
                continue
            first = min(first, ticket.position)
            if may_span_shards(ticket):
                # Its parts have consecutive positions, and this may be the last of them.
                floor = held.position + 1 if ticket.position > held.position else 1
                positions.append(max(ticket.position - shards, floor))
            elif transaction.claimed is not None:
                positions.append(ticket.position)
        held.position = self.runner.shard.store.position
        return (min(positions, default=0), last_use_of(self.runner, keys),
                fixed_time_of(self.runner, first) if positions else 0)


cdef size_t rebuilt_elements(const Store *store, const Entry *entry) noexcept:
    """The parts of a value that are copied one by one. Compact encodings have few."""
    if entry == NULL or entry_type(entry) == TYPE_STRING:
        return 0
    cdef const TypeHooks *hooks = &store.types[<int>entry_type(entry)]
    if entry_encoding(entry) == ENCODING_HT:
        return hooks.length(entry_encoding(entry), entry_pointer(entry))
    return hooks.effort(entry_encoding(entry), entry_pointer(entry))


cdef int prefetch_keys(Runner runner, list names, Key *keys) except -1:
    cdef Py_ssize_t i
    for i in range(len(names)):
        keys[i] = runner.keyspace.key(names[i], runner.shard.database)
    store_prefetch_all(runner.shard.store, keys, len(names))
    return 0


cdef int64_t fixed_time_of(Runner runner, int64_t position) except -1:
    if runner.timeline is None:
        return 0
    cdef int64_t time_ms = runner.timeline.time_of(position, runner.system_ms(), False)
    return time_ms if runner.timeline.fixed_until else 0


cdef int64_t last_use_of(Runner runner, list keys) except -1:
    cdef int64_t used = 0
    cdef bytes key
    for key in keys:
        used = max(used, runner.last_used(store_hash(runner.shard.store, key, len(key))))
    return used


cdef list waiting_behind(Locks locks, Ticket held):
    cdef list tickets = list(locks.mode_waiting)
    cdef const Want *want
    cdef uint32_t i
    for i in range(held.count):
        want = locks.find(held.wants[i].hash).first
        while want != NULL:
            tickets.append(<Ticket>want.ticket)
            want = want.after
    return tickets


cdef bint is_probe(Runner runner, Ticket ticket) except -1:
    """A fence or an attempt to block returns no data, so its position orders nothing."""
    if not isinstance(ticket.owner, ParkedRun):
        return False
    cdef int32_t id = headers_of(run_of(ticket.owner)).id
    return id == runner.table.find(b"SHARDIS.FENCE", 13) or id == runner.table.find(
        b"SHARDIS.BLOCK", 13)


cdef bint may_span_shards(Ticket ticket) except -1:
    return not isinstance(ticket.owner, ParkedRun) or run_of(ticket.owner).flags & RUN_INTERNAL != 0
