"""Helpers that migrate slots between shards, and clients that detect any visible effect of that."""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Callable
from random import Random
from typing import Any

from tests.support import processes
from tests.support.patience import attempts
from tests.support.resp_client import RespClient, encode
from tests.support.servers import Server

PATIENCE_SECONDS = 60.0


class Load:
    """Client threads that run during a `with` block, and check every reply that they get.

    Leaving the block fails the test if any reply was wrong. `clients` is the number of threads. The
    seventh uses pub/sub, so pass `clients=6` if the test disconnects subscribers.
    """

    def __init__(self, server: Server, clients: int = 7, seed: int = 1) -> None:
        self.server = server
        self.ends = threading.Event()
        self.problems: list[str] = []
        self.commands = 0
        self.slowest = 0.0
        kinds: list[Callable[[int, Random], None]] = [
            *(self.count, self.push, self.transact, self.write_many, self.wait, self.script),
            self.publish,
        ]
        self.threads = [
            threading.Thread(
                target=self.guard,
                # Loads of equal size with different seeds use different keys.
                args=(kinds[i % len(kinds)], seed * clients + i, Random(seed + i)),
            )
            for i in range(clients)
        ]

    def __enter__(self) -> Load:
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.ends.set()
        for thread in self.threads:
            thread.join(PATIENCE_SECONDS)
            assert not thread.is_alive(), "a client waits for ever"
        assert not self.problems, self.problems

    def guard(self, kind: Callable[[int, Random], None], number: int, chance: Random) -> None:
        try:
            kind(number, chance)
        except Exception as error:
            self.problems.append(f"{kind.__name__} {number}: {error!r}")

    def expect(self, client: RespClient, wanted: bytes, *command: Any) -> None:
        began = time.monotonic()
        reply = client.call(*command)
        self.slowest = max(self.slowest, time.monotonic() - began)
        self.commands += 1
        assert reply == wanted, (command, wanted, reply)

    def count(self, number: int, chance: Random) -> None:
        """Increment counters until the load stops, and check that no INCR is lost or repeated.

        `number` goes into the key names, so that each client has its own counters.
        """
        counts = [0] * 200
        with self.server.client(PATIENCE_SECONDS) as client:
            while not self.ends.is_set():
                at = chance.randrange(len(counts))
                counts[at] += 1
                self.expect(client, b":%d\r\n" % counts[at], "INCR", f"count:{number}:{at}")

    def push(self, number: int, chance: Random) -> None:
        """Push to lists, and check each list's length and last element.

        `number` is unique to this thread, and is part of its key names.
        """
        lengths = [0] * 50
        with self.server.client(PATIENCE_SECONDS) as client:
            while not self.ends.is_set():
                at = chance.randrange(len(lengths))
                key = f"list:{number}:{at}"
                lengths[at] += 1
                self.expect(client, b":%d\r\n" % lengths[at], "RPUSH", key, lengths[at])
                last = b"%d" % lengths[at]
                self.expect(client, b"$%d\r\n%b\r\n" % (len(last), last), "LINDEX", key, -1)

    def transact(self, number: int, chance: Random) -> None:
        """Keep incrementing pairs of counters with MULTI, and check that each pair stays equal.

        A pair's keys are in different slots. Their names include `number`, so that each thread has
        its own.
        """
        counts = [0] * 50
        with self.server.client(PATIENCE_SECONDS) as client:
            while not self.ends.is_set():
                at = chance.randrange(len(counts))
                counts[at] += 1
                self.expect(client, b"+OK\r\n", "MULTI")
                for half in "ab":
                    self.expect(client, b"+QUEUED\r\n", "INCR", f"pair:{number}:{at}:{half}")
                self.expect(client, b"*2\r\n:%d\r\n:%d\r\n" % (counts[at], counts[at]), "EXEC")

    def write_many(self, number: int, chance: Random) -> None:
        """MSET keys in random slots, and check that MGET returns the new values.

        `number` goes into the key names, so that each client has its own keys.
        """
        turn = 0
        with self.server.client(PATIENCE_SECONDS) as client:
            while not self.ends.is_set():
                turn += 1
                value = b"%d" % turn
                keys = [f"many:{number}:{chance.randrange(100)}" for _ in range(5)]
                pairs = [word for key in keys for word in (key, value)]
                self.expect(client, b"+OK\r\n", "MSET", *pairs)
                one = b"$%d\r\n%b\r\n" % (len(value), value)
                self.expect(client, b"*5\r\n" + one * 5, "MGET", *keys)

    def wait(self, number: int, chance: Random) -> None:
        """Repeatedly block in BLPOP, push from a second connection, and check the reply.

        The element must arrive even if the key migrates meanwhile. `number` keeps this thread's
        keys apart from those of other threads.
        """
        turn = 0
        with self.server.client(PATIENCE_SECONDS) as client, self.server.client() as other:
            while not self.ends.is_set():
                turn += 1
                key, value = f"queue:{number}:{chance.randrange(50)}", b"%d" % turn
                keys = [key] if turn % 2 else [f"{key}:never", key]
                client.send(encode("BLPOP", *keys, 0))
                time.sleep(chance.random() * 0.02)
                self.expect(other, b":1\r\n", "RPUSH", key, value)
                reply = client.read_reply()
                name = key.encode()
                wanted = b"*2\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n" % (len(name), name, len(value), value)
                assert reply == wanted, (keys, wanted, reply)

    def script(self, number: int, chance: Random) -> None:
        """Increment counters from a script, and check that each call runs exactly once.

        `number` is unique to this thread, and is part of its key names.
        """
        counts = [0] * 50
        text = "return redis.call('INCR', KEYS[1])"
        with self.server.client(PATIENCE_SECONDS) as client:
            while not self.ends.is_set():
                at = chance.randrange(len(counts))
                counts[at] += 1
                key = f"script:{number}:{at}"
                self.expect(client, b":%d\r\n" % counts[at], "EVAL", text, 1, key)

    def publish(self, number: int, chance: Random) -> None:
        """Publish directly and from scripts, and check that each message arrives exactly once.

        `number` is unique to this thread, and is part of its channel name.
        """
        turn = 0
        text = "return redis.call('PUBLISH', ARGV[1], ARGV[2])"
        channel = f"channel:{number}".encode()
        with self.server.client(PATIENCE_SECONDS) as client, self.server.client() as other:
            other.call("SUBSCRIBE", channel)
            while not self.ends.is_set():
                turn += 1
                said = b"%d" % turn
                if turn % 2:
                    self.expect(client, b":1\r\n", "PUBLISH", channel, said)
                else:
                    self.expect(
                        client, b":1\r\n", "EVAL", text, 1, f"{chance.random()}", channel, said
                    )
                words = b"message", channel, said
                wanted = b"*3\r\n" + b"".join(b"$%d\r\n%b\r\n" % (len(one), one) for one in words)
                heard = other.read_reply()
                assert heard == wanted, (wanted, heard)


def move(server: Server, slots: str, shard: int) -> dict[str, Any]:
    """Move slots to a shard, wait for the job to end, and return its SHARDIS MOVES entry."""
    with server.client(PATIENCE_SECONDS) as client:
        reply = client.call("SHARDIS", "MOVE", shard, slots)
        assert reply.startswith(b":"), reply
        return finished(client, int(reply[1:]))


def job_of(client: RespClient, number: int) -> dict[str, Any]:
    """Return the SHARDIS MOVES entry of the job with this ID."""
    found = json.loads(client.call("SHARDIS", "MOVES").partition(b"\r\n")[2])
    (job,) = (job for job in found if job["id"] == number)
    return dict(job)


def finished(client: RespClient, number: int) -> dict[str, Any]:
    for _ in attempts(PATIENCE_SECONDS, lambda: job_of(client, number), 0.01):
        job = job_of(client, number)
        if job["state"] not in ("waiting", "moving"):
            return job


def all_keys(client: RespClient) -> list[bytes]:
    """Return the keys that a complete SCAN finds, possibly with duplicates."""
    found: list[bytes] = []
    cursor = b""
    while cursor != b"0":
        parts = client.call("SCAN", cursor or b"0", "COUNT", 500).split(b"\r\n")
        cursor = parts[2]
        found += parts[5::2]
    return [key for key in found if key]


def die_at_once(server: Server) -> None:
    """Kill the router, and wait for the other processes to die with it. The files remain."""
    assert server.process is not None
    pids = [pid for pid in server.pids() if pid != server.pid]
    server.process.kill()
    server.process.wait()
    assert not processes.wait_gone(pids, 30.0)


class Counters:
    """A client thread that increments counters and reconnects after crashes.

    It checks that no acknowledged INCR is lost, and that none is applied twice.
    """

    def __init__(self, server: Server, name: str, seed: int) -> None:
        self.server = server
        self.name = name
        self.chance = Random(seed)
        self.counts: dict[str, int] = {}
        self.problems: list[str] = []
        self.ends = threading.Event()
        self.thread = threading.Thread(target=self.run)

    def __enter__(self) -> Counters:
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.ends.set()
        self.thread.join(PATIENCE_SECONDS)
        assert not self.thread.is_alive(), "a client waits for ever"

    def run(self) -> None:
        key = ""
        while not self.ends.is_set() and not self.problems:
            try:
                with self.server.client(10.0) as client:
                    if key:
                        self.look(client, key)
                    while not self.ends.is_set():
                        key = f"{self.name}:{self.chance.randrange(300)}"
                        reply = client.call("INCR", key)
                        if reply.startswith(b"-LOADING"):
                            time.sleep(0.01)
                            continue
                        wanted = self.counts.get(key, 0) + 1
                        if reply != b":%d\r\n" % wanted:
                            self.problems.append(f"{key}: {reply!r} instead of {wanted}")
                            return
                        self.counts[key] = wanted
            except OSError:
                time.sleep(0.02)

    def look(self, client: RespClient, key: str) -> None:
        """After a reconnect, read the counter `key` and update its expected value.

        The INCR that was in flight may or may not have run. Any other change is recorded as a
        problem.
        """
        while (reply := client.call("GET", key)).startswith(b"-"):
            time.sleep(0.01)
        found = 0 if reply == b"$-1\r\n" else int(reply.split(b"\r\n")[1])
        before = self.counts.get(key, 0)
        if found not in (before, before + 1):
            self.problems.append(f"{key}: {found} after {before}")
        self.counts[key] = found

    def check(self) -> None:
        """Assert that this client recorded no problem, and that its counters are correct."""
        assert not self.problems, self.problems
        with self.server.client(PATIENCE_SECONDS) as client:
            for key, count in self.counts.items():
                reply = client.call("GET", key)
                wanted = b"%d" % count if count else b""  # no key if its only INCR never ran
                assert reply.split(b"\r\n")[1] == wanted, (key, count, reply)
