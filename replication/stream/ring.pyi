from mmap import mmap
from typing import final

HEADER_BYTES: int

@final
class Ring:
    """A ring buffer in shared memory, which carries a shard's writes to the replicator.

    `memory` must start out zeroed. Its size must be HEADER_BYTES plus a power of two.
    """

    id: int
    kept: bool
    """Whether the shard keeps this buffer if the replicator crashes, for the next one to read."""

    def __init__(self, memory: mmap | bytearray) -> None: ...
    def still_has(self, position: int) -> bool:
        """Return whether the bytes from `position` on have not been overwritten yet.

        A write that is still in progress is not detected.
        """

    @property
    def behind(self) -> bool:
        """Whether the shard has more records than fit into the ring buffer."""

    @property
    def closed(self) -> bool:
        """Whether the shard wrote all its records and exited on purpose."""

    def request_wakeup(self) -> None:
        """Ask the shard to wake the replicator after its next record.

        A record that the shard is writing at this moment may cause no wake-up.
        """

    def check(self) -> None: ...
