from collections.abc import Iterable

from protocol.commands import Command
from protocol.table import NativeTable

def renew_marks() -> None:
    """Reset the shared record of which keys may be linked to others (see links.pxd).

    The new record is shared only with processes that are forked after this call.
    """

def needs_plan(table: NativeTable, id: int, args: list[bytes]) -> bool:
    """Whether a command must run as a transaction because it may use linked keys.

    A time series, for example, is linked to its compaction source and destinations. If the command
    will create a link, this also marks its keys as linked.
    """

def moving_keys(table: NativeTable, calls: Iterable[tuple[Command, list[bytes]]]) -> set[bytes]:
    """Return the keys for which an append in `calls` may open a new compaction bucket.

    That moves the key's window: the range of timestamps whose appends need no other key (see
    link_windows.pxd).
    """

def has_marks() -> bool: ...
def appends_need_plan(key: bytes) -> bool:
    """Whether `key` may be linked to other keys, so that appends to it may need a transaction."""

def appends(table: NativeTable, id: int) -> bool:
    """Whether command `id` is an append such as TS.ADD. Many appends can share one transaction."""

def link_new_keys(is_on: bool) -> None:
    """Set whether an append links every key that it creates, as under ts-compaction-policy."""
