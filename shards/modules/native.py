"""Registers all of a shard's Cython command handlers, for both core and module commands."""

from __future__ import annotations

from shards.commands import native as core
from shards.lane.handler import NativeLane
from shards.modules import import_from_folders
from shards.modules.bloom import filter as bloom
from shards.modules.timeseries import datatype as _  # noqa: F401 - registers the type
from shards.modules.timeseries import reads as timeseries_reads
from shards.modules.timeseries import writes as timeseries_writes
from shards.modules.vectorset import reads as vectorset_reads
from shards.modules.vectorset import writes as vectorset_writes

LANES = (
    core,
    *import_from_folders("native"),
    bloom,
    timeseries_reads,
    timeseries_writes,
    vectorset_reads,
    vectorset_writes,
)


def register(lane: NativeLane) -> None:
    """Add every native (Cython) command handler to `lane`, a shard's table of native handlers."""
    for family in LANES:
        family.register(lane)
