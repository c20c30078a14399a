"""Real shardis and Redis cluster nodes on loopback."""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from typing import Any

from tests.sentinel import fleet
from tests.support import processes
from tests.support.resp_client import parse
from tests.support.servers import Server, free_ports, oracle_binary

OURS = "shardis"
CALM_MS = 600_000
"""A node timeout so long that even an overloaded machine never reaches it."""
DIRECTIVES = (
    f"--bind 127.0.0.1 --cluster-enabled yes --cluster-node-timeout {CALM_MS} "
    "--cluster-ping-interval 200 --cluster-replica-validity-factor 0 --appendonly yes "
    "--repl-diskless-sync-delay 0 --enable-debug-command yes"
)


def node_port() -> int:
    """Return a free port such that neither it nor its bus port collides with another test."""
    while (port := free_ports(1)) not in range(12_100, 20_000):
        pass
    return port


class Member(Server):
    """A cluster node's process. `kind` is OURS, or the name of an oracle such as "redis72"."""

    def __init__(self, kind: str, *options: str) -> None:
        super().__init__(kind)
        self.kind, self.port, self.options = kind, node_port(), options

    def command(self) -> list[str]:
        ours = "-m router.main --cluster-member server --shards 2 --io-workers 2"
        program = (
            [sys.executable, *ours.split()] if self.kind == OURS else [oracle_binary(self.kind)]
        )
        return [*program, "--port", str(self.port), *DIRECTIVES.split(), *self.options]

    def crash(self) -> None:
        """Kill the node's processes with SIGKILL, keeping its files."""
        pids = self.pids()
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.pid, signal.SIGKILL)
        self._running().wait()
        assert not processes.wait_gone(pids, fleet.PATIENCE_SECONDS)

    def child(self, name: str) -> int:
        return next(one.pid for one in map(processes.process, self.pids()) if one.name == name)

    def ask(self, line: str) -> Any:
        with self.client(fleet.PATIENCE_SECONDS) as client:
            return fleet.plain(parse(client.call(*line.split())))

    @property
    def id(self) -> str:
        return self.ask("CLUSTER MYID")

    @property
    def is_ok(self) -> bool:
        return "cluster_state:ok" in self.ask("CLUSTER INFO")

    def follows(self, primary: Member) -> bool:
        return self.ask("ROLE")[2:4] == [str(primary.port), "connected"]

    def topology(self) -> list[list[str]]:
        """Return the sorted CLUSTER NODES rows, without "myself", ping times and epochs."""
        rows = map(str.split, self.ask("CLUSTER NODES").replace("myself,", "").splitlines())
        return sorted(row[:4] + row[7:] for row in rows)


class Fleet(fleet.Fleet):
    def launch(self, *members: Member) -> tuple[Member, ...]:
        for member in members:
            self.processes.append(member)
            self.callback(member.kill)
            member.start(wait=False)
        self.until(lambda: all("Ready to accept" in member.log() for member in members))
        return members

    def join(self, *primaries: Member, port: int = 0) -> None:
        """Form a cluster: divide the slots among `primaries`, and wait until all nodes agree.

        Every node sends a CLUSTER MEET to `port`, which defaults to that of the first primary.
        """
        for at, member in enumerate(primaries):
            first, end = (16384 * n // len(primaries) for n in (at, at + 1))
            assert member.ask(f"CLUSTER ADDSLOTSRANGE {first} {end - 1}") == "OK"
        for epoch, member in enumerate(self.processes, 1):
            assert member.ask(f"CLUSTER SET-CONFIG-EPOCH {epoch}") == "OK"
        self.tell_all(f"CLUSTER MEET 127.0.0.1 {port or primaries[0].port}")
        self.until(self.agrees)

    def tell_all(self, line: str) -> None:
        assert {member.ask(line) for member in self.processes if not member.ended} == {"OK"}

    def agrees(self) -> bool:
        first, *others = (member.topology() for member in self.processes)
        return all(view == first for view in others) and all(one.is_ok for one in self.processes)
