"""Finds the shard count that an existing data directory was written with."""

from __future__ import annotations

import contextlib
from functools import partial
from pathlib import Path

from cluster import nodes
from cluster.locked_file import NodesFileError
from persistence.aof import log_layout, manifest
from persistence.files import layout, slot_files
from protocol.settings.cluster_mode import has_shard_ports
from router.config import Config
from router.control.durability.aof.location import AofLocation


def stored_shards(config: Config, place: AofLocation, *, plain_is_one: bool = False) -> int:
    """Return the shard count that the data directory was written with, or 0 if it is unknown.

    An unsharded RDB file or AOF says nothing about the count, because it may come from Redis. With
    `plain_is_one`, an unsharded AOF means one shard.
    """
    from_aof = partial(_from_aof, plain_is_one=plain_is_one)
    # The slot map comes last, because it can be left over from a run with another count.
    for source in (from_aof, _from_nodes_file, _from_snapshot, _from_slot_map):
        # Damaged files are reported by the code that loads them.
        with contextlib.suppress(
            OSError, layout.LayoutError, manifest.ManifestError, NodesFileError
        ):
            if count := source(config, place):
                return count
    return 0


def _from_aof(config: Config, place: AofLocation, *, plain_is_one: bool) -> int:
    if not place.is_loaded:
        return 0
    if slot_files.read_began(place.path):  # resized online: the AOF manifests have the old count
        return _from_slot_map(config, place)
    read = partial(manifest.read, name=config["appendfilename"])
    count = log_layout.shards_of_logs(place.path, config["appenddirname"], 0, read)
    return count if count > 1 or plain_is_one else 0


def _from_nodes_file(config: Config, place: AofLocation) -> int:
    if not has_shard_ports(config.values):
        return 0
    return len(nodes.parse(Path(config["cluster-config-file"]).read_text("utf-8", "replace")))


def _from_snapshot(config: Config, place: AofLocation) -> int:
    snapshot = layout.read_manifest(Path(config["dir"]))
    return len(snapshot.shards) if snapshot else 0


def _from_slot_map(config: Config, place: AofLocation) -> int:
    return len(slot_files.read_slot_map(place.path) or ())
