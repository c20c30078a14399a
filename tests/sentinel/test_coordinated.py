"""Tests SENTINEL FAILOVER ... COORDINATED between two Redis servers.

Our sentinel leads the failover, and a Redis Sentinel votes for it.
"""

from __future__ import annotations

import json

import pytest
from click.testing import CliRunner

from shardctl.lifecycle.failover import failover
from tests.sentinel.fleet import Fleet


@pytest.mark.distributed
@pytest.mark.safety
def test_the_servers_swap_roles_and_save_them():
    with Fleet() as fleet:
        old = fleet.add("redis")
        new = fleet.add("redis", f"replicaof 127.0.0.1 {old.port}")
        lines = (
            f"sentinel monitor main 127.0.0.1 {old.port} 2",
            "sentinel down-after-milliseconds main 600000",
        )
        leader, voter = fleet.add("ours", *lines), fleet.add("theirs", *lines)
        fleet.ready()
        leader.ask("SENTINEL DEBUG tilt-trigger 600000")
        fleet.until(lambda: "sentinel_tilt:0" in leader.ask("INFO sentinel"))
        fleet.until(lambda: leader.healthy("replicas") and leader.healthy("sentinels"))
        fleet.until(lambda: "state=online" in old.ask("INFO replication"))
        assert leader.ask("SENTINEL FAILOVER main soon") == "ERR Unknown failover option specified"
        old.ask("SET a 1")
        result = CliRunner().invoke(
            failover, ["-p", str(leader.port), "--json", "--timeout", "120"]
        )
        assert result.exit_code == 0, (result.output, leader.log())
        assert json.loads(result.output)["primary"] == f"127.0.0.1:{new.port}"
        assert new.ask("INCR a") == "2"
        fleet.until(lambda: voter.primary_port() == new.port)
        fleet.until(lambda: "replicaof" in old.file.read_text())
        fleet.until(lambda: "replicaof" not in new.file.read_text())
        assert "+convert-to-slave" not in leader.log()
