"""Hosts in network namespaces, joined by a bridge that has no route to anything else."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess

import pytest

from tests.node.clusters import Nodes
from tests.sentinel.fleet import Process
from tests.support.resp_client import RespClient


def ip(line: str) -> None:
    subprocess.run(["ip", *line.split()], check=True, capture_output=True, timeout=60)


class Host(Process):
    """A process in a network namespace. Tests reach it by Unix socket, even during a partition."""

    def __init__(self, kind: str, namespace: str, host: str, *lines: str) -> None:
        super().__init__(kind, f"bind {host}", "protected-mode no", "unixsocket socket", *lines)
        self.namespace, self.host = namespace, host

    def command(self) -> list[str]:
        return ["ip", "netns", "exec", self.namespace, *super().command()]

    def connect(self, timeout: float) -> RespClient:
        path = str(self.directory / "socket")
        with socket.socket(socket.AF_UNIX) as probe:  # RespClient leaks its socket if this fails
            probe.connect(path)
        return RespClient(0, timeout=timeout, path=path)


class Network(Nodes):
    """A set of nodes in which each process runs in its own network namespace."""

    def __init__(self) -> None:
        super().__init__()
        if shutil.which("ip") is None:
            pytest.skip("network namespaces need iproute2")
        try:
            self.switch = self._namespace("switch")
        except subprocess.CalledProcessError:
            pytest.skip("no permission to create network namespaces")
        ip(f"-n {self.switch} link add br0 up type bridge")

    def _namespace(self, name: object) -> str:
        namespace = f"shardis-test-{os.getpid()}-{name}"
        ip(f"netns add {namespace}")
        self.callback(ip, f"netns delete {namespace}")
        return namespace

    def add(self, kind: str, *lines: str, password: str = "") -> Process:
        number = len(self.processes) + 1
        namespace, host = self._namespace(number), f"192.0.2.{number}"
        ip(f"-n {self.switch} link add v{number} up type veth peer name eth0 netns {namespace}")
        ip(f"-n {namespace} address add {host}/24 dev eth0")
        ip(f"-n {namespace} link set eth0 up")
        ip(f"-n {namespace} link set lo up")
        process = Host(kind, namespace, host, *lines)
        self.processes.append(process)
        self.callback(process.kill)
        self.heal(process)
        process.start(wait=False)
        return process

    def isolate(self, process: Process) -> None:
        """Silently drop the process's packets, so that its connections stay open."""
        ip(f"-n {self.switch} link set v{self.processes.index(process) + 1} nomaster")

    def heal(self, process: Process) -> None:
        ip(f"-n {self.switch} link set v{self.processes.index(process) + 1} master br0")
