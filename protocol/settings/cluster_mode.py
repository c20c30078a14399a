"""Tells the two cluster modes apart, based on the `cluster-member` directive.

Either the whole server is one cluster node, or each of its shards is a node.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues


def is_cluster_node(settings: ConfigValues) -> bool:
    """Whether the whole server is one node of a Redis Cluster."""
    return bool(settings.get("cluster-enabled")) and settings.get("cluster-member") == "server"


def has_shard_ports(settings: ConfigValues) -> bool:
    """Whether each shard is a cluster node with its own port."""
    return bool(settings.get("cluster-enabled")) and not is_cluster_node(settings)
