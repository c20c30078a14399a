"""One speculative execution; see rehearsals.pxd."""

from persistence.migration.parcel import pack_small
from protocol.probes import AWAITED, LARGE, NEEDS_LARGE, UNFIT

cimport cython
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport int64_t, uint8_t, uint32_t

from persistence.migration.parcel cimport parcel_is_large
from protocol.buffer cimport buffer_free
from protocol.native cimport likely, unlikely
from protocol.table cimport EXTRACT_MIGRATE, CommandSpec, has_one_key
from shards.execution.batch.parked cimport WRITES
from shards.execution.call.runner cimport Call, Runner, owns_slot
from shards.execution.call.serving cimport Serving
from shards.execution.scripts.writes cimport FILTERS_ELEMENTS, IS_SPECIAL, SPLITS, Writes
from shards.execution.state.blocking cimport blocking_queue_of
from shards.execution.state.locks cimport MODE_CHANGES, Ticket
from shards.keyspace.keyspace cimport Entry, Key, Store, store_find
from shards.lane.handler cimport key_at

cdef enum:
    SLOW_NS = 5_000_000             # a script may run this long,
    CALL_NS = 100_000               # plus what each of its calls would cost from a worker,
    SCRIPT_NS_MAX = 1_000_000_000   # up to this
    LACKING_MAX = 1 << 17
    FOUND_MAX = 512
    PATTERN_KEYS_MAX = 2048         # for more, locking whole shards is cheaper
    WRITES_BYTES_MAX = 32 << 20
    COPIED_BYTES_MAX = 16 << 20     # per shard and request; further keys count as large
    COPIED_AT_ONCE = 128            # keys


cdef bytes probe_keys(Runner runner, Serving serving, list keys, bint copies):
    cdef Store *store = runner.shard.store
    cdef int64_t now_ms = store.now_ms
    cdef bytearray found = bytearray(len(keys))
    cdef bint is_full = False
    cdef Entry *entry
    cdef Key key
    cdef Py_ssize_t i
    for i in range(len(keys)):
        if copies and i % COPIED_AT_ONCE == 0:
            is_full = len(found) > COPIED_BYTES_MAX
            store.now_ms = 0        # an expired key is copied too, and expires when it is used
            try:
                if not is_full:
                    found += pack_small(runner.context, keys[i:i + COPIED_AT_ONCE])
            finally:
                store.now_ms = now_ms
        key = runner.keyspace.key(keys[i], runner.shard.database)
        entry = store_find(store, &key)
        if is_full or (entry != NULL and parcel_is_large(store, entry)):
            found[i] = LARGE
        if blocking_queue_of(serving.table, runner.shard.database, &key) != NULL:
            found[i] |= <uint8_t>AWAITED
    return bytes(found)


@cython.final
cdef class Rehearsal:
    def __cinit__(self, Runner runner not None, Serving serving not None, Ticket ticket not None,
                  dict flags not None, bint explores):
        self.runner = runner
        self.locks = serving.locks
        self.ticket = ticket
        self.database = runner.shard.database
        self.explores = explores
        self.lacking = {}
        self.found = {}
        self.guessed = []
        self.blocked = []
        self.refusal = [UNFIT]
        self.large = {key for key, flag in flags.items() if flag & LARGE}
        self.writes = Writes(runner, serving, ticket.wants[0].slot if ticket.count else 0)
        self.writes.awaited.update([key for key, flag in flags.items() if flag & AWAITED])

    def __dealloc__(self):
        buffer_free(&self.times)

    cdef bint admits(self, const Call *call) except -1:
        cdef Runner runner = self.runner
        cdef const CommandSpec *spec = &runner.table.specs[call.id]
        cdef unsigned char traits = self.writes.traits[call.id]
        if unlikely(call.database != self.database or spec.extractor == EXTRACT_MIGRATE):
            return False
        self.local = True
        self.writes.begin(call)
        if unlikely(not call.keyed):
            return runner.table.table.by_id[call.id].name == "PUBLISH"
        if likely(has_one_key(spec)):
            if not reach(self, &call.argv.key):
                return False
        elif not reach_all(self, call, spec.flags & WRITES and not traits & (SPLITS | FILTERS_ELEMENTS)):
            return False
        if likely(not traits & IS_SPECIAL):
            return True
        name = runner.table.table.by_id[call.id].name
        if name in ("MOVE", "COPY"):    # nothing was copied from other databases
            return name == "COPY" and call.argv.argc <= 4
        return owns_slot(runner, call.argv.key.slot)    # the reply describes the stored structure

    cdef bint admits_keys(self, list keys) except -1:
        cdef Key key
        self.local = False
        if len(keys) > PATTERN_KEYS_MAX:
            return False
        for name in keys:
            key = self.runner.keyspace.key(name, self.database)
            if not reach(self, &key):
                return False
            if self.runner.last_use is not None:
                self.runner.last_use.note(key.hash, self.ticket.position)
        return True

    cdef int lock_found(self) except -1:
        if self.found and not self.locks.extend(
                self.ticket, self.locks.ticket(self.found, MODE_CHANGES, None)):
            self.lacking.update(self.found)
        return 0

    cdef bint note(self, const Call *call, const char *reply, size_t n) except -1:
        if self.lacking:
            return True
        self.progress += 1
        return self.writes.end(call, self.local, reply, n) and self.writes.queue.raw.used <= WRITES_BYTES_MAX

    cdef bint is_slow(self, int64_t busy_ms) noexcept:
        cdef int64_t credit_ns = min(self.progress * CALL_NS, <int64_t>SCRIPT_NS_MAX)
        if 0 < busy_ms < credit_ns // 250_000:
            credit_ns = busy_ms * 250_000       # well before the shard would answer BUSY
        if self.began_ns == 0:
            self.began_ns = spent_ns()
        return spent_ns() - self.began_ns > SLOW_NS + credit_ns


cdef bint reach_all(Rehearsal rehearsal, const Call *call, bint sends_values) except -1:
    """`reach` for each key of a command; sets `local`. Large values cannot be sent."""
    cdef Runner runner = rehearsal.runner
    cdef bint ours = True, alike = True, has_large = False
    cdef Entry *entry
    cdef Key key
    cdef uint32_t i
    for i in range(runner.find_keys(call.id, &call.argv)):
        key_at(&runner.shard, &call.argv.args[runner.key_indexes[i]], &key)
        if not reach(rehearsal, &key):
            return False
        ours = ours and owns_slot(runner, key.slot)
        alike = alike and key.slot == call.argv.key.slot
        entry = store_find(runner.shard.store, &key) if sends_values else NULL
        has_large |= entry != NULL and parcel_is_large(runner.shard.store, entry)
    rehearsal.local = ours or alike
    return rehearsal.local or not has_large


cdef bint reach(Rehearsal rehearsal, const Key *key) except -1:
    """Whether a command may use this key. An undeclared one is added to `lacking`."""
    cdef Runner runner = rehearsal.runner
    cdef bint ours = owns_slot(runner, key.slot)
    if ours and rehearsal.locks.holds(rehearsal.ticket, key.hash):
        return True
    name = PyBytes_FromStringAndSize(key.data, key.length)
    if name in runner.lent or name in rehearsal.found:
        return True
    if name in rehearsal.large:
        rehearsal.refusal = [NEEDS_LARGE, name]
        return False
    if (ours and len(rehearsal.found) < FOUND_MAX and not rehearsal.locks.concerns(key.hash)
            and rehearsal.explores and runner.last_used(key.hash) <= rehearsal.ticket.position):
        rehearsal.found[name] = True
        return True
    if not rehearsal.explores or len(rehearsal.lacking) == LACKING_MAX:
        return False
    if name not in rehearsal.lacking:
        rehearsal.lacking[name] = None
        rehearsal.progress += 1
    if ours:
        return not rehearsal.locks.concerns(key.hash)   # another undo log may track its value
    if store_find(runner.shard.store, key) != NULL:
        return False                                    # its slot is migrating here
    runner.lent.add(name)
    rehearsal.guessed.append(name)
    return True
