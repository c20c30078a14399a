from collections.abc import Callable
from typing import Any, final

from actors.ipc.notes import Notes
from actors.ipc.page import SharedPage
from lua.memory_watch import MemoryWatch
from lua.runaways import Runaways
from sessions.acl.accounts import Accounts
from shards.execution.batch.executor import Executor
from shards.execution.call.runner import Runner
from shards.execution.speculation.lock_queries import LockQueries
from shards.lane.handler import NativeLane

@final
class ShardScripts:
    """Runs a shard's Lua scripts and functions."""

    busy_ms: int  # busy-reply-threshold
    memory: MemoryWatch | None
    limit_ms: int  # script-time-limit
    runaways: Runaways | None
    undo_bytes_max: int  # a script with a larger undo log cannot be stopped
    accounts: Accounts | None  # the ACL users that scripts run as
    @property
    def functions(self) -> Any: ...  # lua.functions.Functions
    def discard_speculation(self, transaction_id: int, functions: list[bytes]) -> None: ...
    # Returns the undo log's instance of the class `kind`, or None if nothing can be rolled back.
    def deferred(self, kind: type) -> Any: ...
    # Returns `functions`, after saving the libraries if the transaction may be rolled back.
    def functions_to_change(self) -> Any: ...
    def __init__(self, runner: Runner, bytes_max: int) -> None: ...
    # Runs a command in the router: (arguments, database, RESP version, client ID) -> raw reply.
    ask_router: Callable[[list[bytes], int, int, int], bytes] | None
    calls_all: bool  # also allow commands flagged noscript
    refused_data: bytes | None  # the error for scripts without allow-stale
    refused_writes: bytes | None  # the error for writes while persistence is failing
    def reset_json(self, of_functions: bool) -> None: ...
    def flags_of(self, how: bytes, name: bytes) -> int | None: ...
    def join_cluster(self, cluster: object) -> None: ...
    def set_down(self, down: bool, reads_when_down: bool) -> None: ...
    is_hosted: bool
    @property
    def runs(self) -> bool: ...
    def reset_statistics(self) -> None: ...
    @property
    def statistics(self) -> dict[str, int]: ...
    def join(
        self,
        executor: Executor,
        page: SharedPage | None = None,
        notes: Notes | None = None,
        index: int = 0,
    ) -> None: ...
    @property
    def speculator(self) -> Any: ...  # shards.execution.speculation.speculator.Speculator
    @property
    def lock_queries(self) -> LockQueries: ...
    def guard(self, calls: int) -> None: ...
    def lacking(
        self, keys: list[bytes], remote_of: Callable[[list[bytes]], list[bytes]]
    ) -> list[bytes]: ...

def register(lane: NativeLane) -> None:
    """Register the native handlers of EVAL and related commands."""
