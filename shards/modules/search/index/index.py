"""The documents of one index on one shard: their ids, scores and field indexes."""

from __future__ import annotations

import marshal
import sys
import time
from array import array
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import numpy as np
from pyroaring import BitMap

from protocol.errors import CommandError
from protocol.modules import ANY_FIELD, ANY_TEXT_FIELD
from protocol.slots import key_slot
from shards.modules.search.fields.string_order import StringOrder
from shards.modules.search.index.deadlines import NEVER, Deadlines
from shards.modules.search.index.field_index import FieldIndex, create_field_index
from shards.modules.search.index.match_cache import MatchCache
from shards.modules.search.index.notes import FITS
from shards.modules.search.index.subsets import Subsets
from shards.modules.search.index.synonyms import Synonyms
from shards.modules.search.schema.definition import LANGUAGES

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from shards.modules.search.schema.definition import Definition, Field

ABSENT: Final = 0  # the fingerprint of a field without values
DOCUMENT_OVERHEAD_BYTES: Final = 40  # the header of its key object, and allocator rounding
SCORE_BYTES: Final = 64


def fingerprint(values: list[Any]) -> int:
    """Return a keyed 64-bit hash of a field's values, used to detect that they have changed.

    It uses version 2 of marshal, whose output does not depend on object identity.
    """
    return hash(marshal.dumps(values, 2)) or 1


class Stop(NamedTuple):
    """Describes a build that has run out of memory."""

    progress: float
    maxmemory: int
    is_backfill: bool  # only the fields that FT.ALTER has added are incomplete


class Index:
    """One search index on one shard: its documents and the indexes of their fields.

    It does not read the keyspace. The `Follower` does, and calls `put` and `delete`.
    """

    def __init__(self, definition: Definition) -> None:
        self.definition = definition
        self.uses = 0
        self.cursors: Any = None
        """The index's aggregation cursors, which outlive a rebuild; see aggregate/cursors.py."""
        self.was_used = True
        """Set by every command and indexed write, and cleared by `IdleTimes`."""
        self.synonyms = Synonyms()
        self.pending: set[bytes] = set()
        """Attributes that FT.ALTER has added, and that are not indexed for all documents yet."""
        self.stop: Stop | None = None
        """While this is set, the pending attributes are empty and ignore writes."""
        self.is_abandoned = False
        """Whether its whole build was stopped, so that it is empty and ignores writes."""
        self.built_fields: int | None = None
        """How many of the leading fields have ever been complete. None means all."""
        self.recorded_fields: int | None = None
        """`built_fields` as the AOF and snapshots have it."""
        self.verdict = FITS
        """What the files and the replication stream last said of its build."""
        self.obeyed = FITS
        """The verdict that this shard has last acted on as a replica."""
        self.former_size = 0
        """Its bytes before the rebuild that is running or was given up; 0 if unknown."""
        self.recorded_size = 0
        self.recorded_slots = 0
        """How many slots the shard had at `recorded_size`."""
        self.clear()

    def clear(self) -> None:
        """Forget all documents."""
        self.version = time.time_ns()
        """Incremented when a document, the schema or the synonyms may have changed."""
        self.has_field_ttls = False
        """Whether any document has had a field with a TTL, indexed or not."""
        self.deadlines = Deadlines()
        self.masked = BitMap()
        """The IDs of documents that are hidden from queries, and await background removal."""
        self.foreign = BitMap()
        """The IDs of documents in slots that the shard does not serve. They are hidden too."""
        self._slots = array("H")  # hash slots by document ID
        self._doomed = BitMap()  # documents whose value for a pending attribute is invalid
        self.is_partial = False
        """Whether SKIPINITIALSCAN has left out keys or values that a scan would add."""
        self.live = BitMap()
        self.keys: list[bytes] = []
        """Keys by document ID, with b"" for an unused ID."""
        self.ids = self.key_order = StringOrder(self.keys)
        self.fields: dict[bytes, Any] = {}
        """The FieldIndex of each attribute."""
        self.present: dict[bytes, BitMap] = {}
        """The documents that have a value for each attribute."""
        self.failures = 0
        self.failed: dict[bytes | None, tuple[int, bytes, bytes]] = {}
        """Indexing failures (count, last error, last key) by attribute; None is the whole index."""
        self._subsets = Subsets(self.live, self.keys)
        self._columns: list[tuple[Field, FieldIndex, BitMap, array[int]]] = []
        self._free = BitMap()
        self.scores: dict[int, float] = {}
        self._key_bytes = 0
        self.extend(self.definition)

    def extend(self, definition: Definition) -> None:
        """Switch to `definition`, which adds fields to the current one, as FT.ALTER does.

        A document gets values in the new fields at its next `put`.
        """
        self.definition = definition
        self.match_cache = MatchCache()
        for field in definition.fields[len(self.fields) :]:
            created = self.fields[field.name] = create_field_index(field, definition)
            present = self.present[field.name] = BitMap()
            fingerprints = array("q", [ABSENT]) * len(self.keys)
            self._columns.append((field, created, present, fingerprints))

    def checkpoint(self) -> Callable[[], None]:
        """Return a function that restores the present schema, synonyms and failure counts."""
        definition, synonyms, length = self.definition, self.synonyms, len(self.synonyms)
        state = self.is_partial, set(self.pending), self.failures, dict(self.failed)
        stop = self.stop, self.is_abandoned, self.built_fields

        def restore() -> None:
            while len(self._columns) > len(definition.fields):
                name = self._columns.pop()[0].name
                del self.fields[name], self.present[name]
            self.extend(definition)
            self.synonyms = synonyms.as_of(length)
            self.is_partial, self.pending, self.failures, self.failed = state
            self.stop, self.is_abandoned, self.built_fields = stop

        return restore

    def put(
        self, key: bytes, document: Mapping[bytes, list[Any]], deadline_ms: int = NEVER
    ) -> int | None:
        """Add or update a document, given as {hash field or JSON path: values}. Return its ID.

        `deadline_ms` is the key's expiry time. If a value is invalid for its field, remove the
        document from the index and return None.
        """
        doc_id = self.ids.get(key)
        language = self._language(document) if self.definition.language_field else None
        changes = []
        is_doomed = False
        for declared, field, present, fingerprints in self._columns:
            if self.stop is not None and declared.name in self.pending:
                continue
            values = document.get(declared.identifier)
            has_language = language and declared.type == "TEXT"
            inputs: list[Any] = [values, language] if has_language else [values]
            new = fingerprint(inputs) if values else ABSENT
            if new == (ABSENT if doc_id is None else fingerprints[doc_id]):  # unchanged
                continue
            try:
                prepared = field.prepare(*inputs) if values else None
            except (ValueError, CommandError) as error:
                if doc_id is None or declared.name not in self.pending:
                    self.reject(key, error, declared.name)
                    return None
                # FT.ALTER is still indexing this field. Keep the document until `complete_fields`
                # is called.
                if not is_doomed:
                    self._count_failure(key, error, declared.name)
                is_doomed, new, prepared = True, ABSENT, None
            changes.append((field, present, fingerprints, new, prepared))
        if doc_id is None:
            if self.masked:  # so that removal keeps up with expiry on a shard that is never idle
                self.purge_one()
            doc_id = self._allocate(key)
        else:
            self.masked.discard(doc_id)
            self._doomed.discard(doc_id)
        if is_doomed:
            self._doomed.add(doc_id)
        self.deadlines.set(doc_id, deadline_ms)
        self.was_used = True
        if self.match_cache.queries:
            self.match_cache.changed(doc_id)
        for field, present, fingerprints, new, prepared in changes:
            fingerprints[doc_id] = new
            if doc_id in present:
                present.remove(doc_id)
                field.remove(doc_id)
            if prepared is not None:
                present.add(doc_id)
                field.add(doc_id, prepared)
        if (score := document.get(self.definition.score_identifier or b"")) or self.scores:
            self._set_score(doc_id, score)
        return doc_id

    def _language(self, document: Mapping[bytes, list[Any]]) -> str | None:
        """Return the language in a document's LANGUAGE_FIELD.

        Return None if it is missing, unsupported, or the same as the index's default.
        """
        value = next(iter(document.get(self.definition.language_field or b"", ())), None)
        if isinstance(value, bytes):
            value = value.decode("latin-1")
        name = value.lower() if isinstance(value, str) else None
        return name if name in LANGUAGES and name != self.definition.language else None

    def missing_fields(self, key: bytes) -> list[bytes] | None:
        """Return the identifiers without an indexed value for `key`; None if it is not indexed."""
        doc_id = self.ids.get(key)
        if doc_id is None:
            return None
        indexed = {field.identifier for field, _, present, _ in self._columns if doc_id in present}
        return [one.identifier for one in self.definition.fields if one.identifier not in indexed]

    def accepts(self, document: Mapping[bytes, list[Any]]) -> bool:
        """Whether the document can be indexed: each of its values is valid for its field."""
        try:
            for declared, field, _, _ in self._columns:
                if values := document.get(declared.identifier):
                    field.prepare(values)
        except ValueError, CommandError:
            return False
        return True

    def reject(self, key: bytes, error: Exception, attribute: bytes | None = None) -> None:
        """Record that `key` could not be indexed, and remove its document from the index.

        `attribute` names the field that caused the error, if any.
        """
        self._count_failure(key, error, attribute)
        self.delete(key)

    def _count_failure(self, key: bytes, error: Exception, attribute: bytes | None) -> None:
        reason = error.message if isinstance(error, CommandError) else str(error).encode()
        self.failures += 1
        for name in {None, attribute}:
            self.failed[name] = self.failed.get(name, (0,))[0] + 1, reason, key

    @property
    def is_adding_fields(self) -> bool:
        return bool(self.pending) and self.stop is None

    @property
    def kept_fields(self) -> int | None:
        """How many of the leading fields have survived a stop. None if nothing is stopped."""
        if self.stop is None:
            return None
        fields = () if self.is_abandoned else self.definition.fields
        return next((at for at, one in enumerate(fields) if one.name in self.pending), len(fields))

    def fields_after(self, count: int) -> set[bytes]:
        return {field.name for field in self.definition.fields[count:]}

    def unready(self) -> set[bytes]:
        """Return the names of the fields that FT.ALTER has added and is still indexing.

        The set also has the wildcard ANY_FIELD, which matches queries that may read any field. If a
        new field is TEXT, it has ANY_TEXT_FIELD too.
        """
        types = {field.type for field in self.definition.fields if field.name in self.pending}
        return {*self.pending, ANY_FIELD, *([ANY_TEXT_FIELD] if "TEXT" in types else [])}

    def complete_fields(self) -> None:
        """Mark the fields added by FT.ALTER as fully indexed.

        Documents with an invalid value for one of those fields are hidden from queries from now on.
        """
        self.pending.clear()
        self.masked |= self._doomed
        self._doomed.clear()

    def clear_pending(self) -> list[FieldIndex]:
        """Empty the fields that FT.ALTER is still indexing, and return their former contents."""
        contents = []
        for at, (declared, field, present, _) in enumerate(self._columns):
            if declared.name in self.pending:
                contents.append(field)
                present.clear()
                empty = self.fields[declared.name] = create_field_index(declared, self.definition)
                self._columns[at] = declared, empty, present, array("q", [ABSENT]) * len(self.keys)
        self._doomed.clear()
        self.match_cache = MatchCache()
        return contents

    def discard(self, key: bytes, now_ms: int, *, is_one_of_many: bool) -> None:
        """Remove a key's document from query results, by deleting it now or hiding it until later.

        Pass `is_one_of_many` if many other changed keys are waiting to be indexed.
        """
        doc_id = self.ids.get(key)
        if doc_id is None or doc_id in self.masked:
            return
        # Hiding is cheaper than deleting, which matters when many keys expire or go at once.
        if is_one_of_many or self.deadlines.get(doc_id) < now_ms:
            self.deadlines.set(doc_id, NEVER)
            self.masked.add(doc_id)
        else:
            self.delete(key)

    def purge_one(self) -> None:
        """Delete one of the masked documents, which are hidden from queries and await removal."""
        self.delete(self.keys[self.masked.max()])

    def outside(self, slots: bytes) -> BitMap:
        """Return the IDs of the live documents whose keys are outside the given hash slots.

        `slots` has one byte per slot, which is non-zero if the slot is included. O(ids), vectorized
        """
        flags = np.frombuffer(slots, np.uint8).take(np.frombuffer(self._slots, np.uint16))
        ids = (flags == 0).nonzero()[0].astype(np.uint32)
        return self.live & BitMap(array("I", ids.tobytes()))

    def update_slots(self, first: int, count: int) -> bool:
        """Recompute the cached hash slots of `count` documents, starting at the ID `first`.

        Return whether there are more documents after these. The slots must be recomputed whenever
        the mapping of keys to slots changes.
        """
        end = first + count
        self._slots[first:end] = array("H", map(key_slot, self.keys[first:end]))
        return end < len(self.keys)

    def visible(self, now_ms: int) -> BitMap:
        """Return the IDs of the documents that queries may see at `now_ms`.

        This leaves out documents that have expired, await removal, or are in slots that the shard
        does not serve. If there are none, the result is `self.live` itself, not a copy.
        """
        if self.deadlines.earliest >= now_ms and not (self.masked or self.foreign):
            return self.live
        expired = BitMap(self.deadlines.expired(now_ms, len(self.keys)))
        return self.live - self.masked - self.foreign - expired

    def delete(self, key: bytes) -> int | None:
        """Remove a key's document. Return its former id, or None if the key was not indexed."""
        doc_id = self.ids.get(key)
        if doc_id is None:
            return None
        self.deadlines.set(doc_id, NEVER)
        self.masked.discard(doc_id)
        self._doomed.discard(doc_id)
        for _, field, present, fingerprints in self._columns:
            fingerprints[doc_id] = ABSENT
            if doc_id in present:
                present.remove(doc_id)
                field.remove(doc_id)
        self.scores.pop(doc_id, None)
        self._key_bytes -= len(key)
        self.ids.remove(doc_id)
        self.keys[doc_id] = b""
        self.live.remove(doc_id)
        self.foreign.discard(doc_id)
        self._free.add(doc_id)
        return doc_id

    def _allocate(self, key: bytes) -> int:
        if self._free:
            doc_id = self._free.min()
            self._free.remove(doc_id)
            self.keys[doc_id] = key
            self._slots[doc_id] = key_slot(key)
        else:
            doc_id = len(self.keys)
            self.keys.append(key)
            self._slots.append(key_slot(key))
            for column in self._columns:
                column[3].append(ABSENT)
        self.ids.add(doc_id)
        self.live.add(doc_id)
        self._subsets.added(doc_id)
        self._key_bytes += len(key)
        return doc_id

    def _set_score(self, doc_id: int, values: list[Any] | None) -> None:
        self.scores.pop(doc_id, None)
        if values and self.definition.score_identifier:
            try:
                score = float(values[0])
            except ValueError, TypeError, OverflowError:
                return
            if abs(score) <= sys.float_info.max:
                self.scores[doc_id] = score

    def score(self, doc_id: int) -> float:
        """Return a document's score from its SCORE_FIELD, or else the index's default. O(1)"""
        return self.scores.get(doc_id, self.definition.score)

    def subset(self, includes: Callable[[bytes], bool]) -> BitMap:
        """Return the IDs of the documents whose keys pass `includes`. Do not modify the result."""
        return self._subsets.get(includes)

    def work(self) -> bool:
        """Do a short step of background work in the field indexes. Return whether more remains."""
        return any(field.work() for field in self.fields.values() if hasattr(field, "work"))

    def table_memory(self) -> int:
        """Return the estimated bytes that the index uses, excluding its field indexes. O(1)"""
        return (
            self.ids.memory()
            + len(self.keys) * 8 * (1 + len(self._columns))
            + len(self._slots) * self._slots.itemsize
            + self.deadlines.memory()
            + len(self.ids) * DOCUMENT_OVERHEAD_BYTES
            + len(self.scores) * SCORE_BYTES
            + self._key_bytes
            + self._subsets.memory()
        )

    def memory(self) -> int:
        """Return the estimated memory usage in bytes. O(fields)"""
        return self.table_memory() + sum(column[1].memory() for column in self._columns)

    def check(self) -> None:
        """Raise AssertionError on a broken invariant. O(size)"""
        assert self.live == BitMap(self.ids.values())
        assert self.masked | self._doomed | self.foreign <= self.live
        assert all(self._slots[doc_id] == key_slot(self.keys[doc_id]) for doc_id in self.live)
        assert BitMap(self.deadlines.expired(NEVER, len(self.keys))) <= self.live
        self.deadlines.check()
        assert len(self.live) == len(self.ids)
        assert self._free == BitMap(range(len(self.keys))) - self.live
        assert self._key_bytes == sum(map(len, self.keys))
        assert BitMap(self.scores) <= self.live
        self._subsets.check()
        self.synonyms.check()
        self.ids.check()
        for _, field, present, fingerprints in self._columns:
            assert present <= self.live
            assert len(fingerprints) == len(self.keys)
            assert all(fingerprints[doc_id] != ABSENT for doc_id in present)
            assert all(fingerprints[doc_id] == ABSENT for doc_id in self._free)
            field.check()
