"""The worker as a client of the shards: finds a key's shard and sends internal commands to it."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from typing import Final

from protocol.errors import CommandError
from protocol.replies import replies as cut_up
from protocol.requests import encode
from protocol.run_flags import KEYS, PLAIN, PREPARE
from protocol.slots import key_slot
from router.worker.dispatch.dispatch import WorkerDispatcher
from sessions.core.session import Session
from sessions.host.barriers import Barriers, Unanswerable

Command = Sequence[bytes]
Commands = Sequence[Command]


class ShardLost(Unanswerable):
    """A shard died with a call unanswered; whether it was executed is unknown."""


class ShardAbsent(CommandError):
    """A shard that is needed can take part in nothing now: it is down, busy or stuck."""


class Caller:
    """On whose behalf internal commands run. The defaults stand for the worker itself."""

    database = 0
    resp = 2
    user = 0
    client_id = 0
    tracks = False  # the keys that it reads are remembered for invalidation
    flags = PLAIN


WORKER: Final = Caller()


class ShardClient:
    """Calls to single shards. The host keeps `epochs` and `ranges` in step with the topology."""

    def __init__(self, host: Barriers, dispatcher: WorkerDispatcher) -> None:
        self.host = host
        self.dispatcher = dispatcher
        self.epochs: list[int] = [0] * dispatcher.shard_count  # 0: no links
        self.ranges: list[tuple[int, int, int]] = []  # of slots, ascending: first, last, shard

    def shard_of(self, key: bytes) -> int:
        """The shard that a key belongs to."""
        return self.dispatcher.shard_of(key_slot(key))

    def taker_of(self, key: bytes) -> int | None:
        """The shard that is importing a key's slot, and so may have the key instead."""
        open_slots = self.dispatcher.open_slots
        return None if open_slots is None else open_slots.get(key_slot(key))

    def require(self, shards: Iterable[int]) -> None:
        """Refuse what needs these shards if one can take part in nothing. Raises ShardAbsent."""
        absence = self.dispatcher.absence_of(shards)
        if absence is not None:
            raise ShardAbsent(absence)

    def call(self, shard: int, command: Command, caller: Caller = WORKER) -> asyncio.Future[bytes]:
        """Run a command on one shard; the raw reply, as `Line` gives it."""
        line = Line(self, shard)
        future = line.send(caller, None, caller.flags, [command])
        line.close()
        return future

    def unwatch(self, session: Session, shard: int) -> None:
        """Let a shard forget what a client watches there, before the client watches anew.

        Not now: the session may be in the middle of its input, and its scanner is that of all.
        """
        if shard >= 0:  # else it is none: LOST_WATCH
            self.dispatcher.unwatches.add((session.id, shard))
            self.host.loop.call_soon(self.send_unwatch, session.id, shard)

    def send_unwatch(self, client_id: int, shard: int) -> None:
        """Send what `unwatch` has put off, if anything."""
        if (client_id, shard) not in self.dispatcher.unwatches:
            return  # it was sent ahead of the client's next WATCH
        self.dispatcher.unwatches.remove((client_id, shard))
        self.call(shard, [b"SHARDIS.UNWATCH", b"%d" % client_id])


class Line:
    """An internal connection to one incarnation of a shard, and the driver of its session.

    If the shard dies, reads in flight get LOADING errors for replies, and writes raise ShardLost.
    """

    def __init__(self, shards: ShardClient, shard: int) -> None:
        self.host = shards.host
        self.dispatcher = shards.dispatcher
        self.epoch = shards.epochs[shard]
        self.session = self.dispatcher.open_session(0)
        self.session.driver = self
        self.session.pinned = shard
        self.parts: list[bytes] = []
        self.waiting: list[tuple[asyncio.Future[bytes], int]] = []  # and how many replies it gets
        self.ends = False

    def send(
        self, caller: Caller, label: tuple[int, int, int] | None, flags: int, commands: Commands
    ) -> asyncio.Future[bytes]:
        """Send commands as one run; their raw replies, which need not be awaited.

        `label` is the transaction's id, number and time.
        """
        future: asyncio.Future[bytes] = self.host.loop.create_future()
        session = self.session
        # A prepared command has no reply yet. KEYS adds the shard's clock.
        self.waiting.append((future, 0 if flags & PREPARE else len(commands) + bool(flags & KEYS)))
        if session.closed:
            self.fail(ShardLost())
            return future
        session.database, session.resp = caller.database, caller.resp
        session.run_user, session.run_flags = caller.user, flags
        session.behalf, session.tracks = caller.client_id, caller.tracks
        session.transaction = label
        if len(commands) == 1:
            session.push(encode(commands[0]))
        else:
            self.dispatcher.send_run(session, list(commands))
        self.host.schedule_flush()
        return future

    def close(self) -> None:
        """End it when all that is under way has been answered."""
        self.ends = True
        self._settle()

    def flush_session(self, session: Session) -> None:
        self.parts.append(session.take_output())
        self._settle()

    def _settle(self) -> None:
        session = self.session
        if session.unanswered or session.output_bytes or session.waits:
            return
        waiting, self.waiting = self.waiting, []
        answer, self.parts = b"".join(self.parts), []
        answers = cut_up(answer) if len(waiting) > 1 else []
        at = 0
        for future, count in waiting:
            if not future.done():
                future.set_result(b"".join(answers[at : at + count]) if answers else answer)
            at += count
        if self.ends and not session.closed:
            session.closed_by_driver()

    def close_session(self, session: Session) -> None:
        session.closed_by_driver()
        self.fail(ShardLost())

    def fail(self, error: Exception) -> None:
        """Stop waiting for the requests in flight, though the shard may still answer them."""
        for future, _ in self.waiting:
            if not future.done():
                future.set_exception(error)
                future.exception()  # nobody may be waiting for it
