from collections.abc import Iterable
from typing import final

def renew_windows() -> None:
    """Start afresh, in memory shared only with the processes forked from now on."""

def join_windows(worker: int) -> None:
    """Use windows in this process, and clear what an earlier worker with this index has left."""

def has_joined() -> bool: ...

@final
class GracePeriod:
    """Lasts until the other workers have sent the commands that they have routed so far."""

    def has_passed(self) -> bool: ...

@final
class Announcement:
    """Makes the appends to some keys, or with None to all, need a plan."""

    def __init__(self, keys: Iterable[bytes] | None) -> None: ...
    def retract(self) -> None: ...
