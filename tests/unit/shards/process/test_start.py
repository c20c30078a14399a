"""A shard process at startup: its initial state, and messages that arrive before it is ready."""

from __future__ import annotations

import asyncio
import inspect
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import chdir, contextmanager
from pathlib import Path
from typing import Any

import pytest

from actors.ipc.boot import Boot, Topology
from actors.ipc.control import ControlLink
from actors.ipc.mailbox import MemoryLink
from actors.ipc.notes import Notes
from actors.ipc.page import ROOM_FOR_WORKERS, SharedPage
from actors.ipc.passage import Passage
from persistence.aof.logged_link import LoggedLink
from protocol.slots import SLOTS
from router.acl.users import Acl
from router.command_line import read_command_line
from shards.process import flush_gate
from shards.process.main import ShardProcess
from tests.support.envelopes import Part, read_replies, requests
from tests.support.shard import TABLE, run

NEWER = (
    {"op": "hold-slots", "slots": None, "shard": -1},
    {"op": "pause", "mode": "", "until": 0.0, "at_once": True},
    {"op": "monitored", "on": False},
)


@pytest.fixture(autouse=True)
def keep_diagnostics(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep shards from changing the test process's log level and fault handler."""
    monkeypatch.setattr("shards.process.live_config.apply_diagnosis", lambda changes: None)


class Sent:
    """A fake control link that records the operations that the shard sends."""

    def __init__(self) -> None:
        self.operations: list[str] = []

    def notify(self, message: dict[str, Any]) -> None:
        self.operations.append(message["op"])


def boot(directory: Path, control: socket.socket, *options: str, **given: Any) -> Boot:
    """Return the startup arguments for a single shard. `given` overrides config entries."""
    config = read_command_line(["--dir", str(directory), *options])
    return Boot(
        index=0,
        epoch=1,
        directory=str(directory),
        control=control,
        page=SharedPage(1, 1),
        notes=Notes(ROOM_FOR_WORKERS + 1),
        passage=Passage(),
        config={
            **config.snapshot(),
            "log-place": str(directory),
            "saved-in": [str(directory), "dump.rdb"],
            "users": Acl(config, TABLE.table).snapshot(),
            "renames": {},
            **given,
        },
        hash_seed=bytes(16),
        run_id="0" * 40,
        topology=Topology(1, [(0, 1, True)], [], [(0, SLOTS - 1, 0)], [["0" * 40, "1" * 40, 1]]),
    )


@contextmanager
def process(directory: Path, *options: str, **given: Any) -> Iterator[ShardProcess]:
    """Yield a ShardProcess that has not been started."""
    control, other = socket.socketpair()
    with chdir("."):  # `--dir` changes the working directory
        shard = ShardProcess(boot(directory, control, *options, **given), TABLE)
    try:
        yield shard
    finally:
        shard.loop.close()
        shard.links.zmq.destroy(0)
        control.close()
        other.close()


def link_worker(shard: ShardProcess) -> tuple[MemoryLink, LoggedLink]:
    """Link a fake worker to the shard, and return the worker's end and the shard's end."""
    (worker, end), (_, bulk) = MemoryLink.pair("main"), MemoryLink.pair("bulk")
    link = shard.appendonly.wrap(end)
    shard.appendonly.links[shard.executor.add_links(link, bulk)] = link
    return worker, link


def test_what_comes_with_the_link_is_newer_than_what_was_given(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Updates that a shard receives on connecting to the router override its initial state.

    Regression: if a shard started while some slots were paused for a migration, it never resumed
    serving them on its own port.
    """
    sent = Sent()

    async def connect(
        end: socket.socket, on_request: Callable[[dict[str, Any]], Any], on_close: object
    ) -> Sent:
        for message in NEWER:
            if inspect.isawaitable(answer := on_request(dict(message))):
                await answer
        return sent

    monkeypatch.setattr(ControlLink, "connect", connect)
    given = {
        "client-pause": ("all", time.monotonic() + 1000),
        "monitored": True,
        "held-slots": b"\1" * SLOTS,
    }
    with process(tmp_path, "--cluster-enabled", "yes", **given) as shard:
        shard.loop.run_until_complete(shard._start())
        assert sent.operations[-1] == "ready"
        assert shard.port is not None
        client = shard.port.dispatcher.open_session(1)
        client.push(b"DBSIZE\r\n")
        assert client.take_output() == b":0\r\n"
        assert not shard.monitors.feed.on
        assert not shard.cron.expire_from


class Saves(Sent):
    """A fake router that records each request, such as a request to save, but never answers."""

    async def request(self, message: dict[str, Any]) -> None:
        self.operations.append(message["op"])
        await asyncio.Event().wait()


@pytest.mark.parametrize("why", ["the disk is slow", "a transaction has to end first"])
def test_answers_wait_for_the_file_after_flushall_but_not_for_long(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, why: str
) -> None:
    """After FLUSHALL, a shard delays replies until the empty dataset is saved, but not for long.

    It stops waiting if the disk is slow, or if a transaction's locks block the save.
    """
    is_slow = why == "the disk is slow"
    monkeypatch.setattr(flush_gate, "FLUSHED_SECONDS_MAX", 0.05 if is_slow else 1000)
    router: Any = Saves()

    async def scenario(shard: ShardProcess) -> None:
        shard.router.control = router
        worker, link = link_worker(shard)
        shard.flush_gate.flushed()
        link.post(b"the answer")
        await asyncio.sleep(0)
        assert router.operations == ["flushed", "save-flushed"]
        assert worker.fetch() is None
        if not is_slow:
            # Regression: the save waited for an EXEC's locks while the EXEC waited for a delayed
            # reply. That deadlock lasted 5 s.
            shard.executor.lock_alone(lambda _: None)
            shard._on_control({"op": "hold", "alone": False})
        await asyncio.wait(shard.flush_gate.flushes)
        await asyncio.sleep(0)
        assert worker.fetch() == b"the answer"

    with process(tmp_path) as shard:
        shard.loop.run_until_complete(scenario(shard))


def test_each_worker_gets_its_own_answers_when_a_sync_has_ended(tmp_path: Path) -> None:
    """Replies that waited for an AOF fsync go to the workers that sent their commands.

    Regression: they went to the wrong worker if new commands ran while they were being sent.
    """

    def ask(worker: MemoryLink, client: int, sequence: int, *command: str) -> None:
        worker.post(requests(1, [run([command], client=client, sequence=sequence)]))

    async def answers(worker: MemoryLink) -> list[tuple[int, bytes]]:
        """Return the next two replies to `worker`, each as (client ID, reply bytes)."""
        parts: list[Part] = []
        while len(parts) < 2:
            await asyncio.sleep(0)
            if (message := worker.fetch()) is not None:
                parts += read_replies(message)[1]
        return [(part.client, part.data) for part in parts]

    async def scenario(shard: ShardProcess) -> None:
        shard.appendonly.open()
        workers = [link_worker(shard)[0] for _ in range(2)]
        log, disk = shard.appendonly.log, shard.appendonly.files.disk
        log.annotate(b"#")
        log.flush()
        log.start_sync()
        for client, worker in enumerate(workers):
            ask(worker, client, 1, "GET", "key")
        shard.executor.service()
        assert [worker.fetch() for worker in workers] == [None, None], "they wait for the sync"
        for client, worker in enumerate(workers):
            ask(worker, client, 2, "SET", f"key{client}", "value")
        shard.loop.add_reader(disk.fileno(), disk.collect)
        async with asyncio.timeout(10):
            for client, worker in enumerate(workers):
                assert await answers(worker) == [(client, b"$-1\r\n"), (client, b"+OK\r\n")]

    with process(tmp_path, "--appendonly", "yes", "--appendfsync", "always") as shard:
        shard.loop.run_until_complete(scenario(shard))
