"""Three real servers and three sentinels with short timeouts, and clients to write to them.

The clients record which writes were acknowledged.
"""

from __future__ import annotations

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.sentinel.fleet import PATIENCE_SECONDS, Fleet, Process, fields
from tests.support.replicas import info
from tests.support.servers import free_ports

HOST = "127.0.0.1"


def connect(port, seconds=PATIENCE_SECONDS):
    return redis.Redis(HOST, port, socket_timeout=seconds, retry=Retry(NoBackoff(), 0))


class Group(Fleet):
    def start(self, *lines, down_ms=3000):
        self.servers = [Process("shardis") for _ in range(3)]
        self.sentinels = [Process("ours") for _ in range(3)]
        shared = (
            *("io-workers 1", "protected-mode no", "enable-debug-command local"),
            *("min-replicas-to-write 1", "min-replicas-max-lag 3", "repl-ping-replica-period 1"),
            *("repl-backlog-size 16mb", "shutdown-timeout 1", "sentinel-group main"),
            "sentinel-servers " + " ".join(f"{HOST}:{one.port}" for one in self.servers),
            "sentinel-addresses " + " ".join(f"{HOST}:{one.port}" for one in self.sentinels),
        )
        for server in self.servers:
            server.front = free_ports(1)
            self._launch(server, *shared, f"primary-port {server.front}", *lines)
        for sentinel in self.sentinels:
            self._launch(
                sentinel,
                f"sentinel monitor main {HOST} {self.servers[0].port} 2",
                f"sentinel down-after-milliseconds main {down_ms}",
                "sentinel failover-timeout main 6000",
            )
        self.ready()
        for sentinel in self.sentinels:
            sentinel.ask("SENTINEL DEBUG tilt-trigger 600000 info-period 1000 publish-period 500")
        return self

    def _launch(self, process, *lines):
        with process.file.open("a") as file:
            file.write("\n".join((*lines, "")))
        self.processes.append(process)
        self.callback(process.kill)
        process.start(wait=False)

    def primary(self):
        """Wait until all sentinels agree on the primary, and return it.

        They must also see both replicas as healthy, connected and promotable.
        """

        def settled():
            ports = {one.primary_port() for one in self.sentinels}
            for one in self.sentinels:
                replicas = list(map(fields, one.ask("SENTINEL REPLICAS main")))
                group = fields(one.ask("SENTINEL MASTER main"))
                states = [
                    (r["flags"], r["master-link-status"], r["slave-priority"]) for r in replicas
                ]
                if states != [("slave", "ok", "100")] * 2 or group["flags"] != "master":
                    return False
                if one.healthy("sentinels") < 2:
                    return False
                ports.update(int(replica["master-port"]) for replica in replicas)
            found[:] = [one for one in self.servers if {one.port} == ports]
            return found and info(found[0]).get("min_slaves_good_slaves") == "2"

        found = []
        self.until(settled)
        return found[0]

    def pid_of(self, server, process):
        line = server.ask("INFO workers shards").partition(f"\n{process}:")[2]
        return int(line.partition("pid=")[2].partition(",")[0])

    @contextlib.contextmanager
    def writing(self, writers=("a", "b", "c", "d", "ab")):
        """During the `with` block, keep sending single-shard and cross-shard writes.

        Each letter of a writer's name is a key that it writes.
        On exit, check that the primary has every acknowledged write.
        """
        acknowledged, stop = {name: set() for name in writers}, threading.Event()

        def write(name):
            number = 0
            while not stop.wait(0.05):
                number += 1
                server = self.servers[(number + ord(name[0])) % 3]
                with contextlib.suppress(redis.RedisError), connect(server.front) as client:
                    while not stop.wait(0.005):
                        number += 1
                        pipeline = client.pipeline(transaction=len(name) > 1)
                        for key in name:
                            pipeline.sadd(key, f"{name}{number}")
                        pipeline.execute()
                        acknowledged[name].add(f"{name}{number}")

        def await_writes():
            before = {name: len(members) for name, members in acknowledged.items()}
            self.until(lambda: all(len(acknowledged[name]) > before[name] for name in before))

        with ThreadPoolExecutor(len(acknowledged)) as pool:
            writers = [pool.submit(write, name) for name in acknowledged]
            try:
                await_writes()
                yield
                primary = self.primary()
                await_writes()
            finally:
                stop.set()
        for writer in writers:
            writer.result()
        for name, members in acknowledged.items():
            for key in name:
                lost = members - set(primary.ask(f"SMEMBERS {key}"))
                assert not lost, f"{len(lost)} acknowledged writes were lost\n{primary.log()}"
