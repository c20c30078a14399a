"""A worker's real sessions and dispatcher, run in the test process. The test acts as the shards."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any
from unittest.mock import Mock

from actors.ipc.mailbox import MemoryLink
from protocol.table import NativeTable
from router.common.paths import PathCounters
from router.table import full_table
from router.worker.dispatch.confinement import Confinement
from router.worker.dispatch.dispatch import WorkerDispatcher
from sessions.net.reactor import Reactor
from tests.support.accounts import password_message
from tests.support.envelopes import (
    MESSAGE_SUBSCRIBE,
    PART_DONE,
    Part,
    Run,
    bytes_read,
    cancelled,
    read_requests,
    replies,
)
from tests.support.resp_client import encode
from tests.support.slots import SLOTS, slot

if TYPE_CHECKING:
    from protocol.commands import Command

TABLE = NativeTable(full_table())


class Client:
    """Stands in for a session's connection, and collects the output that the client would get."""

    def __init__(self, rig: Rig, number: int) -> None:
        self.received = b""
        self.closed = False
        self.session: Any = rig.dispatcher.open_session(number)
        self.session.driver = self

    def flush_session(self, session: Any) -> None:
        self.received += session.take_output()

    def close_session(self, session: Any) -> None:
        self.closed = True
        session.closed_by_driver()

    def take(self) -> bytes:
        received, self.received = self.received, b""
        return received


class Shard:
    """The test's side of the connections between the worker and one fake shard process."""

    def __init__(self, epoch: int) -> None:
        self.epoch = epoch
        self.read: list[int] = []  # reply byte counts that the worker has acknowledged
        self.gone: list[int] = []  # session indexes from the worker's cancel messages
        self.link_of_worker, self.link = MemoryLink.pair("link")
        self.bulk_of_worker, self.bulk = MemoryLink.pair("bulk")

    def runs(self) -> list[Run]:
        """Return the runs (one client's consecutive commands) received since the last call.

        The worker's acknowledgments are added to `self.read`, and its cancellations to `self.gone`.
        """
        found = []
        while (message := self.link.fetch()) is not None:
            if (read := bytes_read(message)) is not None:
                self.read.append(read)
                continue
            if (client := cancelled(message)) is not None:
                self.gone.append(client)
                continue
            if message[0] == MESSAGE_SUBSCRIBE:
                continue
            epoch, runs = read_requests(message)
            assert epoch == self.epoch
            found += runs
        return found

    def answer(self, *parts: Part, epoch: int | None = None) -> None:
        self.link.post(replies(self.epoch if epoch is None else epoch, parts))


def reply_to(run: Run, data: bytes, status: int = PART_DONE, **more: Any) -> Part:
    """Return a shard's reply to `run`, a batch of one client's commands.

    `data` has the encoded replies to all of the commands.
    """
    return Part(run.client, run.sequence, data, len(run.commands), status, **more)


class Rig:
    """A real dispatcher connected to fake shards. This class fakes the rest of the worker.

    Barrier commands, which must finish before their client's next command, are not run. They are
    collected in `barriers`.
    """

    databases = 16

    def __init__(self, shards: int = 3) -> None:
        self.settings: dict[str, object] = {}
        self.dispatcher = WorkerDispatcher(TABLE, shards)
        self.dispatcher.lent_bytes_max = 68_000  # so that moderate values take both links
        self.dispatcher.batch_bytes_kept_max = 0  # send on every tick; never delay a batch
        self.dispatcher.host = self
        self.script_homes: dict[int, Any] = {}
        self.pipeline_waits = 0
        self.paths = PathCounters()
        self.confinement = Confinement(TABLE)
        self.reactor = Reactor(self.dispatcher, lambda connection, peer: (1, "", ""))
        self.barriers: list[tuple[Any, Command, list[bytes]]] = []
        self.gone = 0
        self.flushes_later = 0  # how many delayed flushes the dispatcher has requested
        self.ended: list[Any] = []  # sessions whose input ended while they were waiting
        self.loop = Mock(spec=["call_later"])  # its timers never fire
        self.input_ended = self.ended.append
        self.broken: list[int] = []  # shards that sent a malformed message
        self.shards = [Shard(1) for _ in range(shards)]
        self.dispatcher.set_slots(
            [(SLOTS * i // shards, SLOTS * (i + 1) // shards - 1, i) for i in range(shards)]
        )
        for index, shard in enumerate(self.shards):
            self.up(index, shard)
        self.opened = 0

    def up(self, index: int, shard: Shard) -> None:
        self.shards[index] = shard
        self.dispatcher.shard_up(index, shard.epoch, shard.link_of_worker, shard.bulk_of_worker)

    def run_barrier(self, session: Any, command: Command, args: list[bytes]) -> None:
        self.barriers.append((session, command, args))

    def wait_again(self, session: Any, command: Command, args: list[bytes], queued_ns: int) -> None:
        self.barriers.append((session, command, args))

    def closed(self, session: Any) -> None:
        self.gone += 1

    def flush_later(self) -> None:
        self.flushes_later += 1

    def link_broken(self, shard: int) -> None:
        self.broken.append(shard)
        self.dispatcher.shard_down(shard)

    def set_password(self, password: str) -> None:
        """Set the default user's password, as CONFIG SET requirepass does."""
        self.dispatcher.change_users(password_message(password))

    def client(self) -> Client:
        self.opened += 1
        return Client(self, self.opened)

    def tick(self) -> None:
        self.dispatcher.collect()
        self.reactor.tick()

    def send(self, client: Client, *commands: Sequence[bytes | str | int]) -> None:
        """Deliver commands to a client's session in one read, and run the event loop once."""
        client.session.push(b"".join(encode(*command) for command in commands))
        self.tick()

    def key(self, shard: int, number: int = 0) -> bytes:
        """Return a key that belongs to `shard`. Each `number` gives a different one."""
        return next(key for i, key in enumerate(self.keys(shard)) if i == number)

    def keys(self, shard: int) -> Iterator[bytes]:
        for i in range(100_000):
            key = b"k%d" % i
            if self.dispatcher.shard_of(slot(key)) == shard:
                yield key

    def in_flight(self, shard: int) -> int:
        figures: list[dict[str, int]] = self.dispatcher.statistics()
        return figures[shard]["bytes_in_flight"]

    def taken(self) -> int:
        """Return the number of occupied entries in the dispatcher's session table."""
        return sum(session is not None for session in self.dispatcher.sessions)
