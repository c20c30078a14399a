"""In the guest: what each test does to the server. Emulation is slow, so none asserts a time."""

from __future__ import annotations

import contextlib
import itertools
import re
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.kernel import service
from tests.kernel.service import MIB, NOISE, NUMBERS, OK, PAGE, call, connect, info, surviving
from tests.support.patience import until
from tests.support.resp_client import RespClient, bulk, encode, parse

QUEUES = 8
CROWD_ROUNDS = 3
REFUSED_SHARE_MAX = 0.25
"""Most rounds refuse no write, but one that reaches step 4 can refuse half."""
MAXMEMORY = {
    (128, False): 25,
    (128, True): 31,
    (192, False): 76,
    (192, True): 95,
    (256, False): 128,
    (256, True): 153,
    (290, True): 176,
    (512, False): 304,
    (512, True): 329,
}
"""In MiB, by the limit and whether the cache is plain."""


def start_sized(megabytes: int, is_plain: bool) -> None:
    """A running server takes a moment to notice its new limit."""
    service.start(megabytes, is_plain=is_plain)
    until(lambda: info("memory")["maxmemory"] == MAXMEMORY[megabytes, is_plain] * MIB)


def start_full(megabytes: int, is_plain: bool) -> None:
    start_sized(megabytes, is_plain)
    until(lambda: not info("memory")["maxmemory_reduced_for"])  # by the previous test
    with surviving(keeps=0.9):
        service.fill()


def save_and_rewrite(is_plain: bool) -> None:
    start_full(256, is_plain)
    before = info("persistence")
    with surviving(keeps=0.85), service.repeating(service.trickle):
        for command in "BGSAVE", "BGREWRITEAOF":
            until(lambda command=command: call(command).startswith(b"+"))
            service.wait_for_saves()
    after = info("persistence")
    assert after["rdb_last_bgsave_status"] == after["aof_last_bgrewrite_status"] == "ok", after
    assert all(after[name] > before[name] for name in ("rdb_saves", "aof_rewrites")), after


def subscribers_stall(is_plain: bool, count: int, is_local: bool) -> None:
    """A Unix socket's output is the cgroup's `kernel` memory, and not `sock`."""
    start_full(256, is_plain)
    path, kind = (service.SOCKET, "kernel") if is_local else ("", "sock")
    with contextlib.ExitStack() as stack:
        clients = (RespClient(service.PORT, timeout=600, path=path) for _ in range(count + 1))
        reader, *stalled = map(stack.enter_context, clients)
        for client in reader, *stalled:
            client.call("SUBSCRIBE", "news")
        with surviving(keeps=0.85) as peaks, service.repeating(service.trickle):
            for _ in range(20):
                call("PUBLISH", "news", PAGE)
                assert reader.read_reply() == encode("message", "news", PAGE)
            time.sleep(5)
            memory, stats = info("memory"), info("stats")
        print(f"{stats['evicted_clients']} dropped, {memory['mem_held_clients']} bytes counted")
        assert peaks[kind] < 40, peaks
        assert stats["evicted_clients"] or memory["mem_held_clients"] > peaks[kind] * MIB // 2
        assert reader.call("PING") == encode("pong", "")


def subscribers_stall_with_room(count: int) -> None:
    """Sockets are not limited at first, and could take more than the container has."""
    service.start(512)
    assert call("FLUSHALL", "SYNC") == OK
    until(lambda: info("memory")["mem_free"] > 400 * MIB)
    time.sleep(1)  # for the next sweep
    with contextlib.ExitStack() as stack:
        for _ in range(count):
            stack.enter_context(connect()).call("SUBSCRIBE", "news")
        with surviving(keeps=0):
            for _ in range(40):
                call("PUBLISH", "news", PAGE)


def crowd_writes(is_plain: bool, megabytes: int, count: int, size: int, has_written: bool) -> None:
    """With `has_written`, each client first writes alone. Linux would then enlarge its buffer."""

    def write(client: RespClient) -> bytes:
        return client.call("SET", f"page:{next(NUMBERS)}", value)[:4]

    start_full(megabytes, is_plain)
    value, total = NOISE[:size], Counter[bytes]()
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(count) as pool:
        clients = [stack.enter_context(connect(1)) for _ in range(count)]
        if has_written:
            with surviving(keeps=0.85):
                assert set(map(write, clients)) == {b"+OK\r"}
        for _ in range(CROWD_ROUNDS):
            with surviving(keeps=0.6, may_refuse=True):
                replies = Counter(pool.map(write, clients))
            print(replies)
            total += replies
    assert total.keys() <= {b"+OK\r", b"-OOM"}, total
    assert total[b"-OOM"] <= REFUSED_SHARE_MAX * total.total(), total
    until(lambda: call("SET", "key", 1) == OK)


def idle_pool_connects(megabytes: int, count: int) -> None:
    start_full(megabytes, True)
    with contextlib.ExitStack() as stack, surviving(keeps=0.6):
        clients = [stack.enter_context(connect(1)) for _ in range(count)]
        assert {client.call("PING") for client in clients} == {b"+PONG\r\n"}


def limit_is_raised() -> None:
    """In 256 MB, room for a second shard would leave too little for the queue."""
    start_sized(256, False)
    assert call("FLUSHALL", "SYNC") == OK
    for _ in range(55):
        assert call("RPUSH", f"queue:{next(NUMBERS)}", *[PAGE] * 20) == b":20\r\n"
    seen = [info("memory")["maxmemory"]]
    with service.two_processors(), surviving(keeps=50 / 672):
        service.set_limit(1024)
        until(lambda: seen.append(info("memory")["maxmemory"]) or seen[-1] > 600 * MIB)
    assert seen == sorted(seen), set(seen)
    assert (seen[0], seen[-1]) == (128 * MIB, 672 * MIB)  # for one shard, and for two


def upgrade_and_restart() -> None:
    service.start(1024)
    assert (call("FLUSHALL", "SYNC"), call("SET", "key", "before")) == (OK, OK)
    old, restarts = map(service.unit_property, ("MainPID", "NRestarts"))
    service.shell("/opt/shardis/bin/shardctl --timeout 600 upgrade")
    until(lambda: not Path("/proc", old).exists())
    assert service.unit_property("MainPID") == str(info("server")["process_id"]) != old
    assert service.unit_property("ActiveState") == "active"
    assert service.unit_property("NRestarts") == restarts
    assert call("SET", "key", "after", "GET") == bulk(b"before")
    assert call("CONFIG", "REWRITE") == OK
    service.shell("systemctl stop shardis")
    assert service.unit_property("Result") == "success"
    service.start(1024)
    assert call("GET", "key") == bulk(b"after")


def split() -> None:
    assert call("CONFIG", "SET", "shards", 2) == OK
    until(lambda: (now := info("shards"))["shards"] == 2 and not now["shape_resizing"])
    until(lambda: not re.search(rb'"(waiting|moving)"', call("SHARDIS", "MOVES")))


def merge() -> None:
    """Return to one shard, for the next test."""
    assert call("FLUSHALL", "SYNC") == OK
    until(lambda: call("CONFIG", "SET", "shards", 1) == OK)
    until(lambda: (now := info("shards"))["shards"] == 1 and not now["shape_resizing"])


def write_until_the_power_fails() -> Iterator[int]:
    """Yield the number of each acknowledged transaction. They span two shards and AOF rewrites."""
    service.start(1024)
    assert call("FLUSHALL", "SYNC") == OK
    split()
    assert call("CONFIG", "SET", "appendfsync", "always") == OK
    with connect() as client:
        for number in itertools.count(1):
            writes = [("RPUSH", f"queue:{one}", number) for one in range(QUEUES)]
            reply = client.pipeline([("MULTI",), *writes, ("EXEC",)])[-1]
            assert reply == b"*%d\r\n" % QUEUES + b":%d\r\n" % number * QUEUES, reply
            if number % 100 == 0:
                client.call("BGREWRITEAOF")
            yield number


def recover(acknowledged: int) -> None:
    service.start(1024)
    (reply,) = {call("LRANGE", f"queue:{one}", 0, -1) for one in range(QUEUES)}
    numbers = [int(one.value) for one in parse(reply).value]
    print(f"{len(numbers)} transactions survived, {acknowledged} were seen acknowledged")
    assert numbers == list(range(1, max(len(numbers), acknowledged) + 1))
    assert call("SET", "key", 1) == OK


def sync_when_full(is_plain: bool, megabytes: int) -> None:
    """The replica runs outside the limit."""
    start_full(megabytes, is_plain)
    port, syncs = service.PORT + 1, info("stats")["sync_full"]
    options = f"--port {port} --shards 1 --io-workers 1 --replicaof 127.0.0.1 {service.PORT}"
    command = "/opt/shardis/bin/shardis-server", *options.split(), "--save", ""
    with tempfile.TemporaryDirectory() as folder, subprocess.Popen(command, cwd=folder) as replica:
        try:
            with surviving(keeps=0.75), service.repeating(service.trickle):
                until(lambda: info("replication", port)["master_link_status"] == "up")
            until(lambda: info("keyspace", port) == info("keyspace"))
            assert info("stats")["sync_full"] == syncs + 1
        finally:
            replica.terminate()


def upgrade_when_full(is_plain: bool, megabytes: int, keeps: float) -> None:
    start_full(megabytes, is_plain)
    old, kills = service.unit_property("MainPID"), service.figures(Path("/proc/vmstat"))["oom_kill"]
    service.shell("/opt/shardis/bin/shardctl --timeout 1200 upgrade")
    until(lambda: not Path("/proc", old).exists())
    assert service.figures(Path("/proc/vmstat"))["oom_kill"] == kills
    with surviving(keeps=keeps):
        service.trickle()


def split_when_full(is_plain: bool, megabytes: int) -> None:
    start_full(megabytes, is_plain)

    def report() -> None:
        memory = info("memory")
        print(memory["mem_pressure"], memory["mem_free"] // MIB, call("SHARDIS", "MOVES")[:400])
        time.sleep(2)

    with surviving(keeps=0.85), service.repeating(service.trickle, report):
        split()
    print(info("shards"))
    keys = re.findall(rb"shard\d+:.*?\bkeys=(\d+)", call("INFO", "shards"))
    assert len(keys) == 2, keys
    assert max(map(int, keys)) < 1.2 * min(map(int, keys)), keys
