from collections.abc import Callable, Iterable, Mapping
from random import Random
from typing import Any, final

from protocol.commands import CommandTable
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
    old_json_rules: bool  # the running command comes from an AOF or a 0.2.0 primary
    active_expire: bool  # DEBUG SET-ACTIVE-EXPIRE
    skip_checksum_validation: bool  # DEBUG SET-SKIP-CHECKSUM-VALIDATION
    aof_file: object  # identifies the incr file that is being written; None without one
    lazyfree_lazy_expire: bool
    lazyfree_lazy_server_del: bool
    lazyfree_lazy_user_flush: bool
    cluster_enabled: bool
    lua_enable_deprecated_api: bool
    client_output_buffer_limit: list[list[int]]

    @property
    def reply_bytes_max(self) -> int:
        """From more bytes than that on, whoever asked is closed instead of answered; 0: never."""

    def __init__(self, config: Mapping[str, Any]) -> None: ...
    def update(self, changes: Mapping[str, Any]) -> None: ...

class NeedKeys(Exception):
    """A command is to run again, lent these keys of other shards."""

    keys: list[bytes]
    def __init__(self, keys: list[bytes]) -> None: ...

@final
class Context:
    """All that a Python handler sees of its shard: `(ctx, args, reply)`.

    `database` arguments are logical numbers and default to the caller's database.
    """

    now_ms: int  # one reading per command
    random: Random
    database: int  # the caller's SELECTed database
    databases: int  # how many there are
    settings: Settings
    keyspace: Keyspace
    table: CommandTable
    scripts: Any  # shards.execution.scripts.ShardScripts
    watches: Any  # shards.execution.watches.Watches
    tracking: Any  # shards.execution.tracking.Tracking, or None
    replica: Any  # shards.replica.replica.ShardReplica
    search: Any  # shards.modules.search.index.catalog.Catalog; None before the first index
    on_search: Callable[[Any], object] | None  # gets that when it is created
    on_flushall: Callable[[], object] | None
    feed: Any  # sessions.feed.Feed: what MONITOR shows of scripts
    cluster: bool  # the caller is at the shard's own port: only database 0 exists for it
    runner: Any  # shards.execution.runner.Runner, for commands that run others
    serving: Any  # shards.execution.serving.Serving, for workers that wait for keys
    transaction: Any  # shards.execution.waiting.Transaction of the running command, or None
    effects: Effects
    keyspace_events: KeyspaceEvents
    channels: Channels  # for whoever publishes
    @property
    def logs(self) -> bool: ...  # somebody wants what propagate() says
    own_slots: bytes | None  # a byte for each slot, 1: it is this shard's; None: all are

    def __init__(
        self,
        keyspace: Keyspace,
        settings: Settings,
        table: CommandTable,
        databases: int = 16,
        random: Random | None = None,
    ) -> None: ...
    def has_passed(self, expire_ms: int) -> bool: ...  # with it, a key would be gone at once
    # Looks are counted as hits and misses, those of commands that will write are not.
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
    def replaying(self) -> bool: ...  # the command is a log's, which was accepted once
    def look(self, key: bytes) -> bool:
        """Whether there is such a key; a hit or a miss, of which nobody is told. O(1)"""
    def meet(self, key: bytes) -> None:
        """Remove a key if it has expired; nothing else is touched or counted. O(1)"""
    def read_string(self, key: bytes) -> bytes | None: ...
    def write_string(self, key: bytes) -> bytes | None: ...
    def set_string(
        self,
        key: bytes,
        value: bytes,
        expire_ms: int = -1,
        raw: bool = False,
        encode: bool = True,
    ) -> None: ...  # not encode: no int encoding, as INCRBYFLOAT's result
    def append(self, key: bytes, value: bytes) -> int: ...
    def delete(self, key: bytes, database: int | None = None) -> bool: ...
    def clear(self, key: bytes) -> bool:
        """Delete a key that would be given a value if there were one; True if it was there.

        As in Redis, whether it has expired is not looked at. O(its size)
        """
    def expire_ms(self, key: bytes) -> int | None: ...
    def set_expire(self, key: bytes, expire_ms: int) -> None: ...
    def copy(self, source: bytes, target: bytes, target_database: int) -> None: ...
    def move(self, key: bytes, target_database: int) -> None: ...
    def changed(
        self, key: bytes, event: bytes, count: int = 1, database: int | None = None
    ) -> None:
        """The one place a write is recorded: dirty, WATCH, notification, propagation, blocked.

        `event` is the keyspace event's name (b"set", b"incrby", b"del", ...); an empty one is a
        change that Redis counts and logs, but signals to nobody (XACK). A count of 0 does nothing.
        """

    def notify(self, key: bytes, event: bytes, database: int | None = None) -> None:
        """A further event of a change that `changed` has counted: SET's expire, RENAME's rename_to.

        It signals as `changed` does, but adds nothing to the dirty count.
        """

    def need(self, keys: Iterable[bytes]) -> None:
        """Raise NeedKeys for undeclared keys that are remote or unlocked. Call before reading.

        The command is then run again from its start, and must not have changed anything yet.
        """

    def flush(self, database: int, lazily: bool = False) -> None:
        """Empty a database, and signal it. Lazily: its memory is freed by a helper thread."""

    def flushed(self, everything: bool = False) -> None:
        """Let clients forget what they keep of keys: a command has emptied databases, or all."""

    def swap(self, first: int, second: int) -> None:
        """Exchange two databases, and signal the keys of both. The caller counts the change."""

    def propagate(self, args: list[bytes], database: int | None = None) -> None:
        """Log this command instead of the one that was called (chance- or time-dependent ones).

        Several calls log several commands, in their order.
        """

    def propagate_raw(self) -> None:
        """Log the running command as it came: what happens by itself to one that is `verbatim`."""

    def propagate_nothing(self) -> None:
        """Log nothing of the running command, though the dirty count grows."""

    def sleep(self, seconds: float) -> None:
        """Block the whole shard (DEBUG SLEEP)."""
