from typing import Final, NamedTuple, final

from replication.history import History
from replication.stream.source import Cursors

TAIL_BYTES: Final[int]

class Saved(NamedTuple):
    replid: str
    replid2: str
    second_offset: int
    start: int  # where the tail starts
    offset: int
    cursors: Cursors

@final
class Checkpoint:
    """Created before the first fork. A save takes effect with the store of a single word."""

    @property
    def is_used(self) -> bool:
        """Whether the shards may be keeping rings for a successor."""

    def use(self, is_used: bool) -> None: ...
    def save(self, history: History, cursors: Cursors, data: bytes = b"") -> None:
        """Update the checkpoint after `data` has been appended to the history."""

    def forget(self) -> None:
        """The offsets saved so far belong to another history."""

    def load(self) -> Saved | None: ...
    def restore(self, saved: Saved, history: History) -> None: ...
