from typing import Any, final

from actors.ipc.notes import Notes
from actors.ipc.page import SharedPage
from lua.debugger import Debugger
from protocol.table import NativeTable
from sessions.acl.accounts import Accounts
from sessions.core.session import Session

@final
class HostedScripts:
    """An interpreter for one script at a time whose commands take time."""

    busy_ms: int  # busy-reply-threshold
    calls_all: bool  # commands that scripts may not call, too
    refused_data: bytes | None  # the error for scripts without allow-stale
    refused_writes: bytes | None  # the error that writes get, as nothing can be saved
    is_full: bool  # commands that need memory are refused
    debugger: Debugger | None  # of the scripts of EVAL
    @property
    def used(self) -> int: ...
    def join(self, page: SharedPage, notes: Notes, index: int) -> None: ...
    @property
    def counted(self) -> bool: ...
    @property
    def audience(self) -> int: ...  # redis.set_repl, as of the last command
    @property
    def crosses_slots(self) -> bool: ...
    @property
    def is_busy(self) -> bool: ...
    def flush(self) -> None: ...
    @property
    def functions(self) -> Any: ...
    def __init__(self, table: NativeTable, bytes_max: int, deprecated_api: bool = True) -> None: ...
    def require_library(self, code: bytes, function: bytes) -> None: ...
    def evaluate(
        self, arguments: list[bytes], how: int, session: Session, accounts: Accounts
    ) -> bytes | None: ...
