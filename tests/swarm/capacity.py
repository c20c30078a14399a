"""Steps of the swarm test that add megabytes of data, or set `maxmemory` just above usage."""

from __future__ import annotations

import itertools
from random import Random

from tests.swarm.features import await_job, feature, restart_shard, save
from tests.swarm.nodes import PROGRESS_SECONDS, Node
from tests.swarm.topologies import Group
from tests.swarm.values import read

BALLAST_KEYS = 2000
LARGE_FIELDS = 6000
VALUE_BYTES = 1000
HEADROOM_BYTES = 2 << 20  # a third of the large hash


@feature
def ballast(group: Group, node: Node, random: Random) -> None:
    """Add incompressible data, so that saves and full syncs use their large-data code paths.

    There is enough of it even if the size thresholds for those paths are left at their defaults.
    """
    group.await_replication()
    pairs = ((f"ballast:{n}", random.randbytes(VALUE_BYTES)) for n in range(BALLAST_KEYS))
    with group.primary.client(PROGRESS_SECONDS) as client:
        read(client, [("SET", *pair) for pair in pairs])


@feature
def tight_memory(group: Group, node: Node, random: Random) -> None:
    """Check that near `maxmemory`, operations that add no data cause no eviction or OOM error."""
    primary, names = group.primary, group.related_keys("large", 6)
    with group.load.suspended():
        ballast(group, primary, random)
        fields = (word for n in range(LARGE_FIELDS) for word in (n, random.randbytes(VALUE_BYTES)))
        primary.insist("HSET", names[0], *fields)
        group.await_replication()
        memory = primary.fields("memory")
        used = int(memory["used_memory"]) - int(memory["mem_not_counted_for_evict"])
        primary.configure("maxmemory-policy", random.choice(["allkeys-lru"] * 3 + ["noeviction"]))
        primary.configure("maxmemory", used + HEADROOM_BYTES)
        operations = [_move_slots, _resize, _restart, restart_shard, save]
        for operation in (_rename, *random.sample(operations, 2)):
            primary.insist("CONFIG", "RESETSTAT")
            operation(group, primary, random)
            assert primary.ask("SET", "probe", 1) == "OK", f"OOM after {operation.__name__}"
            evicted = int(primary.fields("stats")["evicted_keys"])
            assert not evicted, f"{operation.__name__} evicted {evicted} keys"
            assert len(primary.insist("KEYS", "ballast:*")) == BALLAST_KEYS
            assert int(primary.insist("HLEN", names[0])) == LARGE_FIELDS
        primary.configure("maxmemory", 0)
        primary.insist("DEL", names[0])


def _rename(group: Group, node: Node, random: Random) -> None:
    names = group.related_keys("large", 6)
    for old, new in itertools.pairwise([*names, names[0]]):
        reply = node.ask("RENAME", old, new)
        assert reply == "OK", f"RENAME: {reply}, {node.fields('stats')['evicted_keys']} evicted"


def _move_slots(group: Group, node: Node, random: Random) -> None:
    number = node.insist("SHARDIS", "MOVE", node.some_shard(random), "0-12000")
    job = await_job(node, "MOVES", number)
    assert job["state"] == "done" or "memory" in str(job), job


def _resize(group: Group, node: Node, random: Random) -> None:
    """Change the shard count. The server may refuse the resize for lack of memory."""
    count = node.shard_count % 4 + 1
    if "raise maxmemory" in str(node.ask("CONFIG", "SET", "shards", count)):
        return
    node.configure("shards", count)
    node.await_resize()
    node.settings["shards"] = node.report("SHARDS")["shards"]


def _restart(group: Group, node: Node, random: Random) -> None:
    with group.disruption():
        node.restart()
        group.await_replication()
