from typing import Final

from protocol.table import NativeTable

PERMITTED: Final[int]
DENIED_COMMAND: Final[int]
DENIED_KEY: Final[int]
DENIED_CHANNEL: Final[int]

CompiledSelector = tuple[
    bytes | None, list[tuple[bytes, int]] | None, list[bytes] | None, list[tuple[int, bytes]]
]
"""What an ACL selector allows: (commands, keys, channels, first arguments).

Commands are a bitmap of command IDs, keys are (pattern, access flags) pairs, and channels are
patterns. In these three, None allows everything. The last item lists (command ID, first argument)
pairs that are allowed in addition, as by the rule +select|0.
"""

class Permissions:
    """One user's compiled permissions; see permissions.pxd."""

    @property
    def number(self) -> int: ...
    @property
    def name(self) -> bytes: ...
    @property
    def limited(self) -> bool: ...
    @property
    def gone(self) -> bool: ...
    def __init__(self, table: NativeTable, number: int, name: bytes) -> None:
        """Create the permissions of an unrestricted user."""

    def assign(self, selectors: list[CompiledSelector]) -> None: ...
    def revoke(self) -> None:
        """Deny everything, because the user has been deleted."""

    def verdict(self, args: list[bytes]) -> tuple[int, int]:
        """Check the command `args`, and return (verdict, index of the denied key or channel).

        The verdict is PERMITTED or a DENIED_* reason. The index is 0 if no key or channel is
        denied. Raises ValueError for an unknown command.
        """

    def may_read_any_key(self, args: list[bytes]) -> bool:
        """Whether a single selector allows both the command `args` and reading every key.

        SORT needs this for its BY and GET patterns.
        """

    def may_read_key(self, key: bytes) -> bool: ...
    def permits_channel(self, channel: bytes, pattern: bool) -> bool: ...
