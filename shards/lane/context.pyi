from collections.abc import Callable, Iterable
from random import Random
from typing import Any, final

from protocol.commands import CommandTable
from protocol.settings.typed import ConfigValues
from shards.keyspace.keyspace import Keyspace
from shards.lane.channels import Channels
from shards.lane.effects import Effects
from shards.lane.keyspace_events import KeyspaceEvents

class Settings:
    """The live configuration values that a shard acts on."""

    maxmemory_policy: bytes
    active_expire_effort: int
    hz: int
    lfu_log_factor: int
    lfu_decay_time: int
    proto_max_bulk_len: int
    rdbcompression: bool
    rdb_version_check: bytes
    drop_bless_flags: bool
    cache_databases: str
    ts_chunk_size_bytes: int
    ts_compaction_policy: str
    ts_duplicate_policy: bytes
    ts_encoding: bytes
    ts_ignore_max_time_diff: int
    ts_ignore_max_val_diff: str
    ts_retention_policy: int
    bf_error_rate: float
    bf_expansion_factor: int
    bf_initial_size: int
    cf_bucket_size: int
    cf_expansion_factor: int
    cf_initial_size: int
    cf_max_expansions: int
    cf_max_iterations: int
    stream_idmp_duration: int
    stream_idmp_maxsize: int
    old_json_rules: int  # the flags of protocol/settings/json_rules for the running command
    active_expire: bool  # DEBUG SET-ACTIVE-EXPIRE
    skip_checksum_validation: bool  # DEBUG SET-SKIP-CHECKSUM-VALIDATION
    aof_file: object  # identifies the incr file that is being written; None without one
    # Reserves this many bytes of disk space for the AOF. Returns an error, or b"" on success.
    reserve_aof: Callable[[int], bytes] | None
    request_sampler: object  # see Runner.sample_requests
    lazyfree_lazy_expire: bool
    lazyfree_lazy_server_del: bool
    lazyfree_lazy_user_flush: bool
    cluster_enabled: bool
    lua_enable_deprecated_api: bool
    client_output_buffer_limit: list[list[int]]

    @property
    def reply_bytes_max(self) -> int:
        """The reply size above which the client is disconnected instead; 0 means no limit."""

    def __init__(self, config: ConfigValues) -> None: ...
    def update(self, changes: ConfigValues) -> None: ...

class NeedKeys(Exception):
    """Asks for the command to be run again, with copies of these keys from other shards."""

    keys: list[bytes]
    def __init__(self, keys: list[bytes]) -> None: ...

@final
class Context:
    """The shard's interface to Python handlers, which are called as `(ctx, args, reply)`.

    `database` arguments are logical numbers and default to the caller's database.
    """

    now_ms: int  # the Unix time, read once per command
    random: Random
    database: int  # the caller's SELECTed database
    databases: int  # the number of databases
    settings: Settings
    keyspace: Keyspace
    table: CommandTable
    scripts: Any  # shards.execution.scripts.scripts.ShardScripts
    watches: Any  # shards.execution.state.watches.Watches
    tracking: Any  # shards.execution.state.tracking.Tracking, or None
    replica: Any  # shards.replica.replica.ShardReplica
    search: Any  # shards.modules.search.index.catalog.Catalog; None before the first index
    on_search: Callable[[Any], object] | None  # called with the catalog when it is created
    on_flushall: Callable[[], object] | None
    feed: Any  # the MONITOR stream (sessions/stats/feed), for script calls
    cluster: bool  # the client is on the shard's own port, so has only database 0
    runner: Any  # shards.execution.call.runner.Runner: runs nested commands
    serving: Any  # shards.execution.call.serving.Serving: blocked clients
    transaction: Any  # shards.execution.state.waiting.Transaction, or None
    effects: Effects
    keyspace_events: KeyspaceEvents
    channels: Channels  # pub/sub
    @property
    def logs(self) -> bool: ...  # whether anything consumes what propagate() records
    own_slots: bytes | None  # one byte per slot, 1 if this shard owns it; None: all slots

    def __init__(
        self,
        keyspace: Keyspace,
        settings: Settings,
        table: CommandTable,
        databases: int = 16,
        random: Random | None = None,
    ) -> None: ...
    def has_passed(self, expire_ms: int) -> bool: ...  # whether a key would expire at once
    # Lookups count as hits or misses, except those made for a write.
    def type(
        self, key: bytes, database: int | None = None, counted: bool = True
    ) -> bytes | None: ...
    def exists(
        self,
        key: bytes,
        touch: bool = False,
        database: int | None = None,
        write: bool = False,
    ) -> bool: ...
    @property
    def replaying(self) -> bool: ...  # the command is being replayed, so it was accepted once
    def look(self, key: bytes) -> bool:
        """Whether the key exists. Counts a hit or a miss, but sends no keymiss event. O(1)"""
    def meet(self, key: bytes) -> None:
        """Delete the key if it has expired, without touching it or counting a lookup. O(1)"""
    def read_string(self, key: bytes) -> bytes | None: ...
    def write_string(self, key: bytes) -> bytes | None: ...
    def set_string(
        self,
        key: bytes,
        value: bytes,
        expire_ms: int = -1,
        raw: bool = False,
        encode: bool = True,
    ) -> None: ...  # encode=False prevents int encoding, as for INCRBYFLOAT's result
    def append(self, key: bytes, value: bytes) -> int: ...
    def delete(self, key: bytes, database: int | None = None) -> bool: ...
    def clear(self, key: bytes) -> bool:
        """Delete a destination key because the result is empty. Return whether it existed.

        As in Redis, this does not check whether the key has expired. O(its size)
        """
    def expire_ms(self, key: bytes) -> int | None: ...
    def set_expire(self, key: bytes, expire_ms: int) -> None: ...
    def copy(self, source: bytes, target: bytes, target_database: int) -> None: ...
    def changed(
        self, key: bytes, event: bytes, count: int = 1, database: int | None = None
    ) -> None:
        """Record a write: dirty count, WATCH, notification, propagation and blocked clients.

        `event` is the keyspace event (b"set", b"incrby", b"del", ...). An empty event is a change
        that Redis counts and propagates but does not signal (XACK). `count` is added to the dirty
        count; if it is 0, the call does nothing.
        """

    def notify(self, key: bytes, event: bytes, database: int | None = None) -> None:
        """Signal an extra event for a write, such as SET's expire or RENAME's rename_to.

        This is like `changed`, but does not add to the dirty count.
        """

    def need(self, keys: Iterable[bytes]) -> None:
        """Request access to `keys`, which the command did not declare. Call before reading them.

        Raises NeedKeys if any is on another shard or still has to be locked. The command is then
        run again from its start, so it must not have changed anything yet.
        """

    def flush(self, database: int, lazily: bool = False) -> None:
        """Empty a database and signal its keys. With `lazily`, free them in the background."""

    def flushed(self, everything: bool = False) -> None:
        """Invalidate client-side caches after a FLUSHDB or, with `everything`, a FLUSHALL."""

    def swap(self, first: int, second: int) -> None:
        """Exchange two databases, and signal the keys of both. The caller counts the change."""

    def propagate(self, args: list[bytes], database: int | None = None) -> None:
        """Propagate `args` to the AOF and replicas instead of the running command.

        Use this if the command depends on randomness or time. Several calls propagate several
        commands, in order.
        """

    def propagate_raw(self) -> None:
        """Propagate the running command unchanged, as is automatic for a `verbatim` command."""

    def propagate_nothing(self) -> None:
        """Suppress propagation of the running command, although it adds to the dirty count."""

    def sleep(self, seconds: float) -> None:
        """Block the whole shard (DEBUG SLEEP)."""
