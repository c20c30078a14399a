"""After a restart, a Sentinel group keeps the newest data that any of its servers has.

This must hold even if the primary's own files were lost or rolled back. The tests run real servers.
"""

from __future__ import annotations

import shutil
import subprocess

import pytest

from tests.node.hosts import Network
from tests.sentinel.fleet import Fleet
from tests.sentinel.groups import Group, wipe
from tests.support.replicas import await_info, info

pytestmark = [pytest.mark.distributed, pytest.mark.safety]


class NonlocalNetwork(Network):
    def _namespace(self, name):
        namespace = super()._namespace(name)
        setting = "echo 1 > /proc/sys/net/ipv4/ip_nonlocal_bind"
        subprocess.run(["ip", "netns", "exec", namespace, "sh", "-c", setting], check=True)
        return namespace


def start(*servers):
    for server in servers:
        server.start(wait=False)


def test_a_lost_volume_empties_nobody_where_any_address_can_be_bound():
    with NonlocalNetwork() as network:
        group = Group(network, [(f"192.0.2.{number}", 7000) for number in range(1, 5)])
        old = group.primary()
        group.write("SET key value")
        ids = [info(one)["member_id"] for one in group.servers]
        for server in group.servers:
            server.crash()
        wipe(old)
        start(*group.servers)
        group.check("GET key", "value")
        kept = [info(one)["member_id"] in ids for one in group.servers]
        assert kept == [one is not old for one in group.servers]
        assert "+volume-lost" in group.sentinel.log()


def test_starts_compare_positions(tmp_path):
    """Restarted servers compare replication positions, so the newest data survives.

    Several cases share this one long test, because forming the Sentinel group is slow.
    """
    with Fleet() as fleet:
        group = Group(fleet, lines=[["enable-debug-command local"]] * 3)

        # The queue is emptied during an orderly stop, so the newest data is an empty dataset.
        primary = group.primary()
        first, second = (one for one in group.servers if one is not primary)
        group.write("RPUSH queue job")
        first.ask("CONFIG SET shutdown-timeout 0")
        for server in (first, second, primary):
            if server is second:
                group.write("LPOP queue", [second])
            server.process.terminate()
            assert server.process.wait(120) == 0
        start(*group.servers)
        group.check("DBSIZE", "0")

        # The sentinel forgets the replicas while the primary is down.
        primary = group.primary()
        group.write("SET key 1")
        group.sentinel.ask("SENTINEL SET main quorum 2")  # no failover yet
        primary.crash()
        assert group.sentinel.ask("SENTINEL RESET main") == "1"
        group.sentinel.ask("SENTINEL SET main quorum 1")
        start(primary)
        group.check("GET key", "1")

        # The primary returns with an earlier copy of its volume.
        primary = group.primary()
        group.write("SET key 2")
        logs = shutil.ignore_patterns("*.log", "temp-*")
        shutil.copytree(primary.directory, tmp_path / "copy", ignore=logs)
        group.write("SET key 3")
        group.sentinel.ask("SENTINEL SET main quorum 2")
        for server in group.servers:
            server.crash()
        group.sentinel.ask("SENTINEL SET main quorum 1")
        wipe(primary)
        shutil.copytree(tmp_path / "copy", primary.directory, dirs_exist_ok=True)
        start(*group.servers)
        group.check("GET key", "3")

        # A replica is not ready during any full sync, not just its first.
        primary = group.primary()
        replica = next(one for one in group.servers if one is not primary)
        assert info(replica)["sentinel_state"] == "ready"
        primary.ask("CONFIG SET rdb-key-save-delay 2000000")
        primary.ask("DEBUG CHANGE-REPL-ID")
        primary.ask("CLIENT KILL TYPE replica")
        await_info(replica, master_sync_in_progress=1, sentinel_state="syncing")
        await_info(replica, master_link_status="up", sentinel_state="ready")


def test_a_rolled_back_primary_that_starts_first_waits_for_a_replica(tmp_path):
    with Fleet() as fleet:
        group = Group(fleet)
        primary = group.primary()
        group.write("SET key old")
        logs = shutil.ignore_patterns("*.log", "temp-*")
        shutil.copytree(primary.directory, tmp_path / "copy", ignore=logs)
        group.write("SET key new")
        group.sentinel.ask("SENTINEL SET main quorum 2")
        for server in group.servers:
            server.crash()
        wipe(primary)
        shutil.copytree(tmp_path / "copy", primary.directory, dirs_exist_ok=True)
        group.until(lambda: group.sentinel.log().count("+sdown slave") >= 2)
        seen = len(primary.log_path.read_text())
        start(primary)
        outcomes = "Starting as the primary", "no other server answers"
        group.until(lambda: any(one in primary.log_path.read_text()[seen:] for one in outcomes))
        group.sentinel.ask("SENTINEL SET main quorum 1")
        start(*(one for one in group.servers if one is not primary))
        group.primary()
        assert [one.ask("GET key") for one in group.servers] == ["new"] * 3
