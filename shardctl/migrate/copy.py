"""Copies and compares batches of keys with DUMP and RESTORE."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from shardctl.common.caches import Room
from shardctl.common.client import ServerError
from shardctl.common.render import human
from shardctl.migrate.budget import Budget, evictions, measure
from shardctl.migrate.servers import MigrationError, Server
from shardctl.migrate.verify import CLOCK_SKEW_MS_MAX


class Dump(NamedTuple):
    payload: str | None  # None: there is no such key
    expiry_ms: int  # Unix time, or 0 if the key has no TTL


class Copier:
    """Copies and compares keys in the database that both servers have selected."""

    def __init__(self, source: Server, target: Server, *, may_evict: bool = False) -> None:
        from shardctl.migrate.values import Decoder

        self._source = source
        self._target = target
        self._may_evict = may_evict
        self._decoder = Decoder()
        self._exact_expiry = source.version() >= (7, 0)

    def copy(self, keys: Sequence[str]) -> None:
        for batch in self._batches(keys):
            self._write(self._read(self._source, batch))

    def repair(self, database: int, keys: Sequence[str], evicted: int) -> tuple[int, list[str]]:
        """Compare `keys` on both servers, and copy those that differ to the target.

        Return how many differed, and the keys that still differ after being copied. Once the target
        has evicted more than `evicted` keys, it is full, and may lack any key that it can evict.
        """
        results = [self._repair(database, batch, evicted) for batch in self._batches(keys)]
        return sum(count for count, _ in results), [key for _, left in results for key in left]

    def _batches(self, keys: Sequence[str]) -> Iterator[list[str]]:
        sizes, budget = measure(self._source, keys), Budget(self._source, may_evict=self._may_evict)
        for key, size in sizes.items():
            if not (self._may_evict or budget.fits(size)):
                raise MigrationError(
                    f"Reading key '{key}' ({human(size or 0)}) could make {self._source.address} "
                    f"evict others: only {human(max(budget.free_bytes or 0, 0))} of its maxmemory "
                    "is free. Raise that limit or pass --allow-eviction, and run this command "
                    "again to resume."
                )
        return budget.batches(sizes)

    def _repair(self, database: int, keys: Sequence[str], evicted: int) -> tuple[int, list[str]]:
        def differing(theirs: dict[str, Dump], expired_before_ms: int) -> dict[str, Dump]:
            ours = self._read(self._target, list(theirs))
            stale = [x for x in theirs if not self._match(theirs[x], ours[x], expired_before_ms)]
            if stale and evictions([self._target]) > evicted:
                room = Room.of(self._target.info("memory"))
                stale = [
                    key
                    for key in stale
                    if ours[key].payload is not None
                    or not room.may_evict(database, has_ttl=theirs[key].expiry_ms > 0)
                ]
            return {key: theirs[key] for key in stale}

        self._write(stale := differing(self._read(self._source, keys), 0))
        soon = _now_ms() + CLOCK_SKEW_MS_MAX  # earlier expiries may have passed on the target
        return len(stale), list(differing(stale, soon))

    def _read(self, server: Server, keys: Sequence[str]) -> dict[str, Dump]:
        payloads = server.pipeline([("DUMP", key) for key in keys])
        command, base = ("PEXPIRETIME", 0) if self._exact_expiry else ("PTTL", _now_ms())
        times = server.pipeline([(command, key) for key in keys])
        return {
            key: Dump(None, 0)
            if payload is None or expiry == -2
            else Dump(payload, 0 if expiry == -1 else base + expiry)
            for key, payload, expiry in zip(keys, payloads, times, strict=True)
        }

    def _write(self, dumps: dict[str, Dump]) -> None:
        replies = self._target.call_all([self._command(*item) for item in dumps.items()])
        for key, reply in zip(dumps, replies, strict=True):
            if isinstance(reply, ServerError):
                raise MigrationError(f"The target refused key '{key}': {reply}")

    def _command(self, key: str, dump: Dump) -> tuple[str, ...]:
        if dump.payload is None:
            return "DEL", key
        if self._exact_expiry or not dump.expiry_ms:
            return "RESTORE", key, str(dump.expiry_ms), dump.payload, "REPLACE", "ABSTTL"
        return "RESTORE", key, str(max(dump.expiry_ms - _now_ms(), 1)), dump.payload, "REPLACE"

    def _match(self, theirs: Dump, ours: Dump, expired_before_ms: int) -> bool:
        if ours.payload is None and 0 < theirs.expiry_ms < expired_before_ms:
            return True
        tolerance_ms = 0 if self._exact_expiry else CLOCK_SKEW_MS_MAX
        if ours.payload is not None and abs(theirs.expiry_ms - ours.expiry_ms) > tolerance_ms:
            return False
        contents = self._decoder.contents
        return theirs.payload == ours.payload or (
            contents(theirs.payload, expired_before_ms) == contents(ours.payload, expired_before_ms)
        )


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
