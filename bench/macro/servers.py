"""The servers that are compared, and how each is started, watched and stopped."""

from __future__ import annotations

import contextlib
import os
import random
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

from bench.macro import process
from router.config.sizing import default_shards
from scripts import oracles

ROOT = Path(__file__).resolve().parents[2]
START_SECONDS_MAX = 30.0
STOP_SECONDS_MAX = 10.0
PROGRAM_VARIABLES = {"redis8": "SHARDIS_BENCH_REDIS", "valkey9": "SHARDIS_BENCH_VALKEY"}
PING = b"*1\r\n$4\r\nPING\r\n"


class ServerFailed(Exception):
    """A server failed to start, died, or sent an unexpected reply."""


def free_port() -> int:
    """Return a loopback TCP port that is currently free."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port: int = probe.getsockname()[1]
        return port


def exchange(port: int, request: bytes, seconds_max: float = 5.0) -> bytes:
    """Send a request on a new connection, and return what one recv() reads of the reply."""
    with socket.create_connection(("127.0.0.1", port), seconds_max) as connection:
        connection.settimeout(seconds_max)
        connection.sendall(request)
        return connection.recv(65536)


@dataclass(slots=True)
class Server:
    """A started server: its processes, the port to measure, and the ports to query for INFO."""

    port: int
    info_ports: list[int]
    directory: Path
    children: list[subprocess.Popen[bytes]] = field(default_factory=list)
    born: float = field(default_factory=time.monotonic)
    ready_seconds: float = 0.0  # from just before exec to the first PONG
    tree: Path = ROOT  # the source tree to run

    def launch(self, *command: str) -> None:
        with (self.directory / "log").open("ab") as log:
            self.children.append(
                subprocess.Popen(
                    list(command),
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=subprocess.STDOUT,
                    cwd=self.directory,
                    env={**os.environ, "PYTHONPATH": str(self.tree)},
                    start_new_session=True,
                )
            )

    def wait_ready(self, probe: bytes = PING, expected: bytes = b"+PONG") -> None:
        """Send `probe` until the reply starts with `expected`.

        Raises ServerFailed if the server exits, or is not ready within START_SECONDS_MAX.
        """
        begin = time.monotonic()
        while time.monotonic() - begin < START_SECONDS_MAX:
            with contextlib.suppress(OSError):
                if exchange(self.port, probe).startswith(expected):
                    self.ready_seconds = time.monotonic() - self.born
                    return
            self.assert_alive()
            time.sleep(0.002)
        raise ServerFailed(f"it did not answer within {START_SECONDS_MAX:.0f} s: {self.log_tail()}")

    def assert_alive(self) -> None:
        for child in self.children:
            if child.poll() is not None:
                raise ServerFailed(f"exit status {child.returncode}: {self.log_tail()}")

    def log_tail(self) -> str:
        """The last lines of what the server printed, on one line."""
        try:
            text = (self.directory / "log").read_text(errors="replace")
        except FileNotFoundError:
            return "no output"
        return " / ".join(text.strip().splitlines()[-3:]) or "no output"

    @property
    def roots(self) -> list[int]:
        return [child.pid for child in self.children]

    def used_memory(self) -> int:
        """Return the sum of INFO's used_memory over all of `info_ports`.

        Raises ServerFailed if the field is missing.
        """
        total = 0
        for port in self.info_ports:
            answer = exchange(port, b"*2\r\n$4\r\nINFO\r\n$6\r\nmemory\r\n").decode(
                errors="replace"
            )
            values = [
                line.partition(":")[2]
                for line in answer.splitlines()
                if line.startswith("used_memory:")
            ]
            if not values:
                raise ServerFailed("INFO memory has no used_memory")
            total += int(values[0])
        return total

    def stop(self) -> None:
        """End every process of the server, whatever state it is in, and remove its directory."""
        known = {
            pid: process.started(pid) for child in self.children for pid in process.tree(child.pid)
        }
        for child in reversed(self.children):
            child.terminate()
        deadline = time.monotonic() + STOP_SECONDS_MAX
        for child in self.children:
            try:
                child.wait(max(0.1, deadline - time.monotonic()))
            except subprocess.TimeoutExpired:
                child.kill()
                child.wait()
        for pid, began in known.items():  # descendants that outlived their parent
            if began is not None and process.started(pid) == began:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
        shutil.rmtree(self.directory, ignore_errors=True)


@dataclass(frozen=True, slots=True)
class Variant:
    """A server configuration to benchmark, shown as one row in the report's tables."""

    name: str
    about: str
    start: Callable[[], Server]


def _server(info_ports: list[int] | None = None) -> Server:
    port = free_port()
    return Server(port, info_ports or [port], Path(tempfile.mkdtemp(prefix="bench-")))


@contextlib.contextmanager
def _stopped_on_failure(server: Server) -> Iterator[Server]:
    try:
        yield server
    except BaseException:
        server.stop()
        raise


def program_of(release: str) -> Path | None:
    """Return the server to compare with: the one that its variable names, or the tests' oracle."""
    given = os.environ.get(PROGRAM_VARIABLES.get(release, ""))
    if given and not oracles.version(Path(given)):
        raise ServerFailed(f"{PROGRAM_VARIABLES[release]} names {given}, which does not run")
    return Path(given).absolute() if given else oracles.find(release)


@cache
def _oracle(release: str) -> str:
    program = program_of(release)
    if program is None:
        raise ServerFailed(oracles.advice(release))
    return str(program)


def _redis_command(port: int, release: str = "redis72") -> list[str]:
    return [
        *(_oracle(release), "--port", str(port), "--bind", "127.0.0.1"),
        *("--save", "", "--appendonly", "no"),
    ]


def start_redis(
    prefix: tuple[str, ...] = (), release: str = "redis72", options: tuple[str, ...] = ()
) -> Server:
    with _stopped_on_failure(_server()) as server:
        server.launch(*prefix, *_redis_command(server.port, release), *options)
        server.wait_ready()
    return server


def compiled(name: str, directory: Path, *flags: str) -> Path:
    """Compile the C file bench/macro/`name` into `directory`, and return the program's path."""
    source = Path(__file__).with_name(name)
    program = directory / source.stem
    made = subprocess.run(
        [*shlex.split(os.environ.get("CC", "cc")), "-O2", str(source), "-o", str(program), *flags],
        capture_output=True,
        text=True,
        check=False,
    )
    if made.returncode:
        raise ServerFailed(f"the compiler says {made.stderr[-200:]!r}")
    return program


def start_floor() -> Server:
    """Start a C epoll loop that answers +OK to anything, to measure the cost of sockets alone."""
    with _stopped_on_failure(_server()) as server:
        server.launch(str(compiled("floor.c", server.directory)), str(server.port))
        server.wait_ready(expected=b"+OK")
    return server


def start_twemproxy(backends: int = 2) -> Server:
    """Start twemproxy (nutcracker) in front of `backends` redis-servers.

    It keeps one connection to each, as its authors recommend.
    """
    ports = [free_port() for _ in range(backends)]
    with _stopped_on_failure(_server(ports)) as server:
        for port in ports:
            server.launch(*_redis_command(port))
        lines = [
            "bench:",
            f"  listen: 127.0.0.1:{server.port}",
            "  hash: fnv1a_64",
            "  distribution: ketama",
            "  redis: true",
            "  backlog: 1024",
            "  server_connections: 1",
            "  preconnect: true",
            "  servers:",
            *(f"   - 127.0.0.1:{port}:1" for port in ports),
        ]
        (server.directory / "nutcracker.yml").write_text("\n".join(lines) + "\n")
        for port in ports:
            backend = Server(port, [port], server.directory, server.children)
            backend.wait_ready()
        nutcracker = shutil.which("nutcracker", path=os.environ["PATH"] + ":/usr/sbin")
        server.launch(nutcracker or "nutcracker", "-c", "nutcracker.yml", "-s", str(free_port()))
        # nutcracker has no PING before 0.5.0, so probe with GET.
        server.wait_ready(b"*2\r\n$3\r\nGET\r\n$5\r\nprobe\r\n", b"$-1")
    return server


def start_shardis(
    workers: int, shards: int, *options: str, tree: Path = ROOT, prefix: tuple[str, ...] = ()
) -> Server:
    with _stopped_on_failure(_server()) as server:
        server.tree = tree
        server.launch(
            *prefix,
            *(sys.executable, "-m", "router.main", "--port", str(server.port)),
            *("--bind", "127.0.0.1", "--shards", str(shards), "--io-workers", str(workers)),
            *("--save", "", *options),
        )
        server.wait_ready()
    return server


def start_fixed(cpus: int = 0, *options: str, prefix: tuple[str, ...] = ()) -> Server:
    """Start shardis with a fixed shard count that suits a machine with `cpus` CPUs.

    If `cpus` is 0, use this machine's CPU count. `prefix` is a wrapper command, such as taskset.
    """
    # Use the count that `shards auto` would grow to, but at least two.
    return start_shardis(0, max(default_shards(cpus=cpus), 2), *options, prefix=prefix)


def shardis(workers: int, shards: int, deviation: str = "", *options: str) -> Variant:
    """Return a shardis variant with these process counts and extra server `options`.

    `deviation` is a short label for those options, which is appended to the variant's name.
    """
    return Variant(
        f"shardis-{workers}+{shards}" + (f"@{deviation}" if deviation else ""),
        f"I/O workers: {workers}, shards: {shards}, {' '.join(options) or 'shipped defaults'}",
        lambda: start_shardis(workers, shards, *options),
    )


def of_tree(tree: Path) -> tuple[Variant, ...]:
    """Return server configurations that run shardis from another built checkout, `tree`.

    They are for comparing two versions of the code.
    """

    def row(size: int) -> Variant:
        return Variant(
            f"shardis-{size}+{size}@{tree.name}",
            f"I/O workers: {size}, shards: {size}, of {tree.name}",
            lambda: start_shardis(size, size, tree=tree),
        )

    return tuple(row(size) for size in (1, 2, 4, 8))


def start_shard_port() -> Server:
    """Start shardis in cluster mode with one shard, and select that shard's port to measure.

    Clients of that port talk to the shard directly, bypassing the I/O workers.
    """
    # Keep these ports and their cluster bus ports (+10000) below the kernel's ephemeral range.
    for first in random.sample(range(10_000, 22_000), 1000):
        with _stopped_on_failure(_server([first])) as server, contextlib.suppress(OSError):
            for port in (first, first + 1):
                with socket.socket() as probe:
                    probe.bind(("127.0.0.1", port))
            server.port = first + 1
            server.launch(
                *(sys.executable, "-m", "router.main", "--port", str(first)),
                *("--bind", "127.0.0.1", "--shards", "1", "--io-workers", "1"),
                *("--cluster-enabled", "yes", "--save", ""),
            )
            server.wait_ready()
            return server
        server.stop()
    raise ServerFailed("no two ports in a row are free")


SHARD_PORT = Variant(
    "shardis-port",
    "a shard's own port in cluster mode: 1 shard, shipped defaults",
    start_shard_port,
)
STANDARD = (
    Variant("redis-server", "one redis-server, shipped defaults, no persistence", start_redis),
    Variant("floor", "an epoll loop that answers +OK to anything", start_floor),
    Variant("twemproxy", "nutcracker in front of two redis-servers", start_twemproxy),
    shardis(1, 1),
    shardis(1, 2),
    SHARD_PORT,
)

BATCH = ("--sched-batch", "yes")
PINNED = ("--worker-cpulist", "0", "--shard-cpulist", "0")
SPIN = ("--spin-microseconds", "20")
LIBZMQ = ("--zeromq-io-threads", "yes")
OPT_IN = (
    Variant("control", "a second redis-server: shows the noise", start_redis),
    Variant(
        "redis-server@batch",
        "redis-server under SCHED_BATCH",
        lambda: start_redis(("chrt", "--batch", "0")),
    ),
    Variant(
        "redis-server@pinned",
        "redis-server on CPU 0",
        lambda: start_redis(("taskset", "--cpu-list", "0")),
    ),
    shardis(1, 1, "batch", *BATCH),
    shardis(1, 2, "batch", *BATCH),
    shardis(1, 1, "pinned", *PINNED),
    shardis(1, 1, "spin", *SPIN),
    shardis(1, 1, "libzmq", *LIBZMQ),
    shardis(1, 2, "libzmq", *LIBZMQ),
    shardis(2, 2),
    shardis(2, 3),
    shardis(4, 4),
    shardis(8, 8),
)
DEFAULT = "shardis-default"
FIXED = "shardis-fixed"
NEWEST = "redis8"  # the baseline of the published ratios
AOF_SUFFIX = "@aof"
# Automatic rewrites are off, since one could outlast its run and take CPU from the next server.
AOF = ("--appendonly", "yes", "--appendfsync", "everysec", "--auto-aof-rewrite-percentage", "0")
OVERVIEW = (
    Variant(NEWEST, "Redis 8, no persistence", lambda: start_redis(release=NEWEST)),
    Variant("valkey9", "Valkey 9, no persistence", lambda: start_redis(release="valkey9")),
    Variant(DEFAULT, "default process counts, no persistence", lambda: start_shardis(0, 0)),
    Variant(FIXED, "a fixed number of shards, no persistence", start_fixed),
    Variant(NEWEST + AOF_SUFFIX, "Redis 8 with the AOF", lambda: start_redis((), NEWEST, AOF)),
    Variant(DEFAULT + AOF_SUFFIX, "the default with the AOF", lambda: start_shardis(0, 0, *AOF)),
)
SHAPES = ("shardis-1+1", "shardis-2+2", "shardis-4+4", "shardis-8+8")


def with_options(text: str) -> Variant:
    """Parse a --row argument, `NAME=--option value ...`, into a shardis variant.

    It has one worker and one shard, unless the options say otherwise.
    """
    name, _, options = text.partition("=")
    if not name or not options:
        raise ValueError(f"{text!r} is not NAME=OPTIONS")
    return Variant(name, f"1+1 with {options}", lambda: start_shardis(1, 1, *options.split()))
