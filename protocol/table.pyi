from collections.abc import Iterable

from protocol.commands import CommandTable

UNKNOWN_COMMAND: int
UNKNOWN_SUBCOMMAND: int
KEYS_NONE: int
KEYS_RANGE: int
KEYS_DECLARED: int

class NativeTable:
    """An immutable, compiled CommandTable for the native scanner."""

    table: CommandTable

    def __init__(self, table: CommandTable) -> None: ...
    def lookup(self, args: list[bytes]) -> int:
        """Return the ID of the command in `args`, or UNKNOWN_COMMAND or UNKNOWN_SUBCOMMAND."""

    def set_renamed(self, names: Iterable[str]) -> None:
        """Mark the commands that rename-command has renamed or disabled."""

    def keys(self, id: int, args: list[bytes]) -> list[int] | None:
        """Return the indexes of the keys in `args`, or None if `args` don't fit the key specs."""

    def spec(self, id: int) -> dict[str, int]:
        """Return the fields of a command's compiled CommandSpec, for tests and tools."""
