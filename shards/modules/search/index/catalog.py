"""The indexes and aliases of one shard. All shards have the same definitions."""

from __future__ import annotations

import logging
from functools import reduce
from operator import or_
from time import monotonic
from typing import TYPE_CHECKING, Final

from actors.ipc.pressure import PRESSURE
from persistence.rdb.definitions import RESTORE, SKIPPED
from protocol.errors import CommandError
from protocol.modules import (
    ANY_FIELD,
    INDEX_NOT_READY,
    INDEX_STOPPED,
    PENDING,
    field_bits,
    index_bits,
)
from shards.lane.effects import TO_AOF
from shards.modules.search.index.access import is_at_shard_port
from shards.modules.search.index.build_limit import BuildLimit
from shards.modules.search.index.first_builds import FirstBuilds, is_first_build, record_of
from shards.modules.search.index.follower import Follower
from shards.modules.search.index.former_sizes import FormerSizes
from shards.modules.search.index.idle import IdleTimes
from shards.modules.search.index.index import Index, Stop
from shards.modules.search.index.notes import FITS, SIZE, VERDICT, Note, Verdict
from shards.modules.search.index.scan import UNFINISHED
from shards.modules.search.index.synonyms import Synonyms
from shards.modules.search.schema.parser import (
    NAME_BYTES_MAX,
    checked_name,
    create_command,
    log_skipped,
    parse_create,
    quoted,
)
from shards.modules.search.schema.serialized import expanded
from shards.modules.search.schema.synonyms import parse_update

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from actors.ipc.messages import AbandonIndex
    from shards.lane.context import Context
    from shards.modules.search.schema.definition import Definition

INDEXES_MAX: Final = 4096
ALIASES_MAX: Final = 4096
BACKLOG_MAX: Final = 1000
"""An index is reported as being built while more vectors than this await HNSW insertion."""
CURSOR_SWEEP_MS: Final = 1000
EXISTS: Final = b"Index already exists"
ALIAS_EXISTS: Final = b"Alias already exists"
PROGRESS_MIN: Final = 0.01
"""A stopped build's full size is extrapolated from at least this much progress."""
INHERITED_EXCESS_SHARE: Final = 1 / 16
"""A new primary keeps an unconfirmed index if it is above maxmemory by this share of it at most."""


class Catalog:
    """Holds a shard's search indexes and aliases.

    The shard creates the catalog on first use, and stores it in `ctx.search`.
    """

    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self.indexes: dict[bytes, Index] = {}
        self.aliases: dict[bytes, bytes] = {}
        self.skipped: dict[bytes, bytes] = {}
        """By index name: the reason why an index could not be loaded or replicated in full."""
        self.on_work: Callable[[], object] = lambda: None
        """Called when `run_slice` has something new to do."""
        self.has_all_keys: Callable[[], bool] = lambda: True
        """Returns False while the shard loads its keys at startup, before it builds the indexes."""
        self.follower = Follower(ctx, lambda: self.on_work())
        self.on_stops: Callable[[AbandonIndex], object] = lambda _: self.stops_shared()
        """Must have all shards call `abandon` with the message, and then call `stops_shared`."""
        self.server_builds: Callable[[], int] = int
        """Returns the union of all shards' `build_mask`s."""
        self._limit = BuildLimit(ctx)
        self.first_builds = FirstBuilds(ctx)
        self._stops = self._shared = 0  # builds stopped so far, and by the last `on_stops`
        self.idle_times = IdleTimes()
        self._sizes: dict[Index, int] = {}
        self._former = FormerSizes(ctx, self._sizes)
        self._bytes = 0
        self._reserved = 0  # bytes that count as used, because rebuilds are about to take them
        self._put_off: list[AbandonIndex] = []  # until the running transaction has ended
        self._swapped_at = 0.0  # a stop from before then concerned other keys
        self._working: set[Index] = set()  # indexes whose fields may have background work
        self._mask = 0
        self._mask_version: tuple[int, bool] | None = None
        self._sweep_at_ms: int | None = None

    def find(self, name: bytes) -> Index | None:
        """Return the index with this name or alias, or None if there is none."""
        return self.indexes.get(self.aliases.get(name, name))

    # Changes to the definitions. A method that raises CommandError has changed nothing.

    def create(self, definition: Definition) -> None:
        index = self._new_index(definition)
        self.save_for_rollback()
        self.indexes[definition.name] = index
        self.skipped.pop(definition.name, None)
        has_keys = self._ctx.keyspace.size(0) > 0
        self.follower.add([index], scans=has_keys and not definition.skips_initial_scan)
        index.is_partial = has_keys and definition.skips_initial_scan
        if index in self.follower.building():
            self._mask |= index_bits(definition.name)
        self._note_request(index, 0)
        self._changed([index])

    def _new_index(self, definition: Definition) -> Index:
        if self.find(definition.name) is not None:
            raise CommandError(EXISTS)
        if len(self.indexes) >= INDEXES_MAX:
            raise CommandError(b"ERR A server can have at most %d indexes" % INDEXES_MAX)
        return Index(definition)

    def alter(self, index: Index, definition: Definition, *, scans: bool) -> None:
        self.save_for_rollback()
        self.follower.apply_writes()
        self._note_finished()
        added = {field.name for field in definition.fields} - index.fields.keys()
        keeps_documents = definition.filter_inputs == index.definition.filter_inputs
        index.extend(definition)
        if scans:
            if index.is_partial:
                self._former.remember(index)
            index.pending |= added
            self.follower.rescan(index, is_backfill=keeps_documents and not index.is_partial)
        self._note_request(index, len(definition.fields) - len(added))
        index.is_partial = not (scans or index.is_abandoned)
        self._changed([index])

    def update_synonyms(self, index: Index, group: bytes, terms: list[bytes]) -> None:
        self.save_for_rollback()
        index.synonyms.update(group, terms)
        self._changed([index])

    def drop(self, index: Index) -> None:
        self.save_for_rollback()
        name = index.definition.name
        del self.indexes[name]
        self.skipped.pop(name, None)
        self.aliases = {alias: to for alias, to in self.aliases.items() if to != name}
        self._forget(index)
        self._changed([])

    def note_skipped(self, name: bytes, reason: bytes) -> None:
        """Record why an index could not be loaded or replicated in full, for INFO to report.

        The record stays until an index with that name is created or dropped.
        """
        if len(self.skipped) < INDEXES_MAX:
            self.skipped[name[:NAME_BYTES_MAX]] = reason[:NAME_BYTES_MAX].removeprefix(b"ERR ")

    def drop_note(self, name: bytes) -> None:
        self.save_for_rollback()
        del self.skipped[name]

    def set_alias(self, alias: bytes, index: Index, *, may_replace: bool) -> None:
        checked_name(alias, b"The alias")
        if alias in self.indexes:
            raise CommandError(b"Alias conflicts with an existing index name")
        if alias in self.aliases and not may_replace:
            raise CommandError(ALIAS_EXISTS)
        if alias not in self.aliases and len(self.aliases) >= ALIASES_MAX:
            raise CommandError(b"ERR A server can have at most %d aliases" % ALIASES_MAX)
        self.save_for_rollback()
        self.aliases[alias] = index.definition.name
        self._mask_version = None
        self.on_work()

    def delete_alias(self, alias: bytes) -> None:
        self.save_for_rollback()
        del self.aliases[alias]
        self._mask_version = None

    def flushed(self) -> None:
        """Drop all search indexes, after database 0 was flushed.

        If the flush came through this shard's own cluster port, keep them, since the other shards
        do.
        """
        if not is_at_shard_port(self._ctx):
            self.restore([])
            return
        # Replaying the flush from the AOF would drop the indexes, so log their definitions again.
        with self._ctx.effects.only(TO_AOF):
            for command in self.commands():
                self._ctx.propagate(command, 0)

    def swapped(self) -> None:
        """Treat the builds over the new keys of database 0 as first ones, after SWAPDB."""
        self._swapped_at = monotonic()
        for index in self.indexes.values():
            self._former.remember(index)
            self._note_request(index, 0)
            if index.stop is not None:
                self.follower.rescan(index, is_backfill=False)
        self._changed(self.indexes.values())

    def rebuild(self) -> None:
        """Schedule the builds of all indexes, after keys were loaded."""
        self.follower.rebuild()
        for index in self.indexes.values():
            self._former.recall(index)
        self.first_builds.indexes.update(self.indexes.values())
        self._reserve()

    # Persistence

    def commands(self) -> list[list[bytes]]:
        """Return the commands that recreate the indexes, aliases and synonyms.

        They also restore `self.skipped`, the record of indexes that failed to load or replicate.
        """
        return [
            *(create_command(index.definition) for index in self.indexes.values()),
            *([b"FT.ALIASADD", alias, name] for alias, name in self.aliases.items()),
            *([RESTORE, SKIPPED, name, reason] for name, reason in self.skipped.items()),
            *(one for name, index in self.indexes.items() for one in index.synonyms.commands(name)),
        ]

    def hints(self) -> list[list[bytes]]:
        """Return what a snapshot adds to `commands`: sizes, and the builds that have not finished.

        Unlike the definitions, these may differ between shards.
        """
        hints = []
        for name, index in self.indexes.items():
            if index.recorded_fields is not None:
                hints.append(record_of(index))
            if index.recorded_fields is not None or index.stop is not None:
                hints += ([RESTORE, PENDING, name, field] for field in sorted(index.pending))
            if index.verdict != FITS:
                hints.append(index.verdict.as_note(name).as_hint())
            hints += self._former.hints(index, is_building=index in self.follower.building())
        return hints

    def note_built(self, name: bytes, count: bytes) -> None:
        """Apply a record of `FirstBuilds`."""
        if (index := self.indexes.get(name)) is not None:
            self.first_builds.load(index, count)

    def note_pending(self, name: bytes, field: bytes) -> None:
        """Apply one of the `hints` to an index that has yet to be built."""
        index = self.indexes.get(name)
        if index is None or field not in index.fields:
            self.apply_note(field)
        elif not index.live:
            index.pending.add(field)

    def apply_note(self, word: bytes) -> bool:
        """Apply a `Note` from the AOF or the primary. Return False if `word` is not one."""
        if (note := Note.parse(word)) is None or (index := self.indexes.get(note.name)) is None:
            return False
        if note.kind == VERDICT:
            self.first_builds.load_verdict(index, Verdict.in_note(note))
        elif note.kind == SIZE:
            self._former.load(index, note)
        self.first_builds.indexes.add(index)
        self.on_work()
        return True

    def _restore_notes(self, notes: list[Note]) -> None:
        """A full sync has every shard's notes, and a crashed shard gets another's after its own."""
        for note in notes:
            if (index := self.indexes.get(note.name)) is None:
                continue
            if note.kind == VERDICT and index.verdict.kept_fields is None:
                self.first_builds.load_verdict(index, Verdict.in_note(note))
            elif note.kind == SIZE and not index.former_size:
                self._former.load(index, note)

    def restore(self, commands: Iterable[list[bytes]]) -> None:
        """Replace all definitions with those in `commands`. An unchanged index keeps its contents.

        If two definitions have the same name, the later one wins.
        """
        before, self.indexes, self.aliases, self.skipped = self.indexes, {}, {}, {}
        notes: list[Note] = []
        for command in expanded(commands):
            try:
                match command:
                    case [b"FT.CREATE", name, *_]:
                        definition = parse_create(command)
                        self.indexes.pop(name, None)
                        index = before.get(name)
                        if index is None or index.definition != definition:
                            index = self._new_index(definition)
                        index.synonyms, index.built_fields, index.verdict = Synonyms(), None, FITS
                        self.indexes[name] = index
                        self.skipped.pop(name, None)
                    case [b"FT._RESTOREIFNX", b"SKIPPED", name, reason]:
                        self.note_skipped(name, reason)
                        log_skipped([b"FT.CREATE", name], CommandError(reason))
                    case [b"FT._RESTOREIFNX", b"PENDING", _, word] if note := Note.parse(word):
                        notes.append(note)
                    case [b"FT._RESTOREIFNX", b"PENDING", name, field]:
                        self.note_pending(name, field)
                    case [b"FT._RESTOREIFNX", b"BUILT", name, count]:
                        self.note_built(name, count)
                    case [b"FT.ALIASADD", _, name] | [b"FT.SYNUPDATE", name, *_] if (
                        name in self.skipped and name not in self.indexes
                    ):
                        pass
                    case [b"FT.ALIASADD", alias, name] if name in self.indexes:
                        self.aliases[alias] = name
                    case [b"FT.SYNUPDATE", name, _, _, *_] if name in self.indexes:
                        self.indexes[name].synonyms.update(*parse_update(command))
                    case _:
                        raise CommandError(b"not a valid definition")
            except CommandError as error:
                log_skipped(command, error)
                if command[0] == b"FT.CREATE":
                    self.note_skipped(command[1], error.message)
        self._restore_notes(notes)
        old, new = set(before.values()), set(self.indexes.values())
        for index in old - new:
            self._forget(index)
        self.follower.add(list(new - old), scans=True)
        self._mask_version = None
        self._changed(new)

    def save_for_rollback(self) -> None:
        """Call this before the definitions change or database 0 is replaced. O(indexes), once"""
        journal = self.follower.checkpoint()
        if journal is None:
            return
        saved = dict(self.indexes), dict(self.aliases), dict(self.skipped)
        restore_contents = journal.rollback

        def roll_back() -> None:
            for index in set(self.indexes.values()).difference(saved[0].values()):
                self._forget(index)
            self.indexes, self.aliases, self.skipped = saved
            restore_contents()
            self._mask_version = None
            self._changed(self.indexes.values())

        journal.rollback = roll_back

    def _forget(self, index: Index) -> None:
        self.follower.remove(index)
        self.idle_times.discard(index)
        self._working.discard(index)
        self.first_builds.indexes.discard(index)
        self._bytes -= self._sizes.pop(index, 0)

    def _changed(self, indexes: Collection[Index]) -> None:
        for index in indexes:
            self.idle_times.add(index)
            index.match_cache.queries.clear()  # its synonyms may have changed
            index.version += 1
        self.first_builds.indexes.update(indexes)
        self._count_memory(indexes)
        self.on_work()

    def index_writes(self) -> None:
        """Called at the end of a command whose writes the background work cannot keep up with."""
        if self.has_all_keys():
            self.follower.index_writes()

    # Builds that run out of memory

    def _note_request(self, index: Index, built_fields: int) -> None:
        if not self._ctx.replaying or (self._ctx.keyspace.replica and self.has_all_keys()):
            self.first_builds.begin(index, built_fields)

    def _note_finished(self) -> None:
        if self.first_builds.indexes and self.has_all_keys() and not self.follower.is_replaced:
            self.first_builds.note_finished(self._building_anywhere())

    def _building_anywhere(self) -> Callable[[Index], bool]:
        """The first shard speaks for all, so its first builds last until the others' have ended."""
        builds = self.follower.full_builds()
        mask = self.server_builds() if self._ctx.runner.memory_limit.is_first else 0

        def is_building(index: Index) -> bool:
            if index in builds or not mask or index.built_fields is None:
                return index in builds
            name = index.definition.name
            return any(mask & one == one for one in (index_bits(name), field_bits(name, ANY_FIELD)))

        return is_building

    def record(self) -> None:
        """Tell the AOF and replicas what has changed about the builds. Call it outside commands."""
        indexes = self.first_builds.indexes
        if not indexes or self.follower.is_replaced or self.follower.may_roll_back:
            return
        is_building = self._building_anywhere()
        busy = {index for index in indexes if is_building(index)}
        self.first_builds.note_finished(busy.__contains__)
        for index in indexes:
            self.first_builds.record(index)
            if index not in busy and not index.is_abandoned:
                self._former.record(index)
        self.first_builds.indexes = busy

    def _obey_verdicts(self) -> None:
        """Stop and resume builds as the primary has, or take over from it after a promotion."""
        if self.follower.may_roll_back or not self.has_all_keys():
            return
        is_replica = self._ctx.keyspace.replica
        for index in list(self.first_builds.indexes):
            before, verdict = index.obeyed, index.verdict if is_replica else FITS
            if before == verdict == FITS:
                continue
            index.obeyed, kept = verdict, verdict.kept_fields
            if before.kept_fields is not None and index.kept_fields != kept:
                self._resume(index)
            if kept is not None and (index.kept_fields is None or index.kept_fields > kept):
                index.pending |= index.fields_after(kept) if kept else set()
                self._stop(index, is_backfill=kept > 0)
            if not is_replica and before.built_fields is not None:
                self._judge_inherited(index, before.built_fields)

    def _judge_inherited(self, index: Index, built_fields: int) -> None:
        """Apply maxmemory to a first build that the former primary had not finished."""
        self.first_builds.begin(index, built_fields)
        if index.stop or index.is_partial or index in self.follower.building():
            return
        size = self._sizes[index]
        if not self._limit.is_trivial(size) and self._limit.lacks(-size * INHERITED_EXCESS_SHARE):
            index.pending |= index.fields_after(built_fields) if built_fields else set()
            self._stop_oversized(index)

    def is_suspended(self) -> bool:
        """Whether the scans wait for a shortage of memory to pass. Only first builds do."""
        builds = self.follower.full_builds() if PRESSURE.level else ()
        are_new = all(is_first_build(index) and not index.former_size for index in builds)
        return bool(builds) and are_new and PRESSURE.suspends_work

    def needs_eviction(self) -> bool:
        """Whether a first build is running above maxmemory."""
        limit = self._ctx.runner.memory_limit
        builds = self.follower.full_builds() if limit.maximum else ()
        return any(map(self._is_limited, builds)) and limit.room() < 0

    def _is_limited(self, index: Index) -> bool:
        """Whether maxmemory applies to an index's running build."""
        return is_first_build(index) and (not index.former_size or self._former.growth(index) > 0)

    def finish_build(self, index: Index, seconds: float, *, needs_pending: bool) -> None:
        """Build what a query needs of an index, within `seconds`. Raises CommandError."""
        until = monotonic() + seconds
        self._obey_verdicts()
        while not self.follower.catch_up(
            index, seconds, needs_pending=needs_pending, gives_up=self._oversized_build
        ):
            if (oversized := self._oversized_build()) is not None:
                if self.follower.may_roll_back:
                    raise CommandError(INDEX_STOPPED)
                if not self._stop_if_first(oversized) and self.follower.is_paused:
                    raise CommandError(INDEX_NOT_READY)
            if (seconds := until - monotonic()) <= 0:
                raise CommandError(INDEX_NOT_READY)
        self._reserve()
        if index.is_abandoned or (index.stop is not None and needs_pending):
            raise CommandError(INDEX_STOPPED)

    def _oversized_build(self) -> Index | None:
        """Return the build to stop, if memory is short.

        First builds go before rebuilds. Within each kind, tiny ones go last. Otherwise added fields
        go first, and then the newest index, because the older ones are more likely in use.
        """
        self._reserve()
        builds = self.follower.full_builds()
        sizes = {
            index: sum(index.fields[name].memory() for name in index.pending)
            if is_backfill
            else self._sizes[index]
            for index, is_backfill in builds.items()
        }
        limit = self._limit
        first = {index: size for index, size in sizes.items() if self._is_limited(index)}
        is_new = not all(index.former_size for index in first)
        for some, is_rebuild in (first, False), (sizes, True):
            size = sum(some.values())
            if not limit.is_trivial(size) and limit.is_exceeded(
                size, is_rebuild=is_rebuild, is_new=is_new
            ):
                return min(
                    (index for index in reversed(self.indexes.values()) if index in some),
                    key=lambda index: (limit.is_trivial(sizes[index]), not index.is_adding_fields),
                )
        return None

    def _stop_if_first(self, index: Index) -> bool:
        """Stop an oversized build and return True, unless another one has been stopped before.

        Some shard may still hold that one's memory, so `stops_shared` decides instead.
        """
        if self.stopped():
            self.share_stops()
            return False
        self._stop_oversized(index)
        return True

    def _stop_oversized(self, index: Index) -> None:
        """Give up the fields that FT.ALTER has added, or else the whole index."""
        progress = max(self.follower.progress(index), PROGRESS_MIN)
        needed = int(self._limit.take_shortage() / progress)
        self._stop(index, is_backfill=index.is_adding_fields)
        logging.getLogger("shardis").warning(
            "Stopped building the search index %a: not enough memory. Queries that need it fail "
            "until %s, or drop the index and create a smaller one",
            quoted(index.definition.name).decode(errors="replace"),
            "you free or add memory" if needed else "you raise maxmemory",
        )
        self.share_stops(needed)

    def share_stops(self, needed: int = 0) -> None:
        """Have all shards free the builds that were stopped here. Scans pause until they have.

        They start over once the container has `needed` bytes for each shard, unless that is 0.
        """
        builds = [
            (
                create_command(index.definition),
                [] if index.is_abandoned else sorted(index.pending),
                index.built_fields,
            )
            for index in self.indexes.values()
            if index.stop is not None
        ]
        if builds and not self.follower.is_paused:
            self.follower.is_paused, self._shared = True, self._stops
            maximum = self._ctx.runner.memory_limit.maximum
            self.on_stops(
                {
                    "op": "abandon-index",
                    "builds": builds,
                    "maxmemory": maximum,
                    "needed": needed,
                    "at": monotonic(),
                }
            )

    def stops_shared(self) -> None:
        """Continue the builds, or stop the next one if memory is still short."""
        self.follower.is_paused = False
        if self._shared != self._stops:
            self.share_stops()
        elif not self.follower.may_roll_back and (index := self._oversized_build()) is not None:
            self._stop_oversized(index)
        self.on_work()

    def _stop(self, index: Index, *, is_backfill: bool) -> None:
        limit = self._ctx.runner.memory_limit
        # Replaying the AOF also leaves the fields of earlier, finished FT.ALTERs pending.
        index.pending -= {one.name for one in index.definition.fields[: index.built_fields or 0]}
        progress = min(self.follower.progress(index), UNFINISHED)
        self.follower.stop_build(index, Stop(progress, limit.maximum, is_backfill))
        self._stops += 1
        self._changed([index])
        limit.publish()

    def abandon(self, message: AbandonIndex) -> None:
        """Free this shard's part of the builds that some shard has given up."""
        maximum = self._ctx.runner.memory_limit.maximum
        if maximum != message["maxmemory"] or message["at"] < self._swapped_at:
            return
        if self.follower.may_roll_back:
            self._put_off = [message]  # each names all that its sender has stopped
            return
        for command, fields, built_fields in message["builds"]:
            index = self.indexes.get(command[1])
            if index is None or index.is_abandoned:
                continue
            is_known = index.stop is not None and fields and index.pending.issuperset(fields)
            if not is_known and create_command(index.definition) == list(command):
                index.pending.update(fields)
                if built_fields is not None:
                    self.first_builds.begin(index, built_fields)
                self._stop(index, is_backfill=bool(fields))

    def resume_builds(self, *, has_room: bool = False) -> None:
        """Start the stopped builds over if maxmemory has been set, raised or removed since.

        `has_room` means that the container's shortage is over, which is a reason too.
        """
        maximum = self._ctx.runner.memory_limit.maximum
        for index in self.indexes.values():
            stop = index.stop
            if self._ctx.keyspace.replica and index.verdict.kept_fields is not None:
                continue  # only its primary can resume it
            if stop is not None and (
                has_room or maximum > stop.maxmemory or maximum == 0 < stop.maxmemory
            ):
                self._resume(index)
        self.first_builds.indexes.update(self.indexes.values())  # the role may have changed too
        self.on_work()

    def _resume(self, index: Index) -> None:
        if index.stop is not None:
            self.follower.rescan(index, is_backfill=index.stop.is_backfill)
            self._changed([index])

    def stopped(self) -> list[bytes]:
        return [name for name, index in self.indexes.items() if index.stop is not None]

    # Background work

    def run_slice(self, seconds: float) -> bool:
        """Do a little background work, such as indexing keys. Return whether work remains.

        Call this outside any command. Each kind of work may take about `seconds`, so the whole call
        can take a few times that.
        """
        if self._put_off:
            self.abandon(self._put_off.pop())
        self._obey_verdicts()
        # An oversized build cannot be stopped before its transaction ends, so it waits for that.
        waits = self.follower.may_roll_back and self._oversized_build() is not None
        waits = waits or self.is_suspended()
        has_more = self.follower.run_slice(seconds, may_scan=not waits) or waits
        touched, until = self.follower.touched, monotonic() + seconds
        self._sweep_cursors()
        self._working |= touched
        disposal = self.follower.disposal
        while disposal and monotonic() < until:
            disposal.step()
        # Skip the indexes being built: queries wait for a build, but not for this work.
        for index in self._working.difference(self.follower.building()):
            while index in self._working and monotonic() < until:
                touched.add(index)
                if not index.work():
                    self._working.remove(index)
        self._reserve()
        self.first_builds.indexes.update(filter(self._former.is_outdated, touched))
        touched.clear()
        self._note_finished()
        may_stop = not (self.follower.is_paused or self.follower.may_roll_back)
        if may_stop and (oversized := self._oversized_build()) is not None:
            self._stop_if_first(oversized)
        return has_more or bool(disposal or self._working.difference(self.follower.building()))

    @property
    def next_work_ms(self) -> int | None:
        """Return the Unix time in ms after which `run_slice` has work; None if none is planned."""
        return min(filter(None, (self.follower.next_expiry_ms, self._sweep_at_ms)), default=None)

    def watch_cursors(self) -> None:
        """Schedule a periodic check that deletes the aggregation cursors that have timed out."""
        if self._sweep_at_ms is None:
            self._sweep_at_ms = self._ctx.now_ms + CURSOR_SWEEP_MS
            self.on_work()

    def _sweep_cursors(self) -> None:
        now_ms = self._ctx.keyspace.now_ms
        if self._sweep_at_ms is None or now_ms < self._sweep_at_ms:
            return
        self._sweep_at_ms = None
        for index in self.indexes.values():
            if index.cursors is not None and index.cursors.memory():
                index.cursors.expire()
                self._sweep_at_ms = now_ms + CURSOR_SWEEP_MS

    def _count_memory(self, indexes: Iterable[Index]) -> None:
        for index in indexes:
            size = index.memory()
            # Leave out hidden documents, whose keys are gone or are counted on another shard.
            # Otherwise eviction would free too much.
            if hidden := index.masked | index.foreign:
                size -= size * len(hidden) // len(index.live)
            size += self.shared_memory(index)
            self._bytes += size - self._sizes.get(index, 0)
            self._sizes[index] = size
        used = self._bytes + self.follower.memory()
        self._ctx.runner.memory_limit.search_bytes = used + self._reserved

    def _reserve(self) -> None:
        """Count the changed indexes, and what rebuilds will need beyond what can be evicted."""
        limit, self._reserved = self._ctx.runner.memory_limit, 0
        self._count_memory(self.follower.touched)
        if limit.maximum and (unused := self._former.unused(self.follower.building())):
            self._reserved = max(unused - limit.cached_bytes, 0)
            self._count_memory(())

    def shared_memory(self, index: Index) -> int:
        """Return the size in bytes of an index's definition and synonyms.

        Every shard has a copy of them, but only the first shard counts it. The others return 0.
        """
        if not self._ctx.runner.memory_limit.is_first:
            return 0
        return index.definition.memory + index.synonyms.memory()

    def idle_indexes(self) -> list[bytes]:
        """Return the names of the TEMPORARY indexes whose idle time has run out on this shard.

        On a replica, return []: the primary decides when an index expires.
        """
        for index in self.follower.building():  # workers may be delaying its queries
            index.was_used = True
        return self.idle_times.expired(is_suspended=self._ctx.keyspace.replica)

    def progress(self, index: Index) -> float:
        """Return an index's build progress, from 0 to 1.

        A document whose vector still awaits insertion into the HNSW graph counts as half done.
        """
        if not self.has_all_keys():
            return 0
        backlog: int = sum(getattr(field, "backlog", 0) for field in index.fields.values())
        scanned = self.follower.progress(index)
        if scanned == 1 and backlog <= BACKLOG_MAX:
            return 1
        unlinked = min(backlog / max(len(index.ids), 1), 1)
        return scanned * (1 - unlinked / 2)  # such a document is half done

    def statistics(self) -> list[tuple[bytes, int, int, int, float]]:
        """Return (name, documents, bytes, indexing failures, progress) of each index, for INFO."""
        return [
            (
                name,
                len(index.ids) - len(index.masked | index.foreign),
                self._reported(index),
                index.failures,
                self.progress(index) if index.stop is None else index.stop.progress,
            )
            for name, index in self.indexes.items()
        ]

    def _reported(self, index: Index) -> int:
        """Return an index's size in bytes, as INFO shows it.

        This includes the index's cursors, although they do not count towards maxmemory.
        """
        cursors: int = 0 if index.cursors is None else index.cursors.memory()
        return self._sizes[index] + cursors

    def build_mask(self) -> int:
        """Return a Bloom filter of the index names, aliases and fields that cannot be queried yet.

        Workers delay the queries that match this filter. For example, an index is in it while it is
        being built.
        """
        version = self.follower.builds_version, self.follower.is_replaced
        if version != self._mask_version:
            unready = *self.follower.building(), *self.follower.lagging
            named = {index.definition.name: index for index in unready}
            named |= {alias: named[name] for alias, name in self.aliases.items() if name in named}
            self._mask = reduce(or_, map(self._build_bits, named, named.values(), strict=False), 0)
            self._mask_version = version
        return self._mask

    def _build_bits(self, name: bytes, index: Index) -> int:
        if not self.follower.is_usable(index):
            return index_bits(name)
        return reduce(or_, (field_bits(name, field) for field in index.unready()), 0)


def catalog_of(ctx: Context) -> Catalog:
    """Return the shard's catalog of search indexes, creating it on first use."""
    if ctx.search is None:
        ctx.search = Catalog(ctx)
        if ctx.on_search is not None:
            ctx.on_search(ctx.search)
    catalog: Catalog = ctx.search
    return catalog
