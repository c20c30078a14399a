"""The checks of memory pressure and of caches, on made-up INFO output."""

from __future__ import annotations

import pytest

from dashboard.memory_metrics import GAUGES, memory_metrics
from shardctl.diagnosis.checks.model import Level
from tests.unit.shardctl.diagnosis.test_doctor import findings

MB = 1 << 20
CACHE = "maxmemory:1000 used_memory:1000 cache_databases:1 eviction_policy:allkeys-density"
REPLICA = "role:slave master_host:h master_port:1 master_link_status:up maxmemory:1000"
SHORT = f"total_system_memory:{512 * MB} used_memory:{280 * MB} used_memory_rss:{470 * MB}"


def found(name, figures, **settings):
    return [one for one in findings(figures=figures, **settings) if one.name == name]


@pytest.mark.parametrize(
    ("name", "figures", "level"),
    [
        ("memory", f"{CACHE} mem_protected:799", None),
        ("memory", f"{CACHE} mem_protected:800", Level.WARNING),
        ("memory", f"{CACHE} mem_protected:950", Level.CRITICAL),
        ("memory", f"{CACHE} eviction_policy:volatile-density db1:keys=9,expires=1", None),
        ("memory", f"{CACHE} eviction_policy:volatile-lru db0:keys=9,expires=9", Level.CRITICAL),
        ("memory", f"{CACHE} cache_databases: mem_protected:1000", None),
        ("undersized", f"{REPLICA} used_memory:1099", None),
        ("undersized", f"{REPLICA} used_memory:1100", Level.WARNING),
        ("undersized", f"{REPLICA} used_memory:1100 maxmemory:0", None),
        ("undersized", "maxmemory:1000 used_memory:1100", None),
        ("pressure", f"{SHORT} mem_pressure_level:0 mem_held_clients:{MB}", None),
        ("pressure", f"{SHORT} mem_pressure_level:1", Level.ADVICE),
        ("pressure", f"{SHORT} mem_pressure_level:1 maxmemory_policy:allkeys-lru", None),
        ("pressure", f"{SHORT} mem_pressure_level:2 maxmemory_policy:allkeys-lru", Level.WARNING),
        ("pressure", f"{SHORT} mem_pressure_level:2", Level.WARNING),
        ("pressure", f"{SHORT} mem_pressure_level:3", Level.CRITICAL),
        ("pressure", f"{SHORT} mem_keys_exceed_limit:1", Level.CRITICAL),
        ("pressure", f"{SHORT} mem_limit_unenforced:1", Level.WARNING),
        ("machine", f"{SHORT} mem_limit_unenforced:1 used_memory_rss:{2300 * MB}", None),
    ],
)
def test_both_sides_of_a_threshold(name, figures, level):
    assert [one.level for one in found(name, figures)] == ([level] if level else [])


@pytest.mark.parametrize(
    ("figures", "cause", "remedy"),
    [
        (f"mem_held_clients:{90 * MB} mem_held_copies:{MB}", "clients hold", "--sort memory"),
        (f"mem_held_copies:{90 * MB}", "replicas and backups hold", "slow replica"),
        (f"mem_held_snapshots:{90 * MB}", "snapshots hold", "slow replica"),
        (f"mem_held_scripts:{90 * MB}", "scripts hold", "smaller steps"),
        (f"mem_held_index_builds:{90 * MB}", "index builds hold", "fewer fields"),
        (f"mem_held_clients:{MB}", "the keys take", "lower maxmemory"),
        ("maxmemory_auto:1", "the keys take", "overrides maxmemory-auto"),
        (f"used_memory:{MB} used_memory_rss:{100 * MB}", "other programs", "Stop them"),
    ],
)
def test_pressure_names_the_holder_and_its_remedy(figures, cause, remedy):
    (one,) = found("pressure", f"{SHORT} mem_pressure_level:3 mem_refusing_writes:1 {figures}")
    assert one.is_wrong
    assert cause in one.what
    assert remedy in one.remedy


@pytest.mark.parametrize(
    ("maxmemory", "resident", "is_found"),
    [(3109, 3600, False), (3109, 3700, True), (0, 3600, True)],
)
def test_a_full_server_with_the_advised_maxmemory_is_normal(maxmemory, resident, is_found):
    sizes = f"maxmemory:{maxmemory * MB} used_memory:{3109 * MB} used_memory_rss:{resident * MB}"
    assert bool(found("machine", f"total_system_memory:{4096 * MB} {sizes}")) == is_found


@pytest.mark.parametrize("is_automatic", [0, 1])
def test_a_full_replica_with_the_automatic_maxmemory_is_normal(is_automatic):
    sizes = f"maxmemory:{3129 * MB} used_memory:{3129 * MB} used_memory_rss:{3600 * MB}"
    figures = f"{REPLICA} total_system_memory:{4096 * MB} {sizes} maxmemory_auto:{is_automatic}"
    assert bool(found("machine", figures)) != is_automatic


@pytest.mark.parametrize(("free", "is_found"), [(420, False), (400, True)])
def test_file_pages_do_not_make_the_advised_maxmemory_critical(free, is_found):
    sizes = f"maxmemory:{3109 * MB} used_memory:{3109 * MB} used_memory_rss:{3750 * MB}"
    figures = f"total_system_memory:{4096 * MB} mem_free:{free * MB} {sizes}"
    assert bool(found("machine", figures)) == is_found


@pytest.mark.parametrize(("database", "is_found"), [(0, True), (1, False)])
def test_only_protected_data_needs_persistence(database, is_found):
    figures = f"{CACHE} db{database}:keys=7,expires=0"
    assert bool(found("persistence", figures, save="")) == is_found


def test_the_metrics_name_each_holder():
    fields = {"mem_held_scripts": "7", "mem_drops_clients": "2", "cache_databases": "0 3"}
    fields |= {field: "0" for _, field, _ in GAUGES}
    samples = [one[:3] for family in memory_metrics(fields) for one in family.samples]
    assert samples[len(GAUGES) :] == [
        ("shardis_cache_databases", {}, 2),
        ("shardis_memory_held_bytes", {"holder": "scripts"}, 7),
        ("shardis_memory_drops_total", {"holder": "clients"}, 2),
    ]
