"""A replica that is empty and has never synced is not promoted.

Otherwise the old primary would sync from it, and lose all its data.
"""

from __future__ import annotations

import os
import signal

import pytest

from tests.sentinel.fleet import Fleet
from tests.sentinel.world import World
from tests.support.replicas import await_info, call, crash, follow, info, restart, running
from tests.support.servers import free_port

EMPTY = ("# Keyspace", f"master_replid2:{'0' * 40}")


@pytest.mark.parametrize("role", [{"link_down_seconds": -1}, {"upstream": None}])
@pytest.mark.parametrize("keys", [(), ("db3:keys=1",)])
def test_a_restarted_replica_is_eligible_only_with_keys(role, keys):
    world = World()
    primary, restarted, other = world.servers
    primary.kill()
    other.kill()
    vars(restarted).update(role, extra_info=(*EMPTY, *keys))
    world.run(30_000)
    assert bool(world.seen("+selected-slave")) == bool(keys)


def test_a_replica_that_loses_its_data_after_the_selection_is_not_promoted():
    world = World()
    primary, chosen, other = world.servers
    execute = chosen.execute

    def restart_instead_of_promotion(socket, words):
        if words[0] != "MULTI":
            return execute(socket, words)
        chosen.kill()
        vars(chosen).update(execute=execute, extra_info=EMPTY, link_down_seconds=-1)
        world.later(100, chosen.start)
        return "OK"

    chosen.execute = restart_instead_of_promotion
    primary.kill()
    other.kill()
    world.run(30_000)
    assert world.seen("+selected-slave")
    assert chosen.upstream == primary.port


@pytest.mark.parametrize(
    ("then", "event"),
    [
        ("reports its history", "+promoted-slave"),
        ("stays blank", "-failover-abort-slave-timeout"),
        ("restarts", "-failover-abort-no-good-slave"),
    ],
)
def test_a_promoted_server_without_keys_gets_time_to_report_its_history(then, event):
    world = World()
    primary, chosen, other = world.servers
    execute = chosen.execute

    def proceed():
        if then == "restarts":
            chosen.kill()
            chosen.start()
        elif then == "reports its history":
            chosen.extra_info = ("# Keyspace", f"master_replid2:{'1' * 40}")

    def promote_slowly(socket, words):
        if words[0] == "SLAVEOF":
            vars(chosen).update(execute=execute, extra_info=EMPTY)
            world.later(1500, proceed)
        return execute(socket, words)

    chosen.execute = promote_slowly
    primary.kill()
    other.kill()
    world.until(lambda: chosen.upstream is None)
    world.run(5000)
    ends = "+promoted-slave", "-failover-abort-slave-timeout", "-failover-abort-no-good-slave"
    assert [one for one in ends if world.seen(one)] == [event]


def test_the_priority_is_0_without_keys_or_a_sync():
    nowhere = ("127.0.0.1", str(free_port()))
    options = ("--replicaof", *nowhere, "--shard-loss-policy", "continue")
    with running(*options, "--rdb-del-sync-files", "yes", shards=1) as replica:
        assert info(replica)["slave_priority"] == "0"
        with running(shards=1) as primary:
            follow(replica, primary)
        await_info(replica, master_link_status="down", slave_priority=100)  # synced, though empty
        for command, priority in (("PING", "0"), ("SET a 1", "100")):
            call(replica, "REPLICAOF", "NO", "ONE")
            call(replica, *command.split())
            call(replica, "REPLICAOF", *nowhere)
            assert info(replica)["slave_priority"] == priority
        restart(replica, "SAVE")
        await_info(replica, slave_priority=100)
        (replica.directory / "dump.rdb").unlink()
        restart(replica, "NOSAVE")
        assert info(replica)["slave_priority"] == "0"


def test_the_priority_is_0_after_a_crash_has_emptied_the_replica():
    with running("--shard-loss-policy", "continue", shards=1) as replica:
        call(replica, "SET", "a", 1)
        call(replica, "REPLICAOF", "127.0.0.1", free_port())
        crash(replica, "shard0")
        await_info(replica, slave_priority=0)


@pytest.mark.distributed
@pytest.mark.safety
def test_the_keys_of_a_shard_that_missed_the_count_are_counted_later():
    with running(shards=1) as replica:
        call(replica, "SET", "a", 1)
        call(replica, "REPLICAOF", "127.0.0.1", free_port())
        shard = replica.shard_pids()[0]
        os.kill(shard, signal.SIGSTOP)
        assert call(replica, "REPLICAOF", "127.0.0.1", free_port()).startswith(b"+OK")
        os.kill(shard, signal.SIGCONT)
        await_info(replica, slave_priority=100)


@pytest.mark.distributed
@pytest.mark.safety
@pytest.mark.parametrize(
    ("kind", "server"), [("theirs", "shardis"), ("ours", "shardis"), ("ours", "redis")]
)
def test_the_primary_keeps_its_data_if_the_only_replica_returns_empty(kind, server):
    with Fleet() as fleet:
        primary = fleet.add("redis", "appendonly yes")
        follows = f"replicaof 127.0.0.1 {primary.port}"
        replica = fleet.add(server, follows, "appendonly no", "rdb-del-sync-files yes")
        sentinel = fleet.add(
            kind,
            f"sentinel monitor main 127.0.0.1 {primary.port} 1",
            "sentinel down-after-milliseconds main 600000",
        )
        fleet.ready()
        fleet.until(lambda: sentinel.healthy("replicas"))
        primary.ask("SET a 1")
        replica.crash()
        primary.crash()
        replica.start()
        fleet.until(lambda: "+reboot slave" in sentinel.log(200))
        sentinel.ask("SENTINEL SET main down-after-milliseconds 2000")
        fleet.until(lambda: "no-good-slave" in sentinel.log(200))
        primary.start()
        fleet.until(lambda: replica.ask("GET a") == "1")
        assert sentinel.primary_port() == primary.port
