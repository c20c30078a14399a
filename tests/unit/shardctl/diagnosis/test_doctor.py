"""The findings of `shardctl doctor` for made-up INFO output and settings."""

from __future__ import annotations

import pytest

from shardctl.common.client import ProtocolError
from shardctl.common.nodes import parse_cluster
from shardctl.common.status import parse_info, status_from
from shardctl.diagnosis.checks.catalog import CHECKS, diagnose
from shardctl.diagnosis.checks.model import Finding, Level
from shardctl.diagnosis.checks.reading import Reading, is_public
from shardctl.monitoring.slowlog import Entry
from tests.unit.shardctl.common.test_status import info

NOW = 1_000_000.0
SETTINGS = {
    **{"save": "3600 1", "appendonly": "no", "maxmemory-policy": "noeviction", "dir": "/data"},
    **{"requirepass": "", "protected-mode": "yes", "bind": "* -::*", "port": "6379"},
}
GIGABYTE = 1 << 30


def findings(
    text: str = "",
    slow: tuple[Entry, ...] = (),
    figures: str = "",
    is_public: bool = True,
    **settings: str,
) -> list[Finding]:
    text = (text or info()) + figures.replace(" ", "\r\n")
    named = {name.replace("_", "-"): value for name, value in settings.items()}
    reading = Reading(NOW, status_from(text), parse_info(text), settings=SETTINGS | named)
    reading.slow, reading.is_public = list(slow), is_public
    return diagnose(reading).findings


def test_a_restarted_shard_is_a_risk_and_all_else_is_well() -> None:
    (found,) = findings()
    assert not found.is_wrong
    assert found.what.startswith("shard 1 exited")


@pytest.mark.parametrize("state", ["down", "stuck"])
def test_a_process_that_does_not_serve_is_wrong(state: str) -> None:
    (found,) = findings(info(state=state))
    assert found.is_wrong
    assert "shard 1" in found.what


@pytest.mark.parametrize(
    ("figures", "settings", "is_wrong", "word"),
    [
        ("rdb_last_bgsave_status:err", {}, True, "snapshot"),
        ("aof_last_write_status:err", {}, True, "append-only"),
        ("shape_stuck:1", {}, False, "'shards auto' could not merge them"),
        ("shape_failure:cancelled", {}, False, "did not finish: cancelled"),
        ("aof_delayed_fsync:3", {}, False, "3 times"),
        ("search_index_0:name=a%20b,failures=0,percent_indexed=43", {}, False, "'a b' is being"),
        ("search_index_0:name=%1B,failures=2,percent_indexed=100", {}, False, "'\\x1b' rejected"),
        ("", {"save": ""}, False, "Persistence is disabled"),
        ("used_memory:999 maxmemory:1000", {}, False, "maxmemory"),
        ("used_memory:1001 maxmemory:1000", {}, True, "maxmemory"),
        (
            "used_memory:1001 maxmemory:1000 errorstat_OOM:count=3",
            {"maxmemory_policy": "volatile-ttl"},
            True,
            "nothing to evict",
        ),
        (f"used_memory:{GIGABYTE} total_system_memory:{2 * GIGABYTE}", {}, False, "not set"),
        (
            f"mem_fragmentation_ratio:2.5 mem_fragmentation_bytes:{GIGABYTE}",
            {},
            False,
            "2.5 times",
        ),
        ("connected_clients:95 maxclients:100", {}, True, "95 clients"),
        ("rejected_connections:7 maxclients:100", {}, False, "7 connections"),
        ("cmdstat_evalsha:calls=1", {"script_time_limit": "0"}, False, "runaway script"),
        ("", {"protected_mode": "no"}, True, "no password is required"),
    ],
)
def test_one_thing_is_found_alone(
    figures: str, settings: dict[str, str], is_wrong: bool, word: str
) -> None:
    text = info().replace("restarts=1", "restarts=0")
    (found,) = findings(text, figures=figures, **settings)
    assert found.is_wrong == is_wrong
    assert word in found.what
    assert found.remedy


@pytest.mark.parametrize(
    "settings",
    [
        {"save": "", "maxmemory_policy": "allkeys-lru"},  # a cache
        {"save": "", "appendonly": "yes"},
        {"script_time_limit": "0"},  # no script has run
        {"protected_mode": "no", "bind": "127.0.0.1 -::1"},
        {"protected_mode": "no", "port": "0"},
    ],
)
def test_what_somebody_has_seen_to_is_not_mentioned(settings: dict[str, str]) -> None:
    assert not findings(info().replace("restarts=1", "restarts=0"), **settings)


def test_a_server_that_asks_for_a_password_may_listen_everywhere() -> None:
    text = info().replace("restarts=1", "restarts=0")
    assert not findings(text, is_public=False, protected_mode="no")


@pytest.mark.parametrize(
    ("flags", "commands", "expected"),
    [
        (["on", "nopass"], "+@all", True),
        (["off", "nopass"], "+@all", False),
        (["on"], "+@all", False),
        (["on", "nopass"], "-@all +ping", False),
    ],
)
def test_who_is_let_in_is_read_from_the_rules(
    flags: list[str], commands: str, expected: bool
) -> None:
    assert is_public(["flags", flags, "passwords", [], "commands", commands]) == expected


def test_only_what_was_slow_lately_is_news() -> None:
    entries = [
        Entry(int(NOW) - age, microseconds, ["keys", "*"], "", "")
        for age, microseconds in ((10, 20_000), (20, 50_000), (90_000, 900_000))
    ]
    entries.append(Entry(int(NOW), 70_000, ["INFO"], "", ""))  # INFO blocks no shard
    entries.append(Entry(int(NOW), 70_000, ["SLAVEOF", "NO", "ONE"], "", ""))
    text = info().replace("restarts=1", "restarts=0")
    (found,) = findings(text, slow=tuple(entries))
    assert found.what.startswith("2 commands")
    assert "50 ms (KEYS)" in found.what


@pytest.mark.parametrize(("followers", "word"), [(0, "No follower"), (1, "store")])
def test_a_stale_backup_is_a_risk(followers: int, word: str) -> None:
    text = info().replace("restarts=1", "restarts=0") + f"backup_followers:{followers}\r\n"
    assert not findings(text, figures="backup_age_seconds:60")
    (found,) = findings(text, figures="backup_age_seconds:61")
    assert not found.is_wrong
    assert "backup" in found.what
    assert word in found.remedy


def test_a_shard_with_most_of_the_data_is_named() -> None:
    shard = "state=up,pid=9,epoch=1,restarts=0,slots=0,keys=3,rss=9,commands=1,cpu=1"
    sizes = (GIGABYTE, 1024, 1024)
    lines = (f"shard{index}:{shard},used_memory={size}" for index, size in enumerate(sizes))
    (found,) = findings(figures=" ".join(("shards:3", *lines)))
    assert found.what.startswith("Shard 0 holds 3.0 times")


def test_a_cluster_that_is_down_is_an_error() -> None:
    cluster = parse_cluster(
        "cluster_state:fail\r\n",
        "a 127.0.0.1:1@2 myself,master - 0 0 1 connected 0-99 [5->-b]\n"
        "b 127.0.0.1:3@4 master,fail - 0 0 2 disconnected 100-16383\n",
    )
    reading = Reading(NOW, status_from(info()), {"cluster_down": "1"}, cluster=cluster)
    down, node, slot = (x for x in diagnose(reading).findings if x.name in ("cluster", "nodes"))
    assert (down.is_wrong, slot.is_wrong, node.is_wrong) == (True, False, True)
    assert "127.0.0.1:3" in node.what


def test_a_sentinel_is_recognised() -> None:
    with pytest.raises(ProtocolError, match="this is a sentinel"):
        status_from("redis_mode:sentinel\r\n")


def test_a_shard_that_cannot_start_is_not_expected_to_resume() -> None:
    def stuck(cause: str) -> Finding:
        (found,) = diagnose(Reading.refused(NOW, f"STUCK {cause}")).findings
        return found

    assert "promote a replica" in stuck("Shard 1 is down").remedy
    assert "resumes by itself" in stuck("Shard 1 is not responding").remedy


DAY = 86400
CERTIFICATE = "certificate0:directive=tls-cert-file,lifetime=31536000,expires_at={:.0f}".format
DISK = "disk_total_bytes:{} disk_free_bytes:{} used_memory:{}".format
REPLICA = "slave0:ip=h,port=1,state=online,offset=1,lag=0 replica_age0:ip=h,port=1,seconds="


@pytest.mark.parametrize(
    ("name", "figures", "level"),
    [
        ("certificate", CERTIFICATE(NOW + 14 * DAY + 1), None),
        ("certificate", CERTIFICATE(NOW + 14 * DAY), Level.WARNING),
        ("certificate", CERTIFICATE(NOW + 2 * DAY), Level.CRITICAL),
        ("certificate", CERTIFICATE(NOW - 1), Level.CRITICAL),
        ("disk", DISK(1000, 101, 1), None),
        ("disk", DISK(1000, 100, 1), Level.WARNING),
        ("disk", DISK(1000, 20, 1), Level.CRITICAL),
        ("disk", DISK(1000, 500, 501), Level.WARNING),
        ("disk", DISK(1000 * GIGABYTE, 11 * GIGABYTE, 1), None),
        ("disk", "disk_writable:0", Level.CRITICAL),
        ("buffers", f"mem_clients_normal:{(64 << 20) - 1}", None),
        ("buffers", f"mem_clients_normal:{64 << 20}", Level.WARNING),
        ("buffers", "mem_clients_normal:99 total_system_memory:1000", None),
        ("buffers", "mem_clients_normal:100 total_system_memory:1000", Level.WARNING),
        ("replica", f"{REPLICA}9", None),
        ("replica", f"{REPLICA}10", Level.WARNING),
        ("backup", "backup_restorable:0", Level.WARNING),
        ("split", "shape_obstacle:full shape_move_problem:full", Level.WARNING),
        ("split", "shape_obstacle:full shape_move_problem:full shape_stuck:1", None),
        ("split", "shape_obstacle:saving shape_move_problem:full", None),
        ("failover", "failover_readiness:ready", None),
        ("failover", "failover_readiness:degraded", Level.WARNING),
        ("failover", "failover_readiness:impossible", Level.CRITICAL),
    ],
)
def test_both_sides_of_a_threshold(name, figures, level):
    found = [one.level for one in findings(figures=figures) if one.name == name]
    assert found == ([level] if level else [])


@pytest.mark.parametrize("holder", ["used_memory", "mem_clients_normal", "mem_pubsub"])
def test_a_lower_maxmemory_is_advised_only_if_data_holds_the_memory(holder):
    figures = f"total_system_memory:400 used_memory_rss:385 used_memory:3 {holder}:280"
    (found,) = (one for one in findings(figures=figures) if one.name == "machine")
    assert ("maxmemory" in found.remedy) == (holder == "used_memory")


@pytest.mark.parametrize(("used", "is_reported"), [(1000, False), (2000, True)])
def test_old_oom_errors_are_no_finding_once_eviction_keeps_the_limit(used, is_reported):
    figures = f"used_memory:{used} maxmemory:1000 errorstat_OOM:count=3 evicted_keys:9"
    found = findings(figures=figures, maxmemory_policy="allkeys-lru")
    assert ("nothing to evict" in str(found)) == is_reported


@pytest.mark.parametrize("has_aof", [0, 1])
def test_the_advice_to_kill_a_stuck_shard_names_what_it_loses(has_aof):
    found = findings(info(state="stuck"), figures=f"aof_enabled:{has_aof}")
    (remedy,) = (one.remedy for one in found if one.name == "processes")
    assert ("loses its writes" in remedy) != has_aof


def test_nothing_passes_on_a_server_that_cannot_be_read():
    diagnosis = diagnose(Reading.refused(NOW, "NOAUTH"))
    assert (diagnosis.findings, list(diagnosis.unchecked)) == ([], [one.name for one in CHECKS])
