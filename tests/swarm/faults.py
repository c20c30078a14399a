"""The faults that the swarm test injects, such as killed processes, full disks and cut links.

Each one is followed by the documented recovery, and may lose only what the documentation allows.
"""

from __future__ import annotations

import contextlib
import time
from random import Random

from tests.support import processes
from tests.swarm.features import Action
from tests.swarm.nodes import TITLES, Node, until
from tests.swarm.topologies import Group

FAULTS: dict[str, Action] = {}
STOP_SECONDS = (0.3, 1.0, 2.0, 7.0)  # the last exceeds the health grace period


class DataLostError(Exception):
    """A fault destroyed the only copy of the data, so the run continues with an empty server."""


def fault(action: Action) -> Action:
    FAULTS[action.__name__] = action
    return action


@fault
def stop_process(group: Group, node: Node, random: Random) -> None:
    pid = _any_process(node, random, *TITLES)
    with contextlib.suppress(ProcessLookupError), processes.stopped(pid):
        time.sleep(random.choice(STOP_SECONDS))
    node.await_loaded()


@fault
def kill_stateless_process(group: Group, node: Node, random: Random) -> None:
    node.crash_child(_any_process(node, random, "worker", "replicator", "bus"))
    node.await_loaded()


@fault
def kill_shard(group: Group, node: Node, random: Random) -> None:
    replicated = _prepare_crash(group, node, is_durable=node.has_aof)
    node.crash_child(_any_process(node, random, "shard"))
    _recover(group, node, random, replicated)


@fault
def kill_router(group: Group, node: Node, random: Random) -> None:
    is_restarted = node.has_aof and (not group.replicas or random.random() < 0.5)
    replicated = _prepare_crash(group, node, is_durable=is_restarted)
    node.crash()
    if replicated is not None and group.replicas:
        group.take_over(random.choice(group.replicas))
        group.ledger.allow_loss(replicated)
    node.boot()
    if node is not group.primary:
        group.follow(node)
    elif replicated is not None:
        raise DataLostError


@fault
def full_disk(group: Group, node: Node, random: Random) -> None:
    with node.full_disk():
        time.sleep(random.uniform(0.5, 2))
    node.await_loaded()


@fault
def full_disk_and_kill_shard(group: Group, node: Node, random: Random) -> None:
    replicated = _prepare_crash(group, node, is_durable=False)
    with node.full_disk():
        time.sleep(0.7)
        node.crash_child(_any_process(node, random, "shard"))
    _recover(group, node, random, replicated)


@fault
def cut_links(group: Group, node: Node, random: Random) -> None:
    node.insist("CLIENT", "KILL", "TYPE", "replica" if node is group.primary else "master")


def _any_process(node: Node, random: Random, *roles: str) -> int:
    """Return the PID of a random process that has one of `roles`, waiting for one if necessary.

    There may briefly be none: with `appendfsync always`, a full disk makes shards exit.
    """
    order = random.sample(roles, len(roles))

    def candidates() -> list[int]:
        return next(filter(None, map(node.pids_of, order)), [])

    return random.choice(until(f"{node.name} has a process among {order}", candidates))


def _prepare_crash(group: Group, node: Node, *, is_durable: bool) -> float | None:
    """Get ready to crash `node`, and return the time up to which all writes are replicated.

    Return None if the crash must lose no write at all. That applies to a replica, and to a primary
    that will recover from its AOF (`is_durable`).
    """
    if node is not group.primary:
        return None
    if is_durable:
        node.await_complete_aof()
        return None
    replicated = group.await_replication()
    time.sleep(0.5)  # for writes that only WAIT protects
    return replicated


def _recover(group: Group, node: Node, random: Random, replicated: float | None) -> None:
    """Wait for `node` to recover from a shard crash, and fail over if the primary lost data.

    `replicated` is the result of `_prepare_crash`. Raises DataLostError if writes may have been
    lost and there is no replica.
    """
    node.await_loaded()
    if node is not group.primary:
        return
    if replicated is None:
        assert not node.is_damaged, f"{node.name} is damaged although its AOF was complete"
    elif not group.replicas:
        raise DataLostError
    else:
        if node.is_damaged:
            group.take_over(random.choice(group.replicas))
        # Writes after that time may be lost, unless WAIT confirmed them.
        group.ledger.allow_loss(replicated)
