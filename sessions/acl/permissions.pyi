from typing import Final

from protocol.table import NativeTable

PERMITTED: Final[int]
DENIED_COMMAND: Final[int]
DENIED_KEY: Final[int]
DENIED_CHANNEL: Final[int]

CompiledSelector = tuple[
    bytes | None, list[tuple[bytes, int]] | None, list[bytes] | None, list[tuple[int, bytes]]
]
"""Bits of the commands by id, key patterns with their access, channel patterns (None: all), and
(id, argument 1) of what is permitted beyond."""

class Permissions:
    """What one user may do; see permissions.pxd."""

    @property
    def number(self) -> int: ...
    @property
    def name(self) -> bytes: ...
    @property
    def limited(self) -> bool: ...
    @property
    def gone(self) -> bool: ...
    def __init__(self, table: NativeTable, number: int, name: bytes) -> None:
        """Of a user who may do everything."""

    def assign(self, selectors: list[CompiledSelector]) -> None: ...
    def revoke(self) -> None:
        """The user has been deleted."""

    def verdict(self, args: list[bytes]) -> tuple[int, int]:
        """Whether a command is permitted; else why not, and for which argument. It must exist."""

    def may_read_any_key(self, args: list[bytes]) -> bool:
        """Whether a selector permits this command and to read any key: for SORT with BY or GET."""

    def permits_channel(self, channel: bytes, pattern: bool) -> bool: ...
