from typing import Final, NamedTuple, final

from replication.history import History
from replication.stream.source import Cursors

TAIL_BYTES: Final[int]

class Saved(NamedTuple):
    replid: str
    replid2: str
    second_offset: int
    start: int  # the offset at which the saved end of the backlog starts
    offset: int
    cursors: Cursors

@final
class Checkpoint:
    """Keeps the replication state in shared memory, so that it survives a replicator crash.

    It is created before the first fork. A save is atomic, because it takes effect with a single
    64-bit store.
    """

    @property
    def is_used(self) -> bool:
        """Whether the shards may be keeping their ring buffers for a restarted replicator."""

    def use(self, is_used: bool) -> None: ...
    def save(self, history: History, cursors: Cursors, data: bytes = b"") -> None:
        """Update the checkpoint after `data` has been appended to `history`.

        `cursors` says how far each shard's ring buffer has been merged into the stream.
        """

    def forget(self) -> None:
        """Discard the saved state, so that a restarted replicator cannot continue from it."""

    def load(self) -> Saved | None: ...
    def restore(self, saved: Saved, history: History) -> None: ...
