"""Simulates three machines on one host, to test failovers under network and disk faults.

Each machine runs a server and a sentinel, configured as in docs/guide/three-servers.md. It has
its own network namespace and its own tmpfs volume.

The thread that calls `Group.start` also moves to a new network namespace. It can reach only these
machines until the group is closed.
"""

from __future__ import annotations

import contextlib
import ctypes
import itertools
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.node.hosts import ip
from tests.sentinel.fleet import fields, plain
from tests.support import processes, tracebacks
from tests.support.patience import UNREACHABLE, attempts, until
from tests.support.resp_client import RespClient, parse
from tests.support.servers import ROOT

PORT, PRIMARY_PORT, SENTINEL_PORT = 6379, 6380, 26379
HOSTS = "192.0.2.1", "192.0.2.2", "192.0.2.3"
NAMES = "a.example", "b.example", "c.example"
NEIGHBOR = 10  # the number of the second group's first machine
PASSWORD = "secret"
CLONE_NEWNET = 0x40000000
SETTLE_SECONDS = 120
# SHARDIS_GROUP_TREE selects another built source tree, for example to show that the checker finds a
# bug that is fixed in this one.
TREE = Path(os.environ.get("SHARDIS_GROUP_TREE", ROOT))


@contextlib.contextmanager
def private_network():
    """Move this thread, and all that it starts, to a network namespace of their own."""
    libc = ctypes.CDLL(None)
    with Path("/proc/thread-self/ns/net").open("rb") as original:
        if libc.unshare(CLONE_NEWNET):
            pytest.skip("no permission to create network namespaces")
        try:
            ip("link set lo up")
            yield
        finally:
            assert libc.setns(original.fileno(), CLONE_NEWNET) == 0


def poll(condition, seconds=SETTLE_SECONDS, what=None):
    """Call `condition` until it returns a true value, and return that. Fail after `seconds`.

    Connection errors are ignored. Attempts are 0.4 s apart, as each connects to several processes.
    """
    for _ in attempts(seconds, what, pause_seconds=0.4):
        with contextlib.suppress(*UNREACHABLE):
            if result := condition():
                return result


def from_manual(tree, name):
    """Return the code block of docs/guide/three-servers.md whose first line is `# name`."""
    manual = (tree / "docs/guide/three-servers.md").read_text()
    block = re.search(rf"^# {re.escape(name)}.*?(?=^```)", manual, re.MULTILINE | re.DOTALL)[0]
    return block.replace("PASSWORD", PASSWORD)


def address_of(number):
    """Return the IP address and host name of a machine. Each group has its own "a.example"."""
    return f"192.0.2.{number + 1}", f"{'abcd'[number % NEIGHBOR]}.example"


def write_hosts(directory, first):
    hosts = ("127.0.0.1", "localhost"), *map(address_of, range(first, first + 4))
    (directory / "hosts").write_text("".join(f"{host} {name}\n" for host, name in hosts))


def with_names(directory):
    """Return a command prefix that lets the command resolve the machines' host names.

    It mounts `directory`/hosts over /etc/hosts, in a private mount namespace.
    """
    script = 'mount --bind "$0" /etc/hosts && exec "$@"'
    return "unshare", "--mount", "sh", "-c", script, str(directory / "hosts")


@contextlib.contextmanager
def connect(host, port=PORT, timeout=SETTLE_SECONDS):
    with RespClient(port, host=host, timeout=timeout) as client:
        client.call("AUTH", PASSWORD)
        yield client


def ask(host, port, *words, timeout=60):
    with connect(host, port, timeout) as client:
        return plain(parse(client.call(*words)))


class Program:
    """A command that runs in its own session, and can be stopped and started again.

    All processes of the session are tracked, including those that replace the original in a live
    upgrade.
    """

    def __init__(self, words, log, **variables):
        self.words, self.log, self.process = [*with_names(log.parent), *map(str, words)], log, None
        self._variables = {"PYTHONPATH": str(TREE), "SHARDCTL_PASSWORD": PASSWORD, **variables}

    def start(self, may_log_tracebacks=False):
        with self.log.open("ab") as output:
            self.process = subprocess.Popen(
                self.words,
                cwd=self.log.parent,
                env={**os.environ, **self._variables},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
        if not may_log_tracebacks:
            tracebacks.watch(self.log)

    def pids(self):
        return processes.tree(self.process.pid) if self.process else []

    def roots(self):
        pids = self.pids()
        return [one.pid for one in map(processes.process, pids) if one and one.parent not in pids]

    def named(self, prefix):
        found = filter(None, map(processes.process, self.pids()))
        return [one.pid for one in found if one.name.startswith(prefix)]

    def send(self, number, pids=None):
        for pid in self.pids() if pids is None else pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    @contextlib.contextmanager
    def stopped(self):
        self.send(signal.SIGSTOP)
        yield
        self.send(signal.SIGCONT)

    def terminate(self):
        self.send(signal.SIGTERM, self.roots())
        until(lambda: not self.pids(), SETTLE_SECONDS, f"{self.log.name} ignores SIGTERM")
        self.process.wait()

    def kill(self):
        until(lambda: self.send(signal.SIGKILL) or not self.pids())
        if self.process:
            self.process.wait()


class Machine:
    def __init__(self, stack, directory, number, volume_mb, lines):
        self.host, self.name = address_of(number)
        self.link, self.is_lost, self._rules = f"v{number}", False, itertools.count()
        self.volume = directory / f"volume-{number}"
        self.volume.mkdir()
        if subprocess.call(["mount", "-t", "tmpfs", f"-osize={volume_mb}m", "none", self.volume]):
            pytest.skip("no permission to create network namespaces")
        stack.callback(subprocess.check_call, ["umount", "--lazy", self.volume])
        namespace = f"shardis-test-{os.getpid()}-group-{number}"
        ip(f"netns add {namespace}")
        stack.callback(ip, f"netns delete {namespace}")
        ip(f"link add {self.link} up master br0 type veth peer name eth0 netns {namespace}")
        ip(f"-n {namespace} address add {self.host}/24 dev eth0")
        ip(f"-n {namespace} link set eth0 up")
        ip(f"-n {namespace} link set lo up")
        self._inside = "ip", "netns", "exec", namespace

        server, sentinel = directory / f"server-{number}", directory / f"sentinel-{number}"
        self.config, self._installed = server.with_suffix(".conf"), directory / f"tree-{number}"
        self.install(stack.tree)
        self._configure(sentinel.with_suffix(".conf"), lines)
        variables = {"PYTHONPATH": str(self._installed), "SHARDIS_SKIP_RULES": stack.skipped_rule}
        program = *self._inside, sys.executable, "-m", "shardis"
        self.server = Program([*program, self.config], server.with_suffix(".log"), **variables)
        self.sentinel = Program(
            [*program, f"{sentinel}.conf", "--sentinel"], sentinel.with_suffix(".log"), **variables
        )
        stack.callback(self.kill)

    def _configure(self, sentinel, lines):
        def own(name):
            text = from_manual(self._installed, name)
            return text.replace(f"announce-ip {NAMES[0]}", f"announce-ip {self.name}")

        lines = f"dir {self.volume}", "enable-debug-command yes", *lines
        self.config.write_text(own("shardis.conf") + "\n".join((*lines, "")))
        sentinel.write_text(own("sentinel.conf"))

    def install(self, tree):
        """Make programs that start from now on run the source tree `tree`."""
        self._installed.unlink(missing_ok=True)
        self._installed.symlink_to(tree)

    def __repr__(self):
        return self.host

    def ask(self, *words):
        return ask(self.host, PORT, *words)

    def ask_sentinel(self, *words):
        return ask(self.host, SENTINEL_PORT, "SENTINEL", *words)

    def info(self, section="replication"):
        return dict(re.findall(r"^(\w+):(.*)\r$", self.ask("INFO", section), re.MULTILINE))

    def allow_nonlocal_bind(self):
        """Allow binding to any address, as guides for HAProxy and keepalived recommend."""
        setting = "echo 1 > /proc/sys/net/ipv4/ip_nonlocal_bind"
        subprocess.check_call([*self._inside, "sh", "-c", setting])

    def kill(self):
        self.server.kill()
        self.sentinel.kill()

    def wipe(self):
        for path in self.volume.iterdir():
            shutil.rmtree(path) if path.is_dir() else path.unlink()

    @contextlib.contextmanager
    def unplugged(self):
        """Drop all packets to and from this machine during the `with` block.

        Its peers get no error, so their connections stay open.
        """
        ip(f"link set {self.link} nomaster")
        self.is_lost = True
        yield
        ip(f"link set {self.link} master br0")
        self.is_lost = False

    @contextlib.contextmanager
    def _rule(self, rule, first_priority):
        """Add an `ip rule` for the duration of the `with` block.

        It gets a unique priority, counted up from `first_priority`. Lower priorities apply first.
        """
        command, priority = (*self._inside, "ip", "rule"), str(first_priority + next(self._rules))
        subprocess.check_call([*command, "add", "priority", priority, *rule.split()])
        try:
            yield
        finally:
            subprocess.check_call([*command, "delete", "priority", priority])

    def muted(self, towards, selector=""):
        """Return a context manager that drops this machine's packets to the machine `towards`.

        Connections stay open, and resume promptly after the block. `selector` limits which packets
        are dropped, in the syntax of `ip rule`, such as "sport 6379".
        """
        # With a blackhole rule, TCP does not back off while its packets are dropped.
        return self._rule(f"to {towards.host} {selector} blackhole", 10_000)

    def streaming(self, replica):
        """Return a context manager that exempts the replication link to `replica` from `muted`.

        Only the connection that is open now is exempt. `self.muted(replica)` still drops all other
        packets to that machine.
        """
        links = self.ask("CLIENT", "LIST", "TYPE", "replica")
        port = re.search(rf" addr={replica.host}:(\d+)", links)[1]
        return self._rule(f"to {replica.host} dport {port} lookup main", 1)

    @contextlib.contextmanager
    def cut_from(self, *others):
        """Partition this machine from `others`. Clients can still reach every machine."""
        with contextlib.ExitStack() as stack:
            for other in others:
                stack.enter_context(self.muted(other))
                stack.enter_context(other.muted(self))
            yield

    @contextlib.contextmanager
    def throttled(self):
        """Limit this machine's incoming traffic to 1 MB per second."""
        limit = f"dev {self.link} root tbf rate 8mbit burst 64kb latency 50ms".split()
        subprocess.check_call(["tc", "qdisc", "add", *limit])
        yield
        subprocess.check_call(["tc", "qdisc", "delete", *limit])

    @contextlib.contextmanager
    def disk_full(self, free_bytes):
        def resize(size):
            return subprocess.call(["mount", f"-oremount,size={size}", self.volume]) == 0

        # Shrinking fails if the server has just written more than would fit.
        total = shutil.disk_usage(self.volume).total
        until(lambda: resize(shutil.disk_usage(self.volume).used + free_bytes))
        yield
        assert resize(total)


class Group(contextlib.ExitStack):
    """Three machines that each run a server and a sentinel, plus one continuous backup.

    The backup connects to the third machine's `primary-port`, which always leads to the primary.
    """

    def __init__(self, tree=TREE, skipped_rule=""):
        super().__init__()
        self.tree, self.skipped_rule = tree, skipped_rule

    def start(self, directory, volume_mb, lines):
        self.directory, self.backup = directory, directory / "backup"
        self._volume_mb, self._lines, self.neighbors = volume_mb, lines, []
        write_hosts(directory, 0)
        self.enter_context(private_network())
        ip("link add br0 up type bridge")
        ip("address add 192.0.2.254/24 dev br0")
        self.machines = [Machine(self, directory, at, volume_mb, lines) for at in range(3)]
        (directory / "spool").mkdir()
        follow = "backup", "--follow", self.backup, "--spool", directory / "spool"
        self.follower = Program(
            [sys.executable, "-m", "shardctl", *follow, "-h", HOSTS[2], "-p", PRIMARY_PORT],
            directory / "follower.log",
        )
        self.callback(self.follower.kill)
        for machine in self.machines:
            machine.server.start()
            machine.sentinel.start()
        self.settle()
        for machine in self.machines:
            machine.allow_nonlocal_bind()

    def add_machine(self, number, lines=(), directory=None):
        """Start and return another machine, with the first three's directives and `lines`."""
        lines = *self._lines, *lines
        machine = Machine(self, directory or self.directory, number, self._volume_mb, lines)
        machine.server.start()
        machine.sentinel.start()
        return machine

    def settle_neighbor(self):
        """Wait until a second group is healthy, and return its primary. Start it if necessary."""
        if not self.neighbors:
            (directory := self.directory / "neighbor").mkdir()
            write_hosts(directory, NEIGHBOR)
            lines = "shards 1", "io-workers 1"
            self.neighbors = [self.add_machine(NEIGHBOR + at, lines, directory) for at in range(3)]
        return poll(lambda: self.primary_among(self.neighbors), what=lambda: self._seen)

    def shardctl(self, *words, on=None, port=PORT):
        words += () if on is None else ("-h", on.name, "-p", port)
        done = subprocess.run(
            [*with_names(self.directory), sys.executable, "-m", "shardctl", *map(str, words)],
            cwd=TREE,
            env={**os.environ, "SHARDCTL_PASSWORD": PASSWORD},
            input="y\n",
            text=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=900,
        )
        assert done.returncode == 0, f"shardctl {words}: exit {done.returncode}\n{done.stdout}"
        return done.stdout

    def primary_among(self, machines):
        """Return the primary if these machines all agree on it and are in sync, else None."""
        states = {one: one.info() for one in machines}
        self._seen = dict(states)
        primaries = [one for one, state in states.items() if state.get("role") == "master"]
        if len(primaries) != 1 or any(s.get("sentinel_state") != "ready" for s in states.values()):
            return None
        (primary,) = primaries
        replicas = {one.name for one in machines if one is not primary}
        for one, state in states.items():
            link = state.get("master_host"), state.get("master_link_status")
            if one is not primary and link != (primary.name, "up"):
                return None
            view = self._seen[f"sentinel {one}"] = fields(one.ask_sentinel("MASTER", "main"))
            known = [*map(fields, one.ask_sentinel("REPLICAS", "main"))]
            eligible = {
                replica["ip"]
                for replica in known
                if (replica["flags"], replica["master-link-status"]) == ("slave", "ok")
                and replica["slave-priority"] != "0"
            }
            wanted = {"ip": primary.name, "flags": "master", "num-other-sentinels": "2"}
            if not (wanted.items() <= view.items() and replicas <= eligible and len(known) == 2):
                return None
        return primary if primary.ask("PING") == "PONG" else None

    def settle(self, without=None):
        """Wait for a healthy group, ignoring the machine `without`, and return its primary."""
        machines, self._seen = [one for one in self.machines if one is not without], {}
        return poll(lambda: self.primary_among(machines), what=lambda: self._seen)

    def logs(self, lines=60):
        tails = {
            log.relative_to(self.directory): log.read_text(errors="replace").splitlines()[-lines:]
            for log in sorted(self.directory.glob("**/*.log"))
        }
        return "\n\n".join("\n".join((f"== {name}", *tail)) for name, tail in tails.items())
