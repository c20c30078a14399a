from collections.abc import Callable
from typing import Any, final

from protocol.reply import Reply
from sessions.core.session import Session
from sessions.push.ordering import MessageOrder

@final
class Subscriptions:
    """The pub/sub subscriptions of one process's clients; see subscriptions.pxd."""

    sorts: bool  # there are several shards, so their messages must be ordered
    gathers: bool  # messages to many subscribers may be batched; needs a reactor with `on_more`
    def __init__(self, dispatcher: Any, may_queue: bool = False) -> None: ...
    def change(self, session: Session, word: bytes, names: list[bytes], reply: Reply) -> None:
        """Subscribe or unsubscribe a client, and write the confirmations to `reply`.

        `word` is the command's name in lower case, and `names` are its channels or patterns.
        """
    def announce(
        self, session: Session, done: Callable[[], None], is_pipelined: bool = False
    ) -> None:
        """Send the session's last `change` to the shards. Call `done` once they have applied it.

        With `is_pipelined`, leave the sending to `take_pipeline`, which the parser calls next.
        """
    def take_pipeline(self, session: Session, rest: memoryview) -> int: ...
    def queue(self, session: Session, rest: memoryview) -> int:
        """Pipeline the changes at the start of `rest`. Return their length, or 0 for a barrier."""
    def has_queued(self, session: Session) -> bool: ...
    def confirm(self, session: Session, reply: bytes) -> None: ...
    def hear(self, shard: int, epoch: int, message: bytes) -> None: ...
    def deliver_all(self) -> None: ...
    def leave(self, session: Session) -> None: ...
    def leave_slots(self, slots: bytes) -> None:
        """Unsubscribe clients from shard channels whose slots have moved to another node.

        `slots` has one byte per slot, which is non-zero if the slot has moved.
        """
    def speaks(self, session: Session) -> None:
        """Note that a subscriber has sent a command, so its reply follows the batched messages."""
    def settle(self) -> None:
        """Move the batched messages into the subscribers' output buffers.

        Call this before sending a subscriber anything other than a pub/sub message.
        """
    def shard_up(self, shard: int, awaited: bool = False) -> None: ...
    def shard_down(self, shard: int) -> None: ...
    def close_all(self, reason: str = ...) -> None: ...
    @property
    def order(self) -> MessageOrder: ...
    @property
    def by_kind(self) -> list[dict[bytes, dict[Session, Any]]]: ...
    @property
    def figures(self) -> tuple[int, int, int]: ...
    @property
    def memory(self) -> int: ...
    def check(self) -> None: ...

def subscribe_message(epoch: int, number: int, entries: bytes, since_ns: int = 0) -> bytes: ...
def read_message(epoch: int, n: int) -> bytes: ...
