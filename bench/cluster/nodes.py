"""Starts and queries real cluster nodes on the loopback interface."""

from __future__ import annotations

import contextlib
import itertools
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from bench.macro.servers import Server, ServerFailed, exchange
from scripts import oracles

PRIMARIES: Final = 3
NODES: Final = 2 * PRIMARIES
WAIT_SECONDS_MAX: Final = 180.0
POLL_SECONDS: Final = 0.02
SHARDIS: Final = (
    *(sys.executable, "-m", "router.main"),
    *("--cluster-member", "server", "--shards", "2", "--io-workers", "1"),
)


@contextlib.contextmanager
def cluster(
    program: Sequence[str], first_port: int, node_timeout_ms: int
) -> Iterator[list[tuple[Server, Server]]]:
    """Start a cluster, and yield its (primary, replica) pairs."""
    with contextlib.ExitStack() as stack:
        servers = []
        for port in range(first_port, first_port + NODES):
            server = Server(port, [port], Path(tempfile.mkdtemp(prefix="bench-")))
            stack.callback(server.stop)
            launch(server, program, node_timeout_ms)
            servers.append(server)
        for server in servers:  # check the pid, in case another server has taken the port
            wait(server, "INFO server", b"process_id:%d\r" % server.roots[0])
        addresses = [f"127.0.0.1:{server.port}" for server in servers]
        create = [str(oracles.tool("redis-cli")), "--cluster", "create", *addresses]
        subprocess.run(
            [*create, "--cluster-yes", "--cluster-replicas", "1"], check=True, capture_output=True
        )
        for server in servers:
            wait(server, "CLUSTER INFO", b"cluster_state:ok")
        yield [
            (primary, replica)
            for primary, replica in itertools.product(servers[:PRIMARIES], servers[PRIMARIES:])
            if b":%d\r" % primary.port in wait(replica, "ROLE", b"\nconnected")
        ]


def launch(server: Server, program: Sequence[str], node_timeout_ms: int) -> None:
    server.launch(
        *(*program, "--port", str(server.port), "--bind", "127.0.0.1", "--save", ""),
        *("--cluster-enabled", "yes", "--cluster-node-timeout", str(node_timeout_ms)),
        *("--repl-diskless-sync-delay", "0", "--shutdown-timeout", "0"),
    )


def ask(server: Server, command: str) -> bytes:
    return exchange(server.port, f"{command}\r\n".encode(), WAIT_SECONDS_MAX)


def wait(server: Server, command: str, expected: bytes) -> bytes:
    """Repeat a command until its reply contains `expected`, and return that reply.

    Raises ServerFailed on a timeout, or if the server exits.
    """
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if expected in (reply := ask(server, command)):
                return reply
        server.assert_alive()
        time.sleep(POLL_SECONDS)
    raise ServerFailed(f"timed out waiting for {command}: {server.log_tail()}")


def own_keys(primary: Server) -> Iterator[str]:
    """Yield key names that hash to this primary's slots."""
    names = map(str, range(1000))
    return (name for name in names if ask(primary, f"EXISTS {name}").startswith(b":"))
