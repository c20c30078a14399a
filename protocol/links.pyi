from collections.abc import Iterable

from protocol.commands import Command
from protocol.table import NativeTable

def renew_marks() -> None:
    """Start without marks, in memory shared only with the processes forked from now on."""

def needs_plan(table: NativeTable, id: int, args: list[bytes]) -> bool:
    """Whether a command may use keys that its own are linked to."""

def moving_keys(table: NativeTable, calls: Iterable[tuple[Command, list[bytes]]]) -> set[bytes]:
    """The keys whose windows these appends may move (protocol/link_windows)."""

def has_marks() -> bool: ...
def appends_need_plan(key: bytes) -> bool:
    """Whether appends to this key may be transactions with several shards."""

def appends(table: NativeTable, id: int) -> bool:
    """Whether a command only adds to its keys, so that many can share a plan."""

def link_new_keys(is_on: bool) -> None:
    """Say whether an append links every key that it creates."""
