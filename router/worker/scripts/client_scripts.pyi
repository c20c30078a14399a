from collections.abc import Callable
from typing import final

from protocol.commands import Command
from router.worker.dispatch.dispatch import WorkerDispatcher
from sessions.buffers.queue import CommandQueue
from sessions.core.session import Session

@final
class ClientScripts:
    """The first script, which its session waits for, and those that were next in the input."""

    def __init__(
        self,
        dispatcher: WorkerDispatcher,
        session: Session,
        command: Command,
        args: list[bytes],
        has_shard: bool,
    ) -> None: ...
    def __len__(self) -> int: ...
    @property
    def session(self) -> Session: ...
    @property
    def command(self) -> Command: ...  # of the first one,
    @property
    def args(self) -> list[bytes]: ...  # and its arguments
    @property
    def has_shard(self) -> bool: ...  # that could run it alone
    @property
    def keys(self) -> dict[bytes, int]: ...  # of all: key -> its shard
    @property
    def key_bytes(self) -> int: ...
    @property
    def size(self) -> int: ...  # bytes of all scripts
    def gather(
        self,
        first: bytes,
        count_max: int,
        bytes_max: int,
        key_bytes_max: int,
        unfit: Callable[[bytes], bool] | None,
    ) -> bool: ...
    def calls(self) -> list[list[bytes]]: ...
    def put_back(self, done: int) -> None: ...

def give_replies(scripts: list[ClientScripts], replies: bytes, nanoseconds: int) -> int: ...
def joined(scripts: list[ClientScripts]) -> tuple[bytes, bytes]: ...
def keys_by_shard(scripts: list[ClientScripts]) -> dict[int, list[bytes]]: ...
def with_keys(command: Command, keys: list[bytes]) -> CommandQueue: ...
