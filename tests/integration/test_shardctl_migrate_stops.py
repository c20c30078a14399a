"""shardctl migrate stops rather than lose a setting, a write or a search option.

Whenever it stops, exactly one of the servers takes writes.
"""

from __future__ import annotations

import json

import pytest

from shardctl.migrate import completion, cutover, live, search, settings
from shardctl.migrate.servers import MigrationError, Server
from tests.integration.test_shardctl_migrate_safety import MODES, RELAY, at_the_prompt
from tests.support.durable import started
from tests.support.migrations import AT_ONCE, migrate, run
from tests.support.replicas import call, info, running
from tests.support.servers import Oracle

pytestmark = [pytest.mark.extended, pytest.mark.safety, pytest.mark.usefixtures("ours_only")]

VADD = "VADD vectors VALUES 2 1 {} element"


@pytest.fixture
def source():
    with started(Oracle(*AT_ONCE, release="redis8")) as server:
        run(server, "MSET a 1 b 2 c 3")
        yield server


@pytest.fixture(scope="module")
def shared():
    with running() as server:
        yield server


@pytest.fixture
def target(shared):
    yield shared
    run(shared, "SHARDIS MIGRATE-FROM RESET")
    run(shared, "CONFIG SET maxmemory 0 maxmemory-policy noeviction min-replicas-to-write 0")
    run(shared, "FLUSHALL")


def stopped(source, target, *words, **options):
    return " ".join(migrate(source, target, *words, code=1, **options).split())


def writable(source, target):
    return [call(one, "SET", "probe", 1) == b"+OK\r\n" for one in (source, target)]


@pytest.fixture
def unknown_policy(source, monkeypatch):
    real = settings._visible
    monkeypatch.setattr(
        settings, "_visible", lambda one: real(one) | {"maxmemory-policy": "oldest"}
    )
    run(source, "CONFIG SET maxmemory 1gb")


@pytest.mark.parametrize("word", ["--check", "--yes"])
@pytest.mark.usefixtures("unknown_policy")
def test_a_setting_that_cannot_be_copied_fails_the_check(source, target, word):
    output = stopped(source, target, "--copy-config", word)
    assert "'oldest' on the source, but 'noeviction' on the target. It cannot be copied" in output
    assert (run(target, "DBSIZE"), run(target, "CONFIG GET maxmemory")[1]) == (b"0", b"0")
    assert "It cannot be copied" in " ".join(migrate(source, target, word).split())


@pytest.mark.usefixtures("unknown_policy")
def test_agreeing_to_copy_such_a_setting_changes_nothing(source, target, monkeypatch):
    monkeypatch.setattr(live.Report, "is_interactive", True)
    assert "Could not copy maxmemory-policy" in stopped(source, target, answer="y\ny\n")
    assert run(target, "DBSIZE") == b"0"


@pytest.mark.parametrize("mode", [*MODES, RELAY])
@pytest.mark.usefixtures("unknown_policy")
def test_a_setting_that_only_the_target_refuses_prevents_the_cutover(
    source, target, monkeypatch, mode
):
    monkeypatch.setattr(settings, "invalid", lambda *_: {})  # as if shardctl were newer
    monkeypatch.setattr(live.LiveMigration, "_is_unchanged", lambda _: False)  # the relay resyncs
    report = json.loads(migrate(source, target, mode, "--yes", "--copy-config", "--json", code=1))
    assert (report["stage"], [*report["refused_settings"]]) == ("synced", ["maxmemory-policy"])
    assert run(source, "SET a 2") == b"OK"


@pytest.mark.parametrize("mode", [MODES[0], RELAY])
def test_a_vector_update_just_before_the_pause_prevents_the_cutover(
    source, target, monkeypatch, mode
):
    run(source, VADD.format(1))
    at_the_prompt(monkeypatch, lambda: run(source, VADD.format(-1)))
    output = stopped(source, target, mode)
    assert "Clients have run VADD since the sync began" in output
    assert "--mode scan" in output
    assert writable(source, target) == [True, False]


def test_resuming_does_not_forget_a_vector_update_but_a_new_sync_does(source, target):
    run(source, VADD.format(1))
    migrate(source, target, answer="n\n")
    migrate(source, target, answer="n\n")
    run(source, VADD.format(-1))
    for _ in range(2):
        assert "Clients have run VADD" in stopped(source, target, "--yes")
    run(target, "SHARDIS MIGRATE-FROM RESET")
    run(target, "FLUSHALL")
    assert "Done." in migrate(source, target, "--yes")
    assert call(target, "VEMB", "vectors", "element") == call(source, "VEMB", "vectors", "element")


@pytest.mark.parametrize(
    ("lines", "problem"),
    [
        (["EVAL return(redis.call(unpack(ARGV))) 0 " + VADD.format(1)], "Clients have run VADD"),
        ([VADD.format(1), "CONFIG RESETSTAT"], "statistics were reset"),
    ],
)
def test_a_hidden_vector_write_needs_the_operators_trust(source, target, lines, problem):
    with source.client() as client:
        client.pipeline([("PING",)] * 1000)
    migrate(source, target, answer="n\n")
    for line in lines:
        run(source, line)
    assert problem in stopped(source, target, "--yes")
    assert "Done." in migrate(source, target, "--yes", "--trust-command=vadd")


def test_a_failed_vector_write_is_harmless(source, target, monkeypatch):
    at_the_prompt(monkeypatch, lambda: call(source, *VADD.format("x").split()))
    assert "Done." in migrate(source, target)


def test_writes_that_fill_the_target_before_the_pause_prevent_the_cutover(
    source, target, monkeypatch
):
    def fill_and_cut_over(*arguments):
        run(source, "SETRANGE large 20000000 x")
        return cutover.cut_over(*arguments)

    run(target, "CONFIG SET maxmemory 15mb")
    monkeypatch.setattr(live, "cut_over", fill_and_cut_over)
    output = stopped(source, target, "--yes")
    assert "exceeds the target's maxmemory" in output
    assert info(target)["role"] == "slave"
    assert writable(source, target) == [True, False]


def after_the_promotion(monkeypatch, event):
    def fail(*_):
        event()
        raise MigrationError("It is full.")

    monkeypatch.setattr(completion, "copy_aliases", fail)


@pytest.mark.parametrize("mode", [MODES[0], RELAY])
def test_a_failure_after_the_promotion_gives_the_writes_back(source, target, monkeypatch, mode):
    def fill():
        run(target, "FT.CREATE index SCHEMA t TEXT")  # as shardctl would
        run(target, "CONFIG SET maxmemory 1")
        assert call(target, "SET", "a", 2).startswith(b"-OOM")
        assert run(target, "GET a") == b"1"
        run(target, "CONFIG SET maxmemory 0")

    after_the_promotion(monkeypatch, fill)
    output = stopped(source, target, mode, "--yes")
    assert "The cutover was undone" in output
    assert writable(source, target) == [True, False]
    monkeypatch.undo()
    run(target, output.partition("To try again, run ")[2].partition(" on the target")[0])
    assert "Done." in migrate(source, target, mode, "--yes", "--force")
    assert writable(source, target) == [False, True]


@pytest.mark.parametrize(
    "lines",
    [
        ["SET a 2"],
        ["MSET a 2 b 2 c 2 d 2"],
        ["MULTI", "INCR a", "INCR b", "INCR c", "EXEC"],
        ["EVAL redis.call('incr','a')error() 0"],
        ["SET a 2", "CONFIG RESETSTAT"],
    ],
)
@pytest.mark.parametrize("is_late", [False, True])
def test_a_target_that_has_taken_a_write_stays_the_primary(
    source, target, monkeypatch, lines, is_late
):
    def write():
        with target.client() as client:
            for line in lines:
                client.call(*line.split())

    def write_and_configure(server, values, configure=Server.configure):
        if server.address.port == target.port and values == cutover.FENCE:
            write()
        configure(server, values)

    after_the_promotion(monkeypatch, lambda: is_late or write())
    monkeypatch.setattr(Server, "configure", write_and_configure)
    run(target, "CONFIG RESETSTAT")
    assert "The target remains the primary" in stopped(source, target, "--yes")
    assert (run(target, "GET a"), writable(source, target)) == (b"2", [False, True])


@pytest.fixture
def searching_source():
    with running(*AT_ONCE, shards=1) as server:
        run(server, "FT.CREATE names SCHEMA name TEXT")
        yield server


@pytest.mark.parametrize("mode", MODES)
def test_an_index_with_phonetic_needs_consent(searching_source, target, monkeypatch, mode):
    def optional(server, *words, real=Server.optional):
        plan = "UNION {\n  abracadabra\n  <APRK(expanded)\n  +abracadabra(expanded)\n}\n"
        return plan if words[0] == "FT.EXPLAIN" else real(server, *words)

    monkeypatch.setattr(Server, "optional", optional)  # as RediSearch 2.10 answers
    assert "PHONETIC is not supported" in stopped(searching_source, target, mode, "--check")
    assert "Done." in migrate(searching_source, target, mode, "--yes", "--drop-phonetic")
    assert run(target, "FT._LIST") == [b"names"]
    run(target, "FT.DROPINDEX names")


def test_a_phonetic_index_that_the_sync_skipped_prevents_the_cutover(
    searching_source, target, monkeypatch
):
    skipped = [("names", "Field option PHONETIC is not supported")]
    monkeypatch.setattr(search, "parse_skipped_indexes", lambda _: skipped)
    assert "--drop-phonetic" in stopped(searching_source, target, "--yes")
    assert writable(searching_source, target) == [True, False]
    assert "Done." in migrate(searching_source, target, "--yes", "--skip-index=names")
