"""The MONITOR stream, with fake processes that only exchange control messages."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import pytest

from actors.ipc import control
from actors.ipc.control import ANSWER, PART_BYTES, REQUEST, Frames
from protocol.table import NativeTable
from router.control.clients.monitor_stream import MonitorFeed
from router.table import full_table
from sessions.core.push_state import Monitoring
from sessions.push import monitors
from sessions.push.monitors import Monitors
from sessions.stats.feed import Feed
from tests.unit.actors.ipc.test_pressure import Server

TABLE = NativeTable(full_table())
ECHO = TABLE.table["ECHO"].id


class Client:
    """A session in monitor mode."""

    closed = False

    def __init__(self) -> None:
        self.monitoring = Monitoring()
        self.lines = b""

    def show(self, lines: bytes) -> None:
        self.lines += lines

    def abort(self) -> None:
        self.closed = True

    def description(self) -> str:
        return "one of this test"


class Processes:
    """A fake supervisor, which passes the router's requests to `processes`.

    Requests and replies are encoded and decoded as on a real control link, so the limit on message
    size applies.
    """

    def __init__(self, *processes: Monitors) -> None:
        self.workers: Sequence[Monitors] = processes
        self.shards: Sequence[Monitors] = ()
        self.busy: Monitors | None = None  # a process that replies after the timeout
        self.owed: list[Callable[[], None]] = []

    def is_deaf(self, process: Monitors) -> bool:
        return False

    @property
    def everyone(self) -> list[Any]:
        return [*self.workers, *self.shards]

    async def ask(
        self,
        processes: Sequence[Monitors],
        message: dict[str, Any],
        *,
        patient: bool = True,
        late: Callable[[Monitors, Any], None] | None = None,
    ) -> list[Any]:
        answers = []
        for process in processes:
            ((_, _, body),) = Frames().feed(Frames.encode(REQUEST, 1, message))
            ((_, _, answer),) = Frames().feed(Frames.encode(ANSWER, 1, process.answer(body)))
            if process is self.busy and late is not None:
                self.owed.append(partial(late, process, answer))
                answer = None
            answers.append(answer)
        return answers


async def show_all(feed: MonitorFeed) -> None:
    feed.due.set()
    while feed.due.is_set():
        feed.due.clear()
        await feed._round()


def note(process: Monitors, value: bytes) -> None:
    process.feed.note_arguments(ECHO, b"x", 0, [b"echo", value])
    process.feed.settle_all()


def shown(client: Client) -> list[bytes]:
    return [line.split(b'"echo" ')[-1] for line in client.lines.split(b"\r\n")[:-1]]


def test_a_shard_that_was_busy_is_heard_later() -> None:
    """Commands that a busy shard reports late still appear in the MONITOR output.

    Regression: MONITOR lost the commands that a long script had called.
    """
    worker, shard = Monitors(Feed(TABLE)), Monitors(Feed(TABLE))
    client: Any = Client()
    worker.clients.append(client)
    processes = Processes(worker, shard)
    feed = MonitorFeed(processes)  # type: ignore[arg-type]

    async def scenario() -> None:
        feed.on = True
        feed.viewers.add(worker)  # type: ignore[arg-type]
        processes.busy = shard
        note(worker, b"now")
        note(shard, b"late")
        await show_all(feed)
        assert shown(client) == [b'"now"']
        processes.busy = None
        for answer in processes.owed:
            answer()
        await show_all(feed)
        assert shown(client) == [b'"now"', b'"late"']

    asyncio.run(scenario())


def test_a_line_may_be_longer_than_a_message(monkeypatch: pytest.MonkeyPatch) -> None:
    """A MONITOR line arrives intact even if it is too long for one inter-process message.

    Regression: with MONITOR on, a SET of 16 MiB of binary data crashed the client's worker.
    """
    monkeypatch.setattr(control, "FRAME_BYTES_MAX", PART_BYTES + 1000)
    one, other = Monitors(Feed(TABLE)), Monitors(Feed(TABLE))
    client: Any = Client()
    one.clients.append(client)
    feed = MonitorFeed(Processes(one, other))  # type: ignore[arg-type]

    async def scenario() -> None:
        feed.on = True
        feed.viewers.add(one)  # type: ignore[arg-type]
        for process, value in ((one, b"first"), (other, b"\0" * PART_BYTES), (one, b"last")):
            note(process, value)
        await show_all(feed)

    asyncio.run(scenario())
    assert not client.closed
    assert shown(client) == [b'"first"', b'"%b"' % (rb"\x00" * PART_BYTES), b'"last"']


def test_a_repeated_monitor_command_gets_no_reply_and_does_not_ask_the_router() -> None:
    monitors, client, asked = Monitors(Feed(TABLE)), Client(), []
    client.monitoring = None

    async def ask():
        asked.append(True)
        return b"+OK\r\n"

    replies = [asyncio.run(monitors.begin(client, ask)) for _ in range(2)]
    assert (replies, asked, monitors.clients) == ([b"+OK\r\n", b""], [True], [client])


def test_lines_do_not_pile_up_in_the_router_behind_a_process_with_older_ones() -> None:
    behind, ahead = Monitors(Feed(TABLE)), Monitors(Feed(TABLE))
    client: Any = Client()
    behind.clients.append(client)
    feed = MonitorFeed(Processes(behind, ahead))  # type: ignore[arg-type]
    values = [b"%02d" % n * (1 << 19) for n in range(20)]

    async def scenario() -> None:
        feed.on = True
        feed.viewers.add(behind)  # type: ignore[arg-type]
        for n, value in enumerate(values):
            note(behind if n < 10 else ahead, value)
        feed.due.set()
        while feed.due.is_set():
            feed.due.clear()
            await feed._round()
            assert len(feed._rest) < 3 * len(values[0])

    asyncio.run(scenario())
    assert shown(client) == [b'"%b"' % value for value in values]


@pytest.mark.parametrize(("free_mb", "is_shown"), [(31, True), (29, False)])
def test_a_huge_line_is_shown_only_if_its_copies_fit(monkeypatch, free_mb, is_shown) -> None:
    server = Server(monkeypatch)
    server.leave(free_mb)
    monkeypatch.setattr(monitors, "PRESSURE", server.board)
    worker = Monitors(Feed(TABLE))
    client: Any = Client()
    worker.clients.append(client)
    feed = MonitorFeed(Processes(worker))  # type: ignore[arg-type]
    feed.on = True
    feed.viewers.add(worker)  # type: ignore[arg-type]
    note(worker, b"x" * (5 << 20))
    asyncio.run(show_all(feed))
    assert (len(shown(client)), client.closed) == (is_shown, not is_shown)
