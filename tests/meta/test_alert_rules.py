"""Evaluate the shipped alert rules with promtool: each fault fires exactly its own alert."""

from __future__ import annotations

import json
import re
import shutil
import subprocess

import pytest

from shardctl.diagnosis.checks.catalog import CHECKS
from tests.meta.sources import ROOT

pytestmark = pytest.mark.extended

RULES = ROOT / "configs/prometheus-alerts.yml"
HEALTHY = {
    "up": 1,
    "redis_up": 1,
    "shardis_process_up": 1,
    "redis_memory_used_bytes": 89,
    "redis_memory_max_bytes": 100,
    "redis_rdb_last_bgsave_status": 1,
    "redis_aof_last_write_status": 1,
    "redis_aof_last_bgrewrite_status": 1,
    "redis_db_keys": 5000,
    "redis_master_link_up": 1,
    "redis_connected_slave_lag_seconds": 10,
    "shardis_backup_age_seconds": 60,
}  # all other metrics are 0
LABELS = {"shardis_shape_decisions_total": ',decision="failed"'}
FULL_CACHE = {"redis_memory_used_bytes": "100+0x10", "shardis_cache_databases": "1+0x10"}
# Each case has the samples that follow five healthy minutes, and the alert that must be firing ten
# minutes later, if any.
CASES = [
    ({}, None),
    ({"redis_up": "0+0x10"}, "Down"),
    ({"up": "0+0x10", "shardis_process_up": "stale"}, "Unreachable"),
    (dict.fromkeys(("up", "redis_up", "shardis_process_up"), "stale"), "NoServer"),
    ({"check refused": "2+0x10"}, "RefusingClients"),
    ({"check paused": "2+0x10"}, "WritesPaused"),
    ({"shardis_process_up": "0+0x10"}, "ProcessDown"),
    ({"shardis_process_restarts_total": "1+0x10"}, None),
    ({"shardis_process_restarts_total": "1+1x10"}, "ProcessRestarting"),
    ({"shardis_stopped_scripts_total": "1+0x10"}, "ScriptStopped"),
    ({"shardis_replication_damaged": "1+0x10"}, "Damaged"),
    ({"shardis_replication_stuck": "1+0x10"}, "Stuck"),
    ({"redis_memory_used_bytes": "91+0x10"}, "MemoryNearlyFull"),
    ({"redis_memory_used_bytes": "99+0x10", "redis_evicted_keys_total": "1+1x10"}, None),
    ({"redis_memory_max_bytes": "0+0x10"}, None),
    ({**FULL_CACHE, "shardis_memory_protected_bytes": "90+0x10"}, None),
    ({**FULL_CACHE, "shardis_memory_protected_bytes": "91+0x10"}, "ProtectedDataNearlyFull"),
    ({"shardis_memory_protected_bytes": "99+0x10"}, None),
    ({"check pressure": "1+0x10"}, None),
    ({"check pressure": "2+0x10"}, "MemoryPressure"),
    ({"check undersized": "2+0x10"}, "ReplicaUndersized"),
    ({"redis_rejected_connections_total": "1+1x10"}, "RejectingConnections"),
    ({"redis_rdb_last_bgsave_status": "0+0x10"}, "SnapshotFailing"),
    ({"redis_aof_last_write_status": "0+0x10"}, "AofFailing"),
    ({"redis_aof_last_bgrewrite_status": "0+0x10"}, "AofFailing"),
    ({"redis_db_keys": "0+0x10"}, "DatabaseEmptied"),
    ({"redis_db_keys": "0+0x10", "redis_loading_dump_file": "1+0x10"}, None),
    ({"shardis_shape_decisions_total": "1+0x10"}, None),
    ({"shardis_shape_decisions_total": "1+1x10"}, "ResizeFailing"),
    ({"shardis_shape_stuck": "1+0x10"}, "MergeBlocked"),
    ({"redis_master_link_up": "0+0x10"}, "ReplicaLinkDown"),
    ({"shardis_lost_replicas": "1+0x10"}, "ReplicaLost"),
    ({"shardis_sync_guarantee_inactive": "1+0x10"}, "SyncGuaranteeInactive"),
    ({"shardis_shared_config_drift": "1+0x10"}, "ConfigDrift"),
    ({"redis_connected_slave_lag_seconds": "11+0x10"}, "ReplicaLagging"),
    ({"shardis_connected_replica_lag_bytes": "200000000+0x10"}, "ReplicaLagging"),
    ({"shardis_backup_age_seconds": "61+0x10"}, "BackupBehind"),
    ({"shardis_backup_age_seconds": "stale"}, "BackupMissing"),
    ({"check failover": "2+0x10", "check buffers": "1+0x10", "check disk": "-1+0x10"}, None),
    ({"check script": "3+0x10"}, "ScriptBusy"),
    ({"check failover": "3+0x10"}, "FailoverImpossible"),
    ({"check password": "3+0x10"}, "PasswordOverridden"),
    ({"check buffers": "2+0x10"}, "ClientBuffers"),
    ({"check certificate": "2+0x10"}, "CertificateExpiring"),
    ({"check disk": "2+0x10"}, "DiskNearlyFull"),
    ({"check unloaded": "2+0x10"}, "DataNotLoaded"),
    ({"check split": "2+0x10"}, "SplitBlocked"),
]


def scenario(changes, alert):
    series = []
    for name in sorted({"up", *re.findall(r"\b(?:redis|shardis)_\w+", RULES.read_text())}):
        usual = HEALTHY.get(name, 0)
        values = f"{usual}+0x4 " + changes.get(name, f"{usual}+0x10")
        labels = 'job="j",instance="i"' + LABELS.get(name, "")
        series.append({"series": f"{name}{{{labels}}}", "values": values})
    for check in CHECKS:
        values = "0+0x4 " + changes.get(f"check {check.name}", "0+0x10")
        series.append({"series": f'shardis_check{{check="{check.name}"}}', "values": values})
    expected = [{"labels": f'{{alertname="Shardis{alert}"}}', "value": 1}] if alert else []
    firing = 'count by (alertname) (ALERTS{alertstate="firing"})'
    check = {"expr": firing, "eval_time": "15m", "exp_samples": expected}
    return {"interval": "1m", "input_series": series, "promql_expr_test": [check]}


@pytest.mark.skipif(not shutil.which("promtool"), reason="promtool is not installed")
def test_alerts_fire_for_their_faults(tmp_path):
    named = re.findall(r"alert: Shardis(\w+)", RULES.read_text())
    assert {alert for _, alert in CASES} == {None, *named}
    tests = tmp_path / "tests.yml"
    cases = [scenario(*case) for case in CASES]
    tests.write_text(json.dumps({"rule_files": [str(RULES)], "tests": cases}))
    subprocess.run(["promtool", "test", "rules", tests], check=True)


@pytest.mark.skipif(not shutil.which("promtool"), reason="promtool is not installed")
def test_a_missing_backup_fires_until_it_returns_or_its_job_is_removed(tmp_path):
    jobs = {  # hourly samples of `up` and the backup's age
        "dead": ("1+0x72", "1 stale"),
        "returned": ("1+0x72", "1 stale _x48 1+0x22"),
        "removed": ("1+0x48 stale", "1 stale"),
        "never": ("1+0x72", "_"),
    }
    series = [
        {"series": f'{name}{{job="{job}"}}', "values": values}
        for job, samples in jobs.items()
        for name, values in zip(("up", "shardis_backup_age_seconds"), samples, strict=True)
    ]
    firing = 'count by (job) (ALERTS{alertname="ShardisBackupMissing",alertstate="firing"})'
    expected = [{"labels": '{job="dead"}', "value": 1}]
    check = {"expr": firing, "eval_time": "72h", "exp_samples": expected}
    case = {"interval": "1h", "input_series": series, "promql_expr_test": [check]}
    tests = tmp_path / "tests.yml"
    tests.write_text(
        json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "1h", "tests": [case]})
    )
    subprocess.run(["promtool", "test", "rules", tests], check=True)
