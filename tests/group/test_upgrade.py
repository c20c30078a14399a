"""Tests upgrading a Sentinel group from earlier releases while clients write to it.

After an upgrade from 0.3.0, min-sync-replicas is turned on.
"""

from __future__ import annotations

import pytest

from tests.group.machines import PORT, TREE, poll
from tests.group.trials import trial
from tests.support.releases import since

pytestmark = [pytest.mark.distributed, pytest.mark.slow, pytest.mark.timeout(func_only=True)]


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


@pytest.mark.parametrize("release", ["0.3.0"])
def test_the_configuration_is_shared_among_the_upgraded_members(tmp_path, released):
    def has_changes(machine):
        users, hz = machine.ask("ACL", "USERS"), machine.ask("CONFIG", "GET", "hz")[1]
        return ("app" in users, hz) == (True, "20")

    with trial(tmp_path, is_sync=False, tree=released) as run:
        *new, old = *run.replicas, run.primary
        for machine in new:
            machine.install(TREE)
            restart(run, machine)
            run.settle()
        assert new[0].ask("ACL", "SETUSER", "app", "on", ">pass") == "OK"
        assert new[1].ask("CONFIG", "SET", "hz", 20) == "OK"
        assert all(map(has_changes, new))
        assert (old.ask("ACL", "USERS"), old.ask("CONFIG", "GET", "hz")[1]) == (["default"], "10")
        poll(lambda: f"{old.name}:{PORT}: it is an older version" in str(new[0].info()))
        run.clients.await_writes()
        old.install(TREE)
        restart(run, old)
        run.is_sync = True
        run.settle()
        assert has_changes(old)
        poll(lambda: all(one.info()["shared_config"] == "ok" for one in run.group.machines))


@pytest.mark.parametrize("upgrade", [restart, upgrade_live])
@pytest.mark.parametrize("order", [(0, 1, 2), (2, 1, 0)], ids=["primary_first", "primary_last"])
@pytest.mark.parametrize("release", ["0.3.0"])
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


@pytest.mark.parametrize(
    ("upgrade", "order"), [(restart, (0, 1, 2)), (upgrade_live, (2, 1, 0))], ids=["restart", "live"]
)
@pytest.mark.parametrize("release", ["0.4.0"])
def test_a_group_of_0_4_keeps_its_guarantee_and_gets_one_id(tmp_path, released, upgrade, order):
    def ids():
        return {one.info().get("group_id") for one in run.group.machines}

    with trial(tmp_path, tree=released) as run:
        assert ids() == {None}
        for count, machine in enumerate(run.group.machines[at] for at in order):
            run.note(f"upgrade {machine}, with primary {run.primary}")
            machine.install(TREE)
            upgrade(run, machine)
            run.settle()
            run.clients.await_writes()
            if count == 1:
                run.step("crash")  # an election among both versions
        poll(lambda: len(found := ids()) == 1 and found.isdisjoint((None, "none")), what=ids)
        before = ids()
        run.check()
        run.step("lost_volume")
        poll(lambda: ids() == before, what=ids)


@pytest.mark.parametrize(
    ("upgrade", "order"), [(restart, (0, 1, 2)), (upgrade_live, (2, 1, 0))], ids=["restart", "live"]
)
@pytest.mark.parametrize("release", since("0.6.0"))
def test_a_recent_group_keeps_its_guarantee_and_its_id(tmp_path, released, upgrade, order):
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
