from typing import Final, final

from persistence.migration.parcel import Lent, Streamed
from shards.execution.call.runner import Runner
from shards.migration.leaving import Changes

BYTES_MAX: Final[int]

@final
class Following:
    """Copies large values during a slot migration, and records the writes made to them meanwhile.

    The target replays those writes on its copy. A key whose writes are being recorded is
    "followed".
    """

    waiting_bytes: int  # the size of the commands waiting to be sent
    def __init__(self, changes: Changes, runner: Runner, bytes_max: int = ...) -> None: ...
    def close(self) -> None:
        """Stop following all keys. Idempotent."""
    def end(self) -> None:
        """Stop following all current keys, so that they are sent again in full."""
    def begin(self, database: int, key: bytes) -> bytes | Lent | Streamed:
        """Start copying a value. Return a chunk reader, or the serialized value if it is small."""
    def copied(self) -> None:
        """Mark the current copy as finished."""
    @property
    def is_copying(self) -> bool: ...  # whether the latest copy is unfinished and still valid
    def take(self) -> tuple[int, bytes, bytes] | None:
        """Return the next (database, key, commands) to replay on the target, or None."""
    @property
    def keys(self) -> list[tuple[int, bytes]]: ...  # the keys with commands waiting to be sent
    def lose(self, database: int, key: bytes) -> None:
        """Stop following a key, so that it is sent again in full."""
