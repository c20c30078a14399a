"""Time from kill -9 of a primary to its replica's first write, in a six-node cluster."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

from bench.macro.servers import Server, ServerFailed, exchange
from scripts import oracles

PRIMARIES: Final = 3
WAIT_SECONDS_MAX: Final = 180.0
KEY: Final = "b"  # in the first primary's slots


def programs() -> dict[str, list[str]]:
    redis = oracles.find()
    if redis is None:
        raise SystemExit(oracles.advice())
    ours = ["--cluster-member", "server", "--shards", "2", "--io-workers", "1"]
    return {"Redis 7.2": [str(redis)], "shardis": [sys.executable, "-m", "router.main", *ours]}


def measure(program: list[str], first_port: int, node_timeout_ms: int) -> float:
    """Seconds for one failover in a new cluster."""
    with contextlib.ExitStack() as stack:
        servers = []
        for port in range(first_port, first_port + 2 * PRIMARIES):
            server = Server(port, [port], Path(stack.enter_context(tempfile.TemporaryDirectory())))
            server.launch(
                *(*program, "--port", str(port), "--bind", "127.0.0.1", "--save", ""),
                *("--cluster-enabled", "yes", "--cluster-node-timeout", str(node_timeout_ms)),
                *("--repl-diskless-sync-delay", "0"),
            )
            stack.callback(server.children[0].wait)
            stack.callback(server.children[0].terminate)
            servers.append(server)
        for server in servers:  # the pid proves that the port is not another server's
            _wait(server, "INFO server", b"process_id:%d\r" % server.roots[0])
        replica = _create(servers)
        time.sleep(node_timeout_ms / 1000)  # until every node has pinged every other
        began = time.monotonic()
        os.killpg(servers[0].roots[0], signal.SIGKILL)
        _wait(replica, f"SET {KEY} 1", b"+OK")
        return time.monotonic() - began


def _create(servers: list[Server]) -> Server:
    """Form the cluster; the first primary's replica."""
    addresses = [f"127.0.0.1:{server.port}" for server in servers]
    command = [str(oracles.tool("redis-cli")), "--cluster", "create", *addresses, "--cluster-yes"]
    subprocess.run([*command, "--cluster-replicas", "1"], check=True, stdout=subprocess.DEVNULL)
    for server in servers:
        _wait(server, "CLUSTER INFO", b"cluster_state:ok")
    roles = [(one, _wait(one, "ROLE", b"\nconnected")) for one in servers[PRIMARIES:]]
    return next(one for one, role in roles if b":%d\r" % servers[0].port in role)


def _wait(server: Server, command: str, expected: bytes) -> bytes:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if expected in (reply := exchange(server.port, f"{command}\r\n".encode())):
                return reply
        server.assert_alive()
        time.sleep(0.02)
    raise ServerFailed(f"timed out waiting for {command}: {server.log_tail()}")
