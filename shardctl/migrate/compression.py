"""Estimates what `compress-strings` would gain, from a sample of a running server's keys."""

from __future__ import annotations

import contextlib
import time
from dataclasses import dataclass
from typing import Any, Final

from protocol.settings.words import bytes_of
from shardctl.common.client import Client, ProtocolError, ServerError, Target
from shardctl.common.render import human
from shardctl.common.status import take_keyspace

SAMPLE_KEYS: Final = 1000
BATCH_KEYS: Final = 50
SAMPLE_BYTES_MAX: Final = 32 << 20
SAMPLE_SECONDS_MAX: Final = 5.0
COMPRESSED_BYTES_MAX: Final = 1 << 20
"""A longer string is never compressed, so it is not read."""
KEY_OVERHEAD_BYTES: Final = 56
"""About what Redis needs for a string's key, besides its name and value."""
NOTABLE_RATIO: Final = 1.2


@dataclass(frozen=True, slots=True)
class CompressionGain:
    sampled_keys: int
    compressible_keys: int  # of those
    ratio: float  # how many times as many keys would fit into the same memory

    def describe(self, data_bytes: int) -> str:
        basis = f"{self.compressible_keys:,} of {self.sampled_keys:,} sampled keys would shrink"
        if self.ratio < NOTABLE_RATIO:
            return f"'compress-strings yes' would gain little: {basis}."
        smaller = f", or {human(data_bytes)} into {human(int(data_bytes / self.ratio))}"
        return (
            f"With 'compress-strings yes', about {self.ratio:.1f} times as many keys would fit "
            f"into the same maxmemory{smaller * bool(data_bytes)}: {basis}."
        )


@dataclass(slots=True)
class _Sums:
    keys: int = 0
    compressible: int = 0
    memory: int = 0
    saved: int = 0
    read: int = 0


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
    total, sums = sum(sizes.values()), _Sums()
    if not total:
        return None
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
                _sample(client, part.count(number), sums)
            if sums.read > SAMPLE_BYTES_MAX or time.monotonic() > deadline:
                break
    if not sums.keys:
        return None
    ratio = sums.memory / max(sums.memory - sums.saved, 1)
    return CompressionGain(sums.keys, sums.compressible, round(ratio, 2))


def _sample(client: Client, count: int, sums: _Sums) -> None:
    """Add `count` random keys of the selected database. Raises ServerError if that is refused."""
    from shards.memory.compression import stored_length  # only this needs the compiled extensions

    keys = [key for key in client.call_all([["RANDOMKEY"]] * count) if isinstance(key, str)]
    for key, length in zip(keys, client.call_all([["STRLEN", key] for key in keys]), strict=True):
        saved = 0
        if isinstance(length, int):
            memory = len(key) + length + KEY_OVERHEAD_BYTES
            if length <= COMPRESSED_BYTES_MAX:
                value = bytes_of(client.call("GET", key) or "")
                saved = min(len(value) - stored_length(value), length)
                sums.read += length
        elif str(length).startswith("WRONGTYPE"):
            usage: Any = client.call("MEMORY", "USAGE", key)
            memory = int(usage or 0)
        else:  # the user may not read it
            continue
        sums.keys += 1
        sums.compressible += saved > 0
        sums.memory += memory
        sums.saved += saved
