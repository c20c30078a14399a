from array import array
from collections.abc import Callable
from typing import Any

from protocol.reply import Reply

def write_rows(
    reply: Reply,
    length: int,
    named: dict[Any, Any],
    others: list[dict[bytes, bytes]] | None,
    before: bytes,
    after: bytes,
    check: Callable[[], None],
) -> array[int]: ...
