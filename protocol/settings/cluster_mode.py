"""Tells the two cluster modes apart, based on the `cluster-member` directive.

Either the whole server is one cluster node, or each of its shards is a node.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def is_cluster_node(settings: Mapping[str, Any]) -> bool:
    """Whether the whole server is one node of a Redis Cluster."""
    return bool(settings.get("cluster-enabled")) and settings.get("cluster-member") == "server"


def has_shard_ports(settings: Mapping[str, Any]) -> bool:
    """Whether each shard is a cluster node with its own port."""
    return bool(settings.get("cluster-enabled")) and not is_cluster_node(settings)
