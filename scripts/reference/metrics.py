"""Generate the reference for /metrics and the dashboard's alerts from the dashboard's own code."""

from collections.abc import Iterator

from prometheus_client.core import Metric

from dashboard.metrics import CLUSTER_COUNTERS, OWN_METRICS, Extras, Scrape
from dashboard.stats import InfoSample
from scripts.reference.markdown import names, table, title
from shardctl.diagnosis.checks.catalog import CHECKS
from shardctl.diagnosis.checks.model import Check

OPTIONAL_FIELDS = (
    *("# Replication", "role:slave", "master_host:primary", "master_port:1"),
    *("master_link_status:down", "master_link_down_since_seconds:1", "master_sync_in_progress:1"),
    *("master_sync_total_bytes:2", "master_sync_read_bytes:1", "slave_priority:1"),
    *("slave_repl_offset:1", "slave_read_repl_offset:1"),
    "slave0:ip=replica,port=1,state=online,offset=0,lag=0",
    *("backup_followers:1", "backup_age_seconds:1", "sync_guarantee:active", "shared_config:ok"),
    "search_index_0:name=index,docs=0,memory=0,failures=0,percent_indexed=100",
    *(f"{name}:0" for name in OWN_METRICS),
)
"""INFO lines that a new server lacks. They are added so that the optional metrics appear too."""
CONNECTED = ("master_link_status:up", "master_sync_in_progress:0")


def families(info: str) -> list[Metric]:
    """Return every metric family that a scrape can have, sorted by name.

    `info` is the INFO reply of a newly started server.
    """
    cluster = dict.fromkeys(CLUSTER_COUNTERS, "0")
    extras = Extras([], [], {"io-threads": "1"}, cluster)
    found: dict[str, Metric] = {}
    for link in ((), CONNECTED):
        look = InfoSample.of("\r\n".join((info, *OPTIONAL_FIELDS, *link)))
        found |= {family.name: family for family in Scrape(look, extras, 0).collect()}
    return [found[name] for name in sorted(found)]


def metric_row(family: Metric) -> tuple[str, ...]:
    name = family.name + "_total" * (family.type == "counter")
    labels = names(getattr(family, "_labelnames", ()))
    return f"`{name}`", family.type, labels, family.documentation


def check_row(check: Check) -> tuple[str, ...]:
    limits = [f"{one:g}" for one in check.limits] if check.limits else ["-", "-"]
    return f"`{check.name}`", str(check.run.__doc__), *limits


def lines(info: str) -> Iterator[str]:
    yield from title("Metrics and alerts")
    yield "[Monitor](../guide/monitor.md#prometheus-and-grafana) shows how to scrape `/metrics`."
    yield "Metrics of replication, backups and clusters appear only when they apply."
    found = families(info)
    for heading, prefix in (("shardis metrics", "shardis_"), ("redis_exporter metrics", "redis_")):
        rows = [metric_row(family) for family in found if family.name.startswith(prefix)]
        yield from ("", f"## {heading}", *table(("Metric", "Type", "Labels", "Meaning"), rows))
    yield from ("", "A cluster node also has a gauge for each other field of `CLUSTER INFO`.")
    yield from ("", "## Health checks", "")
    yield "`shardctl doctor`, the dashboard and `shardis_check` share these"
    yield "[checks](monitoring.md#findings)."
    yield from table(
        ("Name", "Condition or value", "Warning at", "Critical at"), map(check_row, CHECKS)
    )
