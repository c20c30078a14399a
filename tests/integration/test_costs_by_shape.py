"""Tests that a command costs no more when the server has more workers and shards.

The cost is the number of messages between the server's processes, and of the system calls that read
them. It is measured one command at a time, because batching would hide extra messages.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable
from pathlib import Path

import pytest

from shardctl.common.status import status_from
from tests.support.patience import until
from tests.support.processes import stopped
from tests.support.resp_client import encode, parse

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]

STEPS = 60
SLACK = 0.1  # per step, for INFO itself and for a message that takes two reads


class Shape:
    """A running server, with one client connected to each worker, for measuring command costs."""

    def __init__(self, server, stack: contextlib.ExitStack, workers: int) -> None:
        self.server = server
        by_pid = {}
        for _ in range(10 * workers):
            client = stack.enter_context(server.client())
            by_pid.setdefault(self._worker_of(client), client)
            if len(by_pid) == workers:
                break
        self.clients = list(by_pid.values())
        assert len(self.clients) == workers
        self.admin = self.clients[0]

    def _worker_of(self, client) -> int:
        assert client.call("PING") == b"+PONG\r\n"
        port = client.call("CLIENT", "INFO").split(b" addr=")[1].split()[0].rpartition(b":")[2]
        rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines())
        ends = f":{self.server.port:04X}", f":{int(port):04X}"
        inode = next(row[9] for row in rows if (row[1][-5:], row[2][-5:]) == ends)
        return next(pid for pid in self.server.worker_pids().values() if holds(pid, inode))

    def info(self, section: str) -> str:
        return parse(self.admin.call("INFO", section)).value.decode()

    def count(self, section: str, field: str) -> int:
        return int(re.search(rf"^{field}:(\d+)", self.info(section), re.MULTILINE)[1])

    def costs(self, step: Callable[[int], None]) -> tuple[float, float]:
        """Return how many internal messages and read system calls `step` causes on average."""
        for number in range(STEPS):  # warm up: connect and read every link
            step(number)
        assert self.admin.call("CONFIG", "RESETSTAT") == b"+OK\r\n"
        for number in range(STEPS):
            step(number)
        return tuple(self.count("batching", f"link_{name}") / STEPS for name in NAMES)

    def commands_by_shard(self) -> list[int]:
        return [shard["commands"] for shard in status_from(self.info("everything")).shards]


NAMES = "messages", "reads"


def holds(pid: int, inode: str) -> bool:
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            if str(descriptor.readlink()) == f"socket:[{inode}]":
                return True
    return False


@pytest.fixture
def shape(own_server):
    with contextlib.ExitStack() as stack:

        def start(workers: int, shards: int, *extra: str) -> Shape:
            return Shape(own_server(workers=workers, shards=shards, extra=extra), stack, workers)

        yield start


@pytest.mark.parametrize(("workers", "shards"), [(2, 2), (5, 6)])
def test_messages_and_reads_do_not_grow_with_the_shape(shape, workers: int, shards: int) -> None:
    server = shape(workers, shards, "--appendonly", "yes", "--appendfsync", "no")
    writer, reader = server.clients[0], server.clients[-1]

    def single_key(number: int) -> None:
        assert writer.call("SET", f"k{number}", 1) == b"+OK\r\n"

    def wake_up(number: int) -> None:
        reader.send(encode("BLPOP", f"q{number}", 0))
        until(lambda: server.count("clients", "blocked_clients") == 1, 10)
        assert writer.call("RPUSH", f"q{number}", "job") == b":1\r\n"
        assert reader.read_reply().endswith(b"job\r\n")

    def publish(number: int) -> None:
        assert writer.call("PUBLISH", f"c{number}", "news") == b":1\r\n"
        assert reader.read_reply().endswith(b"news\r\n")

    # SET costs a request and a reply. The wake-up costs two such pairs, plus a push to the other
    # worker.
    assert max(server.costs(single_key)) <= 2 + SLACK
    assert max(server.costs(wake_up)) <= 5 + SLACK
    reader.call("PSUBSCRIBE", "c*")
    assert max(server.costs(publish)) <= 3 + SLACK


def test_publishing_and_keyless_scripts_use_every_shard(shape) -> None:
    server = shape(1, 3)

    def shards_used(work: Callable[[int], object]) -> int:
        before = server.commands_by_shard()
        for number in range(STEPS):
            work(number)
        after = server.commands_by_shard()
        return sum(new - old >= STEPS // 10 for old, new in zip(before, after, strict=True))

    def script(_: int) -> None:
        with server.server.client() as client:
            assert client.call("EVAL", "return 1", 0) == b":1\r\n"

    assert shards_used(lambda number: server.admin.call("PUBLISH", f"c{number}", "news")) == 3
    assert shards_used(script) == 3


def test_one_aof_write_covers_the_ready_commands_of_all_workers(shape) -> None:
    server = shape(4, 1, "--appendonly", "yes", "--appendfsync", "always")
    shard = server.server.shard_pids()[0]

    def writes() -> int:
        stats = Path(f"/proc/{shard}/task/{shard}/io").read_text()
        return int(re.search(r"syscw: (\d+)", stats)[1])

    for client in server.clients:
        assert client.call("SET", "k", 0) == b"+OK\r\n"
    with stopped(shard):
        before = writes()
        for client in server.clients:
            client.send(encode("PING") + encode("INCR", "k"))
        for client in server.clients:  # a worker forwards the INCR before it writes the PONG
            assert client.read_reply() == b"+PONG\r\n"
    assert {int(client.read_reply()[1:]) for client in server.clients} == {1, 2, 3, 4}
    assert writes() - before == 1
