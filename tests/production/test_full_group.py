"""A failover group in 512 MB a member, whose cache fills the memory beside jobs and sessions.

It runs examples/cache_and_queue.conf, with redis-py and BullMQ as clients. SHARDIS_GROUP_SECONDS
sets the length of the first test. With `-s`, it prints each new peak with its member, processes and
time, and at the end, even after a failure, every client or copy that a member dropped.
"""

import contextlib
import os
import re
import subprocess
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from random import Random
from types import SimpleNamespace

import pytest
import redis

from tests.integration.test_programs_bullmq import packages  # noqa: F401
from tests.production.test_job_queue import job_queue
from tests.sentinel.recorded_group import HOST, Group
from tests.support import processes
from tests.support.memory_peak import MemoryPeak
from tests.support.patience import until
from tests.support.replicas import info
from tests.support.servers import ROOT
from tests.support.shardctl import command, shardctl
from tests.swarm.test_job_queue import await_jobs

pytestmark = [pytest.mark.slow, pytest.mark.timeout(0), pytest.mark.usefixtures("ours_only")]
MB = 1 << 20
LIMIT = 512 * MB
SECONDS = float(os.environ.get("SHARDIS_GROUP_SECONDS", "1800"))
PATIENCE_SECONDS = 300
SESSIONS, SUBSCRIBERS = 5000, 3
DROPPED = re.compile(r" # .*(disconnect|clos|drop|evict)|Connection with replica", re.IGNORECASE)
LEVEL = re.compile(r"Memory is short \(level (\d)")


class Application(contextlib.ExitStack):
    """Clients that fill database 1 at `megabytes` a second, read it, publish and subscribe."""

    def __init__(self, port, megabytes, largest_block):
        super().__init__()
        self.port, self.megabytes, self.written = port, megabytes, 0
        self.largest_block = largest_block
        self.errors, self.heard, self.published = Counter(), Counter(), 0
        self._stop, self._pages = threading.Event(), 0
        with self.connect() as client, client.pipeline() as pipeline:
            for number in range(SESSIONS):
                pipeline.set(f"session:{number}", bytes(2000), ex=86_400)
            pipeline.set("lock:report", "held", px=86_400_000).execute()
            assert client.wait(2, 60_000) == 2
        pool = self.enter_context(ThreadPoolExecutor(3 + SUBSCRIBERS))
        steps = self._write, self._read, self._publish, *[self._listen] * SUBSCRIBERS
        running = [pool.submit(self._repeat, step, seed) for seed, step in enumerate(steps)]
        self.callback(lambda: [one.result() for one in running])
        self.callback(self._stop.set)

    def connect(self, database=0):
        return redis.Redis(HOST, self.port, database, socket_timeout=PATIENCE_SECONDS, retry=None)

    def _repeat(self, step, seed):
        random = Random(seed)
        with self.connect(1) as client:
            while not self._stop.is_set():
                try:
                    step(client, random)
                except redis.RedisError as error:
                    self.errors[f"{step.__name__}: {type(error).__name__}"] += 1
                    print(time.strftime("%T"), step.__name__, str(error)[-120:])
                    self._stop.wait(0.5)

    def _write(self, client, random):
        """redis-py sends a pipeline as one MULTI block. Now and then, it has the largest count."""
        size, pipeline = 0, client.pipeline()
        for _ in range(self.largest_block if random.random() < 0.005 else 100):
            length = random.randint(1000, 10_000) * (15 if random.random() < 0.01 else 1)
            pipeline.set(f"page:{self._pages}", bytes(length))
            self._pages, size = self._pages + 1, size + length
        began = time.monotonic()
        pipeline.execute()
        if size > 10 * MB:
            print(time.strftime("%T"), f"{size >> 20} MB in {time.monotonic() - began:.1f} s")
        self.written += size
        self._stop.wait(size / MB / self.megabytes)

    def _read(self, client, random):
        pipeline = client.pipeline(transaction=False)
        for _ in range(10_000 if random.random() < 0.01 else 50):
            pipeline.get(f"page:{self._pages - random.randrange(20_000)}")
        pipeline.execute()
        self._stop.wait(0.2)

    def _publish(self, client, random):
        client.publish("news", bytes(2 * MB if random.random() < 0.01 else 1000))
        self.published += 1
        self._stop.wait(0.1)

    def _listen(self, client, random):
        with client.pubsub(ignore_subscribe_messages=True) as subscriber:
            subscriber.subscribe("news")
            while not self._stop.is_set():
                self.heard[threading.get_ident()] += bool(subscriber.get_message(timeout=0.5))

    def check_sessions(self):
        with self.connect() as client:
            names = "lock:report", *(f"session:{number}" for number in range(SESSIONS))
            assert client.exists(*names) == len(names)


@pytest.fixture
def group(monkeypatch):
    monkeypatch.setenv("PROGRAM_REPLICAS", "1")
    with Group() as group:
        yield group.start(
            *("shards 1", "repl-backlog-size 64mb", "repl-timeout 15", "shutdown-timeout 10"),
            *(f"memory-limit {LIMIT}", f"include {ROOT}/examples/cache_and_queue.conf"),
            down_ms=5000,
        )


def settled(group):
    """Wait for both replicas, whose full sync can outlast `Group.primary`'s patience."""

    def are_online():
        return any(
            sum("state=online" in str(value) for value in info(server).values()) == 2
            for server in group.servers
        )

    until(are_online, PATIENCE_SECONDS)
    return group.primary()


class Member(MemoryPeak):
    """One server of the group, and its peak."""

    def __init__(self, server, role):
        super().__init__(server.pid)
        self.server, self.role, self._shown = server, role, 0

    def check_limit(self):
        if (peak := self.peak_bytes()) > self._shown:
            print(f"{self.role}: new peak of {self.moment}")
            self._shown = peak
        assert peak < LIMIT, f"the {self.role} took {self.moment}"

    def report(self):
        lines = self.server.log(10**6).splitlines()
        levels = Counter(match[1] for line in lines if (match := LEVEL.search(line)))
        others = [line for line in lines if not LEVEL.search(line)]
        dropped = list(filter(DROPPED.search, others))
        warnings = [line for line in others if " # " in line and line not in dropped]
        print(f"\n{self.role} on port {self.server.port}: peak of {self.moment}")
        print("Times at each step:", dict(sorted(levels.items())))
        print("Dropped:", *dropped or ["nothing"], sep="\n  ")
        print("Other warnings:", *warnings or ["none"], sep="\n  ")
        with contextlib.suppress(OSError, EOFError):
            fields = info(self.server, "memory") | info(self.server, "stats")
            counted = "_drops_|^sync_(full|partial)|evicted_clients|_disconnections"
            print({name: n for name, n in fields.items() if re.search(counted, name) and n != "0"})


def test_it_stays_within_its_limit_while_a_replica_freezes(group, packages, tmp_path):  # noqa: F811
    primary, random, log = group.primary(), Random(0), tmp_path / "queue.log"
    frozen, healthy = (server for server in group.servers if server is not primary)
    roles = {primary: "primary", frozen: "frozen replica", healthy: "healthy replica"}
    with contextlib.ExitStack() as stack:
        members = [stack.enter_context(Member(*pair)) for pair in roles.items()]
        for member in reversed(members):
            stack.callback(member.report)
        application = stack.enter_context(
            Application(primary.front, megabytes=6, largest_block=4000)
        )
        stack.callback(lambda: print(f"{application.written >> 20} MB; {application.errors}"))
        stack.enter_context(job_queue(SimpleNamespace(port=primary.front), packages, log))
        until(lambda: info(primary, "stats")["evicted_keys"] != "0", PATIENCE_SECONDS)
        deadline = time.monotonic() + SECONDS
        while time.monotonic() < deadline:
            for server in group.servers:
                server.ask("BGSAVE SCHEDULE")
            time.sleep(random.uniform(0, 10))
            seconds = random.choice([3, 12, 40])
            print(time.strftime("%T"), f"freezing for {seconds} s, load {os.getloadavg()[0]:.1f}")
            with contextlib.ExitStack() as freeze:
                for pid in frozen.pids():
                    freeze.enter_context(processes.stopped(pid))
                time.sleep(seconds)
            assert settled(group) is primary
            await_jobs(log, "completed")
            time.sleep(random.uniform(5, 25))
            for member in members:
                member.check_limit()
        application.check_sessions()
        assert healthy.log(10**6).count("Full resync from") == 1
        assert not application.errors
        assert info(primary, "stats")["evicted_clients"] == "0"
        assert min(application.heard.values()) > application.published - 10
    assert max(member.peak_bytes() for member in members) < LIMIT


def test_only_the_cache_is_lost_in_a_split_a_failover_and_a_restart(group, packages, tmp_path):  # noqa: F811
    primary, log = group.primary(), tmp_path / "queue.log"
    front = next(server for server in group.servers if server is not primary).front

    def write_twice_the_memory():
        goal = application.written + 2 * LIMIT
        until(lambda: application.written > goal, PATIENCE_SECONDS * 2)
        await_jobs(log, "completed")
        application.check_sessions()

    def set_limit(megabytes):
        for server in group.servers:
            assert server.ask(f"CONFIG SET memory-limit {megabytes}mb") == "OK"
        write_twice_the_memory()
        return int(info(settled(group), "memory")["mem_cached"]) / MB

    with (
        Application(front, megabytes=30, largest_block=500) as application,
        job_queue(SimpleNamespace(port=front), packages, log),
    ):
        write_twice_the_memory()
        subprocess.run(command(primary, "shards", "add", 1), check=True, timeout=PATIENCE_SECONDS)
        write_twice_the_memory()
        assert not application.errors
        assert shardctl(settled(group), "failover").returncode == 0
        primary.crash()
        primary.start(wait=False)
        assert settled(group) is not primary
        write_twice_the_memory()
        larger = set_limit(640)
        assert not [error for error in application.errors if "OutOfMemory" in error]
        # This is below what the server uses, so it refuses writes until it has evicted enough.
        assert larger - set_limit(512) == pytest.approx(128 * 0.8, abs=15)
        before = application.errors.copy()
        write_twice_the_memory()
        assert application.errors == before
        print(f"\n{application.written >> 20} MB written; {application.errors}")
