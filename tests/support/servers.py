"""Start and stop the servers that tests talk to: shardis, and redis-server as the "oracle".

Tests can run in parallel, because each server gets free loopback ports and its own directory. Each
also runs in its own Unix session, so that all its processes can be found.

Environment:
  SHARDIS_ORACLE        the redis-server 7.2 binary to compare with (default: scripts/oracles.py)
  SHARDIS_TEST_WRAPPER  a prefix for the shardis command line, which `make asan` uses
  SHARDIS_TEST_COMMAND  a command, containing {port}, that starts another server instead of shardis.
                        Use a server known to be correct, to check the tests themselves. Tests of
                        features that only shardis has are then skipped.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import os
import random
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections import OrderedDict, deque
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from cluster.nodes import read_port_offsets
from scripts import oracles
from tests.support import certificates, processes, tracebacks
from tests.support.launcher import LAUNCHER, Forked, Process
from tests.support.notes import SANITIZER_REPORTS
from tests.support.patience import attempts, until
from tests.support.resp_client import RespClient

ROOT = Path(__file__).resolve().parents[2]
START_SECONDS = 40.0
LOADED_SECONDS = 60.0
STOP_SECONDS = 30.0
# A startup that takes longer than these indicates a busy machine.
USUAL_START_SECONDS = 0.4
USUAL_FORK_SECONDS = 0.06
SLOWNESS_MAX = 8.0
# The most servers that a pool keeps running. More would only compete for the CPUs.
POOL_SERVERS_MAX = 3
HELD_PORTS_MAX = 64
TRANSPORTS = ("tcp", "tls", "unix")
ROLE = re.compile(r"shardis-([sw])(\d+)")
_held: deque[socket.socket] = deque()
SANITIZER_REPORT = re.compile(r"(ERROR: AddressSanitizer|\d: runtime error: ).{0,4000}", re.DOTALL)
INFO_ROLE = re.compile(r"^(shard|worker)_?(\d+)[:_].*?pid[=:](\d+)", re.MULTILINE)


class ServerError(Exception):
    """A server failed to start or to exit cleanly. The message includes the end of its log."""


def _hold(port: int) -> None:
    """Reserve a port against parallel tests, or raise OSError if it is already reserved.

    Only this process's latest HELD_PORTS_MAX reservations are kept.
    """
    # Binding the UDP port leaves the TCP port free for the server.
    holder = socket.socket(type=socket.SOCK_DGRAM)
    try:
        holder.bind(("127.0.0.1", port))
    except OSError:
        holder.close()
        raise
    _held.append(holder)
    while len(_held) > HELD_PORTS_MAX:
        _held.popleft().close()


def free_port() -> int:
    """Return a free loopback port, reserved so that no parallel test gets it too."""
    while True:
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind(("127.0.0.1", 0))
            port: int = probe.getsockname()[1]
            _hold(port)
            return port


def free_ports(count: int) -> int:
    """Reserve `count` consecutive free loopback ports, and return the first."""
    for _ in range(1000):
        # Stay below the kernel's ephemeral range, so that no outgoing connection takes a port.
        first = random.randrange(10_000, 20_000 - count)  # so no port is another's bus port
        with contextlib.ExitStack() as probes, contextlib.suppress(OSError):
            # Also check the cluster bus ports (+10000) of the first and last, without reserving.
            for port in (*range(first, first + count), first + 10_000, first + 9_999 + count):
                probe = probes.enter_context(socket.socket())
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.bind(("127.0.0.1", port))
            for port in range(first, first + count):
                _hold(port)
            return first
    raise ServerError(f"no {count} ports in a row are free")


@functools.cache
def _find_oracle() -> str | Path | None:
    return os.environ.get("SHARDIS_ORACLE") or oracles.find()


@functools.cache
def oracle_predates(*release: int) -> bool:
    """Whether there is an oracle and it is older than this release."""
    binary = _find_oracle()
    return bool(binary) and tuple(map(int, oracles.version(Path(binary)).split("."))) < release


def oracle_binary(release: str = "redis72") -> str:
    """Return the path of the server binary to compare with, or skip the test if there is none."""
    binary = _find_oracle() if release == "redis72" else oracles.find(release)
    if binary is None or (
        release != "redis72"
        and not oracles.version(Path(binary)).startswith(oracles.RELEASES[release].series + ".")
    ):
        pytest.skip(oracles.advice(release))
    return str(binary)


def uses_stand_in() -> bool:
    """Return whether SHARDIS_TEST_COMMAND is set, so that tests run another server, not shardis."""
    return bool(os.environ.get("SHARDIS_TEST_COMMAND"))


@dataclass(frozen=True, slots=True)
class Configuration:
    """The options of our server that tests vary."""

    shards: int = 2  # 0 means the server's default, which is `shards auto` without existing data
    workers: int = 2
    extra: tuple[str, ...] = ()
    transport: str = "tcp"  # how `client` connects: one of TRANSPORTS

    def __str__(self) -> str:
        name = f"s{self.shards}w{self.workers}-{self.transport}"
        return name + "-" * bool(self.extra) + "".join(self.extra)


class Server:
    """One server and all its processes."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.port = free_port()
        self._temporary = Path(tempfile.mkdtemp(prefix=f"{name}-test-"))
        self.directory = self._temporary
        self.log_path = self.directory / "server.log"
        self.process: Process | None = None
        self.seconds_to_pong = 0.0

    def command(self) -> list[str]:
        raise NotImplementedError

    def start(self, *, wait: bool = True) -> Server:
        """Start the server and, with `wait`, wait for its first PONG. Raises ServerError."""
        started = time.monotonic()
        self.log_path.open("ab").close()
        tracebacks.watch(self.log_path)
        self.process = LAUNCHER.start(self.command(), self.directory, self.log_path)
        deadline = time.monotonic() + START_SECONDS
        while wait and time.monotonic() < deadline:
            if self.process.poll() is not None:
                code = self.process.returncode
                raise ServerError(f"{self.name} ended at start, code {code}\n{self.log()}")
            with contextlib.suppress(OSError), RespClient(self.port) as client:
                if client.call("PING") == b"+PONG\r\n":
                    self.seconds_to_pong = time.monotonic() - started
                    # Wait for the close, so that this connection is not in a test's client counts.
                    client.call("QUIT")
                    client.read_to_end()
                    return self
            time.sleep(0.005)
        if not wait:
            return self
        log = self.log()  # kill() deletes it
        self.kill()
        raise ServerError(f"{self.name}: no PONG within {START_SECONDS} s\n{log}")

    @property
    def slowness(self) -> float:
        """How much slower than usual the machine is, as a factor of at least 1 for time limits.

        It is estimated from this server's startup time and the system load.
        """
        load = os.getloadavg()[0] / (os.cpu_count() or 1)
        usual = USUAL_FORK_SECONDS if isinstance(self.process, Forked) else USUAL_START_SECONDS
        # The cap makes sure that a server that really is too slow still fails the test.
        return min(max(1.0, self.seconds_to_pong / usual, load), SLOWNESS_MAX)

    def stop(self) -> None:
        """Stop the server with SIGTERM.

        Raises ServerError unless its exit code is 0 and all its processes are gone.
        """
        running = self._running()
        pids = self.pids()
        problem = ""
        if running.poll() is not None:
            problem = f"had already ended, code {running.returncode}"
        else:
            running.terminate()
            try:
                code = running.wait(STOP_SECONDS)
                if code != 0:
                    problem = f"exit code {code} after SIGTERM"
            except subprocess.TimeoutExpired:
                problem = f"did not end within {STOP_SECONDS} s of SIGTERM"
        left = processes.wait_gone(sorted({*pids, *self.pids()} - {running.pid}), 2.0)
        if left and not problem:
            shown = ", ".join(f"{pid} ({processes.command_line(pid)})" for pid in left)
            problem = f"left processes behind: {shown}"
        log = self.log() if problem else ""
        self.kill()
        if problem:
            raise ServerError(f"{self.name}: {problem}\n{log}")

    def kill(self) -> None:
        """Kill all of the server's processes, and remove its temporary directory."""
        if self.process is not None:
            pids = self.pids()
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            self.process.wait()
            processes.wait_gone(pids, STOP_SECONDS)  # they hold ports and file locks
            # The supervisor restarts an aborted process, so the test itself may not notice.
            if report := SANITIZER_REPORT.search(self.log(sys.maxsize)):
                SANITIZER_REPORTS.append(f"{os.environ.get('PYTEST_CURRENT_TEST')}: {report[0]}")
        shutil.rmtree(self._temporary, ignore_errors=True)

    def _running(self) -> Process:
        assert self.process is not None, f"{self.name} was not started"
        return self.process

    @property
    def pid(self) -> int:
        return self._running().pid

    def pids(self) -> list[int]:
        """Every living process of this server."""
        return processes.tree(self.pid)

    @property
    def ended(self) -> bool:
        return self._running().poll() is not None

    def answers(self, seconds: float = 0.5) -> bool:
        """Return whether the server replies to PING within `seconds`."""
        with contextlib.suppress(OSError), RespClient(self.port, timeout=seconds) as client:
            return client.call("PING") == b"+PONG\r\n"
        return False

    def ends_within(self, seconds: float) -> bool:
        """Wait up to `seconds` for the server to exit, and return whether it did.

        If it answers a PING meanwhile, stop waiting and return False.
        """
        deadline = time.monotonic() + seconds
        while not self.ended and time.monotonic() < deadline:
            if self.answers():
                return False
            time.sleep(0.02)
        return self.ended

    def log(self, lines: int = 40) -> str:
        """Return the last lines of the server log."""
        with contextlib.suppress(OSError):
            text = self.log_path.read_text(errors="replace").splitlines()
            return "\n".join(text[-lines:])
        return ""

    def connect(self, timeout: float) -> RespClient:
        """A new connection."""
        return RespClient(self.port, timeout=timeout)

    def client(self, timeout: float = 10.0, *, resp: int = 2) -> RespClient:
        """Open a connection, and switch it to RESP3 if `resp` is 3."""
        client = self.connect(timeout)
        if resp == 3:
            reply = client.call("HELLO", 3)
            assert reply.startswith(b"%"), reply
        return client

    def wait_until_loaded(self) -> None:
        """Wait until all shards have loaded their data.

        If this server's port is a single shard's own port, wait only for that shard.
        """
        for _ in attempts(
            LOADED_SECONDS, lambda: f"it does not get ready\n{self.log()}", pause_seconds=0.005
        ):
            with contextlib.suppress(OSError), self.client() as client:
                if not client.call("DBSIZE").startswith(b"-LOADING"):
                    client.call("INFO", "clients")  # wait for every worker to catch up
                    client.call("QUIT")  # keep this connection out of later client counts
                    client.read_to_end()
                    return

    def let_shards_crash_alone(self) -> None:
        """Keep the other shards and the connections when a shard crashes without a complete AOF."""
        with self.client() as client:
            assert client.call("CONFIG", "SET", "shard-loss-policy", "continue") == b"+OK\r\n"

    def flush(self) -> None:
        """Delete all keys, and re-enable active expiry in case a test has disabled it."""
        with self.client(timeout=30.0) as client:
            reply = client.call("FLUSHALL")
            assert reply == b"+OK\r\n", reply
            client.call("DEBUG", "SET-ACTIVE-EXPIRE", 1)  # refused where DEBUG is not allowed

    def info(self, section: str = "everything") -> str:
        with self.client() as client:
            reply = client.call("INFO", section)
        return reply.partition(b"\r\n")[2].decode(errors="replace")


class Oracle(Server):
    """redis-server without persistence; DEBUG allowed."""

    def __init__(self, *options: str, release: str = "redis72") -> None:
        self.binary = oracle_binary(release)
        super().__init__("oracle")
        self.options = options
        self.bind = "127.0.0.1"

    def command(self) -> list[str]:
        options = {
            "--port": str(self.port),
            "--bind": self.bind,
            "--save": "",
            "--appendonly": "no",
            "--enable-debug-command": "yes",
            "--dir": str(self.directory),
        }
        return [self.binary, *(word for pair in options.items() for word in pair), *self.options]


class ClusterOracle(Oracle):
    """A single redis-server in cluster mode. It owns all slots if `owns_all`, or else none."""

    def __init__(self, *, owns_all: bool = True) -> None:
        super().__init__()
        self.port = free_ports(1)
        self.owns_all = owns_all

    def command(self) -> list[str]:
        # From 7.2 on, cluster mode implies one database even without the option.
        return [*super().command(), "--cluster-enabled", "yes", "--databases", "1"]

    def start(self) -> Server:
        super().start()
        if self.owns_all:
            with self.client() as client:
                reply = client.call("CLUSTER", "ADDSLOTSRANGE", "0", "16383")
                assert reply == b"+OK\r\n", reply
            self.wait_ok()
        return self

    def wait_ok(self) -> None:
        """Return when the cluster serves all slots."""
        with self.client() as client:
            until(
                lambda: b"cluster_state:ok" in client.call("CLUSTER", "INFO"),
                START_SECONDS,
                "the cluster does not get ready",
                ignoring=(),
            )


class Shardis(Server):
    """A shardis server. If SHARDIS_TEST_COMMAND is set, that command runs in place of shardis."""

    def __init__(self, configuration: Configuration | None = None) -> None:
        super().__init__("shardis")
        self.configuration = configuration or Configuration()
        self.transport = self.configuration.transport
        self.tls_port = free_port() if self.transport == "tls" else 0
        if self.in_cluster_mode:
            ports = 1 + self.configuration.shards
            self.port = free_ports(2 * ports)
            self.tls_port = self.tls_port and self.port + ports
        self.socket_path = str(self.directory / "socket") if self.transport == "unix" else ""

    def connect(self, timeout: float) -> RespClient:
        if self.transport == "tls":
            context = certificates.client_context()
            return RespClient(self.tls_port, timeout=timeout, tls=context)
        return RespClient(self.port, timeout=timeout, path=self.socket_path)

    def cli_options(self) -> list[str]:
        """Return the connection options for redis-cli and redis-benchmark."""
        if self.transport == "unix":
            return ["-s", self.socket_path]
        if self.transport == "tls":
            authority = certificates.certificates().ca_crt
            return ["-p", str(self.tls_port), "--tls", "--cacert", authority]
        return ["-p", str(self.port)]

    def redis_options(self) -> dict[str, object]:
        """Return the connection arguments for redis-py."""
        if self.transport == "unix":
            return {"unix_socket_path": self.socket_path}
        if self.transport == "tls":
            authority = certificates.certificates().ca_crt
            return {
                "host": "localhost",
                "port": self.tls_port,
                "ssl": True,
                "ssl_ca_certs": authority,
                "ssl_check_hostname": True,
            }
        return {"port": self.port}

    @property
    def in_cluster_mode(self) -> bool:
        return "--cluster-enabled" in self.configuration.extra

    def start(self, *, wait: bool = True) -> Server:
        super().start(wait=wait)
        if wait:
            self._wait_for_all_workers()
        if wait and self.in_cluster_mode and not uses_stand_in():
            nodes_file = str(self.directory / "nodes.conf")
            for offset in read_port_offsets(nodes_file, self.configuration.shards):
                self.node(offset - 1).wait_until_loaded()
        return self

    def _wait_for_all_workers(self) -> None:
        """Wait for the "Ready" log line, since one worker may answer PING before all are up."""
        deadline = time.monotonic() + START_SECONDS
        while not self.ended:
            _, logs_notices, since = self.log(sys.maxsize).rpartition("shardis is starting")
            if not logs_notices or "Ready to accept" in since:
                return
            if time.monotonic() > deadline:
                raise ServerError(f"{self.name}: not ready after {START_SECONDS} s\n{self.log()}")
            time.sleep(0.005)

    def node(self, shard: int = 0) -> Shardis:
        """Return a copy of this object whose clients connect to a shard's own cluster port."""
        seen = copy.copy(self)
        seen.port = self.port + 1 + shard
        seen.tls_port = self.tls_port and self.tls_port + 1 + shard
        return seen

    def command(self) -> list[str]:
        stand_in = os.environ.get("SHARDIS_TEST_COMMAND")
        if stand_in:
            return [
                *shlex.split(stand_in.replace("{port}", str(self.port))),
                *("--save", "", "--enable-debug-command", "yes"),
                *self.configuration.extra,
            ]
        options = {
            "--port": str(self.port),
            "--bind": "127.0.0.1",
            "--shards": str(self.configuration.shards),
            "--io-workers": str(self.configuration.workers),
            "--save": "",
            "--enable-debug-command": "yes",
            "--auto-unite": "no",  # keys that a test puts on different shards must stay there
        }
        if self.transport == "unix":
            options["--unixsocket"] = self.socket_path
        command = [
            *shlex.split(os.environ.get("SHARDIS_TEST_WRAPPER", "")),
            *(sys.executable, "-m", "router.main"),
            *(word for pair in options.items() for word in pair),
        ]
        if self.transport == "tls":
            command += ["--tls-port", str(self.tls_port), *certificates.server_options()]
        return [*command, *self.configuration.extra]

    def shard_pids(self) -> dict[int, int]:
        """Return {shard index: PID}.

        If SHARDIS_TEST_COMMAND runs another server in place of shardis, it counts as shard 0.
        """
        return {0: self.pid} if uses_stand_in() else self._roles("shard")

    def worker_pids(self) -> dict[int, int]:
        """Return the PID of each I/O worker by index."""
        return {} if uses_stand_in() else self._roles("worker")

    def worker_of(self, client: RespClient) -> int:
        """The index of the worker that serves a connection over IPv4."""
        client.call("PING")  # make sure that a worker has accepted the connection
        ends = client.socket.getpeername()[1], client.socket.getsockname()[1]
        rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
        inodes = {row[9] for row in rows if (int(row[1][-4:], 16), int(row[2][-4:], 16)) == ends}
        return next(index for index, pid in self.worker_pids().items() if inodes & _sockets(pid))

    def _roles(self, role: str) -> dict[int, int]:
        """Return {index: PID} for the server's processes with this `role`, "shard" or "worker"."""
        living = set(self.pids()) - {self.pid}
        found: dict[int, int] = {}
        with contextlib.suppress(OSError):
            for kind, index, pid in INFO_ROLE.findall(self.info()):
                if kind == role and int(pid) in living:
                    found[int(index)] = int(pid)
        if found:
            return found
        # INFO did not list them, so try the process titles.
        for pid in living:
            one = processes.process(pid)
            titles = (one.name if one else "", processes.command_line(pid))
            for match in filter(None, map(ROLE.search, titles)):
                if match[1] == role[0]:
                    found[int(match[2])] = pid
        if found:
            return found
        # As a last resort, take the holders of the listening socket as workers, the rest as shards.
        inodes = _listening_inodes(self.port)
        chosen = [
            pid for pid in sorted(living) if bool(inodes & _sockets(pid)) == (role == "worker")
        ]
        return dict(enumerate(chosen))


def _listening_inodes(port: int) -> set[str]:
    found = set()
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        with contextlib.suppress(OSError):
            for line in Path(table).read_text().splitlines()[1:]:
                fields = line.split()
                if fields[3] == "0A" and int(fields[1].rpartition(":")[2], 16) == port:
                    found.add(fields[9])
    return found


def _sockets(pid: int) -> set[str]:
    found = set()
    with contextlib.suppress(OSError):
        for entry in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(OSError):
                target = os.readlink(f"/proc/{pid}/fd/{entry}")
                if target.startswith("socket:["):
                    found.add(target[8:-1])
    return found


class ServerPool:
    """Reuses shardis servers between tests, since flushing one is much faster than starting one.

    `get` returns an empty server with the requested configuration. It replaces a server that has
    exited or stopped replying, and `close` reports that as an error.
    """

    def __init__(self) -> None:
        self._servers: OrderedDict[Configuration, Shardis] = OrderedDict()
        self._problems: list[str] = []
        self.transport = "tcp"  # for configurations that do not ask for another

    def get(self, configuration: Configuration | None = None) -> Shardis:
        key = configuration or Configuration()
        if key.transport == "tcp":
            key = replace(key, transport=self.transport)
        if uses_stand_in():
            key = Configuration(extra=key.extra)  # the stand-in ignores the other fields
        server = self._servers.pop(key, None)
        if server is not None:
            try:
                server.flush()
            except (OSError, AssertionError) as error:
                self._problems.append(f"{key}: no longer usable: {error}\n{server.log()}")
                server.kill()
                server = None
        if server is None:
            while len(self._servers) >= POOL_SERVERS_MAX:
                self._stop(self._servers.popitem(last=False)[1])
            server = Shardis(key)
            server.start()
        self._servers[key] = server
        return server

    def close(self) -> None:
        """Stop all servers. Raises ServerError, listing any that had to be replaced or killed."""
        while self._servers:
            self._stop(self._servers.popitem()[1])
        if self._problems:
            raise ServerError("\n\n".join(self._problems))

    def _stop(self, server: Shardis) -> None:
        try:
            server.stop()
        except ServerError as error:
            self._problems.append(str(error))
