"""One speculative execution; see attempt.pxd."""

from protocol.probes import AWAITED, LARGE, NEEDS_LARGE, STUB, UNFIT
from protocol.value_use import value_rules

cimport cython
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport int64_t, uint8_t, uint32_t

from persistence.migration.parcel cimport parcel_is_large
from protocol.buffer cimport buffer_free
from protocol.cross cimport (
    CROSS_IN_PLACE, CROSS_STEPWISE, TRAIT_MAY_LEAVE_DATABASE, TRAIT_SELECTIVE,
)
from protocol.native cimport likely, unlikely
from protocol.native_knobs cimport Knob, exceeds, knob
from protocol.table cimport CHANNELS_FIRST, CommandSpec, has_one_key
from protocol.value_checks cimport reads_value
from sessions.buffers.queue cimport split_command
from shards.execution.batch.parked cimport WRITES
from shards.execution.call.runner cimport Call, Runner, owns_slot
from shards.execution.call.serving cimport Serving
from shards.execution.speculation.writes cimport Writes, splits
from shards.execution.state.locks cimport MODE_CHANGES, Ticket
from shards.keyspace.keyspace cimport Entry, Key, store_find
from shards.keyspace.store cimport store_copy_footprint
from shards.lane.handler cimport key_at

cdef enum:
    SLOW_NS = 5_000_000             # a script may run this long,
    CALL_NS = 100_000               # plus what each of its calls would cost from a worker,
    SCRIPT_NS_MAX = 1_000_000_000   # up to this
    LACKING_MAX = 8192              # more than batch.FOUND_KEYS_MAX
    FOUND_MAX = 512
    CALL_KEYS_MAX = 1024            # a call with more is cheaper to split than to fetch keys for
    TEMPORARY_BYTES_MAX = 1 << 20   # of large operands, if the result may never have to be sent

# For more, locking whole shards is cheaper.
cdef Knob PATTERN_KEYS_MAX = knob("speculation-pattern-keys", 2048, lowest=1)
cdef Knob WRITES_BYTES_MAX = knob("speculation-write-bytes", 32 << 20, lowest=64)


@cython.final
cdef class Attempt:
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
        self.stubs = {key for key, flag in flags.items() if flag & STUB}
        self.value_rules = value_rules(runner.table.table)
        self.writes = Writes(runner, serving, ticket.wants[0].slot if ticket.count else 0)
        self.writes.awaited.update([key for key, flag in flags.items() if flag & AWAITED])

    def __dealloc__(self):
        buffer_free(&self.times)

    cdef bint admits(self, const Call *call) except -1:
        cdef Runner runner = self.runner
        cdef const CommandSpec *spec = &runner.table.specs[call.id]
        if unlikely(call.database != self.database or spec.strategy == CROSS_STEPWISE):
            return False
        self.local = True
        self.writes.begin(call)
        if unlikely(not call.keyed):    # only a message that any shard may publish
            return spec.channels == CHANNELS_FIRST and not spec.route_at
        if likely(has_one_key(spec)):
            if not reach(self, &call.argv.key, reads(self, call, spec.key_first)) or (
                    spec.strategy == CROSS_IN_PLACE and not owns_slot(runner, call.argv.key.slot)):
                return False
        elif not reach_all(self, call, spec.flags & WRITES and not splits(spec)
                           and not spec.traits & TRAIT_SELECTIVE):
            return False
        if unlikely(len(self.writes.pending)) and not (
                self.lacking or self.writes.prepare(call, self.local)):
            return False
        if unlikely(spec.traits & TRAIT_MAY_LEAVE_DATABASE):    # only this one has copies
            strategy = runner.table.table.by_id[call.id].cross
            return not strategy.leaves_database(split_command(call.argv.raw))
        return True

    cdef bint admits_keys(self, list keys) except -1:
        cdef Key key
        self.local = False
        if exceeds(len(keys), PATTERN_KEYS_MAX):
            return False
        self.writes.referred = (self.writes.referred or []) + keys
        for name in keys:
            key = self.runner.keyspace.key(name, self.database)
            if not reach(self, &key, True):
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
        return (self.writes.end(call, self.local, reply, n)
                and not exceeds(self.writes.queue.raw.used, WRITES_BYTES_MAX))

    cdef bint end_request(self) except -1:
        if not self.writes.pending or self.lacking:
            return True
        return self.writes.flush() and not exceeds(self.writes.queue.raw.used, WRITES_BYTES_MAX)

    cdef bint is_slow(self, int64_t busy_ms) noexcept:
        cdef int64_t credit_ns = min(self.progress * CALL_NS, <int64_t>SCRIPT_NS_MAX)
        if 0 < busy_ms < credit_ns // 250_000:
            credit_ns = busy_ms * 250_000       # well before the shard would answer BUSY
        if self.began_ns == 0:
            self.began_ns = spent_ns()
        return spent_ns() - self.began_ns > SLOW_NS + credit_ns


cdef inline bint reads(Attempt attempt, const Call *call, uint32_t position) noexcept:
    cdef const char *end = call.argv.raw + call.argv.raw_length
    return reads_value((<const uint8_t *>attempt.value_rules)[call.id], position,
                       call.argv.args[3].data if call.argv.argc > 3 else end, end)


cdef int keys_to_fetch(Attempt attempt, const Call *call, uint32_t count) except -1:
    """How many of the keys that `find_keys` has found are undeclared and on other shards."""
    cdef Runner runner = attempt.runner
    cdef set names = set()
    cdef Key key
    cdef uint32_t i
    for i in range(count):
        key_at(&runner.shard, &call.argv.args[runner.key_indexes[i]], &key)
        if not owns_slot(runner, key.slot):
            name = PyBytes_FromStringAndSize(key.data, key.length)
            if name not in runner.lent and name not in attempt.large:
                names.add(name)
    return len(names)


cdef bint reach_all(Attempt attempt, const Call *call, bint sends_values) except -1:
    """`reach` for each key of a command; sets `local`. Large values cannot be sent."""
    cdef Runner runner = attempt.runner
    cdef bint ours = True, alike = True
    cdef size_t large_bytes = 0
    cdef Entry *entry
    cdef Key key
    cdef uint32_t i, count = runner.find_keys(call.id, &call.argv)
    if count > CALL_KEYS_MAX and keys_to_fetch(attempt, call, count) > CALL_KEYS_MAX // 2:
        return False
    for i in range(count):
        key_at(&runner.shard, &call.argv.args[runner.key_indexes[i]], &key)
        if not reach(attempt, &key, reads(attempt, call, runner.key_indexes[i])):
            return False
        ours = ours and owns_slot(runner, key.slot)
        alike = alike and key.slot == call.argv.key.slot
        entry = store_find(runner.shard.store, &key) if sends_values else NULL
        if entry != NULL and parcel_is_large(runner.shard.store, entry):
            large_bytes += store_copy_footprint(runner.shard.store, entry)
    attempt.local = ours or alike
    return attempt.local or large_bytes <= (TEMPORARY_BYTES_MAX if attempt.writes.may_defer else 0)


cdef bint reach(Attempt attempt, const Key *key, bint is_read) except -1:
    """Whether a command may use this key. An undeclared one is added to `lacking`."""
    cdef Runner runner = attempt.runner
    cdef bint ours = owns_slot(runner, key.slot)
    if ours and attempt.locks.holds(attempt.ticket, key.hash):
        return True
    name = PyBytes_FromStringAndSize(key.data, key.length)
    if is_read and (name in attempt.stubs or name in attempt.lacking):
        if not attempt.explores:
            return False
        attempt.lacking[name] = True
    if name in runner.lent or name in attempt.found:
        return True
    if name in attempt.large:
        attempt.refusal = [NEEDS_LARGE, name]
        return False
    if (ours and len(attempt.found) < FOUND_MAX and not attempt.locks.concerns(key.hash)
            and attempt.explores and runner.last_used(key.hash) <= attempt.ticket.position):
        attempt.found[name] = True
        return True
    if not attempt.explores or len(attempt.lacking) == LACKING_MAX:
        return False
    if name not in attempt.lacking:
        attempt.lacking[name] = is_read
        attempt.progress += 1
    if ours:
        return not attempt.locks.concerns(key.hash)   # another undo log may track its value
    if store_find(runner.shard.store, key) != NULL:
        return False                                    # its slot is migrating here
    runner.lent.add(name)
    attempt.guessed.append(name)
    return True
