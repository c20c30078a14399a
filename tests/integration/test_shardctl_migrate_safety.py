"""shardctl migrate harms neither server, and says "Done" only when the target can take over."""

from __future__ import annotations

import json
import re
import signal
from contextlib import ExitStack
from types import SimpleNamespace

import click
import pytest

from shardctl.common.caches import Room
from shardctl.common.client import Client
from shardctl.migrate import completion as migrate_completion
from shardctl.migrate import cutover
from shardctl.migrate import relay as migrate_relay
from shardctl.migrate import role as migrate_role
from shardctl.migrate import search as migrate_search
from shardctl.migrate import sync as migrate_sync
from shardctl.migrate.budget import Budget
from shardctl.migrate.copy import Copier
from shardctl.migrate.report import Report
from shardctl.migrate.servers import SourceChanged
from tests.sentinel.fleet import Fleet, fields
from tests.support.durable import started
from tests.support.migrations import AT_ONCE, migrate, run
from tests.support.patience import until
from tests.support.replicas import call, crash, info, running
from tests.support.servers import Oracle, free_ports

pytestmark = [pytest.mark.extended, pytest.mark.safety, pytest.mark.usefixtures("ours_only")]

MODES = ["--mode=replica", "--mode=scan"]
RELAY = "--relay-host=127.0.0.1"
SCAN = ("--mode=scan", "--yes")
SMALL = ("--memory-limit", "256mb")
OVERSIZED = ("--maxmemory", "200mb", "--maxmemory-policy", "allkeys-lru")


@pytest.fixture
def source():
    with started(Oracle(*AT_ONCE, "--rdbcompression", "no")) as server:
        run(server, "MSET a 1 b 2 c 3")
        yield server


@pytest.fixture(scope="module")
def shared():
    with running() as server:
        yield server


@pytest.fixture
def target(shared):
    yield shared
    for line in ("REPLICAOF NO ONE", "CONFIG SET maxmemory 0 min-replicas-to-write 0", "FLUSHALL"):
        run(shared, line)


@pytest.fixture
def configured():
    """A function that starts a target server with the given config file lines."""
    with Fleet() as fleet:

        def start(*lines):
            server = fleet.add("shardis", "io-workers 1", *lines)
            fleet.ready()
            return server

        yield start


def kill_and_start(server):
    server.crash()
    server.start()
    server.wait_until_loaded()


def limit(server, free_bytes, policy="allkeys-lru"):
    used = int(info(server, "memory")["used_memory"])
    run(server, f"CONFIG SET maxmemory {used + free_bytes} maxmemory-policy {policy}")


def test_config_rewrite_never_stores_the_link(source, configured):
    target = configured("masterauth mine")
    run(source, "ACL SETUSER mover on >secret ~* &* +@all")
    run(source, "CONFIG SET maxmemory-policy allkeys-lfu")
    words = ("--from-user=mover", "--from-password=secret", "--copy-config")
    assert "Run CONFIG REWRITE" in migrate(source, target, *words, answer="n\n")
    run(target, "CONFIG REWRITE")
    text = target.file.read_text()
    assert ("replicaof" in text, "secret" in text, "allkeys-lfu" in text) == (False, False, True)
    assert "Done." in migrate(source, target, *words, "--yes")
    run(target, "SET later 1")
    kill_and_start(target)
    assert (target.ask("ROLE")[0], target.ask("MGET a later")) == ("master", ["1", "1"])

    run(target, f"SHARDIS MIGRATE-FROM 127.0.0.1 {source.port}")
    for line in ("REPLICAOF NO ONE", f"REPLICAOF 127.0.0.1 {source.port}", "CONFIG REWRITE"):
        run(target, line)
    assert "replicaof" in target.file.read_text()


def test_a_link_that_is_already_stored_is_removed(source, configured, monkeypatch):
    target = configured()
    for mode, subcommand in zip([*MODES, MODES[0]], ["MIGRATE-FROM"] * 2 + ["OLD"], strict=True):
        monkeypatch.setattr(migrate_role, "COMMAND", ("SHARDIS", subcommand))
        run(target, f"REPLICAOF 127.0.0.1 {source.port}")
        run(target, "CONFIG REWRITE")
        until(lambda: info(target)["master_link_status"] == "up")
        if mode == "--mode=scan":
            run(target, "REPLICAOF NO ONE")
        assert "Done." in migrate(source, target, mode, "--yes", "--force")
        assert "replicaof" not in target.file.read_text()


@pytest.mark.parametrize("place", ["command line", "included file"])
def test_a_link_that_cannot_be_removed_fails_the_check(source, tmp_path, place):
    options = ("--replicaof", f"127.0.0.1 {source.port}")
    if place == "included file":
        (tmp_path / "more").write_text(f"SLAVEOF {options[1]}\n")
        options = ("--include", str(tmp_path / "more"))
    with running(*options, shards=1) as target:
        until(lambda: info(target)["master_link_status"] == "up")
        assert place in migrate(source, target, "--yes", "--json", code=1)
    assert run(source, "SET a 2") == b"OK"


@pytest.mark.parametrize(
    ("mode", "line"),
    [(MODES[0], "save 3600 1"), (MODES[1], "save 3600 1"), (MODES[1], "")],
    ids=["replica", "scan", "copied-aof"],
)
def test_a_kill_right_after_done_loses_nothing(source, configured, mode, line):
    target = configured("appendonly no", line)
    run(source, f"CONFIG SET appendonly {'no' if line else 'yes'}")
    migrate(source, target, mode, answer="n\n")
    run(source, "SET late 1")
    assert "Done." in migrate(source, target, mode, "--yes", "--copy-config")
    kill_and_start(target)
    assert sorted(target.ask("KEYS *")) == ["a", "b", "c", "late"]


def test_a_target_that_cannot_save_is_not_done(source):
    with running("--save", "3600 1", "--stop-writes-on-bgsave-error", "no", shards=1) as target:
        (target.directory / "dump.rdb" / "in the way").mkdir(parents=True)
        for mode in reversed(MODES):
            assert "cannot save" in migrate(source, target, mode, "--yes", "--force", code=1)
            assert run(source, "SET a 2") == b"OK"


@pytest.mark.fresh_interpreter
@pytest.mark.parametrize(
    ("keys", "maxmemory", "mode", "fits"),
    [
        (1000, "200mb", MODES[0], True),
        (1000, "100mb", MODES[0], False),
        (1500, "200mb", MODES[1], False),
    ],
)
def test_a_cache_that_would_shrink_on_the_target_is_a_risk(source, keys, maxmemory, mode, fits):
    run(source, f"DEBUG POPULATE {keys} key 100000")
    with running(*SMALL, *OVERSIZED, "--maxmemory", maxmemory, shards=1) as target:
        assert ("will evict about" not in migrate(source, target, mode, "--check")) == fits


@pytest.mark.fresh_interpreter
def test_a_cache_that_does_not_fit_during_the_sync_is_refused(source):
    run(source, "DEBUG POPULATE 1500 key 100000")
    with running(*SMALL, *OVERSIZED, shards=1) as target:
        assert "unlike --mode scan" in migrate(source, target, "--check", code=1)


@pytest.mark.fresh_interpreter
@pytest.mark.parametrize(
    ("keys", "expiring", "maxmemory", "mode", "fits"),
    [
        (1280, 1280, "200mb", MODES[0], True),
        (1400, 1400, "200mb", MODES[1], True),
        (1100, 70, "200mb", MODES[0], True),
        (1280, 1280, "100mb", MODES[0], False),
        (1900, 1900, "200mb", MODES[1], False),
    ],
)
def test_a_cache_is_promoted_and_evicts_what_was_announced(
    source, keys, expiring, maxmemory, mode, fits
):
    run(source, f"DEBUG POPULATE {keys} key 100000")
    with source.client() as client:
        client.pipeline(("EXPIRE", f"key:{n}", 9000) for n in range(expiring))
    cache = "--maxmemory", maxmemory, "--maxmemory-policy", "volatile-lru"
    with running(*SMALL, *cache, shards=1) as target:
        output = " ".join(migrate(source, target, mode, "--yes").split())
        assert "Done." in output
        lost = keys + 3 - int(run(target, "DBSIZE"))
    if fits:
        assert lost == 0
        return
    # The check estimates from the source's sizes. The question before the cutover uses real ones.
    share = re.search(r"will evict about ([\d.]+)M of the source's ([\d.]+)M", output)
    assert 0 < lost <= keys * float(share[1]) / float(share[2])
    gone = re.search(r"is full, and has evicted (\d+) keys", output)
    due = re.search(r"no room for all keys, and will evict about ([\d.]+)([BKM])", output)
    announced = int(gone[1]) if gone else 0
    announced += float(due[1]) * 1024 ** "BKM".index(due[2]) / 100_000 if due else 0
    assert lost == pytest.approx(announced, abs=0.03 * keys)


@pytest.mark.fresh_interpreter
@pytest.mark.parametrize("policy", ["noeviction", "volatile-lru"])
def test_a_target_that_would_reject_writes_is_not_promoted(source, monkeypatch, policy):
    monkeypatch.setattr(migrate_completion, "SETTLE_SECONDS", 1)
    run(source, "DEBUG POPULATE 1800 key 100000")
    with running(*SMALL, "--maxmemory", "200mb", "--maxmemory-policy", policy, shards=1) as target:
        assert "may reject writes" in migrate(source, target, "--yes", "--force", code=1)
        assert run(source, "SET a 2") == b"OK"


@pytest.mark.fresh_interpreter
@pytest.mark.parametrize("mode", MODES)
def test_a_target_that_rejects_writes_at_the_end_is_not_done(source, monkeypatch, mode):
    run(source, "DEBUG POPULATE 900 key 100000")
    with running(*SMALL, "--save", "", shards=1) as target:

        def lower_the_limit(*_):
            run(target, "CONFIG SET memory-limit 150mb")
            until(lambda: info(target, "memory")["mem_refusing_writes"] == "1")

        monkeypatch.setattr(migrate_completion, "recreate_indexes", lower_the_limit)
        assert "may reject writes" in migrate(source, target, mode, "--yes", code=1)


@pytest.mark.fresh_interpreter
def test_a_target_beyond_its_memory_limit_is_not_promoted(source, monkeypatch):
    monkeypatch.setattr(migrate_completion, "SETTLE_SECONDS", 1)
    run(source, "DEBUG POPULATE 1400 key 200000")
    with running(*SMALL, "--save", "", shards=1) as target:
        assert "memory limit leaves" in migrate(source, target, "--check", code=1)
        output = migrate(source, target, "--yes", "--force", code=1)
        assert "exceeds the target's memory limit" in output
        assert run(source, "SET a 2") == b"OK"
        run(target, "CONFIG SET memory-limit 600mb")
        assert "Done." in migrate(source, target, "--yes")


@pytest.mark.parametrize("mode", MODES)
def test_a_target_above_maxmemory_at_the_end_is_not_done(source, target, monkeypatch, mode):
    def lower_maxmemory(*_):
        run(target, "CONFIG SET maxmemory 10mb")

    run(source, "DEBUG POPULATE 200 key 100000")
    monkeypatch.setattr(migrate_completion, "recreate_indexes", lower_maxmemory)
    assert "exceeds the target's maxmemory" in migrate(source, target, mode, "--yes", code=1)


def test_a_target_whose_index_has_stopped_is_not_promoted(monkeypatch):
    monkeypatch.setattr(migrate_search, "_is_stopped", lambda info: info["index_name"] == "large")
    with running(shards=1) as source, running(shards=1) as target:
        for name in "small", "large":
            run(source, f"FT.CREATE {name} SCHEMA text TEXT")
        assert "'large' ran out of memory" in migrate(source, target, "--yes", code=1)
        assert run(source, "SET a 2") == b"OK"
        assert "Done." in migrate(source, target, "--yes", "--skip-index", "large")


@pytest.mark.fresh_interpreter
@pytest.mark.parametrize("mode", MODES)
def test_a_cache_that_shrinks_at_the_end_reports_its_loss(source, monkeypatch, mode):
    run(source, "DEBUG POPULATE 900 key 100000")
    with running(*SMALL, *OVERSIZED, "--save", "", shards=1) as target:

        def lower_the_limit(*_):
            run(target, "CONFIG SET memory-limit 179mb")

        monkeypatch.setattr(migrate_completion, "recreate_indexes", lower_the_limit)
        report = json.loads(migrate(source, target, mode, "--yes", "--json"))
        assert 0 < report["evicted_keys"] == 903 - int(run(target, "DBSIZE")) < 600


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-lru"])
def test_a_small_target_says_what_it_will_evict_and_what_it_has(source, target, mode, policy):
    run(source, "DEBUG POPULATE 100 key 50000")
    with source.client() as client:
        client.pipeline(("EXPIRE", f"key:{n}", 9000) for n in range(100))
    limit(target, 3 << 20, policy)
    assert "will evict about" in migrate(source, target, mode, "--check")
    output = migrate(source, target, mode, "--yes")
    kept = int(run(target, "DBSIZE"))
    assert 40 < kept < 103
    assert re.search(rf"has evicted (the source's other )?{103 - kept}\b", output)


@pytest.mark.parametrize("policy", ["noeviction", "volatile-lru"])
def test_keys_that_cannot_be_evicted_must_fit(source, target, policy, monkeypatch):
    monkeypatch.setattr(migrate_completion, "SETTLE_SECONDS", 1)
    run(source, "DEBUG POPULATE 100 key 50000")
    run(source, "EXPIRE key:0 9000")
    limit(target, 1 << 20, policy)
    assert "that the target cannot evict" in migrate(source, target, "--check", code=1)
    assert "exceeds the target's maxmemory" in migrate(source, target, "--yes", code=1)
    assert (run(source, "SET a 2"), run(target, "DBSIZE")) == (b"OK", b"103")


def test_a_target_that_is_still_measuring_its_expiring_keys_is_not_refused(
    source, target, monkeypatch
):
    stale = iter([{"mem_cached": "0"}] * 5)
    lagging = SimpleNamespace(of=lambda memory: Room.of(memory | next(stale, {})))
    monkeypatch.setattr(migrate_completion, "Room", lagging)
    run(source, "DEBUG POPULATE 100 key 50000")
    with source.client() as client:
        client.pipeline(("EXPIRE", f"key:{n}", 9000) for n in range(100))
    limit(target, 3 << 20, "volatile-lru")
    output = migrate(source, target, "--yes")
    assert "The target has no room for all keys" in output.partition("Synced.")[2]
    assert "Done." in output


@pytest.mark.parametrize("mode", MODES)
def test_keys_that_take_less_on_the_target_are_moved(source, target, mode):
    run(source, "DEBUG POPULATE 100000")
    limit(target, 7 << 20, "noeviction")
    output = migrate(source, target, mode, "--yes")
    assert "that the target cannot evict" in output
    assert "Done." in output


@pytest.mark.parametrize(
    ("mode", "fault", "reason"),
    [
        (MODES[0], lambda server: crash(server, "shard0"), "has restarted"),
        (MODES[1], lambda server: crash(server, "shard1"), "has restarted"),
        (MODES[1], lambda server: run(server, "DEL a"), "has lost keys"),
    ],
)
def test_a_loss_after_the_comparison_is_not_done(source, target, monkeypatch, mode, fault, reason):
    run(target, "SHARDIS FORGET-REPLICAS")
    with monkeypatch.context() as patch:
        patch.setattr(migrate_completion, "recreate_indexes", lambda *_: fault(target))
        output = migrate(source, target, mode, "--yes", code=1)
    assert reason in output
    assert "Done." in migrate(source, target, mode, "--yes", *["--force"] * ("--force" in output))
    assert run(target, "MGET a b c") == [b"1", b"2", b"3"]


def test_a_target_that_splits_after_its_promotion_is_done(source, monkeypatch):
    with running(shards=1) as target:

        def split(*_):
            run(target, "CONFIG SET shards 2")
            until(lambda: "shard1:" in target.info("shards"))

        call(target, "CONFIG", "SET", "save", "3600 1")
        monkeypatch.setattr(migrate_completion, "recreate_indexes", split)
        assert "Done." in migrate(source, target, "--yes")
        assert run(target, "MGET a b c") == [b"1", b"2", b"3"]


@pytest.mark.parametrize("mode", MODES)
def test_indexes_are_built_when_it_is_done(target, mode):
    with running(shards=1) as source:
        fill = "for n = 1, 3000 do redis.call('HSET', n, 'text', 'word' .. n) end"
        call(source, "EVAL", fill, 0)
        run(source, "FT.CREATE docs SCHEMA text TEXT")
        assert ("TEMPORARY" in migrate(source, target, mode, "--yes")) == (mode == "--mode=scan")
        index = fields(run(target, "FT.INFO docs"))
    assert (int(index[b"indexing"]), int(index[b"num_docs"])) == (0, 3000)


@pytest.mark.parametrize("can_list", [True, False])
def test_aliases_answer_searches_when_it_is_done(target, can_list):
    with running(shards=1) as source:
        run(source, "HSET doc text word")
        for name in ("docs", "skipped"):
            run(source, f"FT.CREATE {name} SCHEMA text TEXT")
            run(source, f"FT.ALIASADD {name}-alias {name}")
        options = [*SCAN, "--skip-index=skipped"]
        if not can_list:
            run(source, "ACL SETUSER default -ft.aliaslist")
            assert "--alias" in migrate(source, target, *options, "--check")
            assert "'typo'" in migrate(source, target, *options, "--alias=typo", code=1)
            options.append("--alias=docs-alias")
        report = json.loads(migrate(source, target, *options, "--json"))
    assert report["copied_aliases"] == {"docs-alias": "docs"}
    assert run(target, "FT.SEARCH docs-alias word NOCONTENT")[1:] == [b"doc"]
    assert run(target, "FT.ALIASLIST docs") == [b"docs-alias"]
    assert call(target, "FT.ALIASLIST", "docs-alias").startswith(b"-Unknown index")


def test_no_index_is_dropped_without_consent(source, target, monkeypatch):
    run(target, "FT.CREATE mine SCHEMA n NUMERIC")
    assert "search indexes: mine" in migrate(source, target, "--yes", code=1)
    monkeypatch.setattr(migrate_search, "definitions", lambda _, **__: [("odd", None)])
    assert "--skip-index odd" in migrate(source, target, "--yes", "--force", code=1)
    assert "Done." in migrate(source, target, "--yes", "--force", "--skip-index=odd")


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("rule", ["+memory", "-memory"])
def test_reading_does_not_make_the_source_evict(source, target, mode, rule):
    run(source, "DEBUG POPULATE 60 key 60000")
    with source.client() as client:
        for number in range(30):
            client.call("RPUSH", f"list:{number}", *["x" * 10_000] * 10)
            client.call("HSET", f"hash:{number}", "field", "x" * 100_000)
    limit(source, 2 << 20)
    run(source, f"ACL SETUSER default {rule}")
    assert json.loads(migrate(source, target, mode, "--yes", "--json"))["keys"] == 123
    assert info(source, "stats")["evicted_keys"] == "0"


def test_a_value_larger_than_the_free_memory_is_not_read(source, target):
    call(source, "RPUSH", "large", "x" * 3_000_000)
    limit(source, 2 << 20)
    assert "key 'large'" in migrate(source, target, *SCAN, code=1)
    assert "Done." in migrate(source, target, "--yes", "--force")
    assert info(source, "stats")["evicted_keys"] == "0"
    assert "Done." in migrate(source, target, *SCAN, "--force", "--allow-eviction")


def test_evictions_on_an_idle_source_are_an_error(source, target, monkeypatch):
    run(source, "DEBUG POPULATE 100 key 60000")
    limit(source, 2 << 20)
    monkeypatch.setattr(Budget, "batches", lambda _, sizes: [list(sizes)])
    assert "The source evicted" in migrate(source, target, *SCAN, code=1)


def test_large_elements_of_a_source_without_memory_usage_evict_nothing(source, target):
    for number in range(36):
        call(source, "HSET", f"h{number}", "body", "x" * 1_300_000)
    limit(source, 24 << 20)
    run(source, "ACL SETUSER default -memory")
    migrate(source, target, *SCAN)
    assert call(source, "DBSIZE") == call(target, "DBSIZE") == b":39\r\n"


def test_a_source_under_sentinel_is_relayed_and_stays_monitored(source, target):
    with Fleet() as fleet:
        sentinel = fleet.add("theirs", f"sentinel monitor main 127.0.0.1 {source.port} 1")
        until(lambda: run(source, "PUBSUB CHANNELS"))
        migrate(source, target, answer="n\n")
        assert int(info(target)["master_port"]) != source.port
        assert "Done." in migrate(source, target, "--yes")
        assert sentinel.primary_port() == source.port


def test_a_full_spool_disk_stops_the_migration_and_is_named(source, target, monkeypatch):
    spool_file, prepare = migrate_relay.SpoolFile, migrate_relay.Relay.prepare

    def on_a_full_disk(spool, name):
        (spool.path / name).symlink_to("/dev/full")
        return spool_file(spool, name)

    def prepare_and_write(relay, progress):
        prepare(relay, progress)
        run(source, "SET during 1")
        until(lambda: relay._feeds[0].error)

    monkeypatch.setattr(migrate_relay, "SpoolFile", on_a_full_disk)
    monkeypatch.setattr(migrate_relay.Relay, "prepare", prepare_and_write)
    text = migrate(source, target, "--yes", "--relay-host=127.0.0.1", code=1)
    assert "No space left on device. Set TMPDIR to a larger disk." in text
    assert info(target, "replication")["role"] == "master"
    assert run(source, "INCR during") == b"2"


def at_the_prompt(monkeypatch, event):
    """Call `event` while the first question is open, and answer yes to all questions."""
    events = [event]

    def confirm(_):
        if events:
            events.pop()()
        return True

    monkeypatch.setattr(click, "confirm", confirm)


@pytest.mark.parametrize("step", ["settings", "copy", "comparison", "repair", "resync"])
def test_a_run_that_was_overtaken_leaves_the_target_alone(source, target, monkeypatch, step):
    mode = {"settings": MODES[0], "resync": RELAY}.get(step, MODES[1])

    def overtake(*_):
        monkeypatch.undo()
        assert "Done." in migrate(source, target, mode, "--yes")
        run(target, "MSET a new later new")
        if step == "resync":
            raise SourceChanged("The link broke.")
        return 0, []

    if step == "settings":
        run(source, "CONFIG SET maxmemory 1gb")
        monkeypatch.setattr(Report, "is_interactive", True)
    if step in ("copy", "repair"):
        monkeypatch.setattr(Copier, step, overtake)
    else:
        at_the_prompt(monkeypatch, overtake)
    assert "another run" in migrate(source, target, mode, answer="y\n", code=1)
    assert (run(target, "MGET a later"), run(target, "DBSIZE")) == ([b"new", b"new"], b"4")


@pytest.mark.parametrize("mode", [*MODES, RELAY])
def test_a_source_that_restarts_empty_stops_the_migration(source, target, monkeypatch, mode):
    with ExitStack() as stack:

        def restart():
            empty = Oracle(*AT_ONCE)
            empty.port = source.port
            source.kill()
            stack.enter_context(started(empty))
            if mode == RELAY:
                raise SourceChanged("The link broke.")

        at_the_prompt(monkeypatch, restart)
        assert "has restarted" in migrate(source, target, mode, code=1)
        if mode == MODES[0]:
            until(lambda: "would replace the copy" in info(target).get("master_link_error", ""))
        run(source, "MSET w 1 x 1 y 1 z 1")
        assert "has restarted" in migrate(source, target, mode, "--yes", code=1)
        assert run(target, "MGET a b c") == [b"1", b"2", b"3"]
        assert json.loads(migrate(source, target, mode, "--yes", "--force", "--json"))["keys"] == 4


def test_the_fence_of_an_earlier_run_is_recognized(source, target):
    run(source, "CONFIG SET min-replicas-to-write 1000000")
    report = json.loads(migrate(source, target, "--yes", "--json"))
    assert "earlier cutover" in str(report["findings"])
    run(source, report["undo"])
    assert run(source, "SET a 2") == b"OK"


def test_scan_reopens_connections_that_were_closed_while_idle(source, target, monkeypatch):
    real = Copier.repair

    def repair(*arguments):
        run(source, "CLIENT KILL TYPE normal")
        return real(*arguments)

    run(source, "MOVE a 5")
    at_the_prompt(monkeypatch, lambda: run(source, "MOVE b 5"))
    monkeypatch.setattr(Copier, "repair", repair)
    assert "All 3 keys" in migrate(source, target, "--mode=scan")
    assert "db5:keys=2," in target.info("keyspace")


def test_scan_is_not_done_while_the_target_exceeds_maxmemory(source, target):
    run(target, "CONFIG SET maxmemory-policy noeviction")
    run(source, "DEBUG POPULATE 100 key 100000")
    run(source, "CONFIG SET maxmemory 5mb")
    output = migrate(source, target, *SCAN, "--copy-config", code=1)
    assert "exceeds the target's maxmemory" in output
    run(target, "CONFIG SET maxmemory 0")
    assert "Done." in migrate(source, target, *SCAN)


def test_the_copy_of_a_failed_sync_does_not_prevent_the_next(source, target, monkeypatch):
    def wait_and_fail(*arguments):
        monkeypatch.undo()
        migrate_sync._wait_for_link(*arguments)
        raise SourceChanged("The link broke.")

    monkeypatch.setattr(migrate_sync, "_wait_for_link", wait_and_fail)
    assert json.loads(migrate(source, target, RELAY, "--yes", "--json"))["resyncs"] == 1


@pytest.mark.parametrize("name", ["SIGTERM", "SIGHUP"])
def test_a_signal_during_the_cutover_lifts_the_fence(source, target, monkeypatch, name):
    number = signal.Signals[name]
    monkeypatch.setattr(migrate_sync.Link, "finish", lambda *_: signal.raise_signal(number))
    before = signal.signal(number, lambda *_: None)
    try:
        assert "Aborted" in migrate(source, target, "--yes", code=1)
    finally:
        signal.signal(number, before)
    assert run(source, "SET a 2") == b"OK"


@pytest.mark.parametrize("name", ["min-replicas-to-write", "min-sync-replicas"])
def test_a_target_that_would_reject_writes_is_refused(source, target, name):
    run(target, f"CONFIG SET {name} 1")
    try:
        assert f"too few replicas for {name} 1" in migrate(source, target, "--yes", code=1)
    finally:
        run(target, f"CONFIG SET {name} 0")
    assert run(source, "SET a 2") == b"OK"


def test_the_relayed_copy_of_another_source_needs_force(source, target):
    migrate(source, target, RELAY, "--json")
    migrate(source, target, RELAY, "--check")
    with started(Oracle(*AT_ONCE)) as other:
        assert "replicates another server" in migrate(other, target, "--yes", code=1)
        assert run(target, "DBSIZE") == b"3"
        assert "Done." in migrate(other, target, "--yes", "--force")


def test_resuming_or_aborting_restores_the_original_link_settings(source, configured):
    target = configured("masteruser me")
    run(target, "CONFIG SET masterauth mine")
    for mode, aborts in [(MODES[0], True), (MODES[0], False), (RELAY, False)]:
        migrate(source, target, mode, "--json", "--force")
        if aborts:
            run(target, "SHARDIS MIGRATE-FROM RESET")
        else:
            migrate(source, target, mode, "--yes")
        login = [target.ask(f"CONFIG GET {name}")[1] for name in ("masteruser", "masterauth")]
        assert (target.ask("ROLE")[0], login) == ("master", ["me", "mine"])


@pytest.mark.parametrize(("replicas", "lag"), [(1, 0), (0, 3)])
def test_undoing_the_fence_restores_the_sources_behavior(source, target, replicas, lag):
    run(source, f"CONFIG SET min-replicas-to-write {replicas} min-replicas-max-lag {lag}")
    run(source, json.loads(migrate(source, target, "--yes", "--json"))["undo"])
    assert run(source, "SET a 2") == b"OK"
    assert int(run(source, "CONFIG GET min-replicas-max-lag")[1]) == (lag or 10)


@pytest.mark.parametrize(("error", "code"), [(KeyboardInterrupt, 1), (ConnectionError, 3)])
def test_scan_resumes_after_its_last_step_was_interrupted(source, target, monkeypatch, error, code):
    def interrupt(*_):
        monkeypatch.undo()
        raise error

    monkeypatch.setattr(migrate_completion.Completion, "finish", interrupt)
    migrate(source, target, *SCAN, code=code)
    assert "All 3 keys" in migrate(source, target, *SCAN)


def test_a_full_target_is_not_blamed_on_permissions(source, target):
    run(target, "CONFIG SET maxmemory 1")
    assert "It rejects writes: OOM" in migrate(source, target, *SCAN, code=1)


def test_a_run_that_died_in_the_cutover_has_recorded_the_sources_settings(source, target):
    def die(*_):
        raise ConnectionError

    run(source, "CONFIG SET min-replicas-to-write 1")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(migrate_sync.Link, "finish", die)
        patch.setattr(cutover, "_lift_fence", die)
        migrate(source, target, "--yes", code=3)
    report = json.loads(migrate(source, target, "--yes", "--json"))
    assert report["undo"] == "CONFIG SET min-replicas-to-write 1"


def test_the_record_of_a_scan_survives_a_restart_but_no_flush(source, configured):
    target = configured()
    migrate(source, target, MODES[1], answer="n\n")
    kill_and_start(target)
    assert sorted(target.ask("KEYS *")) == [*"abc"]
    assert json.loads(migrate(source, target, MODES[1], "--json"))["resumed"]
    for line in "FLUSHALL", "SET own 1":
        run(target, line)
    assert "not empty" in migrate(source, target, *SCAN, code=1)


def test_a_migration_that_began_without_a_record_is_finished(source, target):
    run(target, "SHARDIS MIGRATE-FROM RESET")
    run(target, "MSET a 1 b 2 c 3")
    run(target, "CONFIG SET masteruser shardctl-migrate")
    run(target, f"SHARDIS MIGRATE-FROM 127.0.0.1 {free_ports(1)}")
    run(source, "DEL b c")
    assert "may have lost data" in migrate(source, target, RELAY, "--yes", "--json", code=1)
    run(source, "MSET b 2 c 3")
    assert json.loads(migrate(source, target, RELAY, "--yes", "--json"))["keys"] == 3
    assert run(target, "CONFIG GET masteruser")[1] == b""


def test_a_source_without_memory_is_read_in_batches(source, target, monkeypatch):
    def exchange(client, commands):
        dumps.extend([len(commands)] * any(one[0] == "DUMP" for one in commands))
        return real(client, commands)

    real, dumps = Client._exchange, []
    call(source, "EVAL", "for n = 1, 1000 do redis.call('HSET', n, 'f', n) end", 0)
    run(source, "ACL SETUSER default -memory")
    monkeypatch.setattr(Client, "_exchange", exchange)
    assert "All 1,003 keys" in migrate(source, target, *SCAN)
    assert len(dumps) < 40
