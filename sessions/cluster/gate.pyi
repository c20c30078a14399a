from collections.abc import Callable, Iterable
from typing import final

from actors.ipc.page import SharedPage
from protocol.settings.typed import ConfigValues
from protocol.table import NativeTable
from sessions.cluster.routes import Request, Routes
from sessions.cluster.shared_view import SharedView

@final
class Gate:
    """Decides whether a cluster node serves a command: see gate.pxd."""

    exists: Callable[[bytes], bool] | None
    declares_writes: Callable[[list[bytes]], bool] | None
    def __init__(
        self, table: NativeTable, page: SharedPage, shared: SharedView, settings: ConfigValues
    ) -> None: ...
    @property
    def routes(self) -> Routes: ...
    def refresh(self) -> Routes: ...
    def check_lease(self) -> bool: ...
    def request(
        self, commands: Iterable[tuple[int, list[bytes]]], client: int, is_exec: bool = False
    ) -> Request: ...
