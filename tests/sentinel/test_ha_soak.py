"""A soak test of redis-py and BullMQ clients against `shardctl demo ha`.

The servers are restarted, killed and partitioned. Finally, a FLUSHALL is undone from the S3 backup.
"""

from __future__ import annotations

import contextlib
import itertools
import operator
import os
import re
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

import pytest
import redis

from shardctl.lifecycle.demo import HOST, Demo, start_ha
from tests.group.machines import private_network
from tests.integration.test_backup_s3 import s3  # noqa: F401
from tests.integration.test_programs_bullmq import SOURCE, packages  # noqa: F401
from tests.node.hosts import ip
from tests.sentinel.test_one_address import PATIENCE_SECONDS, settled_primary
from tests.support import processes
from tests.support.backups import run
from tests.support.servers import ROOT, free_ports
from tests.support.shardctl import command
from tests.swarm.nodes import until

pytestmark = [pytest.mark.distributed, pytest.mark.slow, pytest.mark.timeout(1800)]
MEGABYTES = 32
SOURCES = "127.0.1.1", "127.0.1.2", "127.0.1.3"
DROP_TABLE = 9


@pytest.fixture(autouse=True)
def namespace(packages):  # noqa: F811 (npm needs the network)
    """Run each test in its own network namespace, with a dead-end route for dropping packets.

    The namespace applies to this thread, and to the threads and processes that it starts.
    """
    with private_network():
        ip("rule add priority 100 lookup local")
        ip("rule delete priority 0")
        # Unlike a blackhole route, a dead-end link does not make connect() fail at once.
        ip("link add void up arp off type veth peer name sink")
        ip("link set sink up")
        Path("/proc/sys/net/ipv4/conf/void/route_localnet").write_text("1")
        ip(f"route add default dev void table {DROP_TABLE}")
        yield


class Machines(Demo):
    """A `shardctl demo` deployment that acts like three machines, to allow partitions.

    Each server and its sentinel connect from a source address that only the two of them use.
    """

    def spawn(self, role, lines):
        announce = "sentinel announce-ip" if role == "sentinel" else "replica-announce-ip"
        source = f"bind-source-addr {SOURCES[len(self.members) % 3]}"
        return super().spawn(role, (*lines, source, f"{announce} {HOST}"))

    @contextlib.contextmanager
    def partitioned(self, server):
        """Silently drop all packets between this server's machine and the other two.

        Clients can still reach all three.
        """
        rules = [
            f"priority 10 {direction} {SOURCES[source]} {end} {port} lookup {DROP_TABLE}"
            for source, target in itertools.permutations(range(3), 2)
            if self.members.index(server) in (source, target)
            for port in range(self.first_port + target, self.first_port + 9, 3)
            for direction, end in (("from", "dport"), ("to", "sport"))
        ]
        for rule in rules:
            ip(f"rule add {rule}")
        yield
        for rule in rules:
            ip(f"rule delete {rule}")


class Writers(contextlib.ExitStack):
    """Plain redis-py clients that add to a set. Any exception fails the test."""

    def __init__(self, port):
        super().__init__()
        self.acknowledged, self.confirmed = set(), set()  # confirmed: by both replicas
        self._counts, self._stop = [0] * 6, threading.Event()
        pool = self.enter_context(ThreadPoolExecutor(6))
        self.callback(self._stop.set)
        self._running = [pool.submit(self._write, port, number) for number in range(6)]

    def _write(self, port, number):
        # Half of the clients have no timeout, like older redis-py releases, so only the server can
        # end their wait.
        with redis.Redis(HOST, port, **{"socket_timeout": None} if number % 2 else {}) as client:
            while not self._stop.wait(0.1):
                member = b"%d:%d" % (number, self._counts[number])
                replies = client.pipeline(False).sadd("members", member).wait(2, 200).execute()
                self.acknowledged.add(member)
                if replies == [1, 2]:
                    self.confirmed.add(member)
                self._counts[number] += 1
                if number < 2:  # reconnect, to keep trying every server behind the balancer
                    client.connection_pool.disconnect()

    def await_progress(self):
        wanted = [count + 10 for count in self._counts]

        def has_progressed():
            assert not [writer.result() for writer in self._running if writer.done()]
            return all(map(operator.ge, self._counts, wanted, strict=False))

        until("every client writes", has_progressed)


def large_value(number):
    return Random(number).randbytes(1 << 20)


def test_one_address_survives_failures_and_a_flush(s3, packages, tmp_path):  # noqa: F811
    backup, log = f"{s3}/main", tmp_path / "queue.log"
    with (
        contextlib.ExitStack() as stack,  # exits last, so that no client waits for a server
        contextlib.closing(Machines(tmp_path, free_ports(10))) as demo,
    ):

        def spawn(words, **options):
            process = stack.enter_context(subprocess.Popen([*map(str, words)], cwd=ROOT, **options))
            stack.callback(process.kill)
            return process

        def jobs(state):
            return re.findall(rf"^{state} (\S+)\n", log.read_text(), re.MULTILINE)

        def await_traffic(stage):
            writers.await_progress()
            before = len(jobs("added")), len(jobs("completed"))
            until("jobs are added", lambda: len(jobs("added")) > before[0])
            until("jobs are completed", lambda: len(jobs("completed")) > before[1])
            print(f"{stage}: {len(writers.confirmed)} writes, {len(jobs('confirmed'))} jobs")

        def await_confirmations():
            before = len(writers.confirmed), len(jobs("confirmed"))
            until("a write is confirmed", lambda: len(writers.confirmed) > before[0])
            until("a job is confirmed", lambda: len(jobs("confirmed")) > before[1])

        start_ha(demo)
        address = demo.first_port + 9
        client = stack.enter_context(redis.Redis(HOST, address))
        target = "-h", HOST, "-p", str(address)
        spawn(command(None, "backup", "--follow", backup, "--spool", str(tmp_path), *target))
        for number in range(MEGABYTES):
            client.set(f"large:{number}", large_value(number))
        settings = {"PROGRAM_PORT": str(address), "PROGRAM_REPLICAS": "2"}
        queue = spawn(
            ["node", SOURCE / "confirmed.cjs"],
            env={**os.environ, **settings, "NODE_PATH": str(packages)},
            stdin=subprocess.PIPE,
            stdout=stack.enter_context(log.open("wb")),
        )

        until("Node.js has loaded BullMQ", lambda: jobs("added"), PATIENCE_SECONDS)
        writers = stack.enter_context(Writers(address))
        await_traffic("started")

        for server in demo.supervised:
            server.process.terminate()
            assert server.process.wait(PATIENCE_SECONDS) == 0
            demo.restart(server)
            demo.wait_for(server, ("INFO", "replication"), "sentinel_state:ready")
        await_traffic("restarted")
        planned, planned_jobs = set(writers.acknowledged), jobs("added")
        assert client.smembers("members") >= planned

        primary = settled_primary(demo)
        await_confirmations()
        pids = processes.tree(primary.process.pid)
        primary.process.kill()
        primary.process.wait()
        assert not processes.wait_gone(pids, PATIENCE_SECONDS)
        await_traffic("killed")
        demo.restart(primary)

        victim = settled_primary(demo)
        for role in ("primary", "replica"):
            await_confirmations()
            with demo.partitioned(victim):
                demo.wait_for(victim, ("INFO", "replication"), "sentinel_state:isolated")
                await_traffic(f"{role} cut off")
            assert settled_primary(demo) is not victim
            await_traffic("healed")
        await_confirmations()
        writers.close()
        queue.communicate(" ".join(planned_jobs).encode(), PATIENCE_SECONDS)
        assert queue.returncode == 0
        assert not re.findall(r"^(?:refused|failed) .*", log.read_text(), re.MULTILINE)
        members = client.smembers("members")
        assert members >= planned | writers.confirmed

        completed = client.zrange("bull:jobs:completed", 0, -1)
        client.flushall()
        print(run("undo", backup, "--before-flush", *target, answer="y\n"))
        assert client.smembers("members") == members
        assert client.zrange("bull:jobs:completed", 0, -1) == completed
        assert all(client.get(f"large:{at}") == large_value(at) for at in range(MEGABYTES))
    assert not [one.log for one in demo.members if "Traceback" in one.log.read_text()]
