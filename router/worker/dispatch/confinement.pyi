from collections.abc import Awaitable, Callable
from typing import final

from protocol.table import NativeTable

@final
class Confinement:
    def __init__(
        self,
        table: NativeTable,
        find_script: Callable[[bytes], Awaitable[tuple[bytes | None, set[int]]]] | None = None,
    ) -> None: ...
    def key_range(self, name: bytes) -> tuple[int, int, int] | None: ...
