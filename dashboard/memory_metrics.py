"""Exports memory pressure, and the cached, protected and compressed bytes, for /metrics."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from shardctl.common.status import with_prefix

GAUGES: Final = (
    ("memory_free_bytes", "mem_free", "Memory left in the container or on the machine."),
    (
        "memory_pressure_level",
        "mem_pressure_level",
        "0 ample, 1 give back, 2 hold back, 3 refuse, 4 drop.",
    ),
    ("memory_refusing_writes", "mem_refusing_writes", "1 if writes get OOM for lack of memory."),
    ("memory_keys_exceed_limit", "mem_keys_exceed_limit", "1 if memory-limit is out of reach."),
    ("memory_cached_bytes", "mem_cached", "Data in the cache databases."),
    ("memory_protected_bytes", "mem_protected", "Data outside the cache databases."),
    ("compressed_strings", "compressed_strings", "Strings that are stored compressed."),
    (
        "compressed_strings_stored_bytes",
        "compressed_strings_stored_bytes",
        "Memory of the compressed strings' values.",
    ),
    (
        "compressed_strings_plain_bytes",
        "compressed_strings_plain_bytes",
        "Total length of the compressed strings.",
    ),
    ("maxmemory_auto", "maxmemory_auto", "1 if the server chooses maxmemory."),
)
"""The name after `shardis_`, the INFO field, and the help text."""


def memory_metrics(info: Mapping[str, str]) -> Iterator[Metric]:
    for name, field, help_text in GAUGES:
        yield GaugeMetricFamily(f"shardis_{name}", help_text, value=int(info[field]))
    count = len(info["cache_databases"].split())
    yield GaugeMetricFamily("shardis_cache_databases", "Number of cache databases.", count)
    held = GaugeMetricFamily(
        "shardis_memory_held_bytes", "Memory held beside the keys.", labels=["holder"]
    )
    drops = CounterMetricFamily(
        "shardis_memory_drops", "Times that holders were dropped to free memory.", labels=["holder"]
    )
    for family, prefix in (held, "mem_held_"), (drops, "mem_drops_"):
        for holder, value in with_prefix(info, prefix).items():
            family.add_metric([holder], int(value))
        yield family
