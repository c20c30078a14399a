"""Simulates containers for the deployment tests, without a container runtime.

A container's command runs as an ordinary process, in a network namespace with no outside route.
Host names resolve through a private /etc/hosts, and mount paths are rewritten to test folders.

To imitate Kubernetes, a namespace can have two addresses. It accepts connections on a stable one,
like a Service. Its outgoing connections come from one that can change, like a pod's.
"""

import contextlib
import os
import re
import signal
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.node.hosts import Network, ip
from tests.support import processes, tracebacks
from tests.support.launcher import LAUNCHER, LIBC
from tests.support.servers import ROOT

PATIENCE_SECONDS = 120
PROGRAMS = {"shardis-server": "server", "shardis-sentinel": "sentinel", "shardctl": "control"}
WITH_HOSTS = 'mount --bind "$0" /etc/hosts && exec "$@"'


class Runtime(Network):
    def __init__(self):
        super().__init__()
        # Shorter than tmp_path, because it holds Unix sockets.
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.addresses = {}
        ip(f"-n {self.switch} address add 192.0.2.254/24 dev br0")
        for name, entry in PROGRAMS.items():
            script = self.volume("bin") / name
            script.write_text(
                f"#!{sys.executable}\nfrom shardis.entry import {entry}\n"
                f"if __name__ == '__main__':\n    raise SystemExit({entry}())\n"
            )
            script.chmod(0o755)

    def volume(self, *names):
        path = self.folder.joinpath(*names)
        path.mkdir(parents=True, exist_ok=True)
        return path

    def add_name(self, name, address):
        with (self.folder / "hosts").open("a") as hosts:
            hosts.write(f"{address} {name}\n")

    def add_host(self, name, address):
        number = len(self.addresses)
        host = self._namespace(number)
        self.addresses[host] = address
        self.add_name(name, address)
        ip(f"-n {self.switch} link add v{number} up master br0 type veth peer eth0 netns {host}")
        ip(f"-n {host} link set eth0 up")
        ip(f"-n {host} link set lo up")
        ip(f"-n {host} address add {address}/24 dev eth0")
        return host

    def set_source_address(self, host, address):
        ip(f"-n {host} address flush dev eth0")
        for each in (address, self.addresses[host]):
            ip(f"-n {host} address add {each}/24 dev eth0")

    def inside(self, function):
        """Call `function` in a thread on the containers' network, and return its result."""

        def call():
            with Path("/run/netns", self.switch).open() as namespace:
                assert LIBC.setns(namespace.fileno(), 0) == 0
            return function()

        with ThreadPoolExecutor(1) as pool:
            return pool.submit(call).result()

    def logs(self):
        logs = sorted(self.folder.glob("*.log"))
        return "\n".join(f"{log.name}\n{log.read_text()[-3000:]}" for log in logs)


class Container:
    def __init__(self, runtime, host, name, command, env, mounts):
        self.mounts = mounts
        path = [runtime.volume("bin"), ROOT / "deploy/docker", *os.get_exec_path()]
        env = {key: self._mounted(value) for key, value in env.items()}
        env |= {"PATH": ":".join(map(str, path)), "PYTHONPATH": ROOT, "TMPDIR": mounts["/tmp"]}
        # `ip netns exec` also creates a mount namespace.
        self._prefix = ["ip", "netns", "exec", host, "sh", "-c", WITH_HOSTS]
        self._prefix += [runtime.folder / "hosts", "env", "-i"]
        self._prefix += [f"{key}={value}" for key, value in env.items()]
        self.log = runtime.folder / f"{name}.log"
        self.process = LAUNCHER.start(self._command(command), mounts["/data"], self.log)
        runtime.callback(self.kill)
        tracebacks.watch(self.log)

    def _mounted(self, word):
        return re.sub(r"(?:^|(?<==))/\w+", lambda path: str(self.mounts[path[0]]), word)

    def _command(self, words):
        return [*self._prefix, *map(self._mounted, words)]

    def passes(self, command):
        done = subprocess.run(self._command(command), timeout=PATIENCE_SECONDS, check=False)
        return done.returncode == 0

    def stop(self):
        self.process.terminate()
        assert self.process.wait(PATIENCE_SECONDS) == 0

    def kill(self):
        if self.process.poll() is None:
            pids = processes.tree(self.process.pid)
            for pid in [self.process.pid, *pids]:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            self.process.wait()
            assert not processes.wait_gone(pids, PATIENCE_SECONDS)
