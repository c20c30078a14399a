"""Builds the record of a migration that began without one: with 0.5.0 or earlier, or by hand."""

from __future__ import annotations

import contextlib
import json
from typing import Final

from shardctl.migrate.record import Record, node_name
from shardctl.migrate.servers import Server
from shardctl.migrate.sync import RELAY_USER
from shardctl.migrate.topology import Topology

CHECKPOINT: Final = "shardctl:migrate:checkpoint"
"""The key in database 0 that held the progress of --mode scan."""


def adopt(target: Server, source: Topology) -> Record | None:
    """Return a record, without run IDs, for the unfinished migration on `target`, if any."""
    nodes = dict.fromkeys(map(node_name, source.primaries), "")
    if (link := target.replication().link) is None:
        target.select(0)
        with contextlib.suppress(LookupError, TypeError, ValueError):
            found = json.loads(target.optional("GET", CHECKPOINT))
            if found["source"] == str(source.endpoint):
                return Record("scan", nodes, cursors=found["cursors"], copied=found["copied"])
        return None
    user, *names = target.settings("masteruser")["masteruser"].split(",")
    if user == RELAY_USER:
        nodes = dict.fromkeys(names, "") or nodes
    elif any((link.host, link.port) != (one.host, one.port) for one in source.primaries):
        return None
    return Record("replica", nodes, links=[f"{link.host}:{link.port}"])
