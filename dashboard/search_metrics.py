"""Builds the search metrics for /metrics. Metrics named redis_* match redis_exporter's."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from prometheus_client.core import GaugeMetricFamily, Metric

from shardctl.common.status import parse_indexes

TOTALS: Final = {
    "search_number_of_indexes": "redis_search_number_of_indexes",
    "search_used_memory_indexes": "redis_search_used_memory_indexes_bytes",
    "search_indexes_building": "shardis_search_indexes_building",
}
PER_INDEX: Final = (
    ("docs", "documents", "Documents per search index."),
    ("memory", "memory_bytes", "Memory per search index."),
    ("failures", "failures", "Documents that could not be indexed."),
    ("percent_indexed", "built_percent", "Progress of an index's build."),
)


def search_metrics(info: dict[str, str]) -> Iterator[Metric]:
    for field, name in TOTALS.items():
        if field in info:
            yield GaugeMetricFamily(name, f"INFO {field}", value=float(info[field]))
    # Two binary index names may escape to the same label, and Prometheus rejects duplicate series.
    indexes = {index["name"]: index for index in parse_indexes(info)}
    for field, name, help_text in PER_INDEX:
        family = GaugeMetricFamily(f"shardis_search_index_{name}", help_text, labels=["index"])
        for label, index in indexes.items():
            family.add_metric([label], index[field])
        yield family
