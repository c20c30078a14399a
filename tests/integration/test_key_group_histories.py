"""Tests that no sequence of reconfigurations, crashes, restores and downgrades loses a key.

Key groups are rules that keep keys with a common prefix in one slot, so changing them can change a
key's shard. The test changes them at random, along with the shard count and the cluster mode.

To test real downgrades, set SHARDIS_PREVIOUS to the built source tree of a release without key
groups. Otherwise a downgrade step only checks that such a release would accept the manifest files.
"""

from __future__ import annotations

import json
import os
import re
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from random import Random

import pytest

from tests.support.durable import ours, started
from tests.support.key_groups import PATTERNS, Data, check, fill, rules_of, sample_data
from tests.support.moving import move
from tests.support.patience import until
from tests.support.replicas import await_info, call, crash
from tests.support.resp_client import parse
from tests.support.servers import Server, ServerError, Shardis
from tests.support.shardctl import shardctl
from tests.support.soak import scaled

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]
PREVIOUS = os.environ.get("SHARDIS_PREVIOUS")
RULES = ("auto", "auto", "none", "bull: 2", "jobs: 1", "bull: 1 jobs: 2 jobs:mail: 3")
SHARD_PORTS = ("--cluster-enabled", "yes")
NODE = (*SHARD_PORTS, "--cluster-member", "server", "--cluster-config-file", "node.conf")
OK = b"+OK\r\n"


def previous_release_refuses(directory: Path, *, logged: bool) -> bool:
    """Return whether a release without key groups would reject the manifests in `directory`.

    `logged` says whether the AOF is on, in which case its manifests count too.
    """
    # Key groups add a `shard key-groups` line to these files, which such a release cannot parse.
    maps = [directory / name for name in ("shards.manifest", "shards.slots")]
    lines = [line for path in maps if path.exists() for line in path.read_text().splitlines()]
    if any(line.startswith("shard ") and not line.split()[1].isdigit() for line in lines):
        return True
    owners = [
        path.read_text().partition("\n")[0] for path in directory.glob("shard-*/*/*.manifest")
    ]
    return logged and not all(re.fullmatch(r"# shard \d+ of \d+", owner) for owner in owners)


class History:
    """Applies random operations to one data directory, and tracks the data it must contain."""

    def __init__(self, root: Path, seed: int) -> None:
        self.random = Random(seed)
        self.root = root
        self.directory = root / "data"
        self.directory.mkdir()
        self.logged = seed % 3 != 0
        self.data: Data = {}
        # The rules that a start with "auto" should find, or None if they are unknown.
        self.rules: str | None = "bull: 2"
        self.backups: list[tuple[Path, Data, str | None]] = []

    def server(self, rules: str | None, *options: str) -> Shardis:
        shards = self.random.choice((1, 2, 2, 3))
        options += ("--appendonly", "yes" if self.logged else "no")
        options += ("--key-group", rules) if rules else ()
        print("start with", shards, "shards", *options)
        return ours(self.directory, *options, shards=shards, workers=1)

    def run(self, rounds: int) -> None:
        self.standalone(self.back_up)
        steps = [self.cluster, self.interrupted, self.restore, self.downgrade] * rounds
        steps += [self.standalone] * (3 * rounds - 1)
        for step in self.random.sample(steps, len(steps)):
            print(step.__name__)
            step()
        with started(self.server("auto")) as server:
            check(server, self.data)

    # Steps that begin with a stopped server

    def standalone(self, *required: Callable[[Server], None]) -> None:
        rules = self.random.choice(RULES)
        with started(self.server(rules)) as server:
            check(server, self.data)
            expected = self.rules if rules == "auto" else rules.removeprefix("none")
            self.rules = rules_of(server)
            assert expected in (self.rules, None)
            actions = (self.move, self.resize, self.rewrite, self.switch, self.back_up, self.crash)
            for action in (*required, *self.random.choices(actions, k=2)):
                self.write(server)
                print(" ", action.__name__)
                action(server)
            self.write(server)
            check(server, self.data)

    def cluster(self) -> None:
        mode = self.random.choice((SHARD_PORTS, NODE))
        server = self.server("auto" if self.rules == "bull: 2" else "none", *mode)
        if mode is NODE:  # it has no shard ports to wait for
            server.start = partial(Server.start, server)
        with started(server):
            server.wait_until_loaded()
            if mode is NODE:
                # The node has already claimed the slots that contain keys.
                if slots := self.unassigned(server):
                    assert call(server, "CLUSTER", "ADDSLOTS", *slots) == OK
                until(lambda: b"cluster_state:ok" in call(server, "CLUSTER", "INFO"))
            self.rules = rules_of(server)
            assert not self.rules
            check(server, self.data)
            self.write(server)

    @staticmethod
    def unassigned(server: Server) -> list[int]:
        owned = {
            slot
            for span in parse(call(server, "CLUSTER", "SLOTS")).value
            for slot in range(int(span.value[0].value), int(span.value[1].value) + 1)
        }
        return [slot for slot in range(16384) if slot not in owned]

    def interrupted(self) -> None:
        server = self.server(self.random.choice(RULES))
        server.start(wait=False)
        try:
            until(lambda: re.search("resharding the AOF|Loading RDB|Ready", server.log(1000)))
            time.sleep(self.random.random() * 0.05)
        finally:
            server.kill()
        self.rules = None

    def restore(self) -> None:
        if self.backups:
            backup, data, self.rules = self.random.choice(self.backups)
            done = shardctl(None, "restore", backup, self.directory, "--force")
            assert done.returncode == 0, done.stderr
            self.data, self.logged = dict(data), True

    def downgrade(self) -> None:
        """Start the previous release on this data. It must load every key or refuse to start.

        Half the time, all key groups are removed first, and then it must not refuse.
        """
        if self.random.random() < 0.5:
            with started(self.server("none")) as server:
                check(server, self.data)
                assert call(server, "SAVE") == OK
            self.rules = ""
            assert not previous_release_refuses(self.directory, logged=self.logged)
        if not PREVIOUS:
            return
        server = self.server(None)
        command = ["env", f"PYTHONPATH={PREVIOUS}", *server.command()]
        server.command = lambda: command
        self.rules = None
        try:
            server.start()
            until(lambda: server.ended or "Ready to accept" in server.log(1000))
        except ServerError:
            assert server.ended
        try:
            if server.ended:
                print("  refused")
                assert previous_release_refuses(self.directory, logged=self.logged), server.log()
            else:
                check(server, self.data)
                self.write(server)
        finally:
            server.kill()

    # Actions on a running server

    def write(self, server: Server) -> None:
        pick = self.random.randrange
        new = {one % (pick(7), pick(60)): b"%d" % pick(1000) for one in PATTERNS * 10}
        new = new if self.data else sample_data()
        fill(server, new)
        self.data |= new
        doomed = self.random.sample(sorted(self.data), 20)
        with server.client() as client:
            assert set(client.pipeline(("DEL", key) for key in doomed)) == {b":1\r\n"}
        for key in doomed:
            del self.data[key]
        if not self.logged:
            assert call(server, "SAVE") == OK

    @staticmethod
    def shards(server: Server) -> dict[str, int]:
        return json.loads(parse(call(server, "SHARDIS", "SHARDS")).value)

    def move(self, server: Server) -> None:
        first = self.random.randrange(12000)
        if (count := self.shards(server)["shards"]) > 1:
            move(server, f"{first}-{first + 4000}", self.random.randrange(count))

    def resize(self, server: Server) -> None:
        assert call(server, "CONFIG", "SET", "shards", self.random.randint(1, 3)) == OK
        until(lambda: not self.shards(server)["changing"])

    def rewrite(self, server: Server) -> None:
        assert call(server, "BGREWRITEAOF").startswith(b"+")
        self.await_rewrite(server)

    def switch(self, server: Server) -> None:
        self.logged = not self.logged
        assert call(server, "CONFIG", "SET", "appendonly", "yes" if self.logged else "no") == OK
        self.await_rewrite(server)

    @staticmethod
    def await_rewrite(server: Server) -> None:
        await_info(server, "persistence", aof_rewrite_in_progress=0, aof_rewrite_scheduled=0)

    def back_up(self, server: Server) -> None:
        if self.logged:
            backup = self.root / f"backup-{len(self.backups)}"
            done = shardctl(server, "backup", backup)
            assert done.returncode == 0, done.stderr
            self.backups.append((backup, dict(self.data), self.rules or None))

    def crash(self, server: Server) -> None:
        crash(server, f"shard{self.random.randrange(self.shards(server)['shards'])}")
        check(server, self.data)


@pytest.mark.parametrize("seed", scaled((2, 3), range(40)))
def test_no_history_hides_or_deletes_a_key(seed: int, tmp_path: Path) -> None:
    History(tmp_path, seed).run(rounds=scaled(1, 2))
