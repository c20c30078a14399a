"""Keeps a shard's search indexes in sync with its keyspace.

The indexes do not interpret write commands. Instead, `_refresh` reads a key's current value and
updates the indexes to match. It is called when a key has changed, when it has expired, and when
the scan that builds an index finds it. Refreshing a key twice does no harm.
"""

from __future__ import annotations

import marshal
from copy import copy
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Final

from protocol.errors import CommandError
from protocol.knobs import knob
from protocol.slots import SLOTS, key_slot, mask_of
from shards.modules.search.index.deadlines import NEVER
from shards.modules.search.index.disposal import Disposal
from shards.modules.search.index.documents import passes_filter, read_indexed
from shards.modules.search.index.field_expiries import FieldExpiries
from shards.modules.search.index.journal import Journal
from shards.modules.search.index.keys import (
    ChangedKeys,
    fields_expiry,
    has_expired_data,
    key_expiry,
    next_expiry,
)
from shards.modules.search.index.scan import Scan, matching_keys

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator

    from shards.lane.context import Context
    from shards.modules.search.index.index import Index, Stop

BACKLOG_KEYS_MAX: Final = knob("search-backlog-keys", 64, lowest=0)
"""With more changed keys than this, a write does its own indexing, which throttles writers."""
OVERTIME_SECONDS_MAX: Final = 0.015
"""How much longer a slice may take for such a backlog, as when many keys expire."""
QUERY_SWEEP_DOCUMENTS_MAX: Final = 16
"""A query first removes expired and hidden documents, if there are at most this many.

It runs faster when it has none to filter out.
"""
SEPARATE_SCANS_MAX: Final = 4
"""When more index builds than this start in quick succession, the rest share one keyspace scan."""
BURST_GAP_SECONDS: Final = 0.1
SHARED_SCAN_DELAY_SECONDS_MAX: Final = 2.0
STEPS_PER_CHECK: Final = 64
EXPIRY_BYTES: Final = 200
AT_ONCE: Final = -1  # a due time that means immediately
ALL_SLOTS: Final = b"\1" * SLOTS
NO_SLOTS: Final = bytes(SLOTS)
AS_FLAG: Final = b"\0" + b"\1" * 255


def slot_bits(slots: bytes | None) -> int:
    return int.from_bytes((slots or ALL_SLOTS).translate(AS_FLAG))


def omitted_by(indexes: Iterable[Index], key: bytes) -> bytes:
    """Return what `indexes` lack of a key, in the format of `Follower.omissions`, or b""."""
    omitted = {
        index.definition.name: missing
        for index in indexes
        if key.startswith(tuple(index.definition.prefixes))
        and (missing := index.missing_fields(key)) != []
    }
    return marshal.dumps(omitted) if omitted else b""


class Follower:
    """Applies a shard's keyspace changes to its search indexes, and builds new indexes.

    Each call of `run_slice` does a little background indexing. The `on_work` callback signals that
    `run_slice` has new work to do.
    """

    def __init__(self, ctx: Context, on_work: Callable[[], object]) -> None:
        self._ctx = ctx
        self._keyspace = ctx.keyspace
        self._on_work = on_work
        self._changed = ChangedKeys(ctx.keyspace, on_work, self._save_key)
        self._accept_backlog()
        self._changed.on_backlog = ctx.runner.request_indexing
        self._checkpoint: Journal | None = None  # of a transaction that has the whole shard locked
        self._partial_before: list[Index] = []  # at the checkpoint
        self._indexes: set[Index] = set()
        self._by_prefix: dict[bytes, set[Index]] = {}
        self._prefix_lengths: set[int] = set()
        self._stale_prefixes = 0  # prefixes of dropped indexes that are still watched
        self._scans: list[Scan] = []
        self._turn = 0
        self.is_paused = False
        """Whether background scans wait for all shards to free the builds that were stopped."""
        self._burst_builds = 0
        self._burst_ends = 0.0
        self._shared: Scan | None = None  # delayed, so that more builds can join it
        self._shared_starts_by = 0.0
        # Each index's unfinished scans. True means that a scan only fills fields added by FT.ALTER.
        self._builds: dict[Index, dict[Scan, bool]] = {}
        self.builds_version = 0
        """Incremented when `lagging` changes, or a build ends or starts (other than by `add`)."""
        self._expiring: set[Index] = set()  # indexes with expiring or masked documents
        self._sweep_after_ms = NEVER  # no document needs to be removed until this time
        self._expiries = FieldExpiries()
        self.lagging: set[Index] = set()
        """The indexes whose queries are delayed as in a build, because many hash fields expire."""
        # The time at which each key was indexed without its expired data; see `_rewind`.
        self._hidden_at: dict[bytes, int] = {}
        self._last_hidden_ms = 0
        self._migrating = NO_SLOTS  # mask of the slots that stay indexed even if not served here
        self._prepared: set[Index] = set()  # these need no scan when migrating slots are gained
        self.imported: set[bytes] = set()
        """Keys that a slot migration has written, and that are not indexed yet."""
        self._omitted: dict[bytes, bytes] = {}  # for imported keys; see `omissions`
        self.touched: set[Index] = set()
        """Indexes that have changed since the catalog last cleared this set."""
        self.disposal = Disposal()
        """The contents of dropped and cleared indexes, which the catalog frees in steps."""

    def add(self, indexes: list[Index], *, scans: bool) -> None:
        """Start keeping new indexes in sync with the keyspace.

        With `scans`, a scan for the existing keys is scheduled. Otherwise the indexes get only the
        keys that change from now on.
        """
        if not self._indexes:
            self._changed.reset()  # it stays attached during a checkpoint
        elif not scans:
            self.apply_writes()
        for index in indexes:
            self._follow(index)
        if scans and indexes:
            self._scan_all(indexes)

    def _follow(self, index: Index) -> None:
        self._indexes.add(index)
        for prefix in index.definition.prefixes:
            self._by_prefix.setdefault(prefix, set()).add(index)
            self._prefix_lengths.add(len(prefix))
            self._changed.watch_also(prefix)

    def remove(self, index: Index) -> None:
        """Stop updating an index, and queue its contents to be freed. Amortized O(its prefixes)"""
        self._indexes.remove(index)
        self.touched.discard(index)
        self._expiring.discard(index)
        self._prepared.discard(index)
        self._expiries.indexes.discard(index)
        if index in self.lagging:
            self.lagging.remove(index)
            self.builds_version += 1
        for scan in list(self._builds.get(index, ())):
            self._leave(scan, index)
        self._clear(index)
        for prefix in set(index.definition.prefixes):
            self._by_prefix[prefix].remove(index)
            if not self._by_prefix[prefix]:
                del self._by_prefix[prefix]
                self._stale_prefixes += 1
        self._unwatch_stale()
        if not self._indexes:
            self._forget_expiries()
            self.imported.clear()

    def _unwatch_stale(self) -> None:
        if self._stale_prefixes >= len(self._by_prefix) and self._checkpoint is None:
            self._stale_prefixes = 0
            self._prefix_lengths = set(map(len, self._by_prefix))
            self._changed.watch(self._by_prefix)

    def rescan(self, index: Index, *, is_backfill: bool) -> None:
        """Schedule a scan that adds all keys to `index`, restarting any such scan in progress.

        With `is_backfill`, the scan only fills the fields that FT.ALTER added, and the index stays
        usable.
        """
        self._omitted.clear()
        if index.is_abandoned:
            self._clear(index)  # a rollback may have left documents that were not updated since
            is_backfill = False
        index.stop, index.is_abandoned = None, False
        for scan, was_backfill in list(self._builds.get(index, {}).items()):
            # Keep scans of migrated slots: the new scan would miss keys that the migration deleted.
            if scan.is_full:
                is_backfill &= was_backfill
                self._leave(scan, index)
        self._scan_all([index], is_backfill)
        self.builds_version += 1

    def stop_build(self, index: Index, stop: Stop) -> None:
        """Give up an index's build, and free what it has taken. `rescan` starts it over."""
        for scan, is_backfill in list(self._builds.get(index, {}).items()):
            if is_backfill or not stop.is_backfill:
                self._leave(scan, index)
        if stop.is_backfill:
            self.disposal.add(index.clear_pending())
        else:
            self._clear(index)
        index.stop, index.is_abandoned = stop, not stop.is_backfill

    def full_builds(self) -> dict[Index, bool]:
        """Return the indexes whose keys are all being scanned, and whether that is a backfill."""
        builds = self._builds.items()
        return {index: scans[one] for index, scans in builds for one in scans if one.is_full}

    @property
    def may_roll_back(self) -> bool:
        return self._checkpoint is not None

    def _scan_all(self, indexes: list[Index], is_backfill: bool = False) -> None:
        self._prepared.difference_update(indexes)  # a scan skips the slots that are not served
        now = monotonic()
        self._burst_builds = self._burst_builds + 1 if now < self._burst_ends else 1
        self._burst_ends = now + BURST_GAP_SECONDS
        scan = self._shared
        if scan is None or scan.has_started or scan not in self._scans:
            self._scans.append(scan := Scan(self._keyspace, []))
            if self._burst_builds > SEPARATE_SCANS_MAX and self._scans[1:]:
                self._shared, self._shared_starts_by = scan, now + SHARED_SCAN_DELAY_SECONDS_MAX
        scan.indexes.update(indexes)
        for index in indexes:
            self._builds.setdefault(index, {})[scan] = is_backfill

    def _leave(self, scan: Scan, index: Index) -> None:
        scan.indexes.remove(index)
        if not scan.indexes:
            self._scans.remove(scan)
        del self._builds[index][scan]
        if not self._builds[index]:
            del self._builds[index]
        self.builds_version += 1

    @property
    def is_scanning(self) -> bool:
        """Whether the keyspace is being scanned for documents to index.

        Keys must not change slots meanwhile, because the scan could miss them.
        """
        return bool(self._scans)

    def rebuild(self) -> None:
        """Schedule a rebuild of all indexes, after keys were loaded without change events."""
        self._omitted.clear()
        if self._indexes:
            self._changed.invalidate()

    # Rollback

    def checkpoint(self) -> Journal | None:
        """Start keeping what the running transaction drops, alters or rebuilds. O(indexes)

        Return its journal, or None if it has a checkpoint already or cannot be rolled back.
        """
        scripts = self._ctx.scripts
        journal: Journal | None = None if scripts is None else scripts.deferred(Journal)
        if journal is None or journal is self._checkpoint:
            return None
        self._checkpoint, self._partial_before = journal, self._partial(self._indexes)
        journal.keys = dict.fromkeys(self._changed.keys, b"") | journal.keys
        restores = {index: index.checkpoint() for index in self._indexes}
        builds = {index: dict(scans) for index, scans in self._builds.items()}
        journal.commit = partial(self._commit, journal)
        journal.rollback = partial(self._roll_back, journal, restores, builds, self.is_replaced)
        return journal

    def _save_key(self, key: bytes) -> None:
        """Record how a key is indexed, before a change that may be rolled back."""
        journal, indexes = self._checkpoint, self._partial_before
        if journal is None:
            covering = (self._by_prefix.get(key[:n], ()) for n in self._prefix_lengths)
            if not (indexes := [one for some in covering for one in self._partial(some)]):
                return
            journal = self._ctx.scripts.deferred(Journal)
            journal.rollback = partial(self._restore_keys, journal.keys)
        if key not in journal.keys:
            before = (journal.cleared.get(index, index) for index in indexes)
            journal.keys[key] = b"" if key in self._changed.keys else omitted_by(before, key)

    def _commit(self, journal: Journal) -> None:
        self._checkpoint, self._partial_before = None, []
        for contents in journal.cleared.values():
            self.disposal.add(vars(contents).values())
        self._unwatch_stale()
        self._on_work()

    def _roll_back(
        self,
        journal: Journal,
        restores: dict[Index, Callable[[], None]],
        builds: dict[Index, dict[Scan, bool]],
        was_replaced: bool,
    ) -> None:
        self._checkpoint, self._partial_before = None, []
        self._changed.reset()
        for index, restore in restores.items():
            if (contents := journal.cleared.pop(index, None)) is not None:
                self._clear(index)
                vars(index).update(vars(contents))
                self._follow(index)
                self._sweep_later(index, AT_ONCE)
            restore()
            if self._builds.get(index) != builds.get(index):
                for scan in list(self._builds.get(index, ())):
                    self._leave(scan, index)
                if index in builds:
                    self.rescan(index, is_backfill=all(builds[index].values()))
        self.touched |= self._indexes
        self._restore_keys(journal.keys)
        if was_replaced:
            self.rebuild()
        self._commit(journal)

    def _restore_keys(self, keys: dict[bytes, bytes]) -> None:
        for key, omitted in keys.items():
            self._changed.retimed.discard(key)
            if omitted:
                self._changed.keys.discard(key)
                self._omitted[key] = omitted
                self._refresh(key)
                del self._omitted[key]
            else:
                self._changed.keys.add(key)

    def _partial(self, indexes: Iterable[Index]) -> list[Index]:
        return [one for one in indexes if one.is_partial and one not in self.building()]

    # Slot migration, in which keys arrive and leave without change events

    def set_migrating(self, slots: Iterable[int]) -> None:
        """Set which slots are migrating to or from this shard, so that their keys stay indexed.

        Normally only the slots that the shard serves are indexed. For an incoming slot, call this
        before its first key arrives.
        """
        was_migrating, self._migrating = self._migrating != NO_SLOTS, NO_SLOTS
        if was_migrating:
            self._hide_foreign(self._ctx.own_slots)
        self._migrating, self._prepared = mask_of(slots), set(self._indexes)
        self.imported.clear()

    def add_imported(self, keys: Iterable[bytes]) -> None:
        """Queue `keys` for indexing, after an incoming slot migration has changed them.

        This shard does not serve their slots yet.
        """
        if self._indexes:
            prefixes, lengths = self._by_prefix, self._prefix_lengths
            found = [key for key in keys for n in lengths if key[:n] in prefixes]
            self.imported.update(found)
            for key in found if self._omitted else ():
                self._omitted.pop(key, None)
            self._on_work()

    def omissions(self, keys: Iterable[bytes]) -> Iterator[tuple[bytes, bytes]]:
        """Yield those of the outgoing `keys` that SKIPINITIALSCAN has left out of an index.

        Each comes with a value for the target's `omit`. It maps an index's name to None if the
        document is missing, and otherwise to the identifiers of its missing fields.
        """
        if indexes := self._partial(self._indexes):
            self.apply_writes()
            yield from ((key, omitted) for key in keys if (omitted := omitted_by(indexes, key)))

    def omit(self, key: bytes, omitted: bytes) -> None:
        """Index an imported key only as far as its source had, until a client writes it."""
        self._omitted[key] = omitted

    def slots_changed(self, before: bytes | None, after: bytes | None) -> None:
        """Index the keys in the slots that this shard has gained, and hide those in slots it lost.

        `before` and `after` have one byte per slot, nonzero if the shard serves that slot. None
        means all slots. O(documents), vectorized
        """
        if not self._indexes or (old := slot_bits(before)) == (new := slot_bits(after)):
            return
        if old & ~new:
            self._prepared.difference_update(self._builds)
        if gained := new & ~old:
            prepared = set() if gained & ~slot_bits(self._migrating) else self._prepared
            self._scan_slots(self._indexes - prepared, gained.to_bytes(SLOTS), [])
            if len(self.imported) > (0 if self._omitted else BACKLOG_KEYS_MAX):
                self._scan_slots(self._indexes, NO_SLOTS, list(self.imported))
            else:
                self._changed.keys.update(self.imported)
                self._changed.retimed.clear()
            self.imported.clear()
        self._hide_foreign(after)

    def _scan_slots(self, indexes: set[Index], slots: bytes, other_keys: list[bytes]) -> None:
        if indexes := {index for index in indexes if not index.is_abandoned}:
            self._scans.append(scan := Scan(self._keyspace, list(indexes), slots))
            scan.page = other_keys
            for index in indexes:
                self._builds.setdefault(index, {})[scan] = False
            self.builds_version += 1

    def _hide_foreign(self, served: bytes | None) -> None:
        """Hide the documents in slots that this shard does not serve, and schedule their removal.

        Documents in migrating slots are only hidden. `served` has one byte per slot, or is None for
        all slots.
        """
        kept = (slot_bits(served) | slot_bits(self._migrating)).to_bytes(SLOTS)
        for index in self._indexes:
            if index.live:
                index.foreign = index.outside(served or ALL_SLOTS)
                index.version += 1
                self.touched.add(index)
            if index.foreign:
                index.masked |= index.outside(kept)
                self._sweep_later(index, AT_ONCE)
        self._on_work()

    # State

    @property
    def is_replaced(self) -> bool:
        """Whether the whole keyspace was replaced, so that all indexes are about to be rebuilt."""
        return bool(self._indexes) and self._changed.is_replaced

    def building(self) -> Collection[Index]:
        """Return the indexes that are being built, or are about to be rebuilt.

        Bringing one of these up to date for a query (`catch_up`) could take a long time.
        """
        return self._indexes if self._changed.is_replaced else self._builds

    def is_usable(self, index: Index) -> bool:
        """Whether queries can use an index without waiting for background indexing.

        A query may still have to wait if it reads a field that FT.ALTER has just added.
        """
        if self._changed.is_replaced or index in self.lagging:
            return False
        return all(self._builds.get(index, {}).values())

    def progress(self, index: Index) -> float:
        """Return an index's build progress from 0 to 1, where 1 means that no build is running."""
        if self._changed.is_replaced:
            return 0
        return min((scan.progress for scan in self._builds.get(index, ())), default=1)

    @property
    def next_expiry_ms(self) -> int | None:
        """The Unix time in ms after which background indexing next has work, or None if never.

        That work includes removing expired documents from the indexes, and continuing a key scan.
        """
        earliest = min(self._sweep_after_ms, self._expiries.earliest)
        if not self.lagging:
            earliest = min(earliest, self._expiries.backlog_after_ms())
        if self._scans:
            earliest = min(earliest, self._keyspace.now_ms + int(BURST_GAP_SECONDS * 1000))
        return None if earliest == NEVER else earliest

    def memory(self) -> int:
        return (len(self._expiries.by_key) + len(self._hidden_at)) * EXPIRY_BYTES

    # Work

    def apply_writes(self) -> None:
        """Bring the indexes up to date with every write so far."""
        if self.is_replaced:
            self._restart()
        while self._changed.keys:
            self._refresh_changed()
        self._accept_backlog()

    def _accept_backlog(self) -> None:
        """Writers pay only for what they add to a backlog that is already long."""
        self._changed.backlog_max = max(len(self._changed.keys), BACKLOG_KEYS_MAX + 1)

    def index_writes(self) -> None:
        """Index as many keys as were added to a long backlog since the last slice."""
        changed = self._changed
        while len(changed.keys) > changed.backlog_max and not changed.is_replaced:
            self._refresh_changed()

    def catch_up(
        self,
        index: Index,
        seconds: float = float("inf"),
        *,
        needs_pending: bool = True,
        gives_up: Callable[[], object] = bool,
    ) -> bool:
        """Bring an index up to date for a query. Return False if that takes more than `seconds`.

        Recent writes are always indexed, and do not count towards that limit. Pass
        `needs_pending=False` if the query reads none of the fields that FT.ALTER is still indexing.
        A scan calls `gives_up` now and then, and a true result acts like the timeout.
        """
        now_ms = self._keyspace.now_ms
        if self._changed.keys or self._changed.is_replaced:
            self.apply_writes()
        if now_ms < self._last_hidden_ms:
            self._rewind()
        if index in self._expiries.indexes or index in self._builds:
            until = monotonic() + seconds
            if not self._expire_fields(until, at_least=1):
                return False
            for scan, is_backfill in list(self._builds.get(index, {}).items()):
                if (needs_pending or not is_backfill) and not self._run_scan(scan, until, gives_up):
                    return False
        if self._sweep_after_ms < now_ms:
            expired = index.deadlines.expired(now_ms, QUERY_SWEEP_DOCUMENTS_MAX + 1)
            if len(expired) + len(index.masked) <= QUERY_SWEEP_DOCUMENTS_MAX:
                while self._sweep_step(index):
                    pass
        return True

    def run_slice(self, seconds: float, *, may_scan: bool = True) -> bool:
        """Do one time slice of background indexing. Return whether work remains.

        Each kind of work, such as changed keys, expiries or scans, may take about `seconds`.
        """
        if not self._indexes:
            return False
        if self._changed.is_replaced:
            self._restart()
        changed, until = self._changed.keys, monotonic() + seconds
        queued = len(self._expiries.by_key)
        while changed:
            self._refresh_changed()
            if monotonic() > until + OVERTIME_SECONDS_MAX * (len(changed) > BACKLOG_KEYS_MAX):
                break
        self._accept_backlog()
        has_more = bool(changed)
        # Each step below gets its own time budget, or steady writes would starve it.
        if self._expiries.by_key or self.lagging:
            added = len(self._expiries.by_key) - queued
            has_more |= not self._expire_fields(monotonic() + seconds, at_least=added)
            self._update_lagging()
        if self._sweep_after_ms < self._keyspace.now_ms:
            has_more |= not self._sweep(monotonic() + seconds)
        until = monotonic() + seconds
        while self.imported and monotonic() < until:
            self._refresh(self.imported.pop())
        has_more |= bool(self.imported)
        if self._shared and monotonic() >= min(self._burst_ends, self._shared_starts_by):
            self._shared = None
        scans = [scan for scan in self._scans if scan is not self._shared]
        if scans and may_scan and not self.is_paused:
            self._turn = (self._turn + 1) % len(scans)
            is_done = self._run_scan(scans[self._turn], monotonic() + seconds)
            has_more |= not is_done or len(scans) > 1
        if self._omitted and not self._scans and self._migrating == NO_SLOTS:
            self._omitted = {}
        self._changed.is_armed = True
        return has_more

    def documents(self, index: Index) -> list[bytes]:
        """Return the keys of an index's documents, including those that its build has yet to add.

        During a build, this scans the whole keyspace.
        """
        seconds = float("inf") if index.is_partial else 0
        if self.catch_up(index, seconds) and not index.is_abandoned:
            return [index.keys[doc_id] for doc_id in index.visible(self._keyspace.now_ms)]
        pages = matching_keys(self._keyspace, index.definition.prefixes, self._ctx.own_slots)
        return [key for _, keys in pages for key in keys if self._is_accepted(index, key)]

    def _is_accepted(self, index: Index, key: bytes) -> bool:
        if not passes_filter(self._keyspace, index.definition, key):
            return False
        try:
            document = read_indexed(self._keyspace, index.definition, key)
        except CommandError:
            return False
        return document is not None and index.accepts(document)

    def _restart(self) -> None:
        # The first import into an empty shard creates database 0, which looks like a replacement.
        # An index that is still empty loses nothing here, so it needs no scan at the cutover.
        unaffected = {index for index in self._prepared if self.imported and not index.live}
        self._changed.reset()
        self._scans.clear()
        self._builds.clear()
        for index in self._indexes:
            self._clear(index)
            if index.built_fields and index.stop is None:  # so that they can be given up alone
                index.pending |= index.fields_after(index.built_fields)
        self._forget_expiries()
        self.touched |= self._indexes
        if indexes := [index for index in self._indexes if not index.is_abandoned]:
            self._scan_all(indexes)
        self._prepared = unaffected
        self.builds_version += 1
        self._on_work()

    def _clear(self, index: Index) -> None:
        journal = self._checkpoint
        if journal is None or index in journal.cleared:
            self.disposal.add(vars(index).values())
        else:
            # Their field expiries may be forgotten, so a rollback must reindex these keys.
            for key in () if journal.cleared else (*self._expiries.by_key, *self._hidden_at):
                self._save_key(key)
            journal.cleared[index] = copy(index)
        index.clear()

    def _run_scan(self, scan: Scan, until: float, gives_up: Callable[[], object] = bool) -> bool:
        """Index more keys of a keyspace scan, and return whether the scan is complete.

        Stop at the monotonic time `until`, or if `gives_up()` is true.
        """
        steps = 0
        while monotonic() < until:
            steps += 1
            if steps % STEPS_PER_CHECK == 0 and gives_up():
                break
            if scan.page:
                if self._checkpoint is not None:
                    self._save_key(scan.page[-1])
                self._refresh(scan.page.pop(), scan.indexes)
            elif not scan.advance():
                for index in list(scan.indexes):
                    self._leave(scan, index)
                    if scan.is_full and index.is_adding_fields:
                        index.complete_fields()
                        self._sweep_later(index, AT_ONCE)
                return True
        return False

    def _sweep_later(self, index: Index, time_ms: int) -> None:
        self._expiring.add(index)
        self._sweep_after_ms = min(self._sweep_after_ms, time_ms)

    def _sweep(self, until: float) -> bool:
        """Remove expired and masked documents from the indexes. Return True if none are left.

        A masked document is already hidden from queries, and only awaits removal (`Index.masked`).
        Stop early at the monotonic time `until`.
        """
        for index in list(self._expiring):
            while self._sweep_step(index):
                if monotonic() > until:
                    return False
        times = {one: AT_ONCE if one.masked else one.deadlines.earliest for one in self._expiring}
        self._expiring = {index for index, time_ms in times.items() if time_ms != NEVER}
        self._sweep_after_ms = min(times.values(), default=NEVER)
        return self._sweep_after_ms != AT_ONCE

    def _sweep_step(self, index: Index) -> bool:
        """Remove one document that has expired or awaits removal. Return False if there is none."""
        if index.masked:
            key = index.keys[index.masked.max()]
            index.purge_one()
            if key in self._expiries.by_key and not self._is_followed(key):
                self._refresh(key)
            self.touched.add(index)
        elif expired := index.deadlines.expired(self._keyspace.now_ms, 1):
            self._refresh(index.keys[expired[0]])
        else:
            return False
        return True

    def _rewind(self) -> None:
        """Reindex the keys and hash fields that are live again because the time has gone back.

        Commands can run out of timestamp order. For example, a command at time 10 drops a key that
        expired at 9 from the indexes. If the next command has time 8, it must still find that key.
        """
        self._last_hidden_ms = now_ms = self._keyspace.now_ms
        for key in [key for key, time_ms in self._hidden_at.items() if time_ms > now_ms]:
            self._refresh(key)
        self._on_work()

    def _expire_fields(self, until: float, *, at_least: int) -> bool:
        """Reindex the hashes that have an expired field, and return True if all are done.

        Stop at the monotonic time `until`, but not before reindexing `at_least` keys.
        """
        while self._expiries.earliest < self._keyspace.now_ms:
            if at_least <= 0 and monotonic() >= until:
                return False
            self._refresh(self._expiries.first_key())
            at_least -= 1
        return True

    def _update_lagging(self) -> None:
        has_backlog = self._expiries.backlog_after_ms() < self._keyspace.now_ms
        lagging = set(self._expiries.indexes if has_backlog else ())
        if lagging != self.lagging:
            self.lagging = lagging
            self.builds_version += 1

    def _refresh_changed(self) -> None:
        changed, retimed = self._changed.keys, self._changed.retimed
        key = changed.pop()
        self._omitted.pop(key, None)
        if key not in retimed or not self._retime(key):
            self._refresh(key)
        retimed.discard(key)
        if not changed:
            changed.clear()  # shrinks the table, which `pop` would have to search

    def _retime(self, key: bytes) -> bool:
        """Copy a key's new expiry time to its indexes, without reading the document.

        Return False if that is not enough, and the caller must reindex the key with `_refresh`.
        """
        keyspace = self._keyspace
        expiry = key_expiry(keyspace, key)
        if next_expiry(keyspace, key) != expiry or key in self._expiries.by_key:
            return False
        if key in self._hidden_at or has_expired_data(keyspace, key):
            return False
        for length in self._prefix_lengths:
            for index in self._by_prefix.get(key[:length], ()):
                doc_id = index.ids.get(key)
                if doc_id is None or doc_id in index.masked or index.is_partial:
                    return False
                index.deadlines.set(doc_id, expiry or NEVER)
                index.was_used = True
                self.touched.add(index)
                if expiry and (expiry < self._sweep_after_ms or index not in self._expiring):
                    self._sweep_later(index, expiry)
        return True

    def _is_followed(self, key: bytes) -> bool:
        slots, slot = self._ctx.own_slots, key_slot(key)
        return slots is None or bool(slots[slot] or self._migrating[slot])

    def _refresh(self, key: bytes, only: set[Index] | None = None) -> None:
        keyspace, slots = self._keyspace, self._ctx.own_slots
        is_served = slots is None or slots[key_slot(key)]
        is_ours = is_served or self._is_followed(key)
        expiry = next_expiry(keyspace, key) if is_ours else None
        deadline_ms = (expiry and key_expiry(keyspace, key)) or NEVER
        if expiry == deadline_ms:  # no field expires before the key
            expiry = 0
        covering: set[Index] = set()
        for length in self._prefix_lengths:
            covering.update(self._by_prefix.get(key[:length], ()))
        if expiry:
            for index in covering:
                index.has_field_ttls = True
            times = (self._field_expiry(index, key, expiry) for index in covering)
            expiry = min((time_ms for time_ms in times if 0 < time_ms < deadline_ms), default=0)
        if key in self._hidden_at:
            del self._hidden_at[key]
            only = None
        if is_ours and covering and has_expired_data(keyspace, key):
            self._hidden_at[key] = keyspace.now_ms
            self._last_hidden_ms = max(self._last_hidden_ms, keyspace.now_ms)
        # The key's indexes share one entry in `_expiries`, so update them all when it changes.
        if self._expiries.by_key.get(key, expiry) != expiry:
            only = None
        is_document = False
        for index in covering if only is None else covering & only:
            if index.is_abandoned:
                continue
            self.touched.add(index)
            index.version += 1
            if expiry is None:
                has_backlog = len(self._changed.keys) > BACKLOG_KEYS_MAX
                index.discard(key, keyspace.now_ms, is_one_of_many=has_backlog)
                if index.masked:
                    self._sweep_later(index, AT_ONCE)
            else:
                is_document |= self._update(index, key, deadline_ms)
                if not is_served and (doc_id := index.ids.get(key)) is not None:
                    index.foreign.add(doc_id)
        if (expiry and is_document) or key in self._expiries.by_key:
            self._expiries.update(key, expiry, covering)

    def _field_expiry(self, index: Index, key: bytes, any_field_ms: int) -> int:
        """Return when a field expiry in the hash `key` can next affect `index`, or 0 if never.

        `any_field_ms` is the earliest expiry time among all the hash's fields.
        """
        definition = index.definition
        fields = *definition.identifiers, *definition.filter_inputs.values()
        time_ms = 0 if definition.on_json else fields_expiry(self._keyspace, key, fields)
        # None means that the hash has no field that the index uses. Any expiry matters then,
        # because it could delete the whole hash.
        return any_field_ms if time_ms is None else time_ms

    def _update(self, index: Index, key: bytes, deadline_ms: int) -> bool:
        """Reindex a key in one index. `deadline_ms` is the key's expiry time, or NEVER.

        Return False if the key turns out to be missing, or to have the wrong type for the index.
        Otherwise return True, even if the key was not indexed: a later field expiry could change
        that.
        """
        if not passes_filter(self._keyspace, index.definition, key):
            index.delete(key)
            return True
        try:
            document = read_indexed(self._keyspace, index.definition, key)
        except CommandError as error:
            index.reject(key, error)
            return True
        if document is None:
            index.delete(key)
            return False
        if key in self._omitted:
            missing = marshal.loads(self._omitted[key]).get(index.definition.name, [])
            index.is_partial |= missing != []
            if missing is None:
                index.delete(key)
                return True
            document = {name: values for name, values in document.items() if name not in missing}
        index.put(key, document, deadline_ms)
        if deadline_ms != NEVER:
            self._sweep_later(index, deadline_ms)
        return True

    def _forget_expiries(self) -> None:
        self._expiring, self._sweep_after_ms = set(), NEVER
        self.disposal.add((*vars(self._expiries).values(), self._hidden_at))
        self._expiries, self._hidden_at = FieldExpiries(), {}
