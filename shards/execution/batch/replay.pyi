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
    """Run and log the encoded commands `raw` as this shard's part of transaction `number`.

    The commands see `time_ms` as the current time. O(commands)
    """

def run_followed(runner: Runner, raw: bytes, database: int, key: bytes) -> bool:
    """Apply `raw`, the source shard's writes to `key`, during a slot import. O(commands)

    The key is still hidden from clients. The writes are logged to the AOF like a client's commands,
    but have no other side effects. Return False if one fails, or if the key is gone and would be
    recreated with only part of its value.
    """

def run_replicated(
    runner: Runner, raw: bytes | Assembly, is_ordered: bool
) -> tuple[bytes, list[bytes], list[bytes]]:
    """Run the encoded commands `raw` from the primary, and return three results.

    The first is the joined replies of the commands annotated with `#>`. The second lists commands
    that publish the resulting keyspace events and messages. It is filled only with `is_ordered`,
    which publishes nothing itself. The third has the name and the error of each failed command.
    """

@final
class Replay:
    """Replays the commands in `data`, from offset `start`, into a runner's keyspace."""

    size: int
    offset: int  # the position of the next command
    valid: int  # the data before this offset is complete
    truncated: bool  # the data is truncated after `valid`
    in_multi: bool  # the data ends inside MULTI, without its EXEC
    commands: int
    errors: int  # commands that returned an error
    first_error: bytes | None
    json_rules: int  # the flags of protocol/settings/json_rules for an AOF's next commands
    def __init__(self, runner: Runner, data: bytes | memoryview | mmap, start: int = 0) -> None: ...
    def step(self, budget_us: int) -> bool:
        """Replay for about `budget_us` (0: no limit). Return True when done. Raises ReplayError."""
    @property
    def running(self) -> tuple[bytes, bytes] | None: ...
    def close(self) -> None:
        """Release the buffer `data`, so that the caller can unmap it."""
