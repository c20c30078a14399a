"""Spreads a new cluster node's slots over its shards, round-robin in small blocks.

With `cluster-member server`, the whole server is one node, which usually owns a contiguous range of
slots. If each shard had one contiguous range too, the node's keys would land on only a few shards.
"""

from __future__ import annotations

from cluster.balance import STRIPE_SLOTS
from cluster.slot_map import ranges_of
from persistence.files import durable, layout, slot_files
from protocol.settings.cluster_mode import is_cluster_node
from protocol.slots import SLOTS
from router.config import Config
from router.control.durability.aof.location import AofLocation


def stripe_new_node(config: Config, place: AofLocation) -> None:
    """Write a slot map that spreads a new cluster node's slots round-robin over its shards.

    Do nothing if the data directory already has an AOF, or a map for this shard count. Raises
    LayoutError, OSError.
    """
    shards = config["shards"]
    # An AOF depends on the slot map that it was written with.
    if not is_cluster_node(config.values) or shards == 1 or place.has_aof:
        return
    if len(slot_files.read_slot_map(place.path) or ()) != shards:
        slots = ranges_of([slot // STRIPE_SLOTS % shards for slot in range(SLOTS)])
        text = slot_files.slot_map(layout.ranges_of(slots, shards))
        durable.replace_file(place.path / slot_files.SLOT_MAP, text)
