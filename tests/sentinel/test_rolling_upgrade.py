"""A group of the last release keeps its shared configuration in a rolling upgrade, and back."""

from __future__ import annotations

import sys

import pytest

from tests.sentinel.fleet import Fleet, Process
from tests.sentinel.groups import Group
from tests.sentinel.test_shared_config import ON, info, logs_in, settle

pytestmark = [pytest.mark.distributed, pytest.mark.slow, pytest.mark.timeout(func_only=True)]


@pytest.fixture
def upgraded(released, monkeypatch):
    """The set of servers that run this tree at their next start. The others run the release."""
    current, upgraded = Process.command, set()

    def command(one):
        old = ["env", f"PYTHONPATH={released}", sys.executable, "-m", "shardis", str(one.file)]
        return current(one) if one.is_sentinel or one in upgraded else old

    monkeypatch.setattr(Process, "command", command)
    return upgraded


def test_an_edit_that_comes_with_the_upgrade_survives_a_downgrade(upgraded):
    def restart(server, line=""):
        server.process.terminate()
        server.process.wait(120)
        server.file.write_text(f"{server.file.read_text()}\n{line}\n")
        server.start(wait=False)
        settle(group)
        for one in group.servers:
            assert one.ask("CONFIG GET hz")[1] == "30"
            assert (logs_in(one, "app", "first"), logs_in(one, "app", "second")) == (False, True)

    def timeouts():
        return [int(one.ask("CONFIG GET timeout")[1]) for one in order]

    with Fleet() as fleet:
        group = Group(fleet, lines=[(*ON, "user app on >first", "handover-on-sigterm yes")] * 3)
        order = settle(group)[::-1]
        for line in "CONFIG SET hz 30 timeout 100", "ACL SETUSER app <first >second":
            assert order[1].ask(line) == "OK"
        assert order[1].ask("CONFIG REWRITE") == "OK"
        group.write("SET key kept")
        for count, one in enumerate(order, 1):
            upgraded.add(one)
            restart(one, "timeout 500")
            assert timeouts() == [500] * count + [100] * (3 - count)
            assert (
                one.ask(f"ACL SETUSER user{count} on >x") == order[2].ask("ACL SETUSER app") == "OK"
            )
        group.until(lambda: all(info(one)["shared_config"] == "ok" for one in order))
        upgraded.remove(order[0])
        restart(order[0])
        assert timeouts() == [500] * 3
        group.check("ACL USERS", ["app", "default", "user1", "user2", "user3"])
        group.check("GET key", "kept")
