from typing import Final, final

from persistence.migration.parcel import Lent
from shards.execution.call.runner import Runner
from shards.migration.leaving import Changes

BYTES_MAX: Final[int]

@final
class Following:
    """The large values among the keys of `changes`, copied while they go on changing."""

    waiting_bytes: int  # of commands that are to be sent
    def __init__(self, changes: Changes, runner: Runner, bytes_max: int = ...) -> None: ...
    def close(self) -> None:
        """Follow nothing any more. More than once does no harm."""
    def end(self) -> None:
        """All has to be sent anew."""
    def begin(self, database: int, key: bytes) -> bytes | Lent:
        """What gives the value piece by piece; or its parcel, if it has become a small one."""
    def copied(self) -> None:
        """No copy is under way any more."""
    @property
    def is_copying(self) -> bool: ...  # the copy that was begun last is still of use
    def take(self) -> tuple[int, bytes, bytes] | None:
        """(database, key, commands): the next ones to run where the copy is; None: none."""
    @property
    def keys(self) -> list[tuple[int, bytes]]: ...  # of which something waits to be sent
    def lose(self, database: int, key: bytes) -> None:
        """A key is followed no longer, if it was: it has to be sent anew."""
