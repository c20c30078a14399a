"""Implements XADD IDMP, which lets a producer retry an XADD without adding a duplicate.

The producer sends its own ID and an idempotent ID for the entry, and the stream remembers the
recent pairs. Each pair is stored as a consumer name in a reserved consumer group
(shards/types/producers.pxd). Changes therefore propagate as ordinary XGROUP commands, which a
replica of any version can apply.
"""

from __future__ import annotations

import struct
import sys
from typing import TYPE_CHECKING, Final

from xxhash import xxh3_64_intdigest, xxh3_128_intdigest

from shards.types.producers import COUNTER_BASE, GROUP
from shards.views.stream_search import lowest_suffix, names_from, sample_names

if TYPE_CHECKING:
    from shards.lane.context import Context
    from shards.views.stream import StreamId, StreamView

RECORD, SETTINGS = b"r", b"s"
ENTRY_ID: Final = struct.Struct(">QQ")
LIMITS: Final = struct.Struct(">II")
WORD_MASK: Final = 2**64 - 1
EXPIRY_SAMPLE: Final = 4
"""The number of records, of any producer, that are checked for expiry when one is added."""


def content_token(items: list[bytes]) -> bytes:
    """Return the idempotent ID for XADD IDMPAUTO: a hash of the entry's field-value pairs.

    The order of the pairs does not affect the hash. It is the same as in Redis on a 64-bit
    little-endian machine, so that the IDs in Redis's RDB files match the entries retried here.
    """
    low_sum = high_sum = low_xor = high_xor = 0
    for field, value in zip(items[::2], items[1::2], strict=True):
        digest = xxh3_128_intdigest(field + len(field).to_bytes(8, "little") + value)
        low, high = digest & WORD_MASK, digest >> 64
        low_sum += low
        high_sum += high
        low_xor ^= low
        high_xor ^= high
    return combined(low_sum, high_xor) + combined(high_sum, low_xor)


def combined(total: int, xor: int) -> bytes:
    """Return half of a token: one half's sum, XOR the other half's XOR rotated left by a bit."""
    return ((total ^ (xor << 1 | xor >> 63)) & WORD_MASK).to_bytes(8, "little")


def sized(text: bytes) -> bytes:
    return len(text).to_bytes(4, "big") + text


def entry_of(record: bytes) -> StreamId:
    ms, sequence = ENTRY_ID.unpack(record[-ENTRY_ID.size :].rjust(ENTRY_ID.size, b"\0"))
    return ms, sequence


class Producers:
    """Reads and updates the records by which a stream detects duplicate XADDs (the IDMP option).

    An instance must not be used after the command that created it.
    """

    def __init__(self, ctx: Context, view: StreamView, key: bytes) -> None:
        self.ctx = ctx
        self.view = view
        self.key = key
        self.exists = view.has_group(GROUP)
        self.duration = ctx.settings.stream_idmp_duration
        self.maxsize = ctx.settings.stream_idmp_maxsize
        for name in self._names(SETTINGS, 1):
            if len(name) == 1 + LIMITS.size:
                self.duration, self.maxsize = LIMITS.unpack(name[1:])

    def find(self, producer: bytes, token: bytes) -> StreamId | None:
        """Return the ID of the entry that `producer` added with the idempotent ID `token`.

        Return None if there is no such record, or it has expired. O(log n)
        """
        for record in self._names(RECORD + sized(producer) + sized(token), 1):
            if not self._has_expired(record):
                return entry_of(record)
        return None

    def add(self, producer: bytes, token: bytes, id: StreamId) -> None:
        """Record that `producer` added entry `id` with the idempotent ID `token`. O(self.maxsize)

        Also drops some expired records. If the producer would have more than `self.maxsize`
        records, its oldest ones are dropped too.
        """
        self._count(added=1)
        own = RECORD + sized(producer)
        record = own + sized(token) + ENTRY_ID.pack(*id)
        for stale in self._names(own + sized(token), 1):
            self._remove(stale)
        for name in sample_names(self.view, GROUP, xxh3_64_intdigest(record), EXPIRY_SAMPLE):
            if name.startswith(RECORD) and self._has_expired(name):
                self._remove(name)
        count, oldest = lowest_suffix(self.view, GROUP, own, ENTRY_ID.size)
        if count > self.maxsize:  # stream-idmp-maxsize has been lowered
            for name in sorted(self._names(own), key=entry_of)[: count + 1 - self.maxsize]:
                self._remove(name)
        elif count == self.maxsize and oldest:
            self._remove(oldest)
        self._insert(record)

    def deduplicate(self, producer: bytes, token: bytes) -> StreamId | None:
        """Return the original entry's ID if an XADD is a duplicate, otherwise None. O(log n)

        The arguments come from `XADD key IDMP producer token`. A duplicate also increments the
        stream's duplicate counter.
        """
        original = self.find(producer, token)
        # Redis 8 propagates a new entry with its ID, and a duplicate with "*". An XADD that gets
        # here during replay is therefore a duplicate, even if its record is gone.
        if original is None and not self.ctx.replaying:
            return None
        # This is propagated as a write, so a WAIT or WAITAOF after the retried XADD also waits for
        # the original entry.
        self._count(duplicates=1)
        return original or self.view.last_id

    def configure(self, duration: int, maxsize: int) -> bool:
        """Keep idempotent IDs for `duration` seconds, and at most `maxsize` per producer.

        Changing either limit forgets all the IDs, in O(IDs). Return False, and do nothing, if the
        stream already stores these limits.
        """
        name = SETTINGS + LIMITS.pack(duration, maxsize)
        if self._names(name, 1):
            return False
        added, duplicates = self._counters()
        if self.exists and (duration, maxsize) != (self.duration, self.maxsize):
            self.view.remove_group(GROUP)
            self._log(b"DESTROY")
            self.exists = False
        if not self.exists:
            self._count(added, duplicates)
        self._insert(name)
        return True

    def describe(self) -> dict[bytes, int]:
        """Return the IDMP fields of XINFO STREAM. O(n)"""
        live = [name for name in self._names(RECORD) if not self._has_expired(name)]
        added, duplicates = self._counters()
        return {
            b"idmp-duration": self.duration,
            b"idmp-maxsize": self.maxsize,
            b"pids-tracked": len({name[: 5 + int.from_bytes(name[1:5], "big")] for name in live}),
            b"iids-tracked": len(live),
            b"iids-added": added,
            b"iids-duplicates": duplicates,
        }

    def _names(self, prefix: bytes, count: int = sys.maxsize) -> list[bytes]:
        return names_from(self.view, GROUP, prefix, count) if self.exists else []

    def _has_expired(self, record: bytes) -> bool:
        return entry_of(record)[0] + self.duration * 1000 <= self.ctx.now_ms

    def _counters(self) -> tuple[int, int]:
        duplicates, added = self.view.group_position(GROUP)[0] if self.exists else (0, 0)
        return added % COUNTER_BASE, duplicates % COUNTER_BASE

    def _count(self, added: int = 0, duplicates: int = 0) -> None:
        before = self._counters()
        position = (COUNTER_BASE | before[1] + duplicates, before[0] + added)
        if self.exists:
            self.view.set_group(GROUP, position, -1)
        else:
            self.view.add_group(GROUP, position)
        self._log(b"SETID" if self.exists else b"CREATE", b"%d-%d" % position)
        self.exists = True

    def _insert(self, name: bytes) -> None:
        self.view.add_consumer(GROUP, name, self.ctx.now_ms)
        self._log(b"CREATECONSUMER", name)

    def _remove(self, name: bytes) -> None:
        self.view.remove_consumer(GROUP, name)
        self._log(b"DELCONSUMER", name)

    def _log(self, subcommand: bytes, *args: bytes) -> None:
        self.ctx.propagate([b"XGROUP", subcommand, self.key, GROUP, *args])
