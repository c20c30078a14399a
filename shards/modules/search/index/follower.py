"""Keeps the contents of a shard's indexes equal to its keyspace.

There is one operation, `_refresh`: read a key as it is now, and update the indexes. It is applied
to the keys that have changed, those whose expiry is due, and those that a scan finds. Its result
does not depend on what happened to the key, or on how often it is repeated.
"""

from __future__ import annotations

from collections import deque
from time import monotonic
from typing import TYPE_CHECKING, Final

from sortedcontainers import SortedList

from protocol.errors import CommandError
from protocol.knobs import knob
from protocol.slots import SLOTS, key_slot
from shards.modules.search.index.disposal import Disposal
from shards.modules.search.index.documents import read_indexed
from shards.modules.search.index.keys import ChangedKeys, has_expired_data, next_expiry
from shards.modules.search.index.scan import Scan, matching_keys

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from shards.lane.context import Context
    from shards.modules.search.index.index import Index

BACKLOG_KEYS_MAX: Final = knob("search-backlog-keys", 256, lowest=0)
"""A slice runs until at most so many changed keys are left, which throttles the writers."""
EXPIRY_BYTES: Final = 200
ALL_SLOTS: Final = b"\1" * SLOTS
AS_FLAG: Final = b"\0" + b"\1" * 255


def slot_bits(slots: bytes | None) -> int:
    return int.from_bytes((slots or ALL_SLOTS).translate(AS_FLAG))


class Follower:
    """`on_work` is called when there is something new for `run_slice` to do."""

    def __init__(self, ctx: Context, on_work: Callable[[], object]) -> None:
        self._ctx = ctx
        self._keyspace = ctx.keyspace
        self._on_work = on_work
        self._changed = ChangedKeys(ctx.keyspace, on_work)
        self._indexes: list[Index] = []
        self._by_prefix: dict[bytes, list[Index]] = {}
        self._prefix_lengths: list[int] = []
        self._scans: deque[Scan] = deque()
        self._expiry_of: dict[bytes, int] = {}
        self._expiries = SortedList()  # of (expiry, key)
        self._hidden_at: dict[bytes, int] = {}  # when keys were indexed without their expired data
        self._last_hidden_ms = 0
        self.touched: set[Index] = set()
        """Indexes that have changed since the owner last took them out."""
        self.disposal = Disposal()
        """The contents of dropped and cleared indexes, which the owner frees."""

    def follow(self, indexes: Iterable[Index], to_build: list[Index]) -> None:
        """Follow these indexes from now on, and scan all keys for some of them."""
        before, self._indexes = self._indexes, list(indexes)
        self._by_prefix = {}
        for index in self._indexes:
            for prefix in index.definition.prefixes:
                self._by_prefix.setdefault(prefix, []).append(index)
        self._prefix_lengths = sorted(set(map(len, self._by_prefix)))
        self._changed.watch(self._by_prefix)
        followed = set(self._indexes)
        for index in set(before) - followed:
            self._clear(index)
        self.touched &= followed
        self.touched.update(to_build)
        for scan in self._scans:
            scan.indexes &= followed
            if scan.is_full:  # the new scan would not find the documents of lost slots
                scan.indexes.difference_update(to_build)
        self._scans = deque(scan for scan in self._scans if scan.indexes)
        if to_build:
            self._scans.append(Scan(self._keyspace, to_build))
        if not self._indexes:
            self._forget_expiries()
        self._on_work()

    def rebuild(self) -> None:
        """Start over, because keys were loaded without effects."""
        if self._indexes:
            self._changed.invalidate()

    def slots_changed(self, before: bytes | None, after: bytes | None) -> None:
        """Keys arrive and leave without effects when their slot moves."""
        if not self._indexes or (old := slot_bits(before)) == (new := slot_bits(after)):
            return
        gained, lost = (new & ~old).to_bytes(SLOTS), (old & ~new).to_bytes(SLOTS)
        self._scans.append(Scan(self._keyspace, self._indexes, gained, lost))
        self._on_work()

    # State

    def building(self) -> set[Index]:
        """The indexes for which `catch_up` could take long."""
        if self._changed.is_replaced:
            return set(self._indexes)
        return set().union(*(scan.indexes for scan in self._scans))

    def progress(self, index: Index) -> float:
        """From 0 to 1, which means that it is not being built."""
        if self._changed.is_replaced:
            return 0
        return min((scan.progress for scan in self._scans if index in scan.indexes), default=1)

    @property
    def next_expiry_ms(self) -> int | None:
        """After this time, `run_slice` has work to do."""
        return self._expiries[0][0] if self._expiries else None

    def memory(self) -> int:
        return (len(self._expiry_of) + len(self._hidden_at)) * EXPIRY_BYTES

    # Work

    def catch_up(self, index: Index, seconds: float = float("inf")) -> bool:
        """Apply every write so far, and then expiries and the index's build for at most so long.

        Returns whether the index is current.
        """
        self._restart_if_replaced()
        if self._keyspace.now_ms < self._last_hidden_ms:
            self._rewind()
        until = monotonic() + seconds
        while self._refresh_next():
            if not self._changed.keys and self._is_expiry_due() and monotonic() >= until:
                return False
        for scan in [scan for scan in self._scans if index in scan.indexes]:
            self._run_scan(scan, until)
        return not any(index in scan.indexes for scan in self._scans)

    def run_slice(self, seconds: float) -> bool:
        """Work for about so long. Returns whether more remains."""
        if not self._indexes:
            return False
        self._restart_if_replaced()
        changed, until = self._changed.keys, monotonic() + seconds
        while self._refresh_next():
            if len(changed) <= BACKLOG_KEYS_MAX and monotonic() > until:
                has_more = True
                break
        else:
            has_more = False
        if self._scans:  # it has time of its own, or steady writes would starve it
            self._scans.rotate(-1)
            self._run_scan(self._scans[0], monotonic() + seconds)
        self._changed.is_armed = True
        return has_more or bool(self._scans)

    def documents(self, index: Index) -> list[bytes]:
        """The keys that the index has, or will have when it is built. O(keys) during a build."""
        if self.catch_up(index, 0):
            return list(index.ids)
        pages = matching_keys(self._keyspace, index.definition.prefixes, self._ctx.own_slots)
        return [key for _, keys in pages for key in keys if self._is_accepted(index, key)]

    def _is_accepted(self, index: Index, key: bytes) -> bool:
        try:
            document = read_indexed(self._keyspace, index.definition, key)
        except CommandError:
            return False
        return document is not None and index.accepts(document)

    def _restart_if_replaced(self) -> None:
        if self._changed.is_replaced:
            self._changed.reset()
            self._forget_expiries()
            self._scans.clear()
            for index in self._indexes:
                self._clear(index)
            self.follow(self._indexes, self._indexes)

    def _clear(self, index: Index) -> None:
        self.disposal.add(vars(index).values())
        index.clear()

    def _run_scan(self, scan: Scan, until: float) -> None:
        while monotonic() < until:
            if scan.page:
                self._refresh(scan.page.pop(), scan.indexes)
            elif not scan.advance():
                self._scans.remove(scan)
                return

    def _rewind(self) -> None:
        """Restore what expired for a query with a later time: readers can overtake each other."""
        self._last_hidden_ms = now_ms = self._keyspace.now_ms
        for key in [key for key, time_ms in self._hidden_at.items() if time_ms > now_ms]:
            self._refresh(key)
        self._on_work()

    def _is_expiry_due(self) -> bool:
        return bool(self._expiry_of) and self._expiries[0][0] < self._keyspace.now_ms

    def _refresh_next(self) -> bool:
        """Refresh one key that has changed or expired; False if there is none."""
        if changed := self._changed.keys:
            self._refresh(changed.pop())
            if not changed:
                changed.clear()  # shrinks the table, which `pop` would have to search
        elif self._is_expiry_due():
            self._refresh(self._expiries[0][1])
        else:
            return False
        return True

    def _refresh(self, key: bytes, only: set[Index] | None = None) -> None:
        slots = self._ctx.own_slots
        is_ours = slots is None or slots[key_slot(key)]
        expiry = next_expiry(self._keyspace, key) if is_ours else None
        covering = {
            index
            for length in self._prefix_lengths
            for index in self._by_prefix.get(key[:length], ())
        }
        if key in self._hidden_at:
            del self._hidden_at[key]
            only = None
        if is_ours and covering and has_expired_data(self._keyspace, key):
            self._hidden_at[key] = now_ms = self._keyspace.now_ms
            self._last_hidden_ms = max(self._last_hidden_ms, now_ms)
        # A key's expiry is shared by its indexes, so all must be current when it advances.
        if self._expiry_of.get(key, expiry) != expiry:
            only = None
        is_document = False
        for index in covering if only is None else covering & only:
            self.touched.add(index)
            if expiry is None:
                index.delete(key)
            else:
                is_document |= self._update(index, key)
        if is_document or key in self._expiry_of:
            self._set_expiry(key, expiry if covering else 0)

    def _update(self, index: Index, key: bytes) -> bool:
        """Returns whether the key has the index's type."""
        try:
            document = read_indexed(self._keyspace, index.definition, key)
        except CommandError as error:
            index.reject(key, error)
            return True
        if document is None:
            index.delete(key)
            return False
        index.put(key, document)
        return True

    def _set_expiry(self, key: bytes, expiry: int | None) -> None:
        if (before := self._expiry_of.get(key)) != expiry:
            if before:
                self._expiries.remove((before, key))
                del self._expiry_of[key]
            if expiry:
                self._expiries.add((expiry, key))
                self._expiry_of[key] = expiry

    def _forget_expiries(self) -> None:
        self.disposal.add((self._expiry_of, self._expiries, self._hidden_at))
        self._expiry_of, self._expiries, self._hidden_at = {}, SortedList(), {}
