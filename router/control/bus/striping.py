"""Spreads a new cluster node's slots over its shards, round-robin in small blocks.

Any slot range that the node is assigned then uses all shards. This applies only when the whole
server is one cluster node (`cluster-member server`).
"""

from __future__ import annotations

from cluster.balance import STRIPE_SLOTS
from cluster.slot_map import ranges_of
from persistence.files import durable, layout, slot_files
from protocol.cluster_mode import is_cluster_node
from protocol.slots import SLOTS
from router.config import Config
from router.control.durability.aof.location import AofLocation


def stripe_new_node(config: Config, place: AofLocation) -> None:
    """Store a slot map that interleaves a new cluster node's slots across its shards.

    Any slot range that the node is assigned then uses all shards. Do nothing if a map for this
    shard count exists, or if there is an AOF, which depends on the map that it was written with.
    Raises LayoutError, OSError.
    """
    shards = config["shards"]
    if not is_cluster_node(config.values) or shards == 1 or place.has_aof:
        return
    if len(slot_files.read_slot_map(place.path) or ()) != shards:
        slots = ranges_of([slot // STRIPE_SLOTS % shards for slot in range(SLOTS)])
        text = slot_files.slot_map(layout.ranges_of(slots, shards))
        durable.replace_file(place.path / slot_files.SLOT_MAP, text)
