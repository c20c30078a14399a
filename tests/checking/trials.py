"""Runs the checking workload on real servers, while one of the primary's processes stalls or dies.

After each fault it checks the primary, the replicas, and what those showed during the fault. At the
end it checks a restored continuous backup.
"""

from __future__ import annotations

import contextlib
import math
import os
import signal
import time
from random import Random

from tests.checking.clients import COMMIT_PATHS, MIXED, Clients
from tests.checking.ledger import Outcome
from tests.checking.multiplexed import Multiplexed
from tests.sentinel.fleet import PATIENCE_SECONDS, Process
from tests.sentinel.recorded_group import HOST, Group
from tests.support import backups, processes
from tests.support.replicas import await_sync, info
from tests.support.resp_client import RespClient

PROCESSES = "shard", "worker", "replicator", "router"
FAULTS = "kill", "stall", "stall, then kill", "stall, then crash the server"
TRAFFIC = {name: [name, name, name, "bundle"] for name in COMMIT_PATHS}
TRAFFIC |= {"mixed": MIXED, "events": MIXED, "messages": ["messages"]}
STALL_SECONDS = 1.5  # longer than the stream and other messages wait for a shard
LONGER_SECONDS = 0.1, 1, 6  # the last can cause a failover
SAMPLES = 2


class Trial(Group):
    """Three servers and their sentinels. A failover may lose what WAIT did not confirm."""

    lines, may_lose = (), True

    def launch(self, *lines):
        self.start(*lines, *self.lines)
        self.primary()
        for sentinel in self.sentinels:  # the default, so that the stream can fall silent
            sentinel.ask("SENTINEL DEBUG publish-period 2000")

    def begin(self, directory, seed, shards=2):
        self.random, self._directory = Random(seed), directory
        self.launch(f"shards {shards}", "io-workers 2", "auto-unite no")
        self._settle()
        (directory / "backup").mkdir(parents=True)
        self.enter_context(
            backups.following(self.servers[-1].front, directory / "backup", directory)
        )
        self.clients = Clients(self._connect, writers=6, wait_for=2 * self.may_lose, seed=seed)
        self.enter_context(self.clients)
        self.multiplexed = Multiplexed(self.clients, Random(seed))

    def _connect(self, turn):
        return RespClient(self.servers[turn % len(self.servers)].front)

    def _settle(self):
        self._primary = self.primary()

    def step(self, fault, process, traffic, *, has_witnesses=True, stalls=1):
        """Inject one fault. Up to `stalls` stalls precede it, until one exposes a write."""
        print(time.strftime("%T"), f"{process} of {self._primary.port}: {fault}; {traffic}")
        clients = self.clients
        with self._primary.client(PATIENCE_SECONDS) as client:
            events = "E$" * (traffic == "events")
            assert client.call("CONFIG", "SET", "notify-keyspace-events", events) == b"+OK\r\n"
        pids, began = self._pids(process), time.monotonic()
        clients.paths, clients.pause = TRAFFIC[traffic], 0.002
        clients.has_witnesses = has_witnesses
        self.check(began, self._inject(fault, pids, stalls))

    def check(self, began, samples):
        """Check all servers, and what replicas have shown, after a fault from `began` on."""
        clients, workload = self.clients, self.clients.workload
        clients.has_witnesses, clients.pause = True, 0.1
        samples += self._sample_replicas(0.6)
        self._settle()
        clients.await_writes(1)
        with clients.paused():
            self._settle()
            if self.may_lose:
                workload.ledger.allow_loss(began - 1)
            for data in samples:
                workload.check(data, -math.inf, is_copy=True)
            workload.check(expected := self._read(self._primary))
            for replica in self._replicas():
                await_sync(self._primary, replica)
                assert self._read(replica) == expected, "a replica differs"

    def _pids(self, process):
        if process == "router":
            return [self._primary.pid]
        fields = info(self._primary, "workers") | info(self._primary, "shards")
        names = [name for name in fields if name.rstrip("0123456789") == process]
        self.random.shuffle(names)
        return [self.pid_of(self._primary, name) for name in names]

    def _inject(self, fault, pids, stalls):
        samples = []
        for left in reversed(range(stalls)):
            self.clients.await_writes(2)
            time.sleep(self.random.uniform(0.1, 0.3))
            with processes.stopped(pid := pids[left % len(pids)]):
                samples += self._sample_replicas(STALL_SECONDS) if "stall" in fault else []
                if left and not (samples and self._is_exposed(samples[-1])):
                    continue
                if "crash" in fault or ("kill" in fault and pid == self._primary.pid):
                    self._primary.crash()
                    self._primary.start(wait=False)
                elif "kill" in fault:
                    os.kill(pid, signal.SIGKILL)
                else:
                    samples += self._sample_replicas(self.random.choice(LONGER_SECONDS))
                return samples

    def _is_exposed(self, sample):
        """Whether some client has seen an unanswered write that this sample of a replica lacks."""
        return any(
            one.witness and one.token not in sample[one.places[0][0]]
            for one in self.clients.workload.ledger.writes
            if one.outcome is Outcome.IN_DOUBT
        )

    def _replicas(self):
        return [server for server in self.servers if server is not self._primary]

    def _sample_replicas(self, seconds):
        samples = []
        for _ in range(SAMPLES):
            time.sleep(seconds / SAMPLES)
            with contextlib.suppress(ConnectionError, IndexError):
                samples.append(self._read(self.random.choice(self._replicas())))
        return samples

    def _read(self, server):
        with server.client(PATIENCE_SECONDS) as client:
            data = self.clients.workload.read(client)
        return {key: sorted(v) if key.endswith("coins") else v for key, v in data.items()}

    def check_backup(self):
        self.clients.drain()
        archive, restored = self._directory / "backup", self._directory / "restored"
        backups.run("restore", archive, restored, "--at", backups.covered_second(archive))
        server = self.add("shardis", f"dir {restored}")
        self.until(lambda: server.ask("DBSIZE").isdigit())
        self.clients.workload.check(self._read(server))


class SyncTrial(Trial):
    """The same with min-sync-replicas, which may lose nothing that any client has seen."""

    lines, may_lose = ("min-sync-replicas 1",), False

    def _settle(self):
        self.until(lambda: all(info(one).get("sync_guarantee") == "active" for one in self.servers))
        super()._settle()


class AofTrial(Trial):
    """A primary that keeps its role, and a replica. Its AOF may lose nothing either."""

    may_lose = False

    def launch(self, *lines):
        primary, replica = self.servers = [Process("shardis"), Process("shardis")]
        primary.front = replica.front = primary.port
        self._launch(primary, *lines)
        self._launch(replica, f"replicaof {HOST} {primary.port}")

    def primary(self):
        primary, replica = self.servers
        self.until(lambda: primary.ask("DBSIZE").isdigit() and self.pid_of(primary, "shard0"))
        self.until(lambda: info(replica)["master_link_status"] == "up")
        return primary


TOPOLOGIES = {"aof": AofTrial, "group": Trial, "sync": SyncTrial}


@contextlib.contextmanager
def trial(topology, directory, seed=0, shards=2):
    with TOPOLOGIES[topology]() as this:
        try:
            this.begin(directory, seed, shards)
            yield this
            this.check_backup()
        except Exception:
            print(this.logs())
            raise
        print(dict(this.clients.workload.served), dict(this.clients.workload.observed))
        print(dict(this.multiplexed.counts))
