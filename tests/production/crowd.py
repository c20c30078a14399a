"""Thousands of clients on one thread, which check that every command gets the right reply."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import resource
import threading
import time
from collections.abc import Iterator
from random import Random
from typing import NamedTuple

from tests.checking.clients import Clients
from tests.checking.workload import Workload
from tests.production.dataset import ELEMENTS
from tests.production.servers import PATIENCE_SECONDS, Production
from tests.support.resp_client import ReplySplitter, RespClient, encode
from tests.swarm.clients import Command
from tests.swarm.nodes import until
from tests.swarm.values import read

CLIENTS = int(os.environ.get("SHARDIS_SOAK_CLIENTS", "5000"))
PAUSE_SECONDS = float(os.environ.get("SHARDIS_SOAK_PAUSE", "5"))  # between a client's requests
# The first client sends requests this often, which sets the precision of the measured pauses.
PROBE_SECONDS = PAUSE_SECONDS / 500
BLOCK_SECONDS = 2
UNAVAILABLE = re.compile(rb"-(LOADING|READONLY|UNBLOCKED|EXECABORT)")
COUNT = "return {redis.call('INCR', KEYS[1]), redis.call('INCR', KEYS[2])}"


def _keys(number: int) -> list[str]:
    return [f"crowd:{number}:{name}" for name in ("left", "right", "queue")]


class Client:
    """One of thousands of simulated clients that keep a server under load.

    The last digit of `number` decides what it keeps sending:

    - 0 to 7: an atomic increment of its own two counters, and a write to a shared collection.
    - 8: BRPOP.
    - 9: SUBSCRIBE.
    """

    def __init__(self, crowd: Crowd, number: int) -> None:
        self.crowd, self.number, self.random = crowd, number, Random(number)
        self.count = self.in_doubt = 0
        self.served = -1.0  # when its last successful request began
        self.waits_since: float | None = None
        self._writer: asyncio.StreamWriter | None = None

    async def run(self) -> None:
        request = {8: self._block, 9: self._subscribe}.get(self.number % 10, self._write)
        pause = PAUSE_SECONDS if self.number else PROBE_SECONDS
        try:
            await asyncio.sleep(self.random.uniform(0, pause))
            while not self.crowd.is_over:
                began = time.monotonic()
                self.waits_since = self.waits_since or began
                try:
                    await request()
                    self.served = began
                    # Only the first client retries often enough to measure an outage.
                    if request == self._write and (self.waits_since == began or not self.number):
                        self.crowd.record_pause(time.monotonic() - self.waits_since)
                    self.waits_since = None
                except ConnectionError:
                    if not self.in_outage:
                        raise
                    self._close()
                await asyncio.sleep(pause)
        except Exception as error:
            self.crowd.failures.append(error)
        finally:
            self._close()

    @property
    def in_outage(self) -> bool:
        """Whether there has been a planned outage since this client's last successful request."""
        return self.served < self.crowd.outage_end

    def _close(self) -> None:
        if self._writer is not None:
            self._writer.close()
        self._writer = None

    async def _call(self, *commands: Command) -> list[bytes]:
        splitter = ReplySplitter()
        async with asyncio.timeout(PATIENCE_SECONDS):
            if self._writer is None:
                address = "127.0.0.1", self.crowd.port
                self._reader, self._writer = await asyncio.open_connection(*address)
            self._writer.write(b"".join(encode(*command) for command in commands))
            while splitter.ready < len(commands):
                if not (data := await self._reader.read(1 << 16)):
                    raise ConnectionResetError
                splitter.feed(data)
        replies = list(iter(splitter.take, None))
        self.crowd.answered += len(replies)
        if errors := [reply for reply in replies if reply.startswith(b"-")]:
            assert all(map(UNAVAILABLE.match, errors)), f"{errors} in reply to {commands}"
            raise ConnectionRefusedError(errors[0])
        return replies

    async def _write(self) -> None:
        left, right, _ = _keys(self.number)
        transaction = [("MULTI",), ("INCR", left), ("INCR", right), ("EXEC",)]
        edits = [
            ("HSET", "large:hash", left, self.count),
            ("ZADD", "large:zset", self.count % 10, left),
            ("SADD", "large:set", left),
            ("LPUSH", _keys(self.number // 10 * 10 + 8)[2], "job"),
        ]
        self.in_doubt += 1
        is_member, *_, counted = await self._call(
            ("SISMEMBER", "large:set", f"member:{self.random.randrange(ELEMENTS)}"),
            self.random.choice(edits),
            *self.random.choice([transaction, [("EVAL", COUNT, 2, left, right)]]),
        )
        assert is_member == b":1\r\n"
        first, second = map(int, re.findall(rb":(\d+)", counted))
        assert self.count < first == second <= self.count + self.in_doubt, (self.count, counted)
        self.count, self.in_doubt = first, 0

    async def _block(self) -> None:
        (reply,) = await self._call(("BRPOP", *_keys(self.number), BLOCK_SECONDS))
        assert reply.endswith((b"*-1\r\n", b"job\r\n")), reply

    async def _subscribe(self) -> None:
        _, reply = await self._call(("SUBSCRIBE", f"channel:{self.number}"), ("PING",))
        assert b"pong" in reply, reply


class Progress(NamedTuple):
    """What the clients had been told at one moment."""

    counts: list[int]  # each one's last acknowledged value of its counters
    workload: Workload
    time: float


class Crowd:
    """Thousands of clients on one thread, and the checking workload, during the `with` block."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.failures: list[Exception] = []
        self.is_over = False
        self.outage_end = -1.0
        self.answered = 0
        self._longest = 0.0
        self._clients = [Client(self, number) for number in range(CLIENTS)]
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run()), daemon=True)

    def __enter__(self) -> Crowd:
        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
        self._thread.start()
        self._checking = Clients(lambda _: RespClient(self.port, timeout=PATIENCE_SECONDS))
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        self.is_over = True
        with self._checking:
            if kind is None:
                self._checking.await_writes()
                self._checking.drain()
                self._thread.join()
                self._check()

    async def _run(self) -> None:
        await asyncio.gather(*(client.run() for client in self._clients))

    def _check(self) -> None:
        if self.failures:
            raise self.failures[0]

    @contextlib.contextmanager
    def outage(self) -> Iterator[None]:
        """Let clients tolerate disconnects and "unavailable" errors during the `with` block.

        Use it around an operation that is documented to interrupt service. On exit, wait until
        every client is served again.
        """
        self.outage_end = float("inf")
        yield
        self.outage_end = time.monotonic()
        self.await_service()

    def await_service(self, count: int = CLIENTS) -> None:
        """Wait until each of the first `count` clients has completed a new request."""
        now, clients = time.monotonic(), self._clients[:count]
        until(
            "the clients are served",
            lambda: self.failures or all(client.served > now for client in clients),
            PATIENCE_SECONDS,
        )
        self._check()

    def record_pause(self, seconds: float) -> None:
        self._longest = max(self._longest, seconds)

    def take_longest_pause(self) -> float:
        self.await_service(1)
        longest, self._longest = self._longest, 0.0
        return longest

    def counts(self) -> Progress:
        counts = [client.count for client in self._clients]
        return Progress(counts, self._checking.workload, time.monotonic())


def check_and_remove_writes(node: Production, progress: Progress) -> None:
    """Check that `node` has the clients' writes up to `progress`, then delete all of them."""
    counts, workload, since = progress
    keys = [_keys(number) for number in range(CLIENTS + 10)]
    members = [left for left, _, _ in keys]
    with node.client(PATIENCE_SECONDS) as client:
        workload.check(workload.read(client), since, is_copy=True)
        read(client, [("DEL", *workload.keys)])
        pairs = read(client, [("MGET", left, right) for left, right, _ in keys[:CLIENTS]])
        for number, (count, (left, right)) in enumerate(zip(counts, pairs, strict=True)):
            assert count <= int(left or 0) == int(right or 0), (number, count, left, right)
        removals = {"HDEL": "large:hash", "ZREM": "large:zset", "SREM": "large:set"}
        read(client, [(*removal, *members) for removal in removals.items()])
        read(client, [("DEL", *own) for own in keys])
