"""shardctl demo: runs a throwaway deployment of a chosen topology on this machine."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import click

from shardctl.common import render
from shardctl.common.client import CLIENT_ERRORS, Client, ProtocolError, Target
from shardctl.common.key_slots import SLOTS
from shardctl.common.options import refuse
from shardctl.lifecycle.demo_balancer import Balancer
from shardctl.lifecycle.demo_split import show_splits

HOST: Final = "127.0.0.1"
GROUP: Final = "mymaster"
FAILURE_MS: Final = 3000
START_SECONDS: Final = 120.0
STOP_SECONDS: Final = 15.0
POLL_SECONDS: Final = 0.1
RESTART_SECONDS: Final = 1.0
CONFIG: Final = "demo.conf"
PID_FILE: Final = "pid"
LOG_LINES: Final = 10
PORT_MAX: Final = 55_000  # leaves room for the cluster bus ports, which are 10000 higher
SERVER: Final = ("shards 2", "io-workers 1", "repl-diskless-sync-delay 0", "shutdown-timeout 1")


@dataclass(slots=True)
class Member:
    role: str
    port: int
    log: Path
    process: subprocess.Popen[bytes]

    def call(self, *words: object) -> Any:
        with Client(Target(HOST, self.port)) as client:
            return client.call(*map(str, words))

    @property
    def pid(self) -> int | None:
        """The current PID of this server or sentinel, or None if it has exited."""
        if self.process.poll() is None:
            return self.process.pid
        # A live upgrade replaces the original process, so consult the PID file. Trust it only if
        # that process is in the same Unix session as the original one.
        with contextlib.suppress(OSError, ValueError):
            pid = int(self.log.with_name(PID_FILE).read_text())
            state, _, _, session, *_ = Path(f"/proc/{pid}/stat").read_text().split(")")[-1].split()
            if state != "Z" and int(session) == self.process.pid:
                return pid
        return None

    def signal(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError):
            if pid := self.pid:
                os.kill(pid, number)

    def wait(self, seconds: float) -> None:
        """Wait for the process to exit. Send SIGKILL if it still runs after `seconds`."""
        deadline = time.monotonic() + seconds
        while self.pid:
            if time.monotonic() > deadline:
                self.signal(signal.SIGKILL)
            time.sleep(POLL_SECONDS / 10)
        self.process.communicate()


def _launch(role: str, log: Path) -> subprocess.Popen[bytes]:
    mode = ["--sentinel"] if role == "sentinel" else []
    with log.open("ab") as output:
        return subprocess.Popen(
            [sys.executable, "-P", "-m", "shardis.child", str(log.with_name(CONFIG)), *mode],
            cwd=log.parent,
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=subprocess.STDOUT,
            env={**os.environ, "PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path))},
            start_new_session=True,
        )


class Demo:
    """Starts and stops the demo's servers and sentinels, which listen on consecutive ports.

    They exit when shardctl does, even after kill -9.
    """

    def __init__(self, directory: Path, first_port: int, min_sync_replicas: int = 0) -> None:
        self.directory = directory
        self.first_port = first_port
        self.min_sync_replicas = min_sync_replicas
        self.members: list[Member] = []
        self.supervised: list[Member] = []
        self.balancer: Balancer | None = None
        self.script: Iterator[None] = iter(())  # the main loop advances it on every iteration

    def start(self, roles: Iterable[str], *lines: str) -> list[Member]:
        """Start one process per role, such as "replica", and wait until each answers PING.

        `lines` are added to each process's config file.
        """
        started = [self.spawn(role, lines) for role in roles]
        for member in started:
            self.wait_for_port(member)
            self.wait_for(member, ("PING",), "PONG")
        return started

    def spawn(self, role: str, lines: Iterable[str]) -> Member:
        port = self.first_port + len(self.members)
        directory = self.directory / str(port)
        directory.mkdir()
        config, log = directory / CONFIG, directory / "log"
        own = f"bind {HOST}", f"port {port}", f"pidfile {PID_FILE}"
        config.write_text("\n".join((*own, *lines, "")))
        self.members.append(Member(role, port, log, _launch(role, log)))
        return self.members[-1]

    def restart(self, member: Member) -> None:
        """Stop a member's process if it still runs, and start another with the same files."""
        member.signal(signal.SIGTERM)
        member.wait(START_SECONDS)
        member.process = _launch(member.role, member.log)

    def supervise(self) -> None:
        """Restart each server in `self.supervised` that has exited, as an init system would."""
        for member in self.supervised:
            if member.pid is None:
                time.sleep(RESTART_SECONDS)
                self.restart(member)
                click.echo(f"Restarted the server on port {member.port}: pid {member.process.pid}")

    def wait_for_port(self, member: Member) -> None:
        """Wait until the process that answers on the member's port is the member itself.

        Another server may be listening there, and the demo must not reconfigure it.
        """
        self.wait_for(member, ("INFO", "server"), f"process_id:{member.pid}\r")

    def wait_for(self, member: Member, command: Iterable[object], text: str) -> None:
        """Send `command` to `member` repeatedly, until the reply contains `text`.

        If the member dies or START_SECONDS pass, print the end of its log and exit.
        """
        deadline = time.monotonic() + START_SECONDS
        while member.pid and time.monotonic() < deadline:
            with contextlib.suppress(*CLIENT_ERRORS):
                if text in str(member.call(*command)):
                    return
            time.sleep(POLL_SECONDS)
        log = member.log.read_text(errors="replace").splitlines()[-LOG_LINES:]
        refuse("\n".join((f"The {member.role} on port {member.port} did not get ready:", *log)))

    def close(self) -> None:
        if self.balancer is not None:
            self.balancer.close()
        for member in self.members:
            member.signal(signal.SIGTERM)
        for member in self.members:
            member.wait(STOP_SECONDS)


def _replicated(demo: Demo, count: int) -> list[Member]:
    (primary,) = demo.start(["primary"], *SERVER)
    replicas = demo.start(["replica"] * count, *SERVER, f"replicaof {HOST} {primary.port}")
    for replica in replicas:
        demo.wait_for(replica, ("INFO", "replication"), "master_link_status:up")
    return [primary, *replicas]


def start_split(demo: Demo) -> list[str]:
    dashboard = demo.first_port + 1
    lines = "io-workers 1", 'save ""', "enable-debug-command local", f"dashboard-port {dashboard}"
    (server,) = demo.start(["primary"], *lines)
    demo.script = show_splits(Target(HOST, server.port))
    return [
        f"shardctl top -p {server.port}    # or open http://{HOST}:{dashboard}",
        f"redis-cli -p {server.port} info shards",
        f"redis-benchmark -p {server.port} -t set,get -r 200000 -l    # sees no error either",
    ]


def start_replica(demo: Demo) -> list[str]:
    primary, replica = _replicated(demo, 1)
    return [
        f"redis-cli -p {primary.port} set greeting hello",
        f"redis-cli -p {replica.port} get greeting",
        f"redis-cli -p {primary.port} failover    # swap the roles",
        f"redis-cli -p {replica.port} role",
    ]


def _sentinels(demo: Demo, port: int, down_ms: int, failover_ms: int) -> list[Member]:
    sentinels = demo.start(
        ["sentinel"] * 3,
        f"sentinel monitor {GROUP} {HOST} {port} 2",
        f"sentinel down-after-milliseconds {GROUP} {down_ms}",
        f"sentinel failover-timeout {GROUP} {failover_ms}",
    )
    for sentinel in sentinels:
        demo.wait_for(sentinel, ("INFO", "sentinel"), "slaves=2,sentinels=3")
    return sentinels


def start_sentinel(demo: Demo) -> list[str]:
    primary, *_ = _replicated(demo, 2)
    sentinels = _sentinels(demo, primary.port, FAILURE_MS, 3 * FAILURE_MS)
    return [
        f"redis-cli -p {primary.port} set greeting hello",
        f"kill -9 {primary.process.pid}    # a replica takes over in a few seconds",
        f"redis-cli -p {sentinels[0].port} sentinel get-master-addr-by-name {GROUP}",
    ]


def start_ha(demo: Demo) -> list[str]:
    first = demo.first_port
    primary_ports, address = range(first + 6, first + 9), first + 9
    try:
        for port in range(first, address):  # the servers would contact whatever listens there
            socket.create_server((HOST, port)).close()
        demo.balancer = Balancer(HOST, address, primary_ports)
    except OSError as error:
        refuse(f"Ports {first} to {address} must be free: {error.strerror}")
    lines = (
        *SERVER,
        "protected-mode no",  # clients relayed from primary-port do not count as local
        "appendonly yes",
        "min-replicas-to-write 1",
        "min-replicas-max-lag 3",
        f"min-sync-replicas {demo.min_sync_replicas}",
        "repl-ping-replica-period 1",
        "repl-backlog-size 64mb",
        f"sentinel-group {GROUP}",
        "sentinel-servers " + " ".join(f"{HOST}:{first + at}" for at in range(3)),
        "sentinel-addresses " + " ".join(f"{HOST}:{first + at}" for at in range(3, 6)),
        "handover-on-sigterm yes",
    )
    servers = demo.supervised = [
        demo.spawn(role, (*lines, f"primary-port {port}"))
        for role, port in zip(("primary", "replica", "replica"), primary_ports, strict=True)
    ]
    for server in servers:
        demo.wait_for_port(server)
    sentinels = _sentinels(demo, first, 5000, 10_000)
    for server in servers:
        demo.wait_for(server, ("INFO", "replication"), "sentinel_state:ready")
    return [
        f"while sleep 1; do redis-cli -p {address} incr visits; done &    # the one address",
        f"kill -9 {servers[0].process.pid}    # a replica takes over; the demo restarts servers",
        f"shardctl failover -p {sentinels[0].port}    # a planned switch loses nothing",
        f"kill {servers[1].process.pid}    # if it is the primary, it hands over first",
    ]


def start_cluster(demo: Demo) -> list[str]:
    nodes = demo.start(
        ["primary"] * 3 + ["replica"] * 3,
        *SERVER,
        "cluster-enabled yes",
        "cluster-member server",
        f"cluster-node-timeout {FAILURE_MS}",
    )
    primaries, replicas = nodes[:3], nodes[3:]
    for at, node in enumerate(nodes):
        demo.wait_for(node, ("CLUSTER", "SET-CONFIG-EPOCH", at + 1), "OK")
    for at, node in enumerate(primaries):
        node.call("CLUSTER", "ADDSLOTSRANGE", at * SLOTS // 3, (at + 1) * SLOTS // 3 - 1)
    for node in nodes[1:]:
        node.call("CLUSTER", "MEET", HOST, nodes[0].port)
    ids = [primary.call("CLUSTER", "MYID") for primary in primaries]
    for id, replica in zip(ids, replicas, strict=True):
        demo.wait_for(replica, ("CLUSTER", "REPLICATE", id), "OK")
    for replica in replicas:
        demo.wait_for(replica, ("INFO", "replication"), "master_link_status:up")
    for node in nodes:
        demo.wait_for(node, ("CLUSTER", "INFO"), "cluster_state:ok")
        for id in ids:
            demo.wait_for(node, ("CLUSTER", "NODES"), f"slave {id}")
    return [
        f"redis-cli -c -p {nodes[0].port} set greeting hello",
        f"kill -9 {nodes[2].process.pid}    # its replica takes over in a few seconds",
        f"shardctl status -p {nodes[0].port}",
        f"redis-cli -c -p {nodes[0].port} get greeting",
    ]


TOPOLOGIES: Final[dict[str, Callable[[Demo], list[str]]]] = {
    "split": start_split,
    "replica": start_replica,
    "sentinel": start_sentinel,
    "ha": start_ha,
    "cluster": start_cluster,
}
"""Each function starts a topology's processes, and returns shell commands for the user to try."""


@click.command()
@click.argument("topology", type=click.Choice(list(TOPOLOGIES)))
@click.option(
    "-p",
    "--port",
    default=7000,
    show_default=True,
    type=click.IntRange(1, PORT_MAX),
    help="First of up to ten consecutive ports. A cluster also uses each port + 10000.",
)
@click.option(
    "--min-sync-replicas",
    default=0,
    type=click.IntRange(0, 1),
    help="With 1, a failover of the ha setup loses no acknowledged write.",
)
def demo(topology: str, port: int, min_sync_replicas: int) -> None:
    """Run a live split, or a replica, Sentinel, one-address (ha) or cluster setup.

    Everything listens on 127.0.0.1. Ctrl-C stops all processes and deletes their data.
    """
    if min_sync_replicas and topology != "ha":
        raise click.UsageError("--min-sync-replicas needs the ha setup.")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with (
        contextlib.suppress(KeyboardInterrupt),
        tempfile.TemporaryDirectory(prefix="demo-shardis-") as directory,
        contextlib.closing(Demo(Path(directory), port, min_sync_replicas)) as running,
    ):
        click.echo(f"Starting the {topology} demo...\n")
        commands = TOPOLOGIES[topology](running)
        rows = [(one.role, one.port, one.process.pid, one.log) for one in running.members]
        render.show(render.table(("role", "port >", "pid >", "log"), rows))
        click.echo("\n  ".join(("\nTry this in another terminal:", *commands)))
        click.echo("\nPress Ctrl-C to stop.")
        while any(member.pid for member in running.members):
            running.supervise()
            with contextlib.suppress(OSError, ProtocolError):  # the user may kill the server
                next(running.script, None)
            time.sleep(POLL_SECONDS)
