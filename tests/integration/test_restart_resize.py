"""`shardctl shards --restart` resizes by a restart in place, or says what to do instead."""

from dataclasses import replace

import pytest

from router.config import Config
from router.control.lifecycle.restart_resize import Resources, plan_restart
from tests.support.replicas import call, restart
from tests.support.shardctl import as_json, shardctl

pytestmark = pytest.mark.long

MB = 1 << 20


@pytest.mark.parametrize(("shards", "aof"), [("auto", "no"), (1, "yes")])
def test_a_restart_changes_the_count_and_keeps_data_and_settings(own_server, shards, aof):
    server = own_server(shards=shards, workers=1, extra=("--appendonly", aof))
    call(server, "MSET", *range(2000))
    call(server, "CONFIG", "SET", "hz", 33)
    digest = call(server, "DEBUG", "DIGEST")
    done = shardctl(server, "shards", "add", 2, "--restart", "--yes")
    assert "expected to pause the server for about" in done.stderr
    assert done.stdout.startswith("3 shards; clients paused")
    assert as_json(server, "shards", "remove", "--restart", "--yes")["shards"] == 2
    assert [shard["slots"] for shard in as_json(server, "shards")] == [8192, 8192]
    assert call(server, "DEBUG", "DIGEST") == digest
    assert b"33" in call(server, "CONFIG", "GET", "hz")


def test_a_restart_that_would_not_fit_or_is_not_allowed_changes_nothing(own_server):
    server = own_server(
        shards=1, workers=1, extra=("--memory-limit", "1gb", "--maxmemory", "713mb")
    )
    done = shardctl(server, "shards", "add", "--restart", "--yes")
    assert done.returncode == 1
    assert "1. Run 'shardctl config set maxmemory 672mb'.\n2. Repeat" in done.stderr
    request = "SHARDIS", "UPGRADE", 1, "SHARDS"
    assert call(server, *request, 2) == b"-ERR 2 shards leave room for 672 MB of data\r\n"
    for rest in (), (0,), (1025,), ("x",), (2, "NOW"):
        assert call(server, *request, *rest).startswith(b"-ERR")
    call(server, "CONFIG", "SET", "maxmemory", "672mb")
    assert b'"refusal": ""' in call(server, *request, 2, "DRYRUN")
    call(server, "ACL", "SETUSER", "default", "-config|set")
    assert call(server, *request, 2).startswith(b"-NOPERM")
    assert b'"state": "none"' in call(server, "SHARDIS", "UPGRADE-STATUS")


@pytest.mark.parametrize(
    ("used_mb", "growth_mb", "disk_mb", "obstacle", "steps"),
    [
        (675, 0, 2000, "", []),
        (600, 100, 2000, "", ["at most 572 MB", "Repeat"]),
        (10, 700, 2000, "", ["Raise the memory limit", "Repeat"]),
        (600, 0, 1200, "", ["Free 64 MB", "Repeat"]),
        (600, 0, 2000, "PID 1", ["'shards 2' in the command line", "SHUTDOWN SAVE", "Start"]),
    ],
)
def test_the_plan_lists_what_must_happen_first(used_mb, growth_mb, disk_mb, obstacle, steps):
    config = Config()
    config.values.update({"shards": 1, "io-workers": 1, "maxmemory": 672 * MB})
    resources = Resources(1000, used_mb * MB, growth_mb * MB, 1024 * MB, disk_mb * MB)
    plan = plan_restart(config, 2, resources, obstacle)
    assert bool(plan.refusal) == bool(steps)
    assert all(part in step for part, step in zip(steps, plan.steps, strict=True))


def test_the_steps_for_a_manual_restart_begin_with_the_unsaved_settings(own_server):
    server = own_server(shards=2, workers=1, extra=("--memory-limit", "400mb"))
    call(server, "DEBUG", "POPULATE", 230, "key", MB)  # no room for a second router
    call(server, "CONFIG", "SET", "hz", 33)
    call(server, "ACL", "SETUSER", "new")
    done = shardctl(server, "shards", "remove", "--restart", "--yes")
    assert "1. A new start would undo the runtime changes to hz, ACL users," in done.stderr
    assert "3. Run SHUTDOWN SAVE." in done.stderr


def test_a_server_with_shard_ports_gets_steps_that_work(own_server):
    server = own_server(shards=2, workers=1, extra=("--cluster-enabled", "yes"))
    call(server, "MSET", *range(2000))
    digest = call(server, "DEBUG", "DIGEST")
    done = shardctl(server, "shards", "add", "--restart", "--yes")
    assert done.returncode == 1
    assert "1. Set 'shards 3' in the command line" in done.stderr
    assert "2. Run SHUTDOWN SAVE." in done.stderr
    assert call(server, "SHARDIS", "UPGRADE", 1, "SHARDS", 3).startswith(b"-ERR a server with")
    server.configuration = replace(server.configuration, shards=3)
    restart(server, "SAVE")
    assert [shard["keys"] > 0 for shard in as_json(server, "shards")] == [True] * 3
    assert call(server, "DEBUG", "DIGEST") == digest
