from sessions.core.session import Session

def peek_appends(session: Session, count_max: int) -> tuple[list[tuple[int, list[bytes]]], int]:
    """The ID and arguments of each, and their size in the input, where they stay."""

def skip_appends(session: Session, size: int) -> None:
    """Remove them from the input, unless that was discarded while they ran."""
