"""Checks at the end of a migration that the target is complete, indexed and saved as configured."""

from __future__ import annotations

import re
import time
from typing import Any, Final

from shardctl.common.caches import Room
from shardctl.common.client import ServerError
from shardctl.common.render import human
from shardctl.common.saving import save_snapshot
from shardctl.common.status import parse_fields
from shardctl.migrate import group
from shardctl.migrate.aliases import copy_aliases
from shardctl.migrate.budget import MORE_MEMORY, evictions
from shardctl.migrate.report import Report
from shardctl.migrate.role import stay_primary
from shardctl.migrate.search import SearchOptions, recreate_indexes, stopped_index
from shardctl.migrate.servers import MigrationError, Server
from shardctl.migrate.sync import POLL_SECONDS

SHARD: Final = re.compile(r"shard\d+")
SETTLE_SECONDS: Final = 25.0
"""How long to wait for memory to return. A server keeps a sync's buffers for about ten seconds."""
QUIET_SECONDS: Final = 1.0
"""A cache has reached its size after this long without an eviction."""


def await_sync_buffers(target: Server) -> None:
    """Wait while they may be why a cache would have to shrink once it is promoted."""
    deadline = time.monotonic() + SETTLE_SECONDS
    while (room := Room.of(target.info("memory"))).evicted() and time.monotonic() < deadline:
        if room.capacity == room.maxmemory:
            return
        time.sleep(POLL_SECONDS)


def _measured_room(target: Server) -> Room:
    """Return the target's room, but wait while it may still be measuring its keys with a TTL."""
    deadline = time.monotonic() + SETTLE_SECONDS
    while True:
        room = Room.of(target.info("memory"))
        if room.free >= 0 or not room.policy.startswith("volatile") or time.monotonic() > deadline:
            return room
        time.sleep(POLL_SECONDS)


def announce_eviction(target: Server, report: Report) -> None:
    """Say how much of the copied data the target cannot keep, before the operator decides."""
    if size := _measured_room(target).evicted():
        report.say(f"The target has no room for all keys, and will evict about {human(size)}.")


class Completion:
    """Checks that the target is complete and persisted at the end of a migration.

    Create it before the final verification: it counts evictions and shard restarts from then on.
    """

    def __init__(self, target: Server, report: Report) -> None:
        self._target = target
        self._report = report
        self._evictions = evictions([target])
        self._pids = {name: shard["pid"] for name, shard in self._shards().items()}
        self._history = target.replication().id
        self._has_sentinels = group.has_sentinels(target)

    def require_ready(self, search: SearchOptions) -> None:
        """Raise MigrationError if the target lacks memory or cannot persist its data.

        Call this before the cutover, while the source still accepts writes.
        """
        if (name := stopped_index(self._target, self._report, search.skipped_indexes)) is not None:
            raise MigrationError(f"The search index '{name}' ran out of memory. {MORE_MEMORY}")
        self.require_memory()
        while (info := self._await_aof())["rdb_bgsave_in_progress"] == "1":
            time.sleep(POLL_SECONDS)
        if info["rdb_last_bgsave_status"] != "ok" and self._needs_snapshot():
            self._save()
        deadline = time.monotonic() + SETTLE_SECONDS
        while refusal := self._refusal():
            if time.monotonic() > deadline:
                raise MigrationError(refusal)
            time.sleep(POLL_SECONDS)

    def require_room(self, *, may_wait: bool = True) -> None:
        """Raise MigrationError if the target would reject writes for lack of memory."""
        self.require_memory(may_wait=may_wait)
        if refusal := self._refusal():
            raise MigrationError(refusal)

    def require_memory(self, *, may_wait: bool = True) -> None:
        room = _measured_room(self._target) if may_wait else Room.of(self._target.info("memory"))
        if room.free < 0:
            raise MigrationError(
                f"The data that cannot be evicted exceeds the target's {room.limit_name} by "
                f"{human(-room.free)}, so it may reject writes. Raise that limit"
                f"{', and do not use --copy-config' * (room.limit == room.maxmemory)}."
            )

    def _refusal(self) -> str:
        memory = self._target.info("memory")
        room = Room.of(memory)
        can_shrink = room.is_cache() and room.capacity > room.protected
        if memory.get("mem_refusing_writes") == "1" and not can_shrink:
            return f"The data fills the target, so it may reject writes. {MORE_MEMORY}"
        if memory.get("mem_keys_exceed_limit") == "1":  # it has stopped enforcing that limit
            return f"The target's data and processes exceed its memory-limit. {MORE_MEMORY}"
        return ""

    def _await_eviction(self) -> None:
        """Let a cache that is too large reach its size, so that the report can be exact."""
        deadline = time.monotonic() + SETTLE_SECONDS
        while Room.of(self._target.info("memory")).evicted() and time.monotonic() < deadline:
            before = evictions([self._target])
            time.sleep(QUIET_SECONDS)
            if evictions([self._target]) == before:
                return

    def finish(self, source: Server, search: SearchOptions) -> None:
        """Copy the search indexes and aliases, persist the target, and count its evictions.

        The target must already be a primary. Raises MigrationError.
        """
        try:
            if not self._has_sentinels:  # stay_primary would undo a demotion by Sentinel
                stay_primary(self._target)
            recreate_indexes(source, self._target, self._report, search)
            copy_aliases(source, self._target, self._report, search)
        finally:
            try:
                self._persist()
            except ConnectionError:
                raise MigrationError(
                    "The target has restarted or closed the connection, and may have lost keys."
                ) from None
        self._await_eviction()
        self.require_room()
        self._report.fields["evicted_keys"] = evictions([self._target]) - self._evictions
        if self._has_restarted():
            raise MigrationError("A shard of the target has restarted, and may have lost keys.")
        if self._has_sentinels:
            group.await_replicas(self._target, self._history)
        elif self._target.replication().link is not None:
            raise MigrationError("The target has been made a replica, and may have lost keys.")

    def _persist(self) -> None:
        persisted = []
        if self._await_aof()["aof_enabled"] == "1":
            if not self._target.call_patiently("WAITAOF", "1", "0", "0")[0]:
                raise MigrationError("The target cannot fsync its AOF. See its log.")
            persisted.append("aof")
        if self._needs_snapshot():
            self._save()
            persisted.append("rdb")
        self._report.fields["persisted"] = persisted
        if not persisted:
            self._report.say("Persistence is disabled on the target: a restart will lose the data.")

    def _needs_snapshot(self) -> bool:
        """Return whether the target needs an RDB snapshot for the data to survive a restart."""
        # If the migration turned on appendonly, the config file may not say so yet. A restart would
        # then load the snapshot and ignore the AOF.
        is_aof_new = "appendonly" in self._report.fields.get("copied_settings", ())
        return is_aof_new or bool(self._target.settings("save")["save"])

    def _save(self) -> None:
        try:
            with self._report.progress_bar() as progress:
                progress("Saving a snapshot", 0, None)
                save_snapshot(self._target)
        except ServerError as error:
            raise MigrationError(f"The target cannot save its data: {error}") from None

    def _await_aof(self) -> dict[str, str]:
        """Wait until no AOF rewrite is pending, and return INFO persistence."""
        with self._report.progress_bar() as progress:
            while True:
                info = self._target.info("persistence")
                if info["aof_rewrite_in_progress"] == "0":
                    if info["aof_enabled"] == "0":
                        return info
                    if "err" in (info["aof_last_bgrewrite_status"], info["aof_last_write_status"]):
                        raise MigrationError(
                            "The target cannot write its AOF. Fix the cause in its log, then run "
                            "BGREWRITEAOF on it."
                        )
                    if info["aof_rewrite_scheduled"] == "0":
                        return info
                progress("Waiting for the target's disk", 0, None)
                time.sleep(POLL_SECONDS)

    def _has_restarted(self) -> bool:
        """Return whether a shard of the target has restarted since this object was created.

        Adding or removing a shard does not count, since a target with much data adds shards by
        itself once it is a primary.
        """
        return any(
            shard["pid"] != self._pids[name] if name in self._pids else shard["restarts"] > 0
            for name, shard in self._shards().items()
        )

    def _shards(self) -> dict[str, dict[str, Any]]:
        lines = self._target.info("shards").items()
        return {name: parse_fields(line) for name, line in lines if SHARD.fullmatch(name)}
