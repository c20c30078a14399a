from collections.abc import Callable

from sessions.core.session import Session

def peek_appends(session: Session, count_max: int, take: Callable[[int, list[bytes]], bool]) -> int:
    """Pass up to `count_max` commands from a session's unparsed input to `take(command ID, args)`.

    Stop when it returns False. Return the bytes of those that it took. They stay in the input.
    """

def skip_appends(session: Session, size: int) -> None:
    """Consume the `size` bytes that `peek_appends` found, unless the input was discarded since."""
