"""The worker as a client of the shards: finds a key's shard and sends internal commands to it."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from typing import Final

from protocol.errors import CommandError
from protocol.replies import replies as cut_up
from protocol.requests import encode
from protocol.run_flags import (
    KEYS,
    NO_TOUCH,
    PLAIN,
    PREPARE,
)
from protocol.slots import key_slot
from router.worker.dispatch.dispatch import WorkerDispatcher
from sessions.core.session import Session
from sessions.host.barriers import Barriers, Unanswerable

Command = Sequence[bytes]
Commands = Sequence[Command]
Run = tuple[int, Commands]
"""The flags of a run, and its commands."""
Client = tuple[int, bool]
"""For whom commands run: its id, and whether the keys that they read are remembered for it."""
NOBODY: Final[Client] = (0, False)


class ShardLost(Unanswerable):
    """A shard died with a call unanswered; whether it was executed is unknown."""


class ShardAbsent(CommandError):
    """A shard that is needed can take part in nothing now: it is down, busy or stuck."""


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
        """The shard that a key may be in as well, as its slot is open; see
        router/worker/commands/open_slots.py."""
        open_slots = self.dispatcher.open_slots
        return None if open_slots is None else open_slots.get(key_slot(key))

    def require(self, shards: Iterable[int]) -> None:
        """Refuse what needs these shards if one can take part in nothing. Raises ShardAbsent."""
        absence = self.dispatcher.absence_of(shards)
        if absence is not None:
            raise ShardAbsent(absence)

    def open_line(
        self, shard: int, database: int, resp: int, user: int = 0, client: Client = NOBODY
    ) -> Line:
        """A new internal session for one shard; `user` is the number of whom it works for."""
        line = Line(self.host, self.dispatcher, shard, database, resp, user)
        line.session.behalf, line.session.tracks = client
        return line

    def call(
        self,
        shard: int,
        commands: Commands,
        database: int,
        resp: int,
        *,
        no_touch: bool = False,
        client: Client = NOBODY,
        user: int = 0,
    ) -> asyncio.Future[bytes]:
        """Run commands on one shard, in order and in one run; the raw replies, one after another.

        An unanswered read on a dying shard gives its LOADING error as the reply; a write raises
        ShardLost.
        """
        line = self.open_line(shard, database, resp, user, client)
        future = line.send(None, [(NO_TOUCH if no_touch else PLAIN, commands)])
        line.close()
        return future

    def unwatch(self, session: Session, shard: int) -> None:
        """Let a shard forget what a client watches there, before the client watches anew.

        Not now: the session may be in the middle of its input, and its scanner is that of all.
        """
        if shard >= 0:  # else it is none: LOST_WATCH
            self.dispatcher.unwatches.add((session.id, shard))
            self.host.loop.call_soon(self._unwatch, session.id, shard)

    def _unwatch(self, client_id: int, shard: int) -> None:
        if (client_id, shard) not in self.dispatcher.unwatches:
            return  # it was sent ahead of the client's next WATCH
        self.dispatcher.unwatches.remove((client_id, shard))
        if self.dispatcher.is_up(shard):
            self.call(shard, [[b"SHARDIS.UNWATCH", b"%d" % client_id]], 0, 2).add_done_callback(
                asyncio.Future.exception
            )


class Line:
    """An internal session: commands of this worker itself for one shard, a hop at a time.

    It drives its session itself. What is under way when the shard dies gets LOADING errors for
    replies if it only reads, and else ShardLost.
    """

    def __init__(
        self,
        host: Barriers,
        dispatcher: WorkerDispatcher,
        shard: int,
        database: int,
        resp: int,
        user: int,
    ) -> None:
        self.host = host
        self.dispatcher = dispatcher
        self.session = dispatcher.open_session(0)
        self.session.driver = self
        self.session.pinned = shard
        self.session.database = database
        self.session.resp = resp
        self.session.run_user = user
        self.parts: list[bytes] = []
        self.waiting: list[tuple[asyncio.Future[bytes], int]] = []  # and how many replies it gets
        self.ends = False

    def send(
        self, label: tuple[int, int, int] | None, runs: Sequence[Run]
    ) -> asyncio.Future[bytes]:
        """Send runs, given as flags and commands; the raw replies, when all are here.

        `label` is the transaction's id, number and time.
        """
        future: asyncio.Future[bytes] = self.host.loop.create_future()
        session = self.session
        if session.closed:
            lose(future, ShardLost())
            return future
        replies = sum(replies_of(run) for run in runs)
        self.waiting.append((future, replies))
        session.transaction = label
        for flags, commands in runs:
            session.run_flags = flags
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
        self.give_up(ShardLost())

    def give_up(self, why: Exception) -> None:
        """Wait no longer for what is under way, though the shard may answer yet."""
        for future, _ in self.waiting:
            if not future.done():
                lose(future, why)


def lose(future: asyncio.Future[bytes], why: Exception) -> None:
    """There will be no answer. Whoever has asked may have gone meanwhile."""
    future.set_exception(why)
    future.exception()


def replies_of(run: Run) -> int:
    """How many replies a run gets: one for each command that it executes, and its clock."""
    flags, commands = run
    return (0 if flags & PREPARE else len(commands)) + (flags & KEYS != 0)
