"""`shardctl migrate` and `shardctl restore`, with a Sentinel group as the target.

Whenever a tool refuses, it must suggest an alternative that works.
"""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from persistence.files.layout import MEMBER_FILE
from shardctl.migrate import completion
from tests.sentinel.fleet import Fleet
from tests.sentinel.groups import Group, wipe
from tests.support.migrations import migrate, shardctl
from tests.support.replicas import info
from tests.support.servers import free_ports

pytestmark = [pytest.mark.distributed, pytest.mark.safety]


def test_migrate_and_restore_into_a_group(tmp_path, monkeypatch):
    with Fleet() as fleet:
        source = fleet.add("redis")
        first = free_ports(3)
        lines = [(f"primary-port {first + number}", "protected-mode no") for number in range(3)]
        group = Group(fleet, lines=lines)
        primary = group.primary()
        source.ask("MSET " + " ".join(f"key{number} {number}" for number in range(500)))
        refusal = " ".join(migrate(source, primary, "--yes", code=1).split())
        assert "--mode scan" in refusal
        assert "one server without sentinel-group" in refusal
        assert info(primary)["role"] == "master"
        replica = group.servers[2]
        assert "group's primary" in migrate(source, replica, "--mode=scan", "--yes", code=1)

        # The sentinel fails over at the last moment, before the target learns of it.
        def depose(*_):
            assert group.sentinel.ask("SENTINEL FAILOVER main") == "OK"
            group.until(lambda: info(primary)["connected_slaves"] != "2")

        with monkeypatch.context() as patch:
            patch.setattr(completion, "copy_aliases", depose)
            output = migrate(source, primary, "--mode=scan", "--yes", "--timeout=5", code=1)
        assert "Not all replicas" in output or "failed over" in output
        primary = group.primary()
        one_address = SimpleNamespace(port=first, log=fleet.logs)
        assert "Done" in migrate(source, one_address, "--mode=scan", "--yes", "--force")
        assert [one.ask("DBSIZE") for one in group.servers] == ["500"] * 3

        backup = str(tmp_path / "backup")
        shardctl(primary, "backup", backup)

        def restart(restored, emptied=()):
            group.write("SET later 1")
            group.sentinel.ask("SENTINEL SET main quorum 2")  # no failover yet
            for server in group.servers:
                server.crash()
            group.sentinel.ask("SENTINEL SET main quorum 1")
            for server in restored:
                words = "restore", backup, str(server.directory), "--force"
                assert "in a group" in shardctl(server, *words).output
                assert not (server.directory / MEMBER_FILE).exists()
            for server in emptied:
                wipe(server)
            for server in group.servers:
                server.start(wait=False)

        restart(restored=group.servers)
        group.check("DBSIZE", "500")

        primary = group.primary()
        chosen, third = (one for one in group.servers if one is not primary)
        restart(restored=[chosen], emptied=[primary, third])
        group.check("DBSIZE", "500")

        # The others still have the group's data, so the operator must choose.
        restart(restored=[chosen])
        group.until(lambda: "of unknown age" in chosen.log())
        group.until(lambda: all(one.ask("GET later") == "1" for one in (primary, third)))
        assert info(chosen)["sentinel_state"] == "asking"
        assert chosen.ask("REPLICAOF NO ONE") == "OK"
        group.check("DBSIZE", "500")


def test_a_group_forms_around_the_target_of_a_live_migration():
    """Follow the steps of "Into a group" in docs/evaluate/migrating.md."""
    with Fleet() as fleet:
        source, target = fleet.add("redis"), fleet.add("shardis", "shards 1", "io-workers 1")
        fleet.ready()
        source.ask("SET migrated 1")
        assert "Done" in migrate(source, target, "--yes")
        target.ask("SET alone 2")
        group = Group(fleet, first=target)
        assert group.primary() is target
        target.ask("SET replicated 3")
        shardctl(group.servers[1], "failover")
        group.write("SET switched 4", group.servers[1:])
        target.process.terminate()
        assert target.process.wait(120) == 0
        with target.file.open("a") as file:
            file.write("\n".join(group.common))
        target.start(wait=False)
        group.check("MGET migrated alone replicated switched", ["1", "2", "3", "4"])
        assert [info(one)["sentinel_state"] for one in group.servers] == ["ready"] * 3
