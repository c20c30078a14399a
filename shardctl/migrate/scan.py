"""Runs a migration by SCAN, DUMP and RESTORE, for sources that forbid replication.

1. Copy all keys while the source still takes writes. This misses some of those writes.
2. Ask the operator to stop the writers.
3. Compare every key on both sides, and repair the target where it differs.
4. Repeat step 3 if the source's stats show that it was written to in the meantime.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Final

from shardctl.common.caches import Room
from shardctl.common.client import CLIENT_ERRORS, Target
from shardctl.common.key_slots import key_slot
from shardctl.common.left_out import LeftOut
from shardctl.common.render import number
from shardctl.common.status import parse_fields, parse_keyspace
from shardctl.migrate.budget import evictions
from shardctl.migrate.completion import Completion, announce_eviction
from shardctl.migrate.copy import Copier
from shardctl.migrate.functions import libraries, replacing_libraries
from shardctl.migrate.key_types import unsupported_keys
from shardctl.migrate.record import Record, node_name
from shardctl.migrate.report import Report
from shardctl.migrate.search import SearchOptions
from shardctl.migrate.servers import MigrationError, Pacer, Progress, Server, require_no_restart
from shardctl.migrate.timeseries import recreate_rules
from shardctl.migrate.topology import Topology, connected

PASSES_MAX: Final = 3
SAVE_SECONDS: Final = 1.0
RESUME: Final = "Run this command again to resume."


@dataclass(slots=True)
class ScanMigration:
    name: str  # the source's name
    topology: Topology
    target: Target
    report: Report
    on_synced: Callable[[], None]
    search: SearchOptions
    record: Record
    is_resumed: bool
    pacer: Pacer
    may_evict: bool
    skips_types: bool
    _run_ids: dict[Target, str]  # the source's, as first seen
    _left_out: LeftOut = field(default_factory=LeftOut)  # keys that the latest comparison skipped
    _evictions: int = 0  # the target's count before the copy

    def run(self) -> None:
        with (
            self._servers() as (sources, target),
            self.report.progress_bar() as progress,
            self._watching_evictions(sources),
        ):
            self._evictions = evictions([target])
            copied = self._copy(sources, target, progress)
        self.report.reached("synced", f"Copied {number(copied)} keys to {self.target}.")
        self.on_synced()
        with Server(self.target) as target:
            if evicted := evictions([target]) - self._evictions:
                self.report.say(f"The target is full, and has evicted {number(evicted)} keys.")
            announce_eviction(target, self.report)
        question = f"Stop all writers to {self.name} now. Start the final comparison?"
        if not self.report.confirm(question, f"The copy is not verified. {RESUME}"):
            return
        with self._servers() as (sources, target):
            completion = Completion(target, self.report)
            with self.report.progress_bar() as progress:
                self._converge(sources, target, progress)
            self.report.left_out(self._left_out)
            inexact = self._complete(completion, sources, target)
            self.report.inexact(inexact)
            keys = self.report.fields["keys"] = sum(target.key_counts().values())
            lacking = 0
            if evictions([target]) > self._evictions:
                theirs = sum(sum(source.key_counts().values()) for source in sources)
                lacking = max(theirs - self._left_out.counts.total() - keys, 0)
            self.report.fields["evicted_keys"] = lacking
        result = f"All {number(keys)} keys are equal on {self.target}."
        if count := inexact.counts.total():
            result = (
                f"{number(keys - count)} of {number(keys)} keys are equal on {self.target}. In the "
                "others, the next compacted sample may be wrong."
            )
        if lacking:
            result += f" It has evicted the source's other {number(lacking)}, for lack of memory."
        self.report.reached(
            "done",
            f"Done. {result}\nPoint your clients to it before they write again: {self.name} still "
            "accepts writes, which are not copied.",
        )

    def _complete(
        self, completion: Completion, sources: Sequence[Server], target: Server
    ) -> LeftOut:
        """Once all keys match, create the indexes, persist the data, and run the last checks.

        Return the keys that could not be copied exactly.
        """
        counters = [_write_counters(source) for source in sources]
        completion.require_memory()
        self.record.require(target)
        try:
            inexact = recreate_rules(sources, target)
            completion.finish(sources[0], self.search)
            if counters != [_write_counters(source) for source in sources]:
                raise MigrationError("The source was written to. Stop all writers.")
            room = Room.of(target.info("memory")) if evictions([target]) > self._evictions else None
            expected = sum(_permanent_keys(source, room) for source in sources)
            if sum(target.key_counts().values()) < expected - self._left_out.counts.total():
                raise MigrationError("The target has lost keys since they were compared.")
        except MigrationError as error:
            raise MigrationError(f"{error}\n{RESUME}") from None
        self.record.phase = "done"
        self.record.save(target)
        return inexact

    @contextmanager
    def _watching_evictions(self, sources: Sequence[Server]) -> Iterator[None]:
        """Report how many keys the source evicts during the `with` block.

        If the source got no writes in that time, our reads caused the evictions. In that case,
        raise MigrationError unless --allow-eviction was given.
        """
        counters, before = [_write_counters(source) for source in sources], evictions(sources)
        yield
        if (evicted := evictions(sources) - before) <= 0:
            return
        fields = self.report.fields
        fields["source_evicted_keys"] = fields.get("source_evicted_keys", 0) + evicted
        text = f"The source evicted {number(evicted)} keys while it was read."
        if not self.may_evict and counters == [_write_counters(source) for source in sources]:
            raise MigrationError(f"{text} Raise its maxmemory or pass --allow-eviction. {RESUME}")
        self.report.say(text)

    def _copy(self, sources: Sequence[Server], target: Server, progress: Progress) -> int:
        self.report.fields["resumed"] = self.is_resumed
        if not self.is_resumed:
            target.call_patiently("FLUSHALL")
        self.record.claim(target)
        try:
            self._copy_keys(sources, target, progress)
        finally:
            with suppress(MigrationError, *CLIENT_ERRORS), Server(self.target) as reconnected:
                self.record.save(reconnected)
        return self.record.copied

    def _copy_keys(self, sources: Sequence[Server], target: Server, progress: Progress) -> None:
        record, saved_at = self.record, time.monotonic()
        total = sum(sum(source.key_counts().values()) for source in sources)
        for source in sources:
            copier = Copier(source, target, may_evict=self.may_evict)
            for database in source.key_counts():
                name = f"{node_name(source.address)}/{database}"
                while (cursor := record.cursors.get(name)) != "0":
                    cursor, keys = source.scan_step(database, cursor or "0", self.pacer)
                    self._begin_batch(target, database)
                    skipped = self._unsupported(source, keys)
                    copier.copy([key for key in keys if key not in skipped])
                    record.cursors[name] = cursor
                    record.copied += len(keys) - len(skipped)
                    if time.monotonic() > saved_at + SAVE_SECONDS:
                        record.save(target)
                        saved_at = time.monotonic()
                    progress("Copying keys", record.copied, total)

    def _converge(self, sources: Sequence[Server], target: Server, progress: Progress) -> None:
        clean_passes = 0
        for _ in range(PASSES_MAX):
            before = [_write_counters(one) for one in sources]
            with self._watching_evictions(sources):
                repaired = self._repair_keys(sources, target, progress)
            repaired += self._remove_extra_keys(sources, target, progress)
            if libraries(sources) not in (None, libraries([target])):
                target.pipeline(replacing_libraries(sources))
                repaired += 1
            self.topology.require_unchanged()
            if any(source.info().get("role") != "master" for source in sources):
                raise MigrationError(f"The source is no longer a primary. {RESUME}")
            clean_passes = 0 if repaired else clean_passes + 1
            # Without write counters, require two passes in a row that repair nothing.
            if before == [_write_counters(one) for one in sources] and (
                all(before) or clean_passes == 2
            ):
                return
        raise MigrationError(
            f"The source was written to during {PASSES_MAX} comparisons, so the copy is "
            f"incomplete. Stop all writers. {RESUME}"
        )

    def _repair_keys(self, sources: Sequence[Server], target: Server, progress: Progress) -> int:
        total = sum(sum(source.key_counts().values()) for source in sources)
        compared = repaired = 0
        self._left_out = LeftOut()
        for source in sources:
            copier = Copier(source, target, may_evict=self.may_evict)
            for database in source.key_counts():
                seen: set[str] = set()  # SCAN may repeat a key
                for keys in source.scan(database, self.pacer):
                    self._begin_batch(target, database)
                    skipped = self._unsupported(source, keys)
                    for key in sorted(skipped.keys() - seen):
                        self._left_out.add(database, key, skipped[key])
                    seen.update(skipped)
                    repaired += sum(target.pipeline([("DEL", key) for key in skipped]))
                    wanted = [key for key in keys if key not in skipped]
                    count, differing = copier.repair(database, wanted, self._evictions)
                    if differing:
                        raise MigrationError(
                            f"Verification failed: key '{differing[0]}' in database {database} "
                            "differs right after it was copied. Check the target's clock, "
                            "maxmemory and clients."
                        )
                    compared, repaired = compared + len(keys), repaired + count
                    progress("Comparing keys", compared, total)
        self.report.fields["compared_keys"] = compared
        return repaired

    def _begin_batch(self, target: Server, database: int) -> None:
        self.record.require(target)
        target.select(database)

    def _unsupported(self, source: Server, keys: list[str]) -> dict[str, str]:
        return unsupported_keys(source, keys) if self.skips_types else {}

    def _remove_extra_keys(
        self, sources: Sequence[Server], target: Server, progress: Progress
    ) -> int:
        owners, counts = self.topology.owners(), target.key_counts()
        done = removed = 0
        for database in counts:
            has_keys = [database in source.key_counts() for source in sources]
            for keys in target.scan(database, self.pacer):
                self._begin_batch(target, database)
                by_node: dict[int, list[str]] = {}
                for key in keys:
                    slot = key_slot(key.encode(errors="surrogateescape"))
                    by_node.setdefault(owners[slot], []).append(key)
                for node, some in by_node.items():
                    extra = _absent(sources[node], database, some) if has_keys[node] else some
                    removed += sum(target.pipeline([("DEL", key) for key in extra]))
                done += len(keys)
                progress("Looking for deleted keys", done, sum(counts.values()))
        return removed

    @contextmanager
    def _servers(self) -> Iterator[tuple[Sequence[Server], Server]]:
        with connected(self.topology.primaries) as sources, Server(self.target) as target:
            require_no_restart(sources, self._run_ids)
            try:
                yield sources, target
            except MigrationError as error:
                if self.topology.is_cluster and any(w in str(error) for w in (" MOVED ", " ASK ")):
                    reason = f"The source cluster failed over or is being resharded. {RESUME}"
                    raise MigrationError(reason) from None
                raise


def _absent(source: Server, database: int, keys: list[str]) -> list[str]:
    source.select(database)
    found = source.pipeline([("EXISTS", key) for key in keys])
    return [key for key, exists in zip(keys, found, strict=True) if not exists]


def _write_counters(source: Server) -> list[object]:
    """Return stats of the source that change with every write, to detect writes between two calls.

    Return [] if the counters are all missing or 0, which can happen behind a proxy.
    """
    commands = source.write_commands()
    stats = source.optional_info("commandstats")
    lines = (stats.get(f"cmdstat_{name}", "") for name in commands)
    counters: list[object] = [parse_fields(line).get("calls") for line in lines]
    info = source.info()
    if any(counters):
        return [info.get("run_id"), *counters]
    if info.get("rdb_changes_since_last_save", "0") == "0":
        return []
    # A save resets the change count, so the time of the last save is compared too.
    names = ("run_id", "rdb_changes_since_last_save", "rdb_last_save_time")
    return [info.get(name) for name in names]


def _permanent_keys(source: Server, full: Room | None) -> int:
    """Return a lower bound for the source's keys that have no TTL, and stay on a `full` target."""
    keyspace = parse_keyspace(source.optional_info("keyspace"))
    databases = (
        one for at, one in keyspace.items() if not (full and full.may_evict(at, has_ttl=False))
    )
    volatile = ("expires", "subexpiry", "keys_with_volatile_items")
    total: int = sum(one["keys"] - sum(one.get(name, 0) for name in volatile) for one in databases)
    return total
