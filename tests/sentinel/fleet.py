"""Starts and controls Sentinel, Redis and shardis processes on the loopback interface."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable
from typing import Any

from tests.support import processes
from tests.support.launcher import ROUTER
from tests.support.patience import until
from tests.support.resp_client import Node, parse
from tests.support.servers import Server, free_ports, oracle_binary

PATIENCE_SECONDS = 120
FAST_TIMERS = "info-period 200 ask-period 100 publish-period 100 tilt-period 500"


class Process(Server):
    """A sentinel or a data server.

    `kind` is "ours" for a shardis sentinel, "theirs" for a Redis sentinel, and "shardis" or "redis"
    for a data server. `lines` are added to its config file.
    """

    def __init__(self, kind: str, *lines: str) -> None:
        self.binary = oracle_binary()
        super().__init__(kind)
        self.kind, self.port, self.password = kind, free_ports(1), ""
        self.host = "127.0.0.1"
        self.file = self.directory / "process.conf"
        self.is_sentinel = kind in ("ours", "theirs")
        if kind == "shardis":
            lines = ("shards 2", "io-workers 2", "appendonly yes", *lines)
        if not self.is_sentinel:
            lines = ('save ""', "repl-diskless-sync-delay 0", *lines)
        self.file.write_text("\n".join((f"port {self.port}", "bind 127.0.0.1", *lines, "")))

    def command(self) -> list[str]:
        ours = {"ours": [sys.executable, "-m", "shardis"], "shardis": ROUTER}
        program = ours.get(self.kind, [self.binary])
        return [*program, str(self.file), *["--sentinel"] * self.is_sentinel]

    def crash(self) -> None:
        """Kill the process with SIGKILL, keeping its files."""
        pids = self.pids()
        self._running().kill()
        self._running().wait()
        assert not processes.wait_gone(pids, PATIENCE_SECONDS)

    def ask(self, line: str) -> Any:
        with self.client(PATIENCE_SECONDS) as client:
            if self.password:
                client.call("AUTH", self.password)
            return plain(parse(client.call(*line.split())))

    def healthy(self, what: str) -> int:
        """Count the healthy "replicas" or "sentinels" (`what`) that this sentinel knows."""
        nodes = map(fields, self.ask(f"SENTINEL {what} main"))
        return sum(
            node["flags"] == "sentinel"
            or (node["flags"] == "slave" and node["master-link-status"] == "ok")
            for node in nodes
        )

    def primary_port(self) -> int:
        return int(self.ask("SENTINEL GET-MASTER-ADDR-BY-NAME main")[1])


class Fleet(contextlib.ExitStack):
    def __init__(self) -> None:
        super().__init__()
        self.processes: list[Process] = []

    def add(self, kind: str, *lines: str, password: str = "") -> Process:
        process = Process(kind, *lines, f'requirepass "{password}"')
        process.password = password
        self.processes.append(process)
        self.callback(process.kill)
        process.start(wait=False)
        return process

    def ready(self) -> None:
        """Wait until every running process answers, and make the sentinels poll more often.

        SENTINEL DEBUG shortens their INFO, hello and TILT periods, among others, to speed up the
        tests.
        """
        for one in self.processes:
            line = f"SENTINEL DEBUG {FAST_TIMERS}" if one.is_sentinel else "PING"
            self.until(lambda one=one, line=line: one.ended or one.ask(line) in ("PONG", "OK"))

    def until(self, condition: Callable[[], object]) -> None:
        until(condition, PATIENCE_SECONDS, self.logs, (OSError, EOFError))

    def logs(self) -> str:
        return "\n\n".join(f"{p.kind} {p.port}\n{p.log()}" for p in self.processes)


def plain(node: Node) -> Any:
    if isinstance(node.value, list):
        return [plain(child) for child in node.value]
    return None if node.value is None else node.value.decode()


def fields(flat: list[str]) -> dict[str, str]:
    return dict(zip(flat[::2], flat[1::2], strict=True))
