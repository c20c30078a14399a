"""The worker as a client of the shards: finds a key's shard and sends internal commands to it."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from typing import Final

from protocol.client.requests import encode
from protocol.errors import CommandError
from protocol.run_flags import PLAIN
from protocol.slots import key_slot
from router.worker.dispatch.dispatch import WorkerDispatcher
from sessions.core.session import Session
from sessions.host.barriers import Barriers, Unanswerable

Command = Sequence[bytes]
Commands = Sequence[Command]


class ShardLost(Unanswerable):
    """A shard died before it replied, so it is unknown whether it executed the request."""


class ShardAbsent(CommandError):
    """A required shard is unavailable: it is down, busy or stuck."""


class Caller:
    """The client on whose behalf internal commands run.

    The default attribute values are for commands that the worker runs for itself.
    """

    database = 0
    resp = 2
    user = 0
    client_id = 0
    tracks = False  # the keys that it reads are tracked for invalidation
    flags = PLAIN

    def is_abandoned(self) -> bool:
        """Whether the caller was in a blocking command such as BLPOP, and has disconnected.

        Its transaction must then not commit.
        """
        return False


WORKER: Final = Caller()


class ShardClient:
    """Sends commands to individual shards, outside transactions.

    `epochs` has a number per shard that changes when the shard restarts. `ranges` says which shard
    owns which slots. The worker updates both when the topology changes.
    """

    def __init__(self, host: Barriers, dispatcher: WorkerDispatcher) -> None:
        self.host = host
        self.dispatcher = dispatcher
        self.epochs: list[int] = [0] * dispatcher.shard_count  # process epochs; 0 if not linked
        self.ranges: list[tuple[int, int, int]] = []  # sorted slot ranges: first, last, shard

    def shard_of(self, key: bytes) -> int:
        """Return the shard that owns a key's slot."""
        return self.dispatcher.shard_of(key_slot(key))

    def taker_of(self, key: bytes) -> int | None:
        """Return the shard that is importing a key's slot and may already have the key, or None."""
        open_slots = self.dispatcher.open_slots
        return None if open_slots is None else open_slots.get(key_slot(key))

    def require(self, shards: Iterable[int]) -> None:
        """Raise ShardAbsent if any of these shards is unavailable."""
        absence = self.dispatcher.absence_of(shards)
        if absence is not None:
            raise ShardAbsent(absence)

    def call(self, shard: int, command: Command, caller: Caller = WORKER) -> asyncio.Future[bytes]:
        """Send a command to one shard, outside any transaction. Return a future of its raw reply.

        If the shard dies, a read gets a LOADING error for its reply, and a write raises ShardLost.
        """
        # Run the command in a session that has no client connection.
        session = self.dispatcher.open_session(0)
        session.driver = call = Call(self.host.loop.create_future())
        session.pinned = shard
        session.database, session.resp = caller.database, caller.resp
        session.run_user, session.run_flags = caller.user, caller.flags
        session.behalf, session.tracks = caller.client_id, caller.tracks
        session.push(encode(command))
        self.host.schedule_flush()
        return call.reply

    def unwatch(self, session: Session, shard: int) -> None:
        """Drop a client's watches on a shard, in the next iteration of the event loop.

        If the client sends a new WATCH meanwhile, the old watches are dropped before it runs.
        """
        if shard >= 0:  # negative for LOST_WATCH
            self.dispatcher.unwatches.add((session.id, shard))
            # Defer it, because the session may be using the worker's shared RESP parser right now.
            self.host.loop.call_soon(self.send_unwatch, session.id, shard)

    def send_unwatch(self, client_id: int, shard: int) -> None:
        """Send `shard` a client's deferred UNWATCH (see `unwatch`), unless it was already sent."""
        if (client_id, shard) not in self.dispatcher.unwatches:
            return  # it was sent ahead of the client's next WATCH
        self.dispatcher.unwatches.remove((client_id, shard))
        self.call(shard, [b"SHARDIS.UNWATCH", b"%d" % client_id])


class Call:
    """Collects the reply to a command that the worker itself sends to a shard.

    The future `reply` gets the complete raw reply, or ShardLost if none will arrive.
    """

    def __init__(self, reply: asyncio.Future[bytes]) -> None:
        self.reply = reply
        self._chunks: list[bytes] = []

    def flush_session(self, session: Session) -> None:
        self._chunks.append(session.take_output())
        if not (session.unanswered or session.output_bytes or session.waits):
            if not self.reply.done():
                self.reply.set_result(b"".join(self._chunks))
            session.closed_by_driver()

    def close_session(self, session: Session) -> None:
        session.closed_by_driver()
        if not self.reply.done():
            self.reply.set_exception(ShardLost())
            self.reply.exception()  # mark it retrieved, as there may be no waiter
