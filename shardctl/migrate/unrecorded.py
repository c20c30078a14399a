"""Builds the record of a migration that began without one.

It was started by hand with REPLICAOF, or the target denies SHARDIS MIGRATE-FROM.
"""

from __future__ import annotations

from shardctl.migrate.record import Record, node_name
from shardctl.migrate.servers import Server
from shardctl.migrate.sync import RELAY_USER
from shardctl.migrate.topology import Topology


def adopt(target: Server, source: Topology) -> Record | None:
    """Return a record, without run IDs, for the unfinished migration on `target`, if any."""
    if (link := target.replication().link) is None:
        return None
    is_relayed = target.settings("masteruser")["masteruser"] == RELAY_USER
    is_direct = all((link.host, link.port) == (one.host, one.port) for one in source.primaries)
    if not (is_relayed or is_direct):
        return None
    nodes = dict.fromkeys(map(node_name, source.primaries), "")
    return Record("replica", nodes, links=[f"{link.host}:{link.port}"])
