"""A group of the real 0.3.0 is upgraded and turns min-sync-replicas on, while its clients write.

That release is built from the git history, unless SHARDIS_GROUP_RELEASE names a built source tree.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.group.machines import TREE
from tests.group.trials import trial
from tests.integration.test_upgrade_from_release import build

pytestmark = [pytest.mark.distributed, pytest.mark.slow]
RELEASE = "a2248a83"


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    built = os.environ.get("SHARDIS_GROUP_RELEASE")
    return Path(built) if built else build(RELEASE, tmp_path_factory.mktemp("released"))


def restart(run, machine):
    machine.server.terminate()
    machine.sentinel.terminate()
    with machine.config.open("a") as config:
        config.write("\nmin-sync-replicas 1\n")
    machine.server.start()
    machine.sentinel.start()


def upgrade_live(run, machine):
    run.group.shardctl("upgrade", on=machine)
    machine.sentinel.terminate()
    machine.sentinel.start()
    run.settle()
    run.group.shardctl("config", "set", "min-sync-replicas", 1, on=machine)
    run.group.shardctl("config", "rewrite", on=machine)


@pytest.mark.parametrize("upgrade", [restart, upgrade_live])
@pytest.mark.parametrize("order", [(0, 1, 2), (2, 1, 0)], ids=["primary_first", "primary_last"])
def test_a_rolling_upgrade_turns_the_directive_on(tmp_path, released, upgrade, order):
    with trial(tmp_path, is_sync=False, tree=released) as run:
        for machine in (run.group.machines[at] for at in order):
            run.note(f"upgrade {machine}, with primary {run.primary}")
            assert "sync_guarantee" not in machine.info()
            machine.install(TREE)
            upgrade(run, machine)
            run.settle()
            run.clients.await_writes()
        run.is_sync = True
        run.settle()
        run.check()
        run.note(f"the longest pause was {run.clients.longest_pause():.1f} s")
        assert not [error for error in run.clients.errors if error != "no reply"]
        run.step("partition")
