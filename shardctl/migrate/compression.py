"""Estimates what `compress-strings` would gain, from a sample of a running server's keys."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from math import sqrt
from statistics import pvariance
from typing import Final

from protocol.settings.words import bytes_of
from shardctl.common.caches import counted_bytes
from shardctl.common.client import Client, ProtocolError, ServerError, Target
from shardctl.common.render import human
from shardctl.common.status import parse_info, take_keyspace

SAMPLE_KEYS: Final = 1000
BATCH_KEYS: Final = 50
SAMPLE_BYTES_MAX: Final = 32 << 20
SAMPLE_SECONDS_MAX: Final = 5.0
COMPRESSED_BYTES_MAX: Final = 1 << 20
"""A longer string is never compressed, so it is not read."""
KEY_OVERHEAD_BYTES: Final = 56
"""About what Redis needs for a string's key, besides its name and value."""
NOTABLE_RATIO: Final = 1.2
ERROR_MAX: Final = 1 / 3
"""An estimate that may be further from the truth is given only as a range."""
DEVIATIONS: Final = 2
MISSED_PER_KEY: Final = 3
"""A sample of one key in n rarely misses all of more than 3n keys (the rule of three)."""
NOT_DATA: Final = ("used_memory_startup", "mem_clients_normal", "mem_replication_backlog")
"""Redis counts these in used_memory."""


@dataclass(frozen=True, slots=True)
class CompressionGain:
    sampled_keys: int
    compressible_keys: int  # of those
    ratio: float  # how many times as many keys would fit into the same memory
    data_bytes: int
    compressed_bytes: int
    compressed_bytes_min: int  # the range that the sample allows
    compressed_bytes_max: int

    @property
    def is_reliable(self) -> bool:
        ends = self.compressed_bytes_min, self.compressed_bytes_max
        return all(abs(self.compressed_bytes - end) <= end * ERROR_MAX for end in ends)

    def describe(self) -> str:
        basis = f"{self.compressible_keys:,} of {self.sampled_keys:,} sampled keys would shrink"
        if not self.is_reliable:
            return (
                "The sample cannot tell what 'compress-strings yes' would gain, because key sizes "
                f"are too uneven. {human(self.data_bytes)} might take from "
                f"{human(self.compressed_bytes_min)} to {human(self.compressed_bytes_max)}: "
                f"{basis}."
            )
        if self.ratio < NOTABLE_RATIO:
            return f"'compress-strings yes' would gain little: {basis}."
        return (
            f"With 'compress-strings yes', about {self.ratio:.1f} times as many keys would fit "
            f"into the same maxmemory, or {human(self.data_bytes)} into "
            f"{human(self.compressed_bytes)}: {basis}."
        )


@dataclass(slots=True)
class Sample:
    # By database: the memory of each sampled key, and how much of it compression would save.
    databases: dict[str, list[tuple[int, int]]] = field(default_factory=dict)
    read: int = 0

    def gain(self, keys: int, data: int, overhead: int = 0) -> CompressionGain:
        """Extrapolate to a server's `keys`, which take `data` bytes, `overhead` of it in tables.

        The savings are scaled by the number of keys, not by memory: a few long lists can hold most
        of that, and are rarely drawn.
        """
        drawn = [key for some in self.databases.values() for key in some]
        count, saved = len(drawn), sum(saving for _, saving in drawn)
        compressible = [memory for memory, saving in drawn if saving]
        explained = sum(memory for memory, _ in drawn) * keys / count
        data = data or round(explained)  # the server does not say
        best = data * (1 - saved / max(sum(compressible), 1))  # if all data were like those
        size = max(data - saved * keys / count, best, 1)
        # Each database has a fixed share of the sample, so only the variance within them counts.
        savings = ([saving for _, saving in some] for some in self.databases.values())
        error = DEVIATIONS * keys / count * sqrt(sum(len(one) * pvariance(one) for one in savings))
        # Memory that the sample does not explain may also be in a few large, compressible strings.
        missed = MISSED_PER_KEY * keys / count * COMPRESSED_BYTES_MAX
        hidden = min(max(data - overhead - explained, 0), missed)
        least = max(size - error - hidden, min(best, size - hidden), 0)
        sizes = map(round, (size, least, min(size + error, data)))
        return CompressionGain(count, len(compressible), round(data / size, 2), data, *sizes)


def data_bytes(memory: Mapping[str, str]) -> int:
    """Return what a server's data takes as it is stored now, given the fields of INFO memory."""
    others = 0 if "mem_cached" in memory else sum(int(memory.get(name, 0)) for name in NOT_DATA)
    return max(counted_bytes(memory) - others, 0)


def estimate_gain(target: Target) -> CompressionGain | None:
    """Read random keys, from each database in proportion to its size, and compress the strings.

    Return None if no key can be read.
    """
    with (
        contextlib.suppress(ServerError, ProtocolError, OSError, ImportError),
        Client(target, exact=True) as client,
    ):
        return _estimate(client)
    return None


def _estimate(client: Client) -> CompressionGain | None:
    sizes = {str(number): one.get("keys", 0) for number, one in take_keyspace(client).items()}
    total, sample = sum(sizes.values()), Sample()
    if not total:
        return None
    memory = parse_info(client.optional("INFO", "memory") or "")
    client.optional("CLIENT", "NO-TOUCH", "ON")  # since Redis 7.2
    count = min(SAMPLE_KEYS, total)
    draws = [number for number, size in sizes.items() for _ in range(round(count * size / total))]
    batches = -(-len(draws) // BATCH_KEYS)
    deadline, selected = time.monotonic() + SAMPLE_SECONDS_MAX, "0"
    with contextlib.suppress(ServerError):
        # Every round covers all databases, so that a sample that ends early is still fair.
        for part in (draws[at::batches] for at in range(batches)):
            for number in dict.fromkeys(part):
                if number != selected:
                    client.call("SELECT", selected := number)
                _sample(client, number, part.count(number), sample)
            if sample.read > SAMPLE_BYTES_MAX or time.monotonic() > deadline:
                break
    if not sample.databases:
        return None
    data = data_bytes(memory)
    return sample.gain(total, data, max(data - int(memory.get("used_memory_dataset", data)), 0))


def _sample(client: Client, database: str, count: int, sample: Sample) -> None:
    """Add `count` random keys of `database`, which is selected. Raises ServerError."""
    from shards.memory.compression import stored_length  # only this needs the compiled extensions

    keys = [key for key in client.call_all([["RANDOMKEY"]] * count) if isinstance(key, str)]
    lengths = client.call_all([["STRLEN", key] for key in keys])
    usages = client.call_all([["MEMORY", "USAGE", key] for key in keys])
    for key, length, usage in zip(keys, lengths, usages, strict=True):
        memory, saved = usage if isinstance(usage, int) else 0, 0
        if isinstance(length, int):
            memory = memory or len(key) + length + KEY_OVERHEAD_BYTES
            if length <= COMPRESSED_BYTES_MAX:
                value = bytes_of(client.call("GET", key) or "")
                sample.read += length
                if (stored := stored_length(value)) < len(value):
                    saved = max(memory - len(key) - stored - KEY_OVERHEAD_BYTES, 0)
        elif not str(length).startswith("WRONGTYPE"):  # the user may not read it
            continue
        sample.databases.setdefault(database, []).append((memory, saved))
