from collections.abc import Iterable
from typing import final

def renew_windows() -> None:
    """Reset the shared cache of windows: timestamp ranges in which appends need no other key.

    The new cache is shared only with processes that are forked after this call.
    """

def join_windows(worker: int) -> None:
    """Register this process as the worker with index `worker`, so that it uses the window cache.

    This also clears any announcements that a crashed worker with the same index left behind.
    """

def has_joined() -> bool: ...

@final
class GracePeriod:
    """An RCU-style wait until the other workers have sent the commands they have already routed."""

    def has_passed(self) -> bool: ...

@final
class Announcement:
    """Makes every worker run appends to `keys` as transactions, until `retract` is called.

    If `keys` is None, this applies to all keys.
    """

    def __init__(self, keys: Iterable[bytes] | None) -> None: ...
    def retract(self) -> None: ...
