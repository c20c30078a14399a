"""Runs a replicated command whose keys span shards, with copies of those that are elsewhere.

The copies stay in the keyspace while it runs, in slots that are not ours, so its ordinary handler
will do. The command writes at most one key.
"""

from persistence.migration.parcel import pack, set_aside, unpack
from persistence.rdb.dump import as_restore
from shards.lane.context import NeedKeys

cimport cython
from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.string cimport memset

from persistence.migration.parcel cimport parcel_is_large
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.reply cimport Reply, reply_bulk
from shards.execution.call.runner cimport Runner
from shards.keyspace.keyspace cimport Entry, Key, Store, store_find
from shards.keyspace.store cimport LISTEN_CHANGED, LISTEN_LENT
from shards.lane.effects cimport (
    Consumer, effects_attach, effects_detach, effects_logs, event_name, logical_database,
)
from shards.lane.events cimport EVENT_NONE, Event

cdef struct Change:             # of the written key
    Event event
    int64_t count               # 0: nothing has changed
    uint32_t database           # logical
    Buffer key


cdef void on_changed(void *owner, Store *store, const Key *key, Event event,
                     int64_t count) noexcept nogil:
    cdef Change *change = <Change *>owner
    if count:
        change.event = event
        change.count += count
        change.database = logical_database(store, key.database)
        change.key.used = 0
        buffer_append(&change.key, key.data, key.length)


@cython.final
cdef class Operands:
    cdef Runner runner
    cdef Consumer consumer
    cdef Change change
    cdef tuple stats

    def __cinit__(self, Runner runner not None):
        self.runner = runner
        memset(&self.consumer, 0, sizeof(Consumer))
        self.consumer.owner = &self.change
        self.consumer.wants = LISTEN_CHANGED | LISTEN_LENT
        self.consumer.changed = on_changed

    def __dealloc__(self):
        buffer_free(&self.change.key)

    def is_large(self, bytes key not None):
        """Whether a key is too large to be copied in passing. O(1)"""
        cdef Store *store = self.runner.shard.store
        cdef Key native = self.runner.keyspace.key(key, self.runner.context.database)
        cdef Entry *entry = store_find(store, &native)
        return entry != NULL and parcel_is_large(store, entry)

    def run(self, list args not None, Reply reply not None):
        """See SHARDIS.USING. O(the copies + the command)"""
        cdef Py_ssize_t target = int(args[1]), end = 3 + int(args[2])
        cdef Py_ssize_t i, count = (len(args) - end) // 2
        cdef size_t start = reply.out.used
        cdef dict copies = {args[end + i]: args[end + count + i] for i in range(count)}
        cdef bytes parcel, result
        try:
            parcel = self._run(args[3:end], copies, args[3 + target] if target else None, reply)
        except NeedKeys as needed:
            reply.bulks(needed.keys)
            return
        if target and reply.out.data[start] != c"-":
            result = b"%b %d %b" % (<bytes>event_name(self.change.event), self.change.count, parcel)
            reply.out.used = start
            reply_bulk(reply.out, result, len(result))

    def build(self, list command not None):
        """The value that a command gives its first key, which must be another shard's."""
        return self._run(command, {}, command[1], Reply(2))

    cdef bytes _run(self, list command, dict copies, bytes target, Reply reply):
        """Return the value of `target`. If that is None, the command writes a key of ours."""
        cdef Runner runner = self.runner
        cdef Store *store = runner.shard.store
        cdef uint64_t changes = store.changes, hits = store.hits, misses = store.misses
        ctx = runner.context
        cdef list lent = list(copies) if target is None else [*copies, target]
        cdef dict importing = set_aside(ctx, lent)
        mark = ctx.effects.log_mark() if effects_logs(store) else None
        self.change.event, self.change.count = EVENT_NONE, 0
        runner.lent = set(lent)
        effects_attach(store, &self.consumer)
        try:
            for key in importing:
                unpack(ctx, key, b"")
            for key, parcel in copies.items():
                unpack(ctx, key, parcel)
            runner.run_arguments(command, reply)
            if mark is not None:
                ctx.effects.rewind_log(mark)
            if target is not None:
                store.changes = changes
                return pack(ctx, target)
            if mark is not None and self.change.count:
                key, database = self.change.key.data[:self.change.key.used], self.change.database
                ctx.propagate(as_restore(ctx, key, database), database)
            return None
        except NeedKeys:
            store.hits, store.misses = hits, misses     # it will run again
            raise
        finally:
            effects_detach(store, &self.consumer)
            for key in lent:
                unpack(ctx, key, importing.get(key, b""))
            runner.lent = None

    def save_stats(self):
        self.stats = self.runner.counts()

    def restore_stats(self):
        self.runner.take_back_counts(self.stats)
