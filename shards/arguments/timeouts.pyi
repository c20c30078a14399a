from protocol.commands import Command

def timeout_index(command: Command, args: list[bytes]) -> int:
    """Where a blocking command has its timeout; 0 if it has none, and so never blocks."""

def timeout_ms(argument: bytes, now_ms: int) -> int:
    """When a blocking command would give up, by its timeout in seconds; 0 for never.

    Raises CommandError with the texts of Redis.
    """

def duration_ms(argument: bytes, now_ms: int) -> int:
    """A timeout in milliseconds, which must end before time does.

    Raises CommandError with the texts of Redis.
    """
