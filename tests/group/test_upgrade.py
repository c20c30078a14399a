"""Tests upgrading a Sentinel group from the last release while clients write to it."""

from __future__ import annotations

import pytest

from tests.group.machines import TREE
from tests.group.trials import trial

pytestmark = [pytest.mark.distributed, pytest.mark.slow, pytest.mark.timeout(func_only=True)]


def restart(run, machine):
    machine.server.terminate()
    machine.sentinel.terminate()
    machine.server.start()
    machine.sentinel.start()


def upgrade_live(run, machine):
    run.group.shardctl("upgrade", on=machine)
    machine.sentinel.terminate()
    machine.sentinel.start()


@pytest.mark.parametrize(
    ("upgrade", "order"), [(restart, (0, 1, 2)), (upgrade_live, (2, 1, 0))], ids=["restart", "live"]
)
def test_a_group_keeps_its_guarantee_and_its_id(tmp_path, released, upgrade, order):
    with trial(tmp_path, tree=released) as run:
        group_id = run.primary.info()["group_id"]
        for count, machine in enumerate(run.group.machines[at] for at in order):
            run.note(f"upgrade {machine}, with primary {run.primary}")
            machine.install(TREE)
            upgrade(run, machine)
            run.settle()
            run.clients.await_writes()
            if count == 1:
                run.step("crash")  # an election among both versions
        run.check()
        assert {one.info()["group_id"] for one in run.group.machines} == {group_id}
