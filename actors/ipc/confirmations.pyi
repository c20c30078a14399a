from collections.abc import Callable
from typing import final

@final
class Confirmations:
    clock: Callable[[], int] | None
    replicas: int
    window: int
    def now_us(self) -> int: ...
    @property
    def written(self) -> int: ...
    @property
    def confirmed(self) -> int: ...
    @property
    def has_lease(self) -> bool: ...
    def start_counting(self) -> None: ...
    def note_uncounted(self) -> None:
        """Record that a write may have gone uncounted, so that later replies wait for a replica.

        They wait until a replica has acknowledged a read of the shards' replication buffers that
        began after this call.
        """

    def confirm(self, written: int, lease_us: int) -> None: ...
    def revoke_lease(self) -> None: ...
    def end_generation(self) -> None:
        """Record that writes may have been lost, so that no reply to an earlier command is sent."""

    def request_nudge(self, is_wanted: bool) -> None: ...
    def take_waiting(self, worker: int) -> bool:
        """Return and clear the flag by which `worker` asks to be woken at the next confirmation."""
