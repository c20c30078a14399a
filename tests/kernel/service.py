"""In the guest: the shipped systemd unit, with examples/cache_and_queue.conf and a memory limit."""

from __future__ import annotations

import contextlib
import itertools
import random
import re
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.support.patience import until
from tests.support.resp_client import RespClient, integer, parse

MIB = 1 << 20
OK = b"+OK\r\n"
PORT = 6379
SOURCE = Path("/opt/source")
CONFIG = Path("/etc/shardis/shardis.conf")
CGROUP = Path("/sys/fs/cgroup/system.slice/shardis.service")
SOCKET = "/var/lib/shardis/shardis.sock"
NOISE = random.Random(0).randbytes(MIB)
PAGE = NOISE[:50_000]
NUMBERS = itertools.count()


def shell(script: str) -> str:
    command = "sh", "-ec", f"exec 2>&1; {script}"
    done = subprocess.run(command, cwd=SOURCE, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{script}: {done.stdout}"
    return done.stdout.strip()


def logs() -> str:
    kernel = re.findall(r"(?m)^(?:(?:anon|file|sock|file_dirty) \d+|.*Killed.*)$", journal("-k"))
    return "\n".join([journal("-u shardis -n 40"), *kernel[-20:]])


def journal(options: str) -> str:
    return shell(f"journalctl --no-pager -o cat {options}")


def unit_property(name: str) -> str:
    return shell(f"systemctl show --value -p {name} shardis")


def set_limit(megabytes: int) -> None:
    shell(f"systemctl set-property --runtime shardis MemoryMax={megabytes}M")


@contextlib.contextmanager
def two_processors() -> Iterator[None]:
    (online := Path("/sys/devices/system/cpu/cpu1/online")).write_text("1")
    try:
        yield
    finally:
        online.write_text("0")


def make_room_for_limit(megabytes: int) -> None:
    """Empty the server before its limit is lowered, or the kernel would kill it."""
    if (
        unit_property("ActiveState") == "active"
        and int(unit_property("MemoryMax")) > megabytes * MIB
    ):
        assert call("FLUSHALL", "SYNC") == OK
        until(lambda: figures(CGROUP / "memory.stat")["anon"] < 90 * MIB)


def start(megabytes: int, *, is_plain: bool = False) -> None:
    """Make sure that the server runs in this limit. At first, follow deploy/README.md.

    With `is_plain`, it has no cache database and no AOF, and so takes the largest `maxmemory`.
    """
    if not CONFIG.exists():
        steps = re.search(r"(?ms)^cd deploy$.*?(?=^```)", (SOURCE / "deploy/README.md").read_text())
        install, enable = steps[0].strip().rsplit("\n", 1)
        shell(f"{install}\ncat ../examples/cache_and_queue.conf >>{CONFIG}")
        shell(f"echo unixsocket {SOCKET} >>{CONFIG}")
        set_limit(megabytes)
        shell(enable)
    else:
        make_room_for_limit(megabytes)
        set_limit(megabytes)
        is_running = unit_property("ActiveState") == "active"
        shell("systemctl start shardis")
        if is_running:  # an earlier test may have got a shard killed
            until(lambda: call("SET", "key", 1) == OK)
    assert call("PING") == b"+PONG\r\n"  # the unit is ready only once the data is loaded
    policy, caches = ("allkeys-lru", "") if is_plain else ("noeviction", "allkeys-density 1")
    assert call("CONFIG", "SET", "maxmemory-policy", policy, "cache-databases", caches) == OK
    assert call("CONFIG", "SET", "appendonly", "no" if is_plain else "yes") == OK
    wait_for_saves()


def connect(database: int = 0, port: int = PORT) -> RespClient:
    client = RespClient(port, timeout=600)
    if database:
        assert client.call("SELECT", database) == OK
    return client


def call(*words: bytes | str | int, port: int = PORT) -> bytes:
    with connect(port=port) as client:
        return client.call(*words)


def info(section: str, port: int = PORT) -> dict[str, int | str]:
    text = parse(call("INFO", section, port=port)).value.decode()
    pairs = re.findall(r"(?m)^(\w+):(.*)\r$", text)
    return {name: int(value) if value.isdigit() else value for name, value in pairs}


def figures(path: Path) -> dict[str, int]:
    return {name: int(value) for name, value in map(str.split, path.read_text().splitlines())}


def write_pages(count: int) -> list[bytes]:
    with connect(1) as client:
        return client.pipeline(("SET", f"page:{next(NUMBERS)}", PAGE) for _ in range(count))


def trickle() -> None:
    assert set(write_pages(5)) == {OK}
    time.sleep(0.5)


def fill() -> None:
    """Write to the cache until it evicts."""
    evicted = info("stats")["evicted_keys"]
    while info("stats")["evicted_keys"] == evicted:
        assert set(write_pages(100)) == {OK}
    wait_for_saves()


def wait_for_saves() -> None:
    busy = "aof_rewrite_in_progress", "aof_rewrite_scheduled", "rdb_bgsave_in_progress"
    until(lambda: not any(map(info("persistence").get, busy)))


@contextlib.contextmanager
def repeating(*steps: Callable[[], object]) -> Iterator[None]:
    """Repeat each step in a thread during the block, and raise its exception afterwards."""
    over = threading.Event()

    def repeat(step: Callable[[], object]) -> None:
        while not over.is_set():
            step()

    with ThreadPoolExecutor(len(steps)) as pool:
        results = pool.map(repeat, steps)
        try:
            yield
        finally:
            over.set()
        list(results)


@contextlib.contextmanager
def surviving(*, keeps: float, may_refuse: bool = False) -> Iterator[Counter[str]]:
    """Queue jobs during the block. None may be lost, and the kernel may kill no process.

    Afterwards, the keys must still take the share `keeps` of `maxmemory`.
    Yields the peaks of the cgroup's memory.stat, in MiB.
    """
    kills = figures(Path("/proc/vmstat"))["oom_kill"]
    peaks, replies, queue = Counter[str](), [], f"jobs:{next(NUMBERS)}"

    def sample() -> None:
        stat = figures(CGROUP / "memory.stat")
        stat["unreclaimable"] = stat["anon"] + stat["sock"] + stat["shmem"]
        for name in "unreclaimable", "anon", "sock", "kernel", "file_dirty":
            peaks[name] = max(peaks[name], stat[name] // MIB)
        time.sleep(0.2)

    def enqueue() -> None:
        replies.append(client.call("RPUSH", queue, "job"))
        time.sleep(0.2)

    try:
        with connect() as client, repeating(sample, enqueue):
            yield peaks
    finally:
        refused = [one for one in replies if one.startswith(b"-")]
        print(f"peaks in MiB: {dict(peaks)}; {len(refused)} of {len(replies)} jobs refused")
        assert figures(Path("/proc/vmstat"))["oom_kill"] == kills, "the kernel has killed a process"
    assert all(may_refuse and one.startswith(b"-OOM") for one in refused), refused[0]
    memory = info("memory")
    if memory["cache_databases"]:  # a plain cache may evict the queue
        assert call("LLEN", queue) == integer(len(replies) - len(refused))
    print(f"the keys take {memory['used_memory'] // MIB} of {memory['maxmemory'] // MIB} MiB")
    assert memory["used_memory"] >= keeps * memory["maxmemory"]
