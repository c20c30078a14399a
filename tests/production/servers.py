"""Servers with the default shard count for this machine, and timeouts that suit large datasets."""

from __future__ import annotations

import contextlib
import shutil
import subprocess
from collections.abc import Iterator

from router.config.sizing import default_shards
from tests.support import shardctl
from tests.support.servers import ROOT
from tests.swarm.nodes import Node

PATIENCE_SECONDS = 1800  # a resize also waits for the automatic saves in between


class Production(Node):
    patience = PATIENCE_SECONDS

    def environment(self) -> list[str]:
        return [f"SHARDIS_KNOBS={self.knobs}"]

    @property
    def ended(self) -> bool:
        return super().ended and not self.pids()  # an upgrade replaces the first process

    @property
    def has_aof(self) -> bool:
        return self.fields("persistence")["aof_enabled"] == "1"

    def configure(self, name: str, value: str | int) -> None:
        self.insist("CONFIG", "SET", name, value)
        self.insist("CONFIG", "REWRITE")

    def digest(self) -> str:
        """Return the reply to DEBUG DIGEST.

        The server's health check is turned off during the command. Otherwise it would report the
        shards as stuck while they hash their data.
        """
        grace = self.insist("CONFIG", "GET", "health-grace-period")
        self.insist("CONFIG", "SET", "health-grace-period", 0)
        digest = self.insist("DEBUG", "DIGEST")
        self.insist("CONFIG", "SET", *grace)
        return digest


@contextlib.contextmanager
def production(name: str, **settings: object) -> Iterator[Production]:
    """Yield a server, not yet started, that uses configs/shardis.conf plus `settings`.

    The server is killed after the `with` block. If the block fails, the end of the server's log is
    printed, labeled with `name`.
    """
    # The tests need DEBUG DIGEST.
    node = Production(name, {"shards": default_shards(), "enable-debug-command": "yes", **settings})
    shutil.copy(ROOT / "configs/shardis.conf", node.directory)
    try:
        yield node
    except BaseException:
        print(f"--- {name}, port {node.port}\n{node.log(60)}")
        raise
    finally:
        node.kill()


def ctl(node: Production | None, *words: object) -> None:
    """Run shardctl with the arguments `words` against `node`, and assert that it succeeds.

    `node` is None for commands that only work on files.
    """
    command = shardctl.command(node, *words)
    done = subprocess.run(
        command, cwd=ROOT, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False
    )
    assert done.returncode == 0, f"shardctl {words}: {done.stdout}{done.stderr}"


def await_replication(primary: Production, replica: Production) -> None:
    """Wait until the replica has caught up with the primary. No client may be writing."""
    with primary.client(PATIENCE_SECONDS) as client:
        client.pipeline([("SET", "marker", 1), ("DEL", "marker"), ("WAIT", 1, 0)])
    replica.await_position(*primary.position())


def assert_same_data(primary: Production, replica: Production) -> None:
    await_replication(primary, replica)
    assert replica.digest() == primary.digest()
