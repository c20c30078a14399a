from sessions.core.session import Session

def peek_appends(session: Session, count_max: int) -> tuple[list[tuple[int, list[bytes]]], int]:
    """Find up to `count_max` time series appends at the start of a session's unparsed input.

    Return their (command ID, args) pairs, and their total size in bytes. They stay in the input.
    """

def skip_appends(session: Session, size: int) -> None:
    """Consume the `size` bytes that `peek_appends` found, unless the input was discarded since."""
