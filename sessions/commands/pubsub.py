"""Handles the subscribe and unsubscribe commands. PUBLISH is in shards/commands/pubsub.py.

These handlers only update the session and build the reply. Their caller then tells the shards about
the change, and holds the reply back until they have acknowledged it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from protocol.commands import F, Keys, Place, command
from protocol.errors import CommandError

if TYPE_CHECKING:
    from protocol.reply import Reply
    from sessions.core.session import Session

HEARS: Final[dict[str, Any]] = {
    "flags": F.PUBSUB | F.NOSCRIPT | F.LOADING | F.STALE,
    "place": Place.HOST,
}
OF_SLOTS: Final = (b"ssubscribe", b"sunsubscribe")
SHARD_CHANNELS: Final[dict[str, Any]] = {**HEARS, "keys": Keys(1, last=-1, flags="not_key")}


def _change(session: Session, word: bytes, names: list[bytes], reply: Reply) -> None:
    if session.subscriptions is None:
        raise CommandError(b"ERR Pub/Sub is not available on this connection")
    if word in OF_SLOTS and session.cluster is not None and session.cluster.is_node:
        session.cluster.require_own(names, session)
    session.subscriptions.change(session, word, names, reply)


@command("SUBSCRIBE", arity=-2, **HEARS)
def subscribe(session: Session, args: list[bytes], reply: Reply) -> None:
    """Subscribe to channels. O(N) for N channels."""
    _change(session, b"subscribe", args[1:], reply)


@command("UNSUBSCRIBE", arity=-1, **HEARS)
def unsubscribe(session: Session, args: list[bytes], reply: Reply) -> None:
    """Unsubscribe from the given channels, or from all. O(N) for N channels."""
    _change(session, b"unsubscribe", args[1:], reply)


@command("PSUBSCRIBE", arity=-2, **HEARS)
def psubscribe(session: Session, args: list[bytes], reply: Reply) -> None:
    """Subscribe to channel patterns. O(N) for N patterns."""
    _change(session, b"psubscribe", args[1:], reply)


@command("PUNSUBSCRIBE", arity=-1, **HEARS)
def punsubscribe(session: Session, args: list[bytes], reply: Reply) -> None:
    """Unsubscribe from the given patterns, or from all. O(N) for N patterns."""
    _change(session, b"punsubscribe", args[1:], reply)


@command("SSUBSCRIBE", arity=-2, **SHARD_CHANNELS)
def ssubscribe(session: Session, args: list[bytes], reply: Reply) -> None:
    """Subscribe to shard channels. O(N) for N channels."""
    _change(session, b"ssubscribe", args[1:], reply)


@command("SUNSUBSCRIBE", arity=-1, **SHARD_CHANNELS)
def sunsubscribe(session: Session, args: list[bytes], reply: Reply) -> None:
    """Unsubscribe from the given shard channels, or from all. O(N) for N channels."""
    _change(session, b"sunsubscribe", args[1:], reply)
