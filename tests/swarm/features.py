"""Steps of the randomized swarm test that use a server feature, such as saving or failover.

Each is a function decorated with `@feature`. Its arguments are all the servers (`group`), the one
to act on (`node`), and a random number generator.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from random import Random

from tests.swarm.nodes import PROGRESS_SECONDS, Node, until
from tests.swarm.topologies import Group, Standalone

Action = Callable[[Group, Node, Random], None]
FEATURES: dict[str, Action] = {}
REPLICAS_MAX = 2


def feature(action: Action) -> Action:
    FEATURES[action.__name__] = action
    return action


@feature
def aof(group: Group, node: Node, random: Random) -> None:
    node.configure("appendonly", "no" if node.has_aof else "yes")
    if node.has_aof:
        node.await_complete_aof()


@feature
def replicas(group: Group, node: Node, random: Random) -> None:
    if node is not group.primary or len(group.replicas) == REPLICAS_MAX:
        group.remove_replica(random.choice(group.replicas))
    else:
        group.add_replica()


@feature
def failover(group: Group, node: Node, random: Random) -> None:
    if not group.replicas:
        group.add_replica()
    with group.disruption():
        group.fail_over(random.choice(group.replicas))


@feature
def switchover(group: Group, node: Node, random: Random) -> None:
    """Swap the roles of the primary and a replica, as external failover tools do.

    Pause the primary's writes and promote the replica. Then send the old primary REPLICAOF and
    CLIENT UNPAUSE in one MULTI block.
    """
    if not (isinstance(group, Standalone) and group.replicas):
        failover(group, node, random)
        return
    old, new = group.primary, random.choice(group.replicas)
    group.await_replication()
    with group.disruption(), old.client(PROGRESS_SECONDS) as client:
        assert client.call("CLIENT", "PAUSE", 600_000, "WRITE") == b"+OK\r\n"
        new.await_position(*old.position())
        new.insist("REPLICAOF", "NO", "ONE")
        block = random.sample([("CLIENT", "UNPAUSE"), ("REPLICAOF", "127.0.0.1", new.port)], 2)
        assert client.pipeline([("MULTI",), *block, ("EXEC",)])[-1] == b"*2\r\n+OK\r\n+OK\r\n"
        group.promoted(new)


@feature
def pause(group: Group, node: Node, random: Random) -> None:
    mode = random.choice(["WRITE", "ALL"])
    node.insist("CLIENT", "PAUSE", random.randrange(100, 1500), mode)
    if random.random() < 0.5:
        time.sleep(0.2)
        node.insist("CLIENT", "UNPAUSE")


@feature
def save(group: Group, node: Node, random: Random) -> None:
    """Run SAVE, BGSAVE or BGREWRITEAOF, and wait for it to succeed.

    Retry while another background job is running. Any other error fails the test, because the
    server must accept these commands however busy its clients keep it.
    """
    group.await_replication()
    command = random.choice(["BGSAVE", "SAVE", "BGREWRITEAOF"])

    def is_accepted() -> bool:
        reply = node.ask(command)
        is_busy = "in progress" in reply or "is active" in reply
        assert is_busy or not reply.startswith("-"), f"{command} failed: {reply}"
        return not is_busy

    until(f"{node.name} accepts {command}", is_accepted)
    if command == "BGREWRITEAOF":
        done = {"aof_rewrite_in_progress": 0, "aof_rewrite_scheduled": 0}
        node.await_fields("persistence", **done, aof_last_bgrewrite_status="ok")
    else:
        node.await_fields("persistence", rdb_bgsave_in_progress=0, rdb_last_bgsave_status="ok")


@feature
def save_points(group: Group, node: Node, random: Random) -> None:
    node.configure("save", "" if node.settings["save"] else "2 1")
    if node.settings["save"]:
        before = node.insist("LASTSAVE")
        group.await_replication()
        until(f"{node.name} saves", lambda: node.insist("LASTSAVE") != before)


@feature
def move_slots(group: Group, node: Node, random: Random) -> None:
    group.await_replication()
    first, shard = random.randrange(12_000), node.some_shard(random)
    job = await_job(node, "MOVES", node.insist("SHARDIS", "MOVE", shard, f"{first}-{first + 4000}"))
    assert job["state"] == "done", job


@feature
def resize(group: Group, node: Node, random: Random) -> None:
    group.await_replication()
    count = random.choice([count for count in range(1, 5) if count != node.shard_count])
    node.configure("shards", count)
    node.await_resize()
    assert node.report("SHARDS")["shards"] == count, node.report("SHARDS")


@feature
def restart_shard(group: Group, node: Node, random: Random) -> None:
    group.await_replication()
    shard = f"shard {node.some_shard(random)}"
    job = await_job(node, "RESTARTS", node.insist("SHARDIS", "RESTART", 1, shard))
    assert job["state"] == "done", job


@feature
def eviction(group: Group, node: Node, random: Random) -> None:
    """Briefly lower the primary's `maxmemory`, so that it may have to evict keys.

    The policy evicts only keys with a TTL, so that no write that the test verifies is lost.
    """
    primary = group.primary
    used = int(primary.fields("memory")["used_memory"])
    primary.configure("maxmemory-policy", f"volatile-{random.choice(['lru', 'lfu', 'ttl'])}")
    primary.configure("maxmemory", used + random.randrange(-100_000, 200_000))
    time.sleep(1.5)
    primary.configure("maxmemory", 0)


def await_job(node: Node, report: str, number: str) -> dict[str, object]:
    def ended() -> dict[str, object] | None:
        (job,) = (job for job in node.report(report) if job["id"] == int(number))
        return job if job["state"] in ("done", "failed", "cancelled") else None

    return until(f"job {number} in {report} of {node.name} ends", ended, progress=node.slots_moved)
