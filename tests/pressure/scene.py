"""A full server in a memory limit, and the plain connections that the holders use."""

from __future__ import annotations

import contextlib
import os
import random
import re
import socket
import sys
import threading
from collections.abc import Iterable
from pathlib import Path

from tests.support.patience import until
from tests.support.resp_client import encode
from tests.support.servers import ROOT, Configuration, Server, Shardis

MIB = 1 << 20
LIMIT_BYTES = 512 * MIB
TREE = Path(os.environ.get("SHARDIS_PRESSURE_TREE", ROOT))
NOISE = random.Random(0).randbytes(MIB)
REPLY_SECONDS_MAX = 60.0

MEMBERS = b"".join(encode(n, b"%070d" % n).partition(b"\r\n")[2] for n in range(28))
"""Of a sorted set of about 4 kB. They are too long for the compact encoding, so it never moves."""

Word = bytes | str | int


class Limited(Shardis):
    """A server of the tree under test."""

    def __init__(self, shards: int, workers: int, options: tuple[str, ...]) -> None:
        limits = "--memory-limit", str(LIMIT_BYTES), "--maxmemory", str(LIMIT_BYTES)
        super().__init__(Configuration(shards, workers, (*limits, *options)))

    def command(self) -> list[str]:
        return ["env", f"PYTHONPATH={TREE}", *super().command()]

    def advised_maxmemory(self) -> int:
        advice = until(lambda: re.search(r"maxmemory to at most (\d+)mb", self.log(sys.maxsize)))
        return int(advice[1]) * MIB


class Connection:
    """Reads only when asked to, and keeps no large reply. Raises OSError when it is dropped."""

    def __init__(self, scene: Scene) -> None:
        self._scene = scene
        self.socket = socket.create_connection(("127.0.0.1", scene.server.port), REPLY_SECONDS_MAX)
        self._input = self.socket.makefile("rb", 4096)
        scene.cleanup.enter_context(self.socket)
        scene.cleanup.enter_context(self._input)
        if scene.database:
            self.run(("SELECT", scene.database))

    def send(self, commands: Iterable[Iterable[Word]]) -> None:
        self.socket.sendall(b"".join(encode(*command) for command in commands))

    def read(self, count: int = 1) -> bytes:
        """Skip so many replies, and return the last line that is not a string's content."""
        line = b""
        self._scene.replies += count
        while count:
            if not (line := self._input.readline()):
                raise ConnectionResetError("the server has closed the connection")
            count -= 1
            if line.startswith(b"*"):
                count += max(int(line[1:]), 0)
            elif line.startswith(b"$") and int(line[1:]) >= 0:
                self._input.read(int(line[1:]) + 2)
            elif line.startswith(b"-") and b"OOM" in line:
                self._scene.refusals += 1
        return line

    def add_sorted_sets(self, names: range) -> None:
        starts = (encode("ZADD", f"z{name}").partition(b"\r\n")[2] for name in names)
        self.socket.sendall(b"".join(b"*58\r\n" + start + MEMBERS for start in starts))
        self.read(len(names))

    def run(self, *commands: Iterable[Word]) -> bytes:
        self.send(commands)
        return self.read(len(commands))


class Scene:
    """What the holders of one run share."""

    def __init__(self, server: Server, database: int = 0) -> None:
        self.server, self.database = server, database
        self.cleanup = contextlib.ExitStack()
        self.over = threading.Event()
        self.replies = self.refusals = 0

    def connect(self) -> Connection:
        return Connection(self)

    def goes_on(self, pause_seconds: float = 0.0) -> bool:
        return not self.over.wait(pause_seconds)

    def fill(self, maxmemory: int, *, has_sorted_sets: bool = False) -> None:
        """Set `maxmemory`, and reach it with values of 1 to 10 kB, or with sorted sets."""
        client, rng = self.connect(), random.Random(0)
        assert client.run(("CONFIG", "SET", "maxmemory", maxmemory)) == b"+OK\r\n"
        for first in range(0, maxmemory // (3500 if has_sorted_sets else 5400), 200):
            if has_sorted_sets:
                client.add_sorted_sets(range(first, first + 200))
            else:
                client.run(*(("SET", n, small_value(rng)) for n in range(first, first + 200)))
        self.replies = self.refusals = 0


def small_value(rng: random.Random) -> bytes:
    return NOISE[: rng.randint(1000, 10_000)]
