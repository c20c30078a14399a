"""Registers the Cython handlers of all command families with a shard."""

from __future__ import annotations

from shards.commands import (
    bitmap_native,
    dump_native,
    generic_native,
    geo_native,
    hash_expiry_native,
    hash_import_native,
    hash_native,
    hyperloglog_native,
    internal_native,
    list_native,
    moves_native,
    pubsub_native,
    reducing_native,
    scan_native,
    server_native,
    set_counts_native,
    set_native,
    stream_claiming_native,
    stream_groups_native,
    stream_info_native,
    stream_native,
    stream_reading_native,
    stream_release_native,
    string_counter_native,
    string_native,
    zset_algebra_native,
    zset_native,
)
from shards.lane.handler import NativeLane

LANES = (
    bitmap_native,
    dump_native,
    generic_native,
    geo_native,
    hash_expiry_native,
    hash_import_native,
    hash_native,
    hyperloglog_native,
    internal_native,
    list_native,
    moves_native,
    pubsub_native,
    reducing_native,
    scan_native,
    server_native,
    set_counts_native,
    set_native,
    stream_claiming_native,
    stream_groups_native,
    stream_info_native,
    stream_native,
    stream_reading_native,
    stream_release_native,
    string_counter_native,
    string_native,
    zset_algebra_native,
    zset_native,
)


def register(lane: NativeLane) -> None:
    """Add all Cython command handlers to `lane`, a shard's table of such handlers."""
    for family in LANES:
        family.register(lane)
