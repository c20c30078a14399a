"""Implements replica migration: a spare replica moves to a primary that has no replicas left."""

from __future__ import annotations

from typing import Final

from cluster.bus.core import ownership
from cluster.bus.core.model import Node
from cluster.bus.core.packets import FAIL, FAILING, PRIMARY, WANTS_REPLICA
from cluster.bus.core.state import State

DELAY_MS: Final = 5000
"""How long a primary must be without replicas before one migrates to it.

After a failover, the new primary has none until the other replicas have switched to it.
"""


def consider(state: State) -> None:
    """Move this replica to a primary that has no working replicas, if its own primary can spare it.

    All replicas use the same rule to choose which of them moves, so only one does.
    """
    primary, settings = state.myself.primary, state.settings
    known, state.orphans = state.orphans, {}
    if primary is None or not state.ok or not settings.allow_migration:
        return
    if len(_replicas(primary, FAILING)) <= max(settings.migration_barrier, 1):
        return
    groups = {
        node: _replicas(node, FAIL)
        for node in state.nodes.values()
        if node.flags & (PRIMARY | FAIL) == PRIMARY
    }
    state.orphans = {
        node: known.get(node, state.now)
        for node, replicas in groups.items()
        if node.slots and node.flags & WANTS_REPLICA and not replicas
    }
    due = [node for node, since in state.orphans.items() if state.now - since > DELAY_MS]
    if not due or primary not in groups:
        return
    _, chosen = min((-len(group), node.id) for group in groups.values() for node in group)
    if chosen == state.myself.id:
        state.log(f"Migrating to orphaned master {due[0].id}")
        ownership.follow(state, due[0])


def _replicas(primary: Node, excluded_flags: int) -> list[Node]:
    return [node for node in primary.replicas if not node.flags & excluded_flags]
