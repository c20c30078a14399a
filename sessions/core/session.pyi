from collections.abc import Callable, Iterable
from typing import Any, Protocol, final, type_check_only

from actors.ipc.page import SharedPage
from protocol.commands import CommandTable
from protocol.reply import Reply
from protocol.settings.typed import ConfigValues
from protocol.table import NativeTable
from sessions.acl.accounts import Accounts
from sessions.acl.permissions import Permissions
from sessions.buffers.queue import CommandQueue
from sessions.cluster.cluster import Cluster
from sessions.cluster.gate import Gate
from sessions.core.fieldsets import Fieldsets
from sessions.core.push_state import Monitoring, Send, Tracker
from sessions.stats.counts import CommandCounts
from sessions.stats.feed import Feed
from sessions.stats.slowlog import Monitor

@type_check_only
class _Subscriptions(Protocol):
    """One process's pub/sub registry, which sessions.push.subscriptions implements."""

    gathers: bool
    def awaits_order(self, published_ns: int) -> bool: ...
    def has_channel(self, name: bytes) -> bool: ...
    def change(self, session: Session, word: bytes, names: list[bytes], reply: Reply) -> None: ...
    def leave_slots(self, slots: bytes) -> None: ...
    def announce(
        self, session: Session, done: Callable[[], None], is_pipelined: bool = False
    ) -> None: ...
    @property
    def memory(self) -> int: ...
    def confirm(self, session: Session, reply: bytes) -> None: ...
    def leave(self, session: Session) -> None: ...
    def check(self) -> None: ...
    @property
    def by_kind(self) -> list[dict[bytes, dict[Session, Any]]]: ...
    @property
    def figures(self) -> tuple[int, int, int]: ...

@type_check_only
class _Trackers(Protocol):
    """One process's CLIENT TRACKING registry, which sessions.push.tracking implements."""

    routes: dict[int, Send]
    def set(self, session: Session, flags: Iterable[str], tracker: Tracker) -> None: ...
    def stop(self, session: Session) -> None: ...
    def cache_next(self, session: Session) -> None: ...
    def flags_of(self, session: Session) -> list[str]: ...

class _Subscribed:
    """A client's subscriptions."""

    @property
    def by_kind(self) -> list[dict[bytes, None]]: ...  # envelope.SubscriptionKind -> names

@final
class Session:
    """One client connection, as passed to SESSION command handlers: `(session, args, reply)`.

    These handlers run in the process that owns the connection, in request order, so their changes
    apply to later commands in the same pipeline.

    An internal session has no client. The server uses it to send its own commands to the shards. A
    barrier is a command that must finish before the client's next one starts.
    """

    @property
    def slot(self) -> int: ...  # its index in the dispatcher's session table
    gathers_scripts: bool  # batch the next script with the pipelined scripts that follow it
    waits_for_keys: bool  # blocked on keys of several shards, or in WAIT or WAITAOF
    def begin_waiting(self) -> None: ...

    id: int  # CLIENT ID, unique in the server
    name: bytes  # CLIENT SETNAME; b"" without one
    library_name: bytes
    library_version: bytes
    resp: int  # 2 or 3; a handler that changes it also sets reply.resp
    database: int
    @property
    def user(self) -> bytes: ...
    @property
    def permissions(self) -> Permissions: ...  # the current user's ACL rules
    address: str  # "127.0.0.1:6379", or the path of the unix socket and ":0"
    local_address: str
    table: CommandTable
    renames: dict[bytes, bytes] | None  # rename-command: client's name -> real name
    created_ms: int

    @property
    def now_us(self) -> int: ...  # the current Unix time in microseconds
    @property
    def databases(self) -> int: ...
    @property
    def settings(self) -> ConfigValues: ...  # live configuration, by directive name
    @property
    def cluster(self) -> Cluster | None: ...  # None: cluster mode is off
    def close_after_reply(self) -> None: ...
    subscribed: _Subscribed | None  # None before the first subscription, and after RESET
    @property
    def subscriptions(self) -> _Subscriptions | None: ...  # the process-wide registry
    @property
    def subscribes(self) -> bool: ...  # has at least one subscription
    @property
    def in_multi(self) -> bool: ...
    @property
    def queued(self) -> int: ...  # commands queued for EXEC; -1 outside MULTI
    def begin_multi(self) -> None: ...
    def discard(self) -> None: ...  # drop the MULTI queue and the watches
    def unwatch(self) -> None: ...
    watched: dict[tuple[int, bytes], int] | None  # (database, key) -> shard
    @property
    def has_left(self) -> bool: ...
    @property
    def waits_indefinitely(self) -> bool: ...
    @property
    def has_commands_due(self) -> bool: ...
    @property
    def waiting(self) -> CommandQueue: ...  # the MULTI queue
    watched_changed: bool  # a watched key has changed
    def note_watched(self, shards: dict[tuple[int, bytes], int]) -> None: ...
    def take_queue(
        self,
    ) -> tuple[list[tuple[int, list[bytes]]], dict[tuple[int, bytes], int]]:
        """End MULTI and WATCH, and return the queued commands and the watched keys.

        Each command is (command ID, arguments). The keys are in the format of `watched`.
        """
    def run_inside(self, id: int, arguments: list[bytes]) -> bytes:
        """Run the handler of command `id` on this session, as EXEC does. Return its raw reply."""
    # Client-side caching
    tracker: Tracker | None  # None if tracking was never enabled
    tracks: bool  # the keys that the next command reads are tracked
    behalf: int  # internal sessions: the ID of the client whose commands it runs, or 0
    @property
    def trackers(self) -> _Trackers: ...
    # SCRIPT DEBUG
    @property
    def can_debug(self) -> bool: ...  # this process can debug scripts
    @property
    def debugs(self) -> int: ...  # the mode last set by `debug_scripts`
    def debug_scripts(self, how: int) -> None: ...  # 0: NO; 1: YES (roll back); 2: SYNC (commit)
    # The script debugger or other input consumer during a barrier, or None. Its `wake` is called
    # when input arrives.
    reader: Any
    def take_input(self) -> bytes: ...
    def release_pushes(self) -> None: ...
    def say(self, data: bytes) -> None: ...  # send data before the running barrier's reply
    # Replication
    handshake: Any  # sessions.commands.replication.Handshake, or None
    @property
    def is_link(self) -> bool: ...  # a replication connection to a replica or the primary
    def become_link(self) -> None: ...
    def note_error(self, id: int, message: bytes) -> None: ...
    def touch(self) -> None: ...
    # MONITOR
    monitoring: Monitoring | None  # None unless it has sent MONITOR
    @property
    def feed_source(self) -> bytes: ...
    def note_exec(self, commands: list[tuple[int, list[bytes]]], args: list[bytes]) -> None: ...
    def show(self, lines: bytes) -> None: ...
    def reset(self) -> None: ...  # RESET: back to the state after connecting
    @property
    def authenticated(self) -> bool: ...  # by AUTH, or no password was required at connect
    def authenticate(self, permissions: Permissions) -> None: ...
    def heed_user(self) -> None: ...  # call after the user or its permissions change
    def denial_in_exec(self, id: int, arguments: list[bytes]) -> bytes | None: ...
    @property
    def accounts(self) -> Accounts: ...  # all users
    reads_replica: bool  # READONLY
    @property
    def cluster_flags(self) -> int: ...
    no_evict: bool
    follows_redirects: bool
    fieldsets: Fieldsets | None
    no_script_limit: bool
    @property
    def no_touch(self) -> bool: ...
    @no_touch.setter
    def no_touch(self, value: bool) -> None: ...
    transaction: tuple[int, int, int] | None  # internal sessions: (ID, number, time in ms)
    def set_replies(self, wanted: bool) -> None: ...  # CLIENT REPLY ON or OFF
    def skip_next_reply(self) -> None: ...
    def ask(self) -> None: ...  # ASKING: the next command may use an importing slot
    @property
    def asking(self) -> bool: ...  # ASKING applies to the current command

    # Introspection
    @property
    def kind(self) -> str: ...  # as in CLIENT LIST TYPE
    @property
    def descriptor(self) -> int: ...
    @property
    def events(self) -> str: ...
    @property
    def idle_seconds(self) -> int: ...
    @property
    def last_command_name(self) -> str: ...  # "NULL" before the first
    @property
    def blocked(self) -> bool: ...  # the last command is blocked in a shard
    @property
    def paused(self) -> bool: ...  # the next command waits for a client or slot pause to end
    @property
    def closing(self) -> bool: ...
    def describe(self, command: str | None = None) -> bytes: ...
    def buffer_figures(self) -> dict[str, int]: ...
    def description(self) -> str: ...
    def evict(self) -> None: ...  # disconnect because of maxmemory-clients
    def close_over_limit(self) -> bool: ...  # close if over the output buffer limit

    # For the process that serves the session (its host), and for I/O drivers written in Python
    driver: Any
    run_flags: int  # envelope.RunFlag for the commands being parsed
    run_user: int  # internal sessions: the number of the ACL user to run as
    pinned: int  # internal sessions: the shard that gets every command, or -1
    @property
    def closed(self) -> bool: ...
    @property
    def input_bytes(self) -> int: ...
    @property
    def output_bytes(self) -> int: ...
    @property
    def waits(self) -> bool: ...  # a large reply is still arriving or being sent
    @property
    def unanswered(self) -> int: ...
    @property
    def has_backpressure(self) -> bool: ...  # it must read before more of its commands run
    @property
    def is_suspended(self) -> bool: ...
    def continue_unread(self) -> None: ...
    transport: str  # "tcp", "tls" or "unix"; "" for internal sessions
    @property
    def ended(self) -> bool: ...  # the session is finished, so close its connection
    def push(self, data: bytes) -> None: ...
    def forget_input(self) -> None: ...
    def put_back(self, data: bytes) -> None: ...  # return unexecuted commands to the input
    def end_input(self) -> None: ...
    def take_output(self, bytes_max: int = ...) -> bytes: ...
    def resume(self) -> None: ...
    def complete_barrier(self, reply: bytes) -> None: ...
    def abort(self) -> None: ...
    def closed_by_driver(self) -> None: ...
    def check(self) -> None: ...

class DispatcherBase:
    """The dispatcher's interface to its sessions; see sessions.core.dispatcher."""

    host: Any
    cluster: Cluster | None
    gate: Gate | None
    debugs: bool  # the host can debug scripts
    single: bool  # there is only one shard, so fan-out commands are forwarded unchanged
    query_buffer_max: int
    monitor: Monitor | None
    slow_us: int
    trackers: Any  # sessions.push.tracking.Trackers; None if tracking is unavailable
    subscriptions: _Subscriptions | None
    def __init__(self, table: NativeTable) -> None: ...
    def set_memory_limit(self, page: SharedPage, maximum: int) -> None: ...
    @property
    def counts(self) -> CommandCounts: ...
    @property
    def feed(self) -> Feed: ...
    @property
    def accounts(self) -> Accounts: ...
