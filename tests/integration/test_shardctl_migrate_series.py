"""shardctl migrate with time series: compaction rules, their open buckets, and module options."""

from __future__ import annotations

import json

import pytest

from tests.support.migrations import AT_ONCE, migrate, run
from tests.support.replicas import follow

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]

SCAN = ("--mode=scan", "--yes")
WHOLE = ("sum", "min", "max", "first", "last", "count", "countall")
PARTIAL = ("avg", "range", "std.p", "twa")


@pytest.fixture
def source(own_server):
    return own_server(shards=1, extra=AT_ONCE)


@pytest.fixture
def target(own_server):
    return own_server(shards=3, extra=("--appendonly", "yes"))


def add_rules(server, key, aggregators):
    for name in aggregators:
        run(server, f"TS.CREATE {key}:{name}")
        run(server, f"TS.CREATERULE {key} {key}:{name} AGGREGATION {name} 1000")


def add_samples(server, key, times):
    run(server, "TS.MADD " + " ".join(f"{key} {time} {time * 7 % 601 + time}" for time in times))


def test_scan_mode_copies_open_buckets_or_names_them(source, target):
    keys = ("short", "kept", "late", "unused")
    for key in keys:
        run(source, f"TS.CREATE {key} RETENTION {60 if key == 'short' else 0}")
    add_samples(source, "late", range(1000, 1100))
    add_samples(source, "unused", range(1000, 1100))
    for key in keys:
        add_rules(source, key, WHOLE + PARTIAL)
    for key in keys[:3]:
        add_samples(source, key, range(1100 if key == "late" else 900, 1500))
    run(source, "EXPIRE short 5000")
    report = json.loads(migrate(source, target, *SCAN, "--json"))
    inexact = {one["key"] for one in report["inexact_keys"]}
    assert inexact == {f"{key}:{name}" for key in ("short", "late") for name in PARTIAL}
    assert run(target, "PEXPIRETIME short") == run(source, "PEXPIRETIME short")
    for server in (source, target):
        for key in keys:
            add_samples(server, key, (1500, 1999, 2000))
    run(target, "DEBUG LOADAOF")
    for key in {f"{key}:{name}" for key in keys for name in WHOLE + PARTIAL} - inexact:
        assert run(target, f"TS.RANGE {key} - +") == run(source, f"TS.RANGE {key} - +"), key
    add_samples(source, "short", [2900])
    output = migrate(source, target, *SCAN, "--force")
    assert "Not exact: key 'short:avg' in database 0" in output
    assert "Done. 44 of 48 keys are equal" in output


def test_scan_mode_needs_no_round_trip_per_series(source, target, monkeypatch):
    from shardctl.common.client import Client

    with source.client() as client:
        for key in (f"s{number}" for number in range(30)):  # each open bucket needs a correction
            rule = ["TS.CREATERULE", key, f"{key}:sum", "AGGREGATION", "sum", 1000]
            creations = [["TS.CREATE", key, "RETENTION", 5], ["TS.CREATE", f"{key}:sum"], rule]
            client.pipeline([*creations, ["TS.MADD", key, 1, 1, key, 500, 1]])
    trips = []

    def call_all(client, commands, original=Client.call_all):
        trips.extend({words[0] for words in commands})
        return original(client, commands)

    monkeypatch.setattr(Client, "call_all", call_all)
    assert "All 60 keys are equal" in migrate(source, target, *SCAN)
    assert all(0 < trips.count(name) < 15 for name in ("TS.CREATERULE", "TS.GET", "RESTORE"))
    assert run(target, "TS.GET s7:sum LATEST") == [b"0", b"2"]


def test_a_failed_verification_says_how_to_go_on(source, target):
    run(source, "BF.ADD filter a")
    follow(target, source)
    run(target, "CONFIG SET replica-read-only no")
    run(target, "BF.ADD filter b")
    output = " ".join(migrate(source, target, "--yes", code=1).split())
    assert "key 'filter' in database 0 differs" in output
    assert "run SHARDIS MIGRATE-FROM RESET and FLUSHALL on the target, and migrate again" in output
    run(target, "SHARDIS MIGRATE-FROM RESET")
    run(target, "FLUSHALL")
    assert "Done" in migrate(source, target, "--yes")


def test_module_options_are_compared_and_copied_before_the_sync(source, target, monkeypatch):
    from shardctl.migrate import live

    options = {"ts-retention-policy": "5000", "ts-compaction-policy": "max:1s:1d"}
    options |= {"bf-error-rate": "0.001", "search-default-dialect": "2"}
    run(source, "CONFIG SET " + " ".join(map(" ".join, options.items())))
    run(source, "FT.CREATE index SCHEMA t TEXT")
    output = " ".join(migrate(source, target, "--check").split())
    assert all(f"{name} is '{value}' on the source" in output for name, value in options.items())

    def sync_and_write(*arguments, sync=live.sync):
        sync(*arguments)
        run(source, "TS.ADD new 1 1")
        live.Link().catch_up(*arguments[:2])

    monkeypatch.setattr(live, "sync", sync_and_write)
    report = json.loads(migrate(source, target, "--yes", "--copy-config", "--json"))
    assert (report["stage"], report["copied_settings"]) == ("done", options)
    assert run(target, "TS.INFO new")[9] == b"5000"
    assert run(target, "EXISTS new_MAX_1000") == b"1"
