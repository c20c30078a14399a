from typing import final

from replication.stream.ring import Ring

class StreamBroken(Exception): ...

def watermark() -> int:
    """The stamp up to which the rings can be merged, if they are read after this call."""

@final
class Merger:
    """Merges the shards' rings into one replication stream."""

    def __init__(self, queue_bytes_max: int = ...) -> None: ...
    def add(self, ring: Ring) -> None:
        """Read this ring too, until it is closed and empty."""

    def merge(self, limit: int) -> bytes:
        """The next commands, stamped `limit` at most. O(bytes). Raises StreamBroken."""

    def reselect(self) -> None:
        """Put a SELECT before the next command."""

    @property
    def merged(self) -> int:
        """Every record that was published by this stamp has gone out."""

    @property
    def blocked_on(self) -> int:
        """The number of the incomplete transaction that stopped the last merge, or 0."""

    @property
    def idle(self) -> bool:
        """Whether the last merge found all rings empty."""

    def check(self) -> None: ...
