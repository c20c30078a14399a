"""Builds INFO's persistence section."""

from __future__ import annotations

import time
from typing import Any

from router.common.info import Fields
from router.control.durability.aof.rewriting import Rewriter
from router.control.durability.snapshots.saving import Saver
from router.control.info.figures import Figures
from router.control.info.search import indexed_share
from router.control.replication.sync_target import SyncTarget
from router.control.supervisor.supervisor import Supervisor


def persistence(
    figures: Figures, supervisor: Supervisor, saver: Saver, rewriter: Rewriter, resync: SyncTarget
) -> Fields:
    shards = supervisor.joined_shards
    unloaded = rewriter.place.unloaded
    loading = resync.is_active or any(not shard.ready for shard in shards)
    loading = loading or resync.refusals.is_starting or resync.refusals.awaits_indexes
    loads_async = resync.is_active and resync.serves_reads
    logs = [shard["log"] for shard in figures.shards if shard and "log" in shard]
    parts = [shard["persistence"] for shard in figures.shards if shard and "persistence" in shard]
    written, keys, copied, pending = (
        sum(part["saving"][at] for part in parts if part["saving"]) for at in range(4)
    )
    changes = saver.unsaved.from_stats(figures.shards) if figures.node is None else 0
    is_saving = saver.in_background or saver.is_promised
    return [
        ("loading", int(loading and not loads_async)),
        ("async_loading", int(loads_async)),
        # Snapshots do not fork, so these are the bytes copied on write by the shards.
        ("current_cow_peak", pending),
        ("current_cow_size", copied),
        ("current_cow_size_age", 0),
        ("current_fork_perc", f"{100 * written / keys if keys else 0:.2f}"),
        ("current_save_keys_processed", written),
        ("current_save_keys_total", keys),
        ("rdb_changes_since_last_save", changes),
        ("rdb_bgsave_in_progress", int(is_saving or figures.replication.sends_snapshot)),
        ("rdb_last_save_time", int(saver.last_save)),
        ("rdb_last_bgsave_status", "err" if saver.failed else "ok"),
        ("rdb_last_bgsave_time_sec", saver.last_seconds),
        ("rdb_current_bgsave_time_sec", _seconds_since(saver.started)),
        ("rdb_saves", saver.saves),
        ("rdb_saved_since_start", int(saver.has_saved)),
        ("rdb_last_cow_size", saver.copied_bytes),
        ("rdb_last_load_keys_expired", sum(part["expired"] for part in parts)),
        ("rdb_last_load_keys_loaded", sum(part["loaded"] for part in parts)),
        *append_only(rewriter, logs),
        ("module_fork_in_progress", 0),
        ("module_fork_last_cow_size", 0),
        *append_only_sizes(rewriter, logs),
        *([("shardis_merged_copy_status", "err")] if saver.files.copy.error else ()),
        *([("shardis_unloaded_data", unloaded)] if unloaded else ()),
        *(loading_progress(figures, resync) if loading else ()),
    ]


def _seconds_since(started: float | None) -> int:
    return -1 if started is None else int(time.monotonic() - started)


def append_only(rewriter: Rewriter, logs: list[dict[str, Any]]) -> Fields:
    """Return INFO's server-wide AOF status fields. `logs` has each shard's AOF stats."""
    failed = any(log["write_error"] for log in logs)
    return [
        ("aof_enabled", int(rewriter.is_on)),
        ("aof_rewrite_in_progress", int(rewriter.in_background)),
        ("aof_rewrite_scheduled", int(rewriter.scheduled)),
        ("aof_last_rewrite_time_sec", rewriter.last_seconds),
        ("aof_current_rewrite_time_sec", _seconds_since(rewriter.started)),
        ("aof_last_bgrewrite_status", "err" if rewriter.failed else "ok"),
        ("aof_rewrites", rewriter.rewrites),
        ("aof_rewrites_consecutive_failures", rewriter.failures),
        ("aof_last_write_status", "err" if failed else "ok"),
        ("aof_last_cow_size", rewriter.copied_bytes),
    ]


def append_only_sizes(rewriter: Rewriter, logs: list[dict[str, Any]]) -> Fields:
    """Return INFO's AOF size fields from each shard's stats (`logs`), or [] if the AOF is off."""
    if not rewriter.is_on:
        return []
    return [
        ("aof_current_size", sum(log["current_size"] for log in logs)),
        ("aof_base_size", sum(log["base_size"] for log in logs)),
        ("aof_pending_rewrite", int(rewriter.scheduled)),
        ("aof_buffer_length", sum(log["buffer"] for log in logs)),
        ("aof_pending_bio_fsync", sum(log["syncing"] for log in logs)),
        ("aof_delayed_fsync", sum(log["delayed"] for log in logs)),
    ]


def loading_progress(figures: Figures, resync: SyncTarget) -> Fields:
    """Return INFO's `loading_*` fields, summed over the shards that are loading data.

    During a replica's full sync, the progress comes from `resync` instead.
    """
    parts = [shard["loading"] for shard in figures.shards if shard and shard.get("loading")]
    if not resync.refusals.is_starting:  # after startup, count only the shards still loading
        parts = [part for part in parts if not part.get("is_done")]
    if resync.is_active or resync.refusals.awaits_indexes:
        parts = [resync.progress]
    started = min((part["started"] for part in parts), default=time.time())
    whole = sum(part["total_bytes"] for part in parts)
    loaded = sum(part["loaded_bytes"] for part in parts)
    eta = int((time.time() - started) * (whole - loaded) / loaded) if loaded and whole else 1
    indexed = indexed_share(figures.shards)
    return [
        ("loading_start_time", int(started)),
        ("loading_total_bytes", whole),
        ("loading_rdb_used_mem", sum(part["used_memory"] for part in parts)),
        ("loading_loaded_bytes", loaded),
        ("loading_loaded_perc", f"{100 * loaded / whole if whole else 0:.2f}"),
        ("loading_eta_seconds", eta),
        *([] if indexed is None else [("loading_indexed_perc", f"{100 * indexed:.2f}")]),
    ]
