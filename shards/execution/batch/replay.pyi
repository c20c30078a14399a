from mmap import mmap
from typing import final

from shards.execution.call.runner import Runner
from shards.memory.assembly import Assembly

class ReplayError(Exception):
    """The AOF is corrupt at `offset`. The message describes what was found there."""

    offset: int
    def __init__(self, text: str, offset: int) -> None: ...

class UnsupportedData(ReplayError): ...

def run_part(runner: Runner, raw: bytes, number: int, database: int, time_ms: int) -> None:
    """Run commands as this shard's part of a transaction, and log them as such. O(commands)"""

def run_followed(runner: Runner, raw: bytes, database: int, key: bytes) -> bool:
    """Apply the source shard's writes to a hidden key that is being imported. O(commands)

    They are written to the AOF like a client's commands, but have no other side effects. Return
    False if one fails, or if the key is gone and would be recreated with only part of its value.
    """

def run_replicated(
    runner: Runner, raw: bytes | Assembly, is_ordered: bool
) -> tuple[bytes, list[bytes], list[bytes]]:
    """Run commands from the primary; the exported replies, announcements and failures."""

@final
class Replay:
    """Replays the commands in `data`, from offset `start`, into a runner's keyspace."""

    size: int
    offset: int  # the position of the next command
    valid: int  # the data before this offset is complete
    truncated: bool  # the data is truncated after `valid`
    in_multi: bool  # the missing part is an EXEC
    commands: int
    errors: int  # commands that returned an error
    first_error: bytes | None
    json_rules: int  # the flags of protocol/json_rules for an AOF's next commands
    def __init__(self, runner: Runner, data: bytes | memoryview | mmap, start: int = 0) -> None: ...
    def step(self, budget_us: int) -> bool:
        """Replay for about `budget_us` (0: no limit). Return True when done. Raises ReplayError."""
    def close(self) -> None:
        """Release the data."""
