from protocol.commands import Command

def timeout_index(command: Command, args: list[bytes]) -> int:
    """Return the index of a command's timeout argument, or 0 if it has none and cannot block."""

def timeout_ms(argument: bytes, now_ms: int) -> int:
    """Parse a timeout in seconds, and return its deadline in ms, or 0 if the timeout is 0.

    Raises CommandError with Redis's messages.
    """

def duration_ms(argument: bytes, now_ms: int) -> int:
    """Parse a timeout in milliseconds, checking that its deadline does not overflow.

    Raises CommandError with Redis's messages.
    """
