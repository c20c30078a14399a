"""Decides which commands the whole server must refuse for now, and tells every process.

For example, most commands get LOADING while data loads. Writes get MISCONF after a disk error, and
READONLY on a replica.

The restart of a single shard affects only that shard's keys, so the workers handle it themselves.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from actors.ipc.messages import Refused
from protocol.errors import LOADING, MISCONF_AOF
from router.control.supervisor.supervisor import Supervisor

NOT_SAVED: Final = (
    b"MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to "
    b"disk. Commands that may modify the data set are disabled, because this instance is "
    b"configured to report errors during writes if RDB snapshotting fails "
    b"(stop-writes-on-bgsave-error option). Please check the Redis logs for details about the RDB "
    b"error."
)


def aof_write_error(error: str) -> bytes:
    """Return the MISCONF error reply for the AOF write error `error`, or b"" if that is empty."""
    return MISCONF_AOF + error.encode() if error else b""


@dataclass(frozen=True, slots=True)
class Restrictions:
    """The error reply, if any, that each kind of command gets in the current replication state.

    An empty value means that commands of that kind are allowed.
    """

    writes: bytes = b""
    data: bytes = b""  # for commands without the STALE flag
    ping: bytes = b""
    saving: bool = False  # true if saving is refused, to protect the files on disk


class Refusals:
    """Tracks why the server must refuse commands, and tells the workers and shards.

    Reasons include a load in progress, a disk error, and being a read-only replica.
    """

    def __init__(self, supervisor: Supervisor | None = None) -> None:
        self._writes: dict[str, bytes] = {}
        self._told: Refused | None = None
        self.supervisor = supervisor
        self.restrictions = Restrictions()
        # Called when the last disk error has been cleared, before the processes accept writes.
        self.on_recovery: Callable[[], None] = lambda: None
        self._loading = self._loads_async = False  # loading a snapshot from the primary
        self._loads_briefly = False
        self.awaits_indexes = False  # that snapshot is loaded, but its search indexes are not built
        self._announced_loaded = False
        self._holds_commands = False
        self._loading_ping = b""

    def hold_during_load(self, *, is_replicated: bool) -> None:
        """Make commands wait for the initial load instead of failing with LOADING.

        Pass `is_replicated` if the server is a replica or expects replicas. PING then still gets
        LOADING at once, so that sentinels do not mistake the wait for a crash.
        """
        self._holds_commands = True
        self._loading_ping = LOADING if is_replicated else b""

    @property
    def state(self) -> Refused:
        """Which commands all processes must refuse now, and with which error replies.

        The router sends this dict to the processes in the "refuse" control message.
        """
        loading = self.supervisor is not None and self.supervisor.is_loading
        disk_error, restrictions = next(iter(self._writes.values()), b""), self.restrictions
        loading_ping = self._loading_ping if loading else b""
        return {
            "loading": loading or self._loading or self.awaits_indexes,
            "writes": disk_error or restrictions.writes,
            "data": restrictions.data,
            # PING fails after a disk error, so that health checks notice it.
            "ping": restrictions.ping or disk_error or loading_ping,
            "loads_async": self._loads_async,
            "loads_briefly": self._loads_briefly or (loading and self._holds_commands),
        }

    def for_new_process(self) -> Refused:
        """Return the state to fork a process with, and note if the others were told another."""
        if (state := self.state) != self._told:
            self._told = None
        return state

    @property
    def is_starting(self) -> bool:
        """Whether workers are still replying with LOADING because of a slow load at startup."""
        had_long_load = self.supervisor is not None and self.supervisor.had_long_load
        return had_long_load and not self._announced_loaded

    @property
    def has_disk_error(self) -> bool:
        return bool(self._writes)

    @property
    def has_aof_error(self) -> bool:
        return any(reason.startswith("aof") for reason in self._writes)

    def restrict(self, restrictions: Restrictions) -> None:
        """Set the errors that the replication state imposes, such as -READONLY for writes.

        The change is sent to all workers and shards without waiting. Each applies it before any
        later control message.
        """
        if restrictions != self.restrictions:
            self.restrictions, self._told = restrictions, None
            if self.supervisor is not None:
                everyone = [*self.supervisor.workers, *self.supervisor.shards]
                self._announced_loaded |= not self.state["loading"]
                self.supervisor.notify(everyone, {"op": "refuse", **self.state})

    async def set_loading(
        self, loading: bool, *, serves_reads: bool = False, briefly: bool = False
    ) -> None:
        """Tell all processes whether this replica is loading its primary's snapshot.

        With `serves_reads`, reads continue during the load. Otherwise commands fail with LOADING,
        or wait if `briefly` is set.
        """
        self._loads_briefly = briefly and not serves_reads
        self._loading, self._loads_async = loading and not serves_reads, loading and serves_reads
        await self.tell()

    async def refuse_writes(self, reason: str, message: bytes) -> None:
        """Make all processes refuse writes with the error reply `message`.

        `reason` identifies the cause, such as "aof 0". An empty `message` clears that cause.
        """
        if message:
            self._writes[reason] = message
        elif self._writes.pop(reason, None) and not self._writes:
            self.on_recovery()
        await self.tell()

    async def tell(self) -> None:
        """Tell all workers and shards which commands to refuse, and wait until they comply."""
        state = self.state
        self._announced_loaded |= not state["loading"]
        if state != self._told and self.supervisor is not None:
            self._told = state
            everyone = [*self.supervisor.workers, *self.supervisor.shards]
            await self.supervisor.ask(everyone, {"op": "refuse", **state})
