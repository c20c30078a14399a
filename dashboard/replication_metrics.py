"""Builds the replication metrics for /metrics. The redis_* ones use redis_exporter's labels."""

from __future__ import annotations

from collections.abc import Iterator
from typing import get_args

from prometheus_client.core import GaugeMetricFamily, Metric

from shardctl.common.escaping import printable
from shardctl.common.replication import Link, LinkState, Replica, Replication


def replication_metrics(replication: Replication, read_only: str) -> Iterator[Metric]:
    yield GaugeMetricFamily(
        "shardis_replication_damaged",
        "1 if a shard lost its data and the server has stopped serving to protect its replicas.",
        value=bool(replication.damaged),
    )
    yield GaugeMetricFamily(
        "shardis_replication_stuck",
        "1 while the server refuses PING and writes because a process is down or stuck.",
        value=bool(replication.stuck),
    )
    yield GaugeMetricFamily(
        "shardis_replication_stalled_seconds",
        "For how long the replication stream has not advanced although it has input.",
        value=replication.stalled_seconds,
    )
    if replication.backup_age_seconds is not None:
        yield GaugeMetricFamily(
            "shardis_backup_age_seconds",
            "Age of the latest state that the continuous backup can restore.",
            value=replication.backup_age_seconds,
        )
    if replication.link is not None:
        yield from _link(replication.link, replication.offset, read_only)
    if replication.replicas:
        yield from _replicas(replication.replicas)


def _link(link: Link, offset: int, read_only: str) -> Iterator[Metric]:
    names, labels = ["master_host", "master_port"], [printable(link.host), str(link.port)]
    info = GaugeMetricFamily("redis_slave_info", "The primary.", labels=[*names, "read_only"])
    info.add_metric([*labels, read_only], 1)
    states = GaugeMetricFamily(
        "shardis_replica_link_state", "1 for the link's current state.", labels=[*names, "state"]
    )
    for state in get_args(LinkState):
        states.add_metric([*labels, state], state == link.state)
    yield from (info, states)
    idle = -1 if link.last_io_seconds is None else link.last_io_seconds
    for name, about, value in (
        ("redis_master_link_up", "1 if the link to the primary is up.", link.state == "up"),
        ("redis_master_sync_in_progress", "1 during a full sync.", link.state == "syncing"),
        ("redis_master_last_io_seconds_ago", "Time since data last came from the primary.", idle),
        ("redis_slave_repl_offset", "The applied replication offset.", offset),
        ("shardis_replica_lag_bytes", "Received but not yet applied.", link.lag_bytes),
        ("shardis_replica_link_down_seconds", "Time since the link was up.", link.down_seconds),
        ("shardis_replica_sync_read_bytes", "Received of the full sync.", link.sync_read_bytes),
        ("shardis_replica_sync_size_bytes", "Size of the full sync.", link.sync_total_bytes),
    ):
        if value is not None:
            family = GaugeMetricFamily(name, about, labels=names)
            family.add_metric(labels, value)
            yield family


def _replicas(replicas: list[Replica]) -> Iterator[Metric]:
    # Two connections may announce one address, and duplicate series would fail the scrape.
    by_labels = {
        (printable(one.host), str(one.port), printable(one.state)): one for one in replicas
    }
    for name, about, field in (
        ("redis_connected_slave_offset_bytes", "The acknowledged offset.", "offset"),
        ("redis_connected_slave_lag_seconds", "Age of the last acknowledgement.", "lag_seconds"),
        ("shardis_connected_replica_lag_bytes", "Not yet acknowledged.", "lag_bytes"),
    ):
        family = GaugeMetricFamily(name, about, labels=["slave_ip", "slave_port", "slave_state"])
        for labels, replica in by_labels.items():
            if (value := getattr(replica, field)) is not None:
                family.add_metric(labels, value)
        yield family
