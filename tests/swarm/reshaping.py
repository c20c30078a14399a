"""Swarm test actions that add and remove shards under load (`shards auto`).

They are combined with replicas, backups or faults.
"""

from __future__ import annotations

import time
from random import Random

from tests.support.resp_client import encode
from tests.swarm import faults
from tests.swarm.faults import fault
from tests.swarm.features import aof, feature, resize
from tests.swarm.nodes import PROGRESS_SECONDS, Node, until
from tests.swarm.storage import restored_from_follower
from tests.swarm.topologies import Group, Standalone

EAGER_POLICY = (
    "shape-tick-ms=100,shape-saturated-percent=1,shape-work-percent=0,shape-gain-percent=0,"
    "shape-hold-seconds=0"
)
INTERRUPTIONS = (faults.full_disk, faults.full_disk, faults.kill_shard, faults.kill_router)


@feature
def reshape(group: Group, node: Node, random: Random) -> None:
    if not isinstance(group, Standalone):
        resize(group, node, random)
        return
    count = _prepare(group, random)
    until("the resize succeeds", lambda: _force(group.primary, count), progress=node.slots_moved)
    _await_shape(group)
    assert group.primary.shard_count == count


@feature
def reshape_with_follower(group: Group, node: Node, random: Random) -> None:
    with restored_from_follower(group, random):
        for _ in range(2):
            reshape(group, node, random)


@feature
def policy_split(group: Group, node: Node, random: Random) -> None:
    """Merge to one shard, then send single-key traffic until `shards auto` splits it again."""
    primary = group.primary
    if EAGER_POLICY not in primary.knobs or primary.report("SHARDS")["shape"]["max"] == 1:
        reshape(group, node, random)
        return
    _prepare(group, random)
    until("the merge succeeds", lambda: _force(primary, 1), progress=primary.slots_moved)
    group.load.set(("writes",), surge=True)
    with group.load.suspended("maintenance"):
        primary.configure("shards", "auto")  # DEBUG RESHAPE has suspended the policy
    until("the policy splits", lambda: primary.shard_count > 1)
    group.load.end_surge()
    _await_shape(group)


@fault
def interrupted_reshape(group: Group, node: Node, random: Random) -> None:
    """Inject a fault while the number of shards changes.

    The AOF must prevent any data loss, and the resize must resume afterwards.
    """
    primary = group.primary
    if not primary.has_aof:
        aof(group, primary, random)
    if isinstance(group, Standalone):
        count = _prepare(group, random)
        until("the resize starts", lambda: _begin(primary, count))
        time.sleep(random.choice([0, 0.05, 0.1, 0.2, 0.4, 0.8]))
    random.choice(INTERRUPTIONS)(group, primary, random)
    if isinstance(group, Standalone):
        _await_shape(group)


def _prepare(group: Group, random: Random) -> int:
    """Enable `shards auto` on all servers, and pick a new shard count for the primary."""
    group.await_replication()
    with group.load.suspended("maintenance"):  # a manual slot move would turn it off again
        for member in (group.primary, *group.replicas):
            member.configure("shards", "auto")
    _await_shape(group)
    # At most four, so that replicas can match it on two CPUs: they run at most two shards per CPU.
    return random.choice([count for count in range(1, 5) if count != group.primary.shard_count])


def _force(node: Node, count: int) -> bool:
    with node.client(4 * PROGRESS_SECONDS) as client:
        return client.call("DEBUG", "RESHAPE", count) == b"+OK\r\n"


def _begin(node: Node, count: int) -> bool:
    """Request a resize to `count` shards, and return whether it has started.

    This does not wait for the resize to finish. The resize goes on after the connection is closed.
    """

    def is_begun() -> bool:
        return node.report("SHARDS")["shape"]["target"] == count

    with node.client() as client:
        client.send(encode("DEBUG", "RESHAPE", count))
        until("it starts or is refused", lambda: is_begun() or not client.is_quiet(0.01))
    return is_begun()


def _await_shape(group: Group) -> None:
    def is_settled() -> bool:
        reports = [member.report("SHARDS") for member in (group.primary, *group.replicas)]
        return all(
            one["shards"] == one["shape"]["target"] == reports[0]["shards"]
            and not one["shape"]["resizing"]
            for one in reports
        )

    def moved() -> int:
        return sum(member.slots_moved() for member in (group.primary, *group.replicas))

    until("all servers have one shape", is_settled, progress=moved)
