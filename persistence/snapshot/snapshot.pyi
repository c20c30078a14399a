from collections.abc import Callable, Iterable
from typing import final

from persistence.snapshot.snapshot_file import SnapshotFile
from shards.keyspace.keyspace import Keyspace

@final
class Snapshot:
    """A keyspace as it is now, written as an RDB file in steps, while it goes on changing.

    `write(data)` is given the file piece by piece, unless it is the file itself; what goes wrong
    with it comes out of `step`.
    policy: maxmemory-policy, which says what is kept of the keys' use. aux: (name, value), which
    the file begins with. own_slots: a byte for each slot, 1: it is ours; None: all are.
    """

    keys: int  # at the cut
    done: bool
    def __init__(
        self,
        keyspace: Keyspace,
        write: Callable[[bytes], object] | SnapshotFile,
        *,
        aux: Iterable[tuple[bytes, bytes]] = (),
        libraries: Iterable[bytes] = (),
        compress: bool = True,
        checked: bool = True,
        policy: bytes = b"noeviction",
        own_slots: bytes | None = None,
        pending_bytes_max: int = ...,
        frozen_bytes_min: int = ...,  # larger collections are written piece by piece
    ) -> None: ...
    @property
    def written(self) -> int:
        """How many keys have been written."""
    @property
    def copied_bytes(self) -> int:
        """What was written ahead of the walker, as it was about to change."""
    @property
    def pending_bytes(self) -> int:
        """The memory it takes now."""
    def step(self, budget_us: int, *, may_finish: bool = True) -> bool:
        """Go on for about so long (0: to the end); whether all of it has been written."""
    def close(self) -> None:
        """Give up what has not been written. More than once does no harm."""
