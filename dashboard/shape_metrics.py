"""Builds Prometheus metrics for the shard count, automatic resizing and cross-shard requests."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from dashboard.stats import InfoSample

NUMBER: Final = re.compile(r"\d+(?:[.,]\d+)*")
MODES: Final = ("auto", "fixed", "manual")
DECISIONS: Final = ("splits", "merges", "regroupings", "postponed", "failed")
CROSS_SHARD: Final = (
    ("cross_shard_commands", "commands", 1, "Commands that used several shards."),
    (
        "dependent_requests",
        "dependent_requests",
        1,
        "Requests in which one shard waited for another.",
    ),
    ("batched_requests", "batched_requests", 1, "Cross-shard requests that ran in batches."),
    ("batches", "batches", 1, "Batches of cross-shard requests."),
    ("batch_usec", "batch_seconds", 1e-6, "Time that batches waited for or held their locks."),
)
"""Counters: the INFO field, the name after `shardis_cross_shard_`, a scale and the help text."""


def shape_metrics(look: InfoSample) -> Iterator[Metric]:
    for field, name, scale, help_text in CROSS_SHARD:
        value = look.number(field) * scale
        yield CounterMetricFamily(f"shardis_cross_shard_{name}", help_text, value=value)
    yield GaugeMetricFamily("shardis_shards", "Number of shards.", value=len(look.status.shards))
    if not (shape := look.status.shape):
        return
    yield GaugeMetricFamily("shardis_shards_max", "Limit of 'shards auto'.", value=shape["max"])
    yield GaugeMetricFamily(
        "shardis_shards_target", "Number of shards after the current resize.", value=shape["target"]
    )
    mode = GaugeMetricFamily("shardis_shape_mode", "Who chooses the shard count.", labels=["mode"])
    for name in MODES:
        mode.add_metric([name], name == shape["mode"])
    yield mode
    yield GaugeMetricFamily(
        "shardis_shape_stuck",
        "1 if 'shards auto' would merge, but could not.",
        value=shape["stuck"],
    )
    texts = ["reason", "outlook"]
    info = GaugeMetricFamily(
        "shardis_shape_info", "Why it has this shard count, and what would change it.", labels=texts
    )
    # Mask the numbers in these label values, or every new measurement would start a new series.
    info.add_metric([NUMBER.sub("N", shape[name]) for name in texts], 1)
    yield info
    decisions = CounterMetricFamily(
        "shardis_shape_decisions", "Decisions of 'shards auto'.", labels=["decision"]
    )
    for name in DECISIONS:
        decisions.add_metric([name], shape[name])
    yield decisions
