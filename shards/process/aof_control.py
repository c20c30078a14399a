"""Handles the control process's requests about a shard's AOF: fsync, reload, backup and rewrite."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from actors.ipc.messages import Aof
from persistence.aof.annotations import Generation
from persistence.files.renaming import Rename
from persistence.files.save_stamp import stamp_fields
from replication.stream.recording import Recording
from shards.durability.appendonly import AppendOnly
from shards.durability.saving import Saving
from shards.execution.state.memory_limit import MemoryLimit


def answer(appendonly: AppendOnly, saving: Saving, recording: Recording, message: Aof) -> Any:
    match message["op"]:
        case "flush-log":
            return appendonly.writer.flush()
        case "sync-all-logs":
            return appendonly.writer.sync_with_peers()
        case "sync-log":
            return appendonly.writer.sync()
        case "settle-log":
            return appendonly.writer.drain()
        case "log-positions":
            return appendonly.log.logged, appendonly.log.synced
        case "log-sizes":
            return appendonly.sizes()
        case "log-renamed":
            appendonly.rewrite.follow_rename(Rename(message["old"], message["new"]))
        case "log-pause":
            appendonly.log.pause_us = message["microseconds"]
        case "reload-log":
            return _reload(appendonly, saving.executor.runner.memory_limit, recording)
        case "rewrite-prepare":
            return appendonly.rewrite.prepare(message["log"], Path(message["directory"]))
        case "rewrite-cut":
            appendonly.rewrite.cut(Generation.decode(message["generation"]), message["second"])
            if message["base"]:
                stamp = stamp_fields(message["save"])
                saving.save(appendonly.rewrite.begin_base(), keep=False, is_base=True, stamp=stamp)
        case "link-log":
            return appendonly.files.link(Path(message["target"]), message["shards"])
        case "rewrite-finish":
            return appendonly.rewrite.finish_base()
        case "rewrite-commit":
            return appendonly.rewrite.commit_base()
        case "rewrite-forget":
            return appendonly.rewrite.discard_base()
    return None


async def _reload(appendonly: AppendOnly, limit: MemoryLimit, recording: Recording) -> None:
    limit.begin_replay()
    try:
        with recording.suspended():
            await appendonly.reload()
    finally:
        limit.loaded()
