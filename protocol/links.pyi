from protocol.table import NativeTable

def renew_marks() -> None:
    """Start without marks, in memory shared only with the processes forked from now on."""

def needs_plan(table: NativeTable, id: int, args: list[bytes]) -> bool:
    """Whether a command may use keys that its own are linked to."""

def appends_need_plan(key: bytes) -> bool:
    """Whether appends to this key would be transactions with several shards."""

def appends(table: NativeTable, id: int) -> bool:
    """Whether a command only adds to its keys, so that many can share a plan."""

def link_new_keys(is_on: bool) -> None:
    """Say whether an append links every key that it creates."""

def seconds_until_quiet(key: bytes) -> float:
    """How long other processes may still have appends to a newly marked key in flight."""
