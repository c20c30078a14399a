"""What a Python handler sees of its shard. It owns nothing: the keyspace does.

Everything a write owes besides the data (dirty count, WATCH, notifications, propagation, blocked
clients) hangs on `changed`, so that no handler can do half of it. Like the native lane's
`shard_changed` it ends in shards/lane/effects.
"""

from random import Random

from shards.series_tables.links import link_new_keys

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint8_t

from shards.keyspace.keyspace cimport Key, Keyspace, Store
from shards.keyspace.store cimport Database, store_has_passed
from shards.lane.channels cimport Channels
from shards.lane.effects cimport (
    Effects, effects_changed, effects_logs, event_named, log_argument, log_command, log_done,
    log_nothing, log_raw,
)

from shards.lane.keyspace_events cimport KeyspaceEvents

from protocol.native_knobs cimport Knob, exceeds, knob
from protocol.slots cimport key_slot

from time import monotonic, sleep as _sleep

SLEEP_STEP_SECONDS = 0.05

cdef Knob FOREGROUND_FLUSH_BYTES_MAX = knob("foreground-flush-bytes", 2 << 20, lowest=0)


class Settings:
    """The live configuration values that a shard acts on, by directive name with underscores."""

    def __init__(self, config):
        self.maxmemory_policy = b"noeviction"
        self.active_expire_effort = 1
        self.hz = 10
        self.lfu_log_factor = 10
        self.lfu_decay_time = 1
        self.proto_max_bulk_len = 512 << 20
        self.rdbcompression = True
        self.rdb_version_check = b"strict"
        self.drop_bless_flags = False
        self.cache_databases = ""
        self.bf_error_rate = 0.01
        self.bf_expansion_factor = 2
        self.bf_initial_size = 100
        self.cf_bucket_size = 2
        self.cf_expansion_factor = 1
        self.cf_initial_size = 1024
        self.cf_max_expansions = 32
        self.cf_max_iterations = 20
        self.stream_idmp_duration = 100
        self.stream_idmp_maxsize = 100
        self.ts_chunk_size_bytes = 4096
        self.ts_compaction_policy = ""
        self.ts_duplicate_policy = b"block"
        self.ts_encoding = b"compressed"
        self.ts_ignore_max_time_diff = 0
        self.ts_ignore_max_val_diff = "0"
        self.ts_retention_policy = 0
        self.old_json_rules = False
        self.active_expire = True
        self.skip_checksum_validation = False
        self.lazyfree_lazy_expire = False
        self.aof_file = None
        self.reserve_aof = None
        self.request_sampler = None
        self.lazyfree_lazy_server_del = False
        self.lazyfree_lazy_user_flush = False
        self.cluster_enabled = False
        self.lua_enable_deprecated_api = True
        self.client_output_buffer_limit = []
        self.update(config)

    @property
    def reply_bytes_max(self):
        """The hard limit of normal clients, which all are who ask a shard for anything; 0: none."""
        return self.client_output_buffer_limit[0][0] if self.client_output_buffer_limit else 0

    def update(self, changes):
        """Apply CONFIG SET: {directive: value}; those that no shard acts on are passed over."""
        for directive, value in changes.items():
            name = directive.replace("-", "_")
            if hasattr(self, name):
                current = getattr(self, name)
                if isinstance(current, bytes) and isinstance(value, str):
                    value = value.encode()
                setattr(self, name, value)
        if "ts-compaction-policy" in changes:
            link_new_keys(bool(self.ts_compaction_policy))


class NeedKeys(Exception):
    """A command is to run again, lent these keys of other shards. It has changed nothing yet."""

    def __init__(self, keys):
        super().__init__(keys)
        self.keys = keys


class DeferredFlush:
    """The FLUSHALL of a script that may be rolled back. Its `commit` saves the empty snapshot."""

    def rollback(self):
        pass


@cython.final
cdef class Context:
    """See context.pyi. One per shard; the executor sets `now_ms` and `database` each time."""

    def __init__(self, Keyspace keyspace, settings, table, int databases=16, random=None):
        self.table = table
        self.keyspace = keyspace
        self.effects = Effects(keyspace)
        self.channels = Channels()
        self.keyspace_events = KeyspaceEvents(keyspace, self.channels)
        self.settings = settings
        self.databases = databases
        self.random = Random() if random is None else random

    def has_passed(self, int64_t expire_ms):
        return store_has_passed(self.keyspace.store, expire_ms)

    def type(self, bytes key, database=None, bint counted=True):
        return self.keyspace.type(self.database if database is None else database, key, counted)

    def exists(self, bytes key, bint touch=False, database=None, bint write=False):
        return self.keyspace.exists(
            self.database if database is None else database, key, touch, write)

    def look(self, bytes key):
        return self.keyspace.look(self.database, key)

    @property
    def replaying(self):
        return self.keyspace.store.replaying != 0

    def meet(self, bytes key):
        self.keyspace.meet(self.database, key)

    def read_string(self, bytes key):
        return self.keyspace.read_string(self.database, key)

    def write_string(self, bytes key):
        return self.keyspace.write_string(self.database, key)

    def set_string(self, bytes key, bytes value, expire_ms=-1, bint raw=False, bint encode=True):
        self.keyspace.set_string(self.database, key, value, expire_ms, raw, encode)

    def append(self, bytes key, bytes value):
        return self.keyspace.append(self.database, key, value)

    def delete(self, bytes key, database=None):
        return self.keyspace.delete(self.database if database is None else database, key)

    def clear(self, bytes key):
        return self.keyspace.clear(self.database, key)

    def expire_ms(self, bytes key):
        return self.keyspace.expire_ms(self.database, key)

    def set_expire(self, bytes key, expire_ms):
        self.keyspace.set_expire(self.database, key, expire_ms)

    def copy(self, bytes source, bytes target, int target_database):
        self.keyspace.copy(self.database, source, target, target_database)

    @property
    def own_slots(self):
        return self.slots

    @own_slots.setter
    def own_slots(self, bytes slots):
        if self.search is not None:
            self.search.follower.slots_changed(self.slots, slots)
        self.slots = slots
        self.effects.state.own_slots = NULL
        if slots is not None:
            self.effects.state.own_slots = <const uint8_t *>PyBytes_AS_STRING(slots)

    @property
    def logs(self):
        return effects_logs(self.keyspace.store)

    def changed(self, bytes key, bytes event, int64_t count=1, database=None):
        if count:
            self._tell(key, event, count, database)

    def notify(self, bytes key, bytes event, database=None):
        self._tell(key, event, 0, database)

    cdef int _tell(self, bytes key, bytes event, int64_t count, database) except -1:
        cdef Store *store = self.keyspace.store
        cdef Key native
        if store.listening:
            native = self.keyspace.key(key, self.database if database is None else database)
            effects_changed(store, &native, event_named(event), count)
        else:
            store.changes += count
        return 0

    def need(self, keys):
        if self.slots is None:
            return
        keys = list(dict.fromkeys(keys))
        missing = self._remote(keys) if self.scripts is None else self.scripts.lacking(
            keys, self._remote)
        if missing:
            raise NeedKeys(missing)

    def _remote(self, list keys):
        lent = self.runner.lent or () if self.runner is not None else ()
        cdef bytes key
        return [key for key in keys if not self.slots[key_slot(key, len(key))] and key not in lent]

    def flush(self, int database, bint lazily=False):
        cdef Store *store = self.keyspace.store
        cdef const Database *found = store.databases[self.keyspace.number(database)]
        # While an AOF is loaded, nobody waits, and refilling would add to the peak memory.
        if found != NULL and found.size and (store.replica or not store.replaying):
            lazily |= exceeds(found.pool.bytes, FOREGROUND_FLUSH_BYTES_MAX)
        store.changes += self.keyspace.flush(database, lazily)
        if self.search is not None and database == 0:
            self.search.flushed()

    def flushed(self, bint everything=False):
        if self.tracking is not None:
            self.tracking.flushed(0 if self.transaction is None else self.transaction.id,
                                  self.scripts is not None and self.scripts.limit_ms > 0)
        if everything and self.on_flushall is not None and not self.keyspace.store.replaying:
            deferred = None
            if self.transaction is None and self.scripts is not None:
                deferred = self.scripts.deferred(DeferredFlush)
            if deferred is None:
                self.on_flushall()
            else:
                deferred.commit = self.on_flushall

    def swap(self, int first, int second):
        self.keyspace.swap(first, second)

    def propagate(self, list args not None, database=None):
        cdef Store *store = self.keyspace.store
        cdef bytes arg
        if not effects_logs(store):
            return
        log_command(store, self.database if database is None else database, len(args))
        for arg in args:
            log_argument(store, PyBytes_AS_STRING(arg), PyBytes_GET_SIZE(arg))
        log_done(store)

    def propagate_raw(self):
        log_raw(self.keyspace.store)

    def propagate_nothing(self):
        log_nothing(self.keyspace.store)

    def sleep(self, double seconds):
        # Waking up now and then uses a little CPU, so the shard counts as busy instead of stuck.
        deadline = monotonic() + seconds
        while (left := deadline - monotonic()) > 0:
            _sleep(min(left, SLEEP_STEP_SECONDS))
