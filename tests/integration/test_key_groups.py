"""Tests key groups, the rules that keep keys with a common prefix in one slot, on a real server.

Covers which rules apply, how stored data is converted when they change, and the related tools.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner

from bench.backup_week import Recorder
from protocol.settings.key_groups import BUILT_IN
from shardctl.backup.archive.objects import Mark
from shardctl.backup.archive.stores import open_store
from shardctl.common.key_slots import key_slot
from shardctl.sharding import key_groups
from tests.support.backups import run
from tests.support.browsing import Browser
from tests.support.durable import LOGGED, KeptOracle, ours, started
from tests.support.key_groups import check, fill, rules_of, sample_data
from tests.support.moving import move
from tests.support.patience import until
from tests.support.replicas import await_info, await_sync, call, follow, info
from tests.support.resp_client import bulk, encode, parse
from tests.support.servers import ServerError, free_port
from tests.support.shardctl import as_json, shardctl

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]
DATA = sample_data()
OK = b"+OK\r\n"
JOBS = ("--key-group", "jobs:", "2")


def test_a_new_server_keeps_a_bull_queue_on_one_shard(tmp_path: Path) -> None:
    port = free_port()
    with started(ours(tmp_path, "--dashboard-port", str(port), shards=3)) as server:
        assert rules_of(server) == "bull: 2"
        jobs = [b"bull:mail:%d" % n for n in range(50)]
        with server.client() as client:
            assert client.call("MSET", *(word for job in jobs for word in (job, job))) == OK
            assert info(server, "batching")["cross_shard_commands"] == "0"
            assert len(parse(client.call("KEYS", "bull:mail:*")).value) == len(jobs)
            client.call("RPUSH", "ids", 7, 3)
            found = client.call("SORT", "ids", "GET", "bull:mail:*")
            assert found == b"*2\r\n" + bulk(jobs[3]) + bulk(jobs[7])
        slot = key_slot(b"bull:mail")
        assert as_json(server, "slots", "bull:mail:1")[0]["slot"] == slot
        browser = Browser(port).wait()
        assert browser.request("/").status == 200
        assert browser.request("/api/slot-of?key=bull:mail:1").json["slot"] == slot
        assert len(browser.request(f"/api/slots/{slot}").json["keys"]) == len(jobs)
    assert not list(tmp_path.iterdir())


def test_one_shard_stays_loadable_by_redis_whose_dump_gets_the_built_in_rule(
    tmp_path: Path,
) -> None:
    with started(ours(tmp_path, *LOGGED, *JOBS)) as server:
        fill(server, DATA)
    with started(KeptOracle(tmp_path, *LOGGED)) as redis:
        check(redis, DATA)
        assert call(redis, "SAVE") == OK
    with started(ours(tmp_path, *LOGGED, shards=2)) as server:
        assert rules_of(server) == "jobs: 2"
        check(server, DATA)
    (other := tmp_path / "other").mkdir()
    shutil.copy(tmp_path / "dump.rdb", other)
    with started(ours(other, shards=2)) as server:
        assert rules_of(server) == "bull: 2"
        check(server, DATA)


def test_a_directory_without_rules_stays_so_when_it_saves_a_plain_rdb(tmp_path: Path) -> None:
    with started(ours(tmp_path, "--key-group", "none", shards=2, workers=1)) as server:
        fill(server, DATA)
        assert call(server, "SAVE") == OK
    for _ in range(2):  # the first save removes the manifest, which recorded the rules
        with started(ours(tmp_path, shards=1, workers=1)) as server:
            assert not rules_of(server)
            check(server, DATA)
            assert call(server, "SAVE") == OK


def test_a_rebuilt_aof_keeps_the_known_rules_or_gets_the_built_in_one(tmp_path: Path) -> None:
    archive, restored, own = (tmp_path / name for name in ("archive", "restored", "own"))
    archive.mkdir()
    recorder = Recorder(open_store(archive), tmp_path, Mark(1_000_000, "a" * 40, 0))
    recorder.snapshot()
    recorder.tick(b"".join(encode("SET", *pair) for pair in DATA.items()))
    recorder.segmenter.seal()
    run("restore", archive, restored)
    with started(ours(restored, *LOGGED, shards=2, workers=1)) as server:
        assert rules_of(server) == "bull: 2"
        check(server, DATA)
        assert call(server, "FLUSHALL") == OK
    for rules in ("jobs:=2\n", "none\n"):
        (restored / "shards.groups").write_text(rules)
        run("restore", restored, own, "--before-flush", "--force")
        assert (own / "shards.groups").read_text() == rules
        run("restore", archive, own, "--force")
        assert (own / "shards.groups").read_text() == rules
    for directory in (restored, own):  # as with an AOF from Redis, or in cluster mode
        (directory / "shards.groups").unlink()
    run("restore", restored, own, "--before-flush", "--force")
    assert not (own / "shards.groups").exists()
    (own / "shards.groups").write_text("damaged")
    run("restore", archive, own, "--force")
    assert (own / "shards.groups").read_text() == "bull:=2\n"


def test_cluster_mode_drops_built_in_rules_and_refuses_others(tmp_path: Path) -> None:
    with started(ours(tmp_path, *LOGGED, shards=2)) as server:
        fill(server, DATA)
    cluster = (*LOGGED, "--cluster-enabled", "yes")
    with started(ours(tmp_path, *cluster, shards=2)) as server:
        check(server, DATA)
        for key, value in DATA.items():
            node = server.node(key_slot(key) // 8192)
            if key_slot(key, BUILT_IN) // 8192 != key_slot(key) // 8192:
                assert call(node, "GET", key) == bulk(value)
        assert b"cluster mode" in call(server, "SHARDIS", "SET-KEY-GROUPS", "a:", 1)
    (tmp_path / "shards.groups").write_text("jobs:=2\n")
    refused = pytest.raises(ServerError, match="Start with 'key-group none'")
    with refused, started(ours(tmp_path, *cluster, shards=2)):
        pass


def test_conversion_ignores_what_an_aof_has_of_slots_that_moved_away(tmp_path: Path) -> None:
    newer = dict.fromkeys(DATA, b"newer")
    with started(ours(tmp_path, *LOGGED, shards=2)) as server:
        fill(server, DATA)
        (log,) = tmp_path.glob("shard-0/*/*.incr.aof")
        stale = b"".join(line for line in log.read_bytes().splitlines(True) if line[:1] != b"#")
        move(server, "0-8191", 1)
        fill(server, newer)
    head, mark, tail = log.read_bytes().rpartition(b"#W ")
    log.write_bytes(head + stale + mark + tail)  # simulate a crash before the moved keys' DEL
    with started(ours(tmp_path, *LOGGED, *JOBS, shards=2)) as server:
        check(server, newer)


@pytest.mark.parametrize("shards", [2, 3])
def test_an_aof_rewritten_while_it_is_off_keeps_its_slot_map(shards: int, tmp_path: Path) -> None:
    with started(ours(tmp_path, *LOGGED, shards=2, workers=1)) as server:
        fill(server, DATA)
        move(server, "0-10", 1)
        assert call(server, "CONFIG", "SET", "appendonly", "no") == OK
        assert call(server, "CONFIG", "SET", "shards", shards) == OK
        until(lambda: b'"changing": false' in call(server, "SHARDIS", "SHARDS"))
        move(server, "11-4000", 1)
        assert call(server, "BGREWRITEAOF").startswith(b"+")
        await_info(server, "persistence", aof_rewrite_in_progress=0, aof_rewrite_scheduled=0)
        move(server, "9000-16383", 0)
    with started(ours(tmp_path, *LOGGED, *JOBS, shards=2, workers=1)) as server:
        check(server, DATA)


@pytest.mark.parametrize(("before", "shards"), [(2, 1), (3, 2)])
def test_an_aof_rewritten_while_it_is_off_replaces_that_of_more_shards(
    before: int, shards: int, tmp_path: Path
) -> None:
    with started(ours(tmp_path, *LOGGED, shards=before, workers=1)) as server:
        assert call(server, "SET", "stale", 1) == OK
    with started(ours(tmp_path, shards=shards, workers=1)) as server:
        fill(server, DATA)
        assert call(server, "BGREWRITEAOF").startswith(b"+")
        await_info(server, "persistence", aof_rewrite_in_progress=0, aof_rewrite_scheduled=0)
    with started(ours(tmp_path, *LOGGED, shards=before, workers=1)) as server:
        check(server, DATA)


def test_conversion_survives_a_kill_in_each_phase(tmp_path: Path) -> None:
    data = sample_data(2000)
    with started(ours(tmp_path, *LOGGED, shards=2, workers=1)) as server:
        fill(server, data)
    phases = ("resharding/pieces/*", "resharding/new/*", "resharded", "before-resharding")
    for number, phase in enumerate(phases):
        shutil.rmtree(tmp_path / "before-resharding", ignore_errors=True)
        server = ours(tmp_path, *LOGGED, "--key-group", f"jobs: {number + 1}", shards=2, workers=1)
        server.start(wait=False)
        try:
            until(lambda: any(tmp_path.glob(phase)) or "Ready" in server.log())  # noqa: B023
        finally:
            server.kill()
    (tmp_path / "shards.groups").unlink()
    with started(ours(tmp_path, *LOGGED, shards=2, workers=1)) as server:
        check(server, data)


def test_a_replica_may_have_other_rules(own_server) -> None:
    primary = own_server(workers=1, extra=("--repl-diskless-sync-delay", "0"))
    replica = own_server(shards=3, workers=1, extra=JOBS)
    fill(primary, DATA)
    follow(replica, primary)
    later = {key: b"later" for key in DATA if key.startswith(b"bull:q1:")}
    with primary.client() as client:
        client.pipeline([("MULTI",), *(("SET", *pair) for pair in later.items()), ("EXEC",)])
        assert client.call("RENAME", "bull:q2:2", "bull:q2:moved") == OK
    await_sync(primary, replica)
    expected = DATA | later
    expected[b"bull:q2:moved"] = expected.pop(b"bull:q2:2")
    check(replica, expected)


def test_the_doctor_finds_the_prefixes_behind_transactions_and_scripts(own_server) -> None:
    server = own_server(shards=3, workers=1)
    fill(server, DATA)
    add_job = "redis.call('SET', 'q:job:' .. redis.call('INCR', KEYS[1]), '')"
    with server.client() as client:
        for n in range(400):
            writes = [("SET", f"cart:{n}:{part}", "x" * 1000) for part in "ab"]
            client.pipeline([("MULTI",), *writes, ("EXEC",)])
            client.call("EVAL", add_job, 1, "q:id")
    advice = {one["rule"]: one["size"] for one in as_json(server, "doctor")["key_groups"]}
    assert {rule: (size["keys"], size["groups"]) for rule, size in advice.items()} == {
        "key-group cart: 2": (800, 400),
        "key-group q: 1": (401, 1),
    }
    assert 800_000 < advice["key-group cart: 2"]["bytes"] < 1_200_000
    report = shardctl(server, "doctor").stdout
    assert "shardctl key-groups add cart: 2" in report
    assert "add cart: 2 q: 1\n" in report or "add q: 1 cart: 2\n" in report


def test_one_command_applies_a_rule(own_server) -> None:
    server = own_server(workers=1, extra=LOGGED)
    fill(server, DATA)
    rules = [{"prefix": "bull:", "colons": 2}, {"prefix": "jobs:", "colons": 2}]
    assert as_json(server, "key-groups", "add", "jobs:", 2, "--grace", 0)["active"] == rules
    check(server, DATA)
    deferred = as_json(server, "key-groups", "remove", "bull:", "--next-start")
    assert deferred == {"active": rules, "next_start": rules[1:]}
    as_json(server, "upgrade", "--grace", 0)
    assert rules_of(server) == "jobs: 2"
    check(server, DATA)


def test_a_rule_is_not_stored_without_room_to_convert(shardis, monkeypatch) -> None:
    status = key_groups._status
    monkeypatch.setattr(key_groups, "_status", lambda client: status(client) | {"bytes_free": 0})
    fill(shardis, DATA)
    done = CliRunner().invoke(key_groups.key_groups, ["add", "a:", "1", "-p", str(shardis.port)])
    assert done.exit_code == 1
    assert "Free some space" in done.output
    assert as_json(shardis, "key-groups")["next_start"] == [{"prefix": "bull:", "colons": 2}]


def test_configured_rules_are_changed_where_they_are_set(tmp_path: Path) -> None:
    path = tmp_path / "shardis.conf"
    path.write_text("# mine\nkey-group jobs: 2\nhz 20\n")
    server = ours(tmp_path, shards=2, workers=1)  # one shard needs no restart
    command = server.command()
    command.insert(command.index("router.main") + 1, str(path))
    server.command = lambda: command
    with started(server):
        as_json(server, "key-groups", "add", "my app:", 3, "--next-start")
        assert call(server, "CONFIG", "REWRITE") == OK
        assert {"# mine", "key-group jobs: 2", 'key-group "my app:" 3'} <= {
            *path.read_text().splitlines()
        }
        path.write_text(f"{path.read_text()}hz never\n")
        done = shardctl(server, "key-groups", "add", "a:", 1)
        assert "The key groups are unchanged" in done.stderr
        assert "key-group a: 1" not in path.read_text()
    with started(ours(tmp_path, *JOBS, workers=1)) as server:
        done = shardctl(server, "key-groups", "add", "a:", 1)
        assert done.returncode
        assert "Set it to 'a: 1 jobs: 2' there" in done.stderr


@pytest.mark.parametrize("left", ["resharding/new", "resharded/moving"])
def test_a_failed_restart_leaves_no_conversion_half_done(tmp_path: Path, left: str) -> None:
    directory, converted = tmp_path / "data", tmp_path / "converted"
    directory.mkdir()
    with started(ours(directory, *LOGGED, shards=2, workers=1)) as server:
        fill(server, DATA)
    shutil.copytree(directory, converted)
    with started(ours(converted, *LOGGED, *JOBS, shards=2, workers=1)) as server:
        check(server, DATA)
    with started(ours(directory, *LOGGED, shards=2, workers=1)) as server:
        # The new server process blocks on this FIFO when it takes over, and exits when it reads the
        # invalid content.
        gate = directory / "shards.groups"
        gate.unlink()
        os.mkfifo(gate)
        assert call(server, "SHARDIS", "UPGRADE", 0).startswith(b"+")
        with gate.open("w") as pipe:
            gate.unlink()
            for log in ("shard-0/appendonlydir", "shard-1/appendonlydir"):
                os.renames(converted / log, directory / left / log)
                if left == "resharded/moving":
                    os.renames(directory / log, directory / "resharded/old" / log)
            pipe.write("invalid")
        until(lambda: server.log().count("Ready to accept") > 1 or server.ended)
        check(server, DATA)
        assert rules_of(server) == "bull: 2"
        assert not list(directory.glob("reshard*"))


@pytest.mark.parametrize(
    ("seen", "problem"),
    [({"memory_free": 0}, "--next-start"), ({"next": "none"}, "another client")],
)
def test_a_change_needs_memory_and_current_rules(shardis, monkeypatch, seen, problem) -> None:
    status, seen = key_groups._status, seen | {"can_regroup": False}
    monkeypatch.setattr(key_groups, "_status", lambda client: status(client) | seen)
    done = CliRunner().invoke(key_groups.key_groups, ["add", "a:", "1", "-p", str(shardis.port)])
    assert done.exit_code
    assert problem in done.output
    assert as_json(shardis, "key-groups")["next_start"] == [{"prefix": "bull:", "colons": 2}]
