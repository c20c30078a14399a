"""Tests that a primary and two replicas keep their data through maintenance and failures.

A run loads test data, and starts clients and a continuous backup. It then applies steps from
steps.py, such as a rolling restart, and checks the data after each one. Finally, it restores the
backup and checks that too. A seed determines the random choices.
"""

from __future__ import annotations

import re
import shutil
import sys
import time
from random import Random

from tests.group.clients import Clients
from tests.group.machines import PORT, SETTLE_SECONDS, Group, Program, ask, connect
from tests.group.mistakes import MISTAKES
from tests.group.steps import FAILURES, ROUTINE
from tests.support.patience import until

STEPS = {**ROUTINE, **FAILURES, **MISTAKES}
MULTIPLE_FAILURES = {"crash_all"}
DIGEST_KEYS = 50


def fill(primary, megabytes):
    """Write about `megabytes` MiB of test data to `primary`, and return the keys.

    Half of the data is in large strings, and the other half is in hashes with small fields.
    """
    random, keys = Random(0), []
    with connect(primary.host) as client:
        for number in range(megabytes // 2):
            commands = [("SET", f"large:{number}", random.randbytes(1 << 20))]
            for part in range(16):
                pairs = [word for at in range(256) for word in (at, random.randbytes(256))]
                commands.append(("HSET", f"hash:{number}:{part}", *pairs))
            keys += [command[1] for command in commands]
            assert not [reply for reply in client.pipeline(commands) if reply.startswith(b"-")]
            client.call("WAIT", 2, 0)
    return keys


def digests(host):
    """Return {key: digest of its value} for database 0 of the server on `host`.

    An extra entry, "databases", lists the non-empty databases.
    """
    keys = ask(host, PORT, "KEYS", "*")
    found = {"databases": re.findall(r"db\d+", ask(host, PORT, "INFO", "keyspace"))}
    # A single DEBUG DIGEST could block the server for long enough to cause a failover.
    for first in range(0, len(keys), DIGEST_KEYS):
        batch = keys[first : first + DIGEST_KEYS]
        found.update(zip(batch, ask(host, PORT, "DEBUG", "DIGEST-VALUE", *batch), strict=True))
    return found


class Run:
    def __init__(self, seed, group, is_sync=False):
        self.is_sync = is_sync
        self.random, self.group, self._started = Random(seed), group, time.monotonic()

    def note(self, text):
        print(time.strftime("%T"), f"{time.monotonic() - self._started:5.0f} s  {text}", flush=True)

    def any(self):
        return self.random.choice(self.group.machines)

    def victim(self):
        machine = self.random.choice([self.primary] * 4 + self.replicas)
        self.note(f"on {machine}")
        return machine

    def settle(self):
        self.primary = self.group.settle()
        for one in self.group.machines if self.is_sync else ():
            until(lambda one=one: one.info().get("sync_guarantee") == "active", what=one.info)
        self.replicas = [one for one in self.group.machines if one is not self.primary]

    def start(self, megabytes):
        self.group.follower.start()
        self.settle()
        keys = fill(self.primary, megabytes)
        self._contents = digests(self.primary.host)
        assert self._contents.keys() > set(keys)
        self.clients = self.group.enter_context(Clients(self.group.machines, not self.is_sync))
        self.clients.await_writes()

    def step(self, name):
        self.note(f"{name}, with primary {self.primary}")
        STEPS[name](self)
        self.settle()
        self.clients.await_writes()
        with self.clients.paused():
            self.settle()
            assert self._contents.items() <= self.await_equal_members().items(), "data has changed"
            self.clients.check(self.primary, may_lose=self.may_lose(name))
        self.clients.probe(self.primary)
        self.clients.await_writes()

    def may_lose(self, step):
        return step in (MULTIPLE_FAILURES if self.is_sync else {*FAILURES, *MISTAKES})

    def await_equal_members(self):
        """Wait for the replicas to catch up, and assert that they have the primary's data.

        Return the primary's digests by key, as `digests` does. The clients must be paused.
        """
        until(lambda: self.primary.ask("EXISTS", "probes") == "0", what="probes wait")
        offset = int(self.primary.info()["master_repl_offset"])
        for replica in self.replicas:
            until(lambda r=replica: int(r.info()["master_repl_offset"]) > offset)
        expected = digests(self.primary.host)
        for replica in self.replicas:
            assert digests(replica.host) == expected, f"{replica} differs"
        return expected

    def await_backup(self):
        """Wait until INFO reports that the backup has every write from before this call."""
        since = time.monotonic()

        def is_covered():
            age = int(self.primary.info().get("backup_age_seconds", -1))
            return 0 <= age < time.monotonic() - since - 2

        until(is_covered, SETTLE_SECONDS, "the backup does not catch up")

    def check_backup(self):
        restored = self.group.directory / "restored"
        options = "--dir", restored, "--appendonly", "yes", "--enable-debug-command", "yes"
        options += "--shards", 2
        log = self.group.directory / "restored.log"
        server = Program([sys.executable, "-m", "shardis", "--bind", "127.0.0.1", *options], log)
        self.group.callback(server.kill)
        with self.clients.paused():
            expected = self.await_equal_members()
            self.await_backup()
            self.group.shardctl("restore", self.group.backup, restored)
        server.start()
        until(lambda: ask("127.0.0.1", PORT, "DBSIZE").isdigit(), SETTLE_SECONDS)
        assert digests("127.0.0.1") == expected, "the backup differs"
        server.kill()
        shutil.rmtree(restored)


def run(directory, seed, steps, megabytes, *, is_sync=False):
    """Start a primary and two replicas, run `steps` under load, and check the data after each.

    `steps` has names from STEPS, such as "rolling_restart". `megabytes` is the size of the initial
    data. With `is_sync`, replication is synchronous (`min-sync-replicas 1`). Otherwise some clients
    confirm their writes with WAIT.
    """
    with Group() as group:
        this = Run(seed, group, is_sync)
        shape = f"shards {this.random.randint(2, 3)}", f"io-workers {this.random.randint(1, 2)}"
        this.note(f"seed {seed}: {', '.join(shape)}, {megabytes} MB: {' '.join(steps)}")
        try:
            lines = *shape, "repl-diskless-sync-delay 1", *["min-sync-replicas 1"] * is_sync
            group.start(directory, 8 * megabytes + 256, lines)
            this.start(megabytes)
            for name in steps:
                this.step(name)
            this.check_backup()
        except Exception:
            print(group.logs())
            raise
