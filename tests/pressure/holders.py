"""Workloads that hold memory outside `maxmemory`. Each runs in a thread until the scene is over.

A holder raises OSError if the server drops it. Those in MAY_STALL can also stop making progress.
"""

from __future__ import annotations

import contextlib
import itertools
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from random import Random

from tests.pressure.scene import (
    NOISE,
    REPLY_SECONDS_MAX,
    TREE,
    Connection,
    Limited,
    Scene,
    small_value,
)
from tests.support import processes
from tests.support.replicas import info
from tests.support.resp_client import encode
from tests.support.servers import Oracle

Holder = Callable[[Scene, Random, bool], None]

SCRIPT = """
local parts = {}
for i = 1, ARGV[1] do parts[i] = string.rep('x', 10000) .. i end
for i = 1, 3e7 do end
return #parts
"""


def write(scene: Scene, rng: Random, seconds: float) -> None:
    """Write up to 25 MB a second, for about so long."""
    client = scene.connect()
    for _ in range(int(seconds * 50)):
        if scene.goes_on(0.02):
            client.run(*(("SET", rng.randrange(100_000), small_value(rng)) for _ in range(100)))


def subscribers(scene: Scene, rng: Random, is_stalled: bool) -> None:
    count, channel = rng.choice([1, 1, 20]), rng.random()
    publisher, readers = scene.connect(), [scene.connect() for _ in range(count)]
    for reader in readers:
        reader.run(("SUBSCRIBE", str(channel)))
    for step in itertools.takewhile(lambda _: scene.goes_on(0.005), itertools.count()):
        publisher.run(*[("PUBLISH", str(channel), NOISE[:20_000])] * 25)
        for reader in readers if step >= 25 and not is_stalled else ():  # 12 MB behind
            reader.read(25)


def many_clients(scene: Scene, rng: Random, _: bool) -> None:
    clients = [scene.connect() for _ in range(rng.choice([1000, 3000]))]
    while scene.goes_on():
        clients[0].run(("SET", "page", NOISE[:60_000]))
        for first in range(0, len(clients), 100):
            keys = rng.choices(["page", "none"], [1, 5], k=100)
            for client, key in zip(clients[first:], keys, strict=False):
                client.send([("GET", key)])
            for client in clients[first : first + 100]:
                client.read()


def uploads(scene: Scene, rng: Random, _: bool) -> None:
    count, megabytes = rng.choice([(30, 8), (300, 1)])
    request = encode("SET", "upload", NOISE * megabytes)

    def upload(client: Connection) -> None:
        while scene.goes_on(1):
            client.socket.sendall(request)
            client.read()

    with ThreadPoolExecutor(count) as pool:
        list(pool.map(upload, [scene.connect() for _ in range(count)]))


def blocks(scene: Scene, rng: Random, is_stalled: bool) -> None:
    client, count = scene.connect(), rng.choice([1000, 4000, 10_000])
    while scene.goes_on():
        client.run(
            ("MULTI",), *(("SET", str(rng.random()), small_value(rng)) for _ in range(count))
        )
        if is_stalled:
            return
        client.run(("EXEC",))


def pipelines(scene: Scene, rng: Random, is_stalled: bool) -> None:
    client, keys = scene.connect(), [f"page{n}" for n in range(20)]
    request = rng.choice([[("GET", key) for key in keys], [("MGET", *keys[:10])] * 2])
    while scene.goes_on():
        client.run(*(("SET", key, NOISE[:200_000]) for key in keys))
        client.send(request * 50)
        if is_stalled:
            return
        for _ in range(50):
            client.read(len(request))
            scene.goes_on(0.03)  # about a gigabit a second


def monitor(scene: Scene, rng: Random, is_stalled: bool) -> None:
    reader, writer = scene.connect(), scene.connect()
    reader.run(("MONITOR",))
    if is_stalled:
        write(scene, rng, 60)
    while scene.goes_on():
        writer.run(("PING",))
        if not reader.socket.recv(1 << 22):
            raise ConnectionResetError("the server has closed the connection")


def drifting_sizes(scene: Scene, rng: Random, _: bool) -> None:
    client, size = scene.connect(), rng.choice([30_000, 100_000])
    while scene.goes_on():
        sizes = [rng.randint(size // 2, size * 3 // 2) for _ in range(20)]
        client.run(*(("SET", str(rng.random()), NOISE[:one]) for one in sizes))


def saves(scene: Scene, rng: Random, _: bool) -> None:
    client = scene.connect()
    while scene.goes_on():
        client.run(("BGSAVE",))
        write(scene, rng, 2)


def scripts(scene: Scene, rng: Random, _: bool) -> None:
    client, count = scene.connect(), rng.choice([100, 2000])
    while scene.goes_on(0.5):
        client.run(("EVAL", SCRIPT, 1, rng.randrange(100), count))


def index_builds(scene: Scene, rng: Random, _: bool) -> None:
    """Redis 7.2 gets the documents, but has no index."""
    client = scene.connect()
    for first in range(0, 20_000, 500):
        texts = (" ".join(f"w{rng.randrange(50_000)}" for _ in range(20)) for _ in range(500))
        client.run(*(("HSET", f"doc:{first + n}", "text", text) for n, text in enumerate(texts)))
    client.run(("FT.CREATE", "index", "PREFIX", 1, "doc:", "SCHEMA", "text", "TEXT"))
    scene.over.wait()
    client.run(("FT.DROPINDEX", "index"))


def resize(scene: Scene, rng: Random, _: bool) -> None:
    """The server may refuse it."""
    if isinstance(scene.server, Limited):
        command = ["-m", "shardctl", "-p", str(scene.server.port), "shards", "add", "--yes"]
        subprocess.run([sys.executable, *command], cwd=TREE, capture_output=True, check=False)


def replica(scene: Scene, rng: Random, is_stalled: bool) -> None:
    """A redis-server, which syncs beside the writes. A healthy one needs only one full sync."""
    copy = Oracle("--replicaof", "127.0.0.1", str(scene.server.port))
    scene.cleanup.callback(copy.kill)
    copy.start()
    write(scene, rng, rng.choice([0.5, 3]))
    if is_stalled:
        with processes.stopped(copy.pid):
            write(scene, rng, REPLY_SECONDS_MAX)
        return
    write(scene, rng, REPLY_SECONDS_MAX)
    if (syncs := int(info(scene.server, "stats")["sync_full"])) > 1:
        raise ConnectionResetError(f"it needed {syncs} full syncs")


def pages(scene: Scene, rng: Random, _: bool) -> None:
    """Values of 100 kB at 15 MB/s, which do not fit the gaps that smaller keys leave."""
    client = scene.connect()
    while scene.goes_on(0.02):
        client.run(*(("SET", str(rng.random()), NOISE[:100_000]) for _ in range(3)))


def burst(scene: Scene, rng: Random, _: bool) -> None:
    """Many clients at once each add two values of a megabyte."""

    def add(client: Connection) -> None:
        for _ in range(2):
            client.run(("SET", str(rng.random()), NOISE))

    with ThreadPoolExecutor(count := rng.choice([50, 150])) as pool:
        list(pool.map(add, [scene.connect() for _ in range(count)]))


def sorted_sets(scene: Scene, rng: Random, _: bool) -> None:
    client = scene.connect()
    while scene.goes_on(0.02):
        client.add_sorted_sets(range(first := rng.getrandbits(40), first + 100))


def jobs(scene: Scene, rng: Random, _: bool) -> None:
    """They pile up at 20 MB/s, outside any cache database."""
    client = scene.connect()
    client.run(("SELECT", 0))
    while scene.goes_on(0.02):
        client.run(*(("HSET", str(rng.random()), "data", NOISE[:2000]) for _ in range(200)))


def slow_consumer(scene: Scene, rng: Random, is_stalled: bool) -> None:
    """A subscriber, monitor or replica reads 3 MB/s of far more, so it may be dropped."""
    request = rng.choice([("SUBSCRIBE", "slow"), ("MONITOR",), ("PSYNC", "?", -1)])
    reader, writer = scene.connect(), scene.connect()
    reader.send([request])
    reader.socket.setblocking(False)
    while scene.goes_on(0.02):
        writer.run(*[("PUBLISH", "slow", "x" * 20_000)] * 25, ("SET", "published", 1))
        with contextlib.suppress(OSError):
            reader.socket.recv(0 if is_stalled else 60_000)


MAY_STALL: tuple[Holder, ...] = subscribers, blocks, pipelines, monitor, replica
HOLDERS = *MAY_STALL, many_clients, drifting_sizes, saves, scripts, index_builds, resize
CACHE_WRITERS: tuple[Holder, ...] = pages, sorted_sets, jobs, saves
