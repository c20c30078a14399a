"""Limits the total size of the replies that a migration requests at once.

Pending replies count towards the server's maxmemory, so large ones would make it evict keys.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from shardctl.common.caches import counted_bytes, is_container_smaller
from shardctl.migrate.servers import Server

BATCH_BYTES_MAX: Final = 1 << 20
BATCH_BYTES_MIN: Final = 16 << 10
"""About one connection's static reply buffer. Smaller batches would save no memory."""
HEADROOM_DIVISOR: Final = 4
"""Free memory divided by this caps a batch: sizes are estimates, and other clients need memory."""
REPLY_OVERHEAD: Final = 1.25
"""Allocators round the size of a large buffer up by as much as this factor."""
UNMEASURED_BATCH_BYTES_MAX: Final = 64 << 20
UNMEASURED_KEY_BYTES: Final = 256 << 10
UNMEASURED_ELEMENT_BYTES: Final = 1 << 10
"""Without MEMORY USAGE, a key and each of its elements count as this large, which few are."""
COMPACT: Final = ("listpack", "listpackex", "ziplist", "intset")
LENGTHS: Final = {"list": "LLEN", "set": "SCARD", "hash": "HLEN", "zset": "ZCARD", "stream": "XLEN"}
MORE_MEMORY: Final = "Give the target more memory."

Sizes = Mapping[str, int | None]
"""The estimated reply size for each key; None if it is unknown."""


def measure(server: Server, keys: Sequence[str], samples: int = 0) -> dict[str, int | None]:
    """Return each key's size in bytes, or None where it is unknown.

    `samples` is passed to MEMORY USAGE. If that command is refused, only strings can be measured.
    """
    sizes: dict[str, int | None] = dict.fromkeys(keys)
    commands: list[tuple[str, ...]] = [
        ("MEMORY", "USAGE", key, "SAMPLES", str(samples)) for key in keys
    ]
    if keys and server.refusal("MEMORY", "USAGE", keys[0]):
        commands = [("STRLEN", key) for key in keys]
    for key, reply in zip(keys, server.call_all(commands), strict=True):
        if isinstance(reply, int):
            sizes[key] = reply
    return sizes


class Budget:
    """Sizes batches of reads so that their replies fit in a server's free memory."""

    def __init__(self, server: Server, *, may_evict: bool = False) -> None:
        memory = server.optional_info("memory")
        self._server = server
        self.free_bytes = free_bytes(memory)
        self._evicts = memory.get("maxmemory_policy") != "noeviction"
        self._batch_bytes = BATCH_BYTES_MAX
        self._unmeasured_bytes = UNMEASURED_BATCH_BYTES_MAX
        self._is_tight = False  # a batch of unexpectedly large keys could reach maxmemory
        if self.free_bytes is not None:
            share = self.free_bytes // HEADROOM_DIVISOR
            self._batch_bytes = min(max(share, BATCH_BYTES_MIN), BATCH_BYTES_MAX)
            if not (may_evict and self._evicts):
                self._unmeasured_bytes = min(share, UNMEASURED_BATCH_BYTES_MAX)
                self._is_tight = self.free_bytes < int(memory["used_memory"]) * REPLY_OVERHEAD

    def fits(self, size: int | None) -> bool:
        """Return whether the server can send a reply of `size` bytes without evicting keys.

        An unknown size (None) is assumed to fit.
        """
        if size is None or self.free_bytes is None or not self._evicts:
            return True
        return size <= max(self.free_bytes / REPLY_OVERHEAD, BATCH_BYTES_MIN)

    def batches(self, sizes: Sizes) -> Iterator[list[str]]:
        """Yield the keys in batches that fit the memory budget.

        A key that exceeds the budget is a batch of its own. Keys of unknown size come last.
        """
        known = {key: size for key, size in sizes.items() if size is not None}
        yield from _split(known, self._batch_bytes)
        if unknown := [key for key in sizes if key not in known]:
            yield from _split(self._assumed_sizes(unknown), self._unmeasured_bytes)

    def _assumed_sizes(self, keys: list[str]) -> dict[str, int]:
        if self._is_tight:  # only a compact encoding bounds a key's size, so others go alone
            encodings = self._server.call_all([("OBJECT", "ENCODING", key) for key in keys])
            return {
                key: UNMEASURED_KEY_BYTES if one in COMPACT else UNMEASURED_BATCH_BYTES_MAX
                for key, one in zip(keys, encodings, strict=True)
            }
        kinds = zip(keys, self._server.call_all([("TYPE", key) for key in keys]), strict=True)
        commands = [(LENGTHS[kind], key) for key, kind in kinds if kind in LENGTHS]
        sizes = dict.fromkeys(keys, BATCH_BYTES_MAX)  # for a type without a length
        for (_, key), length in zip(commands, self._server.call_all(commands), strict=True):
            if isinstance(length, int):
                sizes[key] = UNMEASURED_KEY_BYTES + length * UNMEASURED_ELEMENT_BYTES
        return sizes

    def read(
        self, commands: Mapping[str, Sequence[str]], sizes: Sizes
    ) -> Iterator[tuple[str, Any]]:
        """Run `commands`, one per key, in batches whose replies fit in the server's free memory.

        Yield (key, reply). `sizes` has the estimated bytes of each key's reply. A key is skipped if
        its reply alone would make the server evict keys.
        """
        for batch in self.batches({key: sizes[key] for key in commands if self.fits(sizes[key])}):
            replies = self._server.pipeline([commands[key] for key in batch])
            yield from zip(batch, replies, strict=True)


def _split(sizes: Mapping[str, int], bytes_max: int) -> Iterator[list[str]]:
    batch: list[str] = []
    total = 0
    for key, size in sizes.items():
        if batch and total + size > bytes_max:
            yield batch
            batch, total = [], 0
        batch.append(key)
        total += size
    if batch:
        yield batch


def free_bytes(memory: Mapping[str, str]) -> int | None:
    """Return the bytes left under maxmemory, given the fields of INFO memory.

    The result may be negative. It is None if there is no limit.
    """
    limit = int(memory.get("maxmemory", 0))
    return limit - counted_bytes(memory) if limit else None


def more_memory(memory: Mapping[str, str]) -> str:
    """Return what to do about a target that lacks memory, given the fields of INFO memory."""
    if is_container_smaller(memory):
        return f"{MORE_MEMORY} Its maxmemory is already more than its limit allows."
    if int(memory["maxmemory"]):
        return "Raise the target's maxmemory, and make sure that it has the memory for that."
    return MORE_MEMORY


def evictions(servers: Sequence[Server]) -> int:
    return sum(int(server.optional_info("stats").get("evicted_keys", 0)) for server in servers)
