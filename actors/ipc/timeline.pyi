from typing import final

SPANS_KEPT: int

@final
class Timeline:
    """Gives a shard the timestamp of each position in the request order that all shards share."""

    @property
    def fixed_until(self) -> int: ...
    def time_of(self, position: int, now_ms: int, pins: bool) -> int: ...
    def check(self) -> None: ...
