"""AOFs: acknowledged writes survive a kill, and redis-server can read the same files."""

from __future__ import annotations

import errno
import json
import os
import shutil
import signal
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from persistence.aof.signpost import has_only_signposts
from protocol.replies import elements
from tests.differential.grammar import Draw
from tests.differential.test_rdb_files import drop_what_is_new
from tests.property.test_snapshots import random_commands
from tests.support.durable import LOGGED, KeptOracle, digest, ours, started
from tests.support.patience import attempts, until
from tests.support.resp_client import RespClient, encode
from tests.support.servers import ServerError, Shardis, oracle_predates
from tests.support.shardctl import shardctl

pytestmark = pytest.mark.long

OLD = oracle_predates(7, 2)
# Redis 7.0 cannot read the RDB files of 7.2, even empty ones.
READABLE = (*LOGGED, "--aof-use-rdb-preamble", "no" if OLD else "yes")


def write_something(client: RespClient, seed: int, count: int = 400) -> None:
    """Run `count` random commands on all data types, in two databases."""
    draw = Draw(seed)
    for args in random_commands(draw, count):
        client.call("SELECT", str(draw.randrange(2)))
        client.call(*args)


def drop_new(client: RespClient) -> None:
    """Delete the keys for which Redis 7.0 and shardis compute different digests.

    These are streams, listpack sets, and sorted sets with fractional or very large scores. Do
    nothing if the tests compare with Redis 7.2 or later.
    """
    for database in ("0", "1") if OLD else ():
        client.call("SELECT", database)
        keys = [item.split(b"\r\n", 1)[1][:-2] for item in elements(client.call("KEYS", "*")) or []]
        drop_what_is_new(client.call, keys)


def files(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in sorted(directory.iterdir())}


@pytest.mark.sample
@pytest.mark.parametrize(("policy", "shards"), [("always", 1), ("everysec", 3), ("no", 3)])
def test_what_was_answered_is_there_after_a_kill(tmp_path: Path, policy: str, shards: int) -> None:
    options = (*LOGGED, "--appendfsync", policy)
    with started(ours(tmp_path, *options, shards=shards)) as server:
        with server.client() as client:
            write_something(client, seed=1)
            client.call("SELECT", "0")
            client.call("SET", "last", "word")
        before = digest(server)
    with started(ours(tmp_path, *options, shards=shards)) as server:
        assert digest(server) == before
        with server.client() as client:
            assert client.call("GET", "last") == b"$4\r\nword\r\n"


@pytest.mark.parametrize("seed", range(2))
def test_redis_server_reads_our_files(tmp_path: Path, seed: int) -> None:
    with started(ours(tmp_path, *READABLE)) as server:
        with server.client() as client:
            write_something(client, seed)
            client.pipeline([("MULTI",), ("SET", "a", 1), ("INCR", "a"), ("EXEC",)])
            drop_new(client)
        before = digest(server)
    oracle = KeptOracle(tmp_path, *LOGGED)
    manifest = tmp_path / "appendonlydir" / "appendonly.aof.manifest"
    checker = Path(oracle.binary).with_name("redis-check-aof")
    checked = subprocess.run([checker, manifest], capture_output=True, text=True, check=False)
    assert checked.returncode == 0, checked.stdout
    with started(oracle):
        assert digest(oracle) == before, oracle.log()


@pytest.mark.parametrize("preamble", ["yes", "no"])
def test_we_read_the_files_of_redis_server(tmp_path: Path, preamble: str) -> None:
    options = (*LOGGED, "--aof-use-rdb-preamble", preamble)
    with started(KeptOracle(tmp_path, *options)) as oracle:
        with oracle.client() as client:
            write_something(client, seed=5)
            client.call("BGREWRITEAOF")
            until(
                lambda: b"aof_rewrite_in_progress:1" not in client.call("INFO", "persistence"),
                20,
                ignoring=(),
            )
            write_something(client, seed=6)
            drop_new(client)
        before = digest(oracle)
    with started(ours(tmp_path, *options)) as server:
        assert digest(server) == before, server.log()


def test_the_files_are_those_of_redis_server(tmp_path: Path) -> None:
    written = []
    for name in ("ours", "theirs"):
        directory = tmp_path / name
        directory.mkdir()
        # With everysec, Redis postpones a write while an fsync is running, and the kill loses it.
        synced = (*LOGGED, "--appendfsync", "always")
        server = ours(directory, *LOGGED) if name == "ours" else KeptOracle(directory, *synced)
        with started(server), server.client() as client:
            client.call("SET", "a", "1")
            client.call("SELECT", "3")
            client.pipeline([("MULTI",), ("LPUSH", "list", "x"), ("INCRBY", "n", 5), ("EXEC",)])
            client.call("SET", "b", "2", "PXAT", "4000000000000")
            client.call("GET", "b")
        written.append(files(directory / "appendonlydir"))
        if name == "theirs" and OLD:
            # Redis 7.0 selects the database before MULTI.
            select = b"*2\r\n$6\r\nSELECT\r\n$1\r\n3\r\n"
            multi = b"*1\r\n$5\r\nMULTI\r\n"
            path = directory / "appendonlydir" / "appendonly.aof.1.incr.aof"
            path.write_bytes(path.read_bytes().replace(select + multi, multi + select))
            written[-1] = files(directory / "appendonlydir")
    mine, theirs = written
    assert mine.keys() == theirs.keys()
    for name in theirs:
        if not name.endswith(".rdb"):
            assert mine[name] == theirs[name]


@pytest.mark.parametrize("cut", [1, 39])
def test_a_log_that_is_cut_short_is_loaded_up_to_there(tmp_path: Path, cut: int) -> None:
    with started(ours(tmp_path, *READABLE)) as server, server.client() as client:
        for number in range(10):
            client.call("SET", f"key{number}", number)
        client.pipeline([("MULTI",), ("SET", "a", 1), ("SET", "b", 1), ("EXEC",)])
    path = tmp_path / "appendonlydir" / "appendonly.aof.1.incr.aof"
    whole = path.read_bytes()
    path.write_bytes(whole[:-cut])
    shutil.copytree(tmp_path, tmp_path / "copy", ignore=shutil.ignore_patterns("copy"))
    with started(KeptOracle(tmp_path / "copy", *READABLE)) as oracle:
        wanted = digest(oracle)
    refused = ours(tmp_path, *READABLE, "--aof-load-truncated", "no")
    with pytest.raises(Exception, match="Unexpected end of file"):
        refused.start()
    refused.kill()
    with started(ours(tmp_path, *READABLE)) as server:
        assert digest(server) == wanted
        with server.client() as client:
            assert client.call("EXISTS", "a", "b") == b":0\r\n"
    # Redis would leave the MULTI without an EXEC in the file, which puts later writes at risk.
    assert path.read_bytes() == whole[: whole.index(b"*1\r\n$5\r\nMULTI")]


def test_a_shard_that_dies_comes_back_with_all_that_was_answered(tmp_path: Path) -> None:
    with started(ours(tmp_path, *LOGGED, shards=3)) as server:
        with server.client() as client:
            for number in range(300):
                assert client.call("SET", f"key{number}", number) == b"+OK\r\n"
            before = digest(server)
            for pid in server.shard_pids().values():
                subprocess.run(["kill", "-9", str(pid)], check=True)
        for _ in attempts(30, pause_seconds=0.02):
            found = digest(server)
            if not found.startswith(b"-"):
                break
        assert found == before


@pytest.mark.parametrize("was_interrupted", [False, True])
def test_an_old_single_file_is_taken_over(tmp_path: Path, was_interrupted: bool) -> None:
    if was_interrupted:  # after the manifest was written, before the file was moved
        (tmp_path / "appendonlydir").mkdir()
        manifest = tmp_path / "appendonlydir/appendonly.aof.manifest"
        manifest.write_text("file appendonly.aof seq 1 type b\n")
    (tmp_path / "appendonly.aof").write_bytes(b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$3\r\nold\r\n")
    with started(ours(tmp_path, *LOGGED)) as server, server.client() as client:
        assert client.call("GET", "a") == b"$3\r\nold\r\n"
        client.call("SET", "b", "new")
    assert not (tmp_path / "appendonly.aof").exists()
    with started(KeptOracle(tmp_path, *LOGGED)) as oracle, oracle.client() as client:
        assert client.call("MGET", "a", "b") == b"*2\r\n$3\r\nold\r\n$3\r\nnew\r\n"


def wait_for_rewrite(client: RespClient) -> None:
    until(
        lambda: b"aof_rewrite_in_progress:1" not in client.call("INFO", "persistence"),
        30,
        ignoring=(),
    )
    assert b"aof_last_bgrewrite_status:ok" in client.call("INFO", "persistence")


@pytest.mark.parametrize(("shards", "preamble"), [(1, "no"), (3, "yes")])
def test_a_rewritten_log_has_the_same_data(tmp_path: Path, shards: int, preamble: str) -> None:
    options = (*LOGGED, "--aof-use-rdb-preamble", preamble)
    with started(ours(tmp_path, *options, shards=shards)) as server, server.client() as client:
        for seed in range(2):
            write_something(client, seed)
            reply = client.call("BGREWRITEAOF")
            assert reply == b"+Background append only file rewriting started\r\n"
            write_something(client, seed + 10, 50)
            wait_for_rewrite(client)
        before = digest(server)
        assert client.call("DEBUG", "LOADAOF") == b"+OK\r\n"
        assert digest(server) == before
    folders = sorted(tmp_path.glob("**/appendonlydir"))
    assert len(folders) == shards
    for folder in folders:
        until(lambda f=folder: len(list(f.iterdir())) <= 3, 10, ignoring=())
        assert sorted(path.name for path in folder.iterdir()) == [
            f"appendonly.aof.3.base.{'rdb' if preamble == 'yes' else 'aof'}",
            "appendonly.aof.3.incr.aof",
            "appendonly.aof.manifest",
        ]
    with started(ours(tmp_path, *LOGGED, shards=shards)) as server:
        assert digest(server) == before


@pytest.mark.parametrize("shards", [1, 3])
def test_what_is_rewritten_without_a_log_can_be_loaded(tmp_path: Path, shards: int) -> None:
    with started(ours(tmp_path, shards=shards)) as server:
        with server.client() as client:
            write_something(client, 1)
            assert client.call("BGREWRITEAOF").startswith(b"+Background append only file")
            wait_for_rewrite(client)
        before = digest(server)
        with server.client() as client:
            assert client.call("DEBUG", "LOADAOF") == b"+OK\r\n"
        assert digest(server) == before


@pytest.mark.parametrize("shards", [1, 3])
def test_an_exec_that_switches_the_log_on_does_not_wait_for_itself(
    tmp_path: Path, shards: int
) -> None:
    with started(ours(tmp_path, shards=shards)) as server, server.client() as client:
        calls = [("MULTI",), ("SET", "a", 1), ("CONFIG", "SET", "appendonly", "yes"), ("EXEC",)]
        assert client.pipeline(calls)[-1] == b"*2\r\n+OK\r\n+OK\r\n"
        assert client.call("WAITAOF", 1, 0, 0) == b"*2\r\n:1\r\n:0\r\n"
    with started(ours(tmp_path, *LOGGED, shards=shards)) as server, server.client() as client:
        assert client.call("GET", "a") == b"$1\r\n1\r\n"


@pytest.mark.parametrize("shards", [1, 3])
def test_the_log_is_switched_on_and_off_while_clients_are_served(
    tmp_path: Path, shards: int
) -> None:
    with started(ours(tmp_path, shards=shards)) as server:
        with server.client() as client:
            write_something(client, 1)
            assert client.call("WAITAOF", 1, 0, 0).startswith(b"-ERR WAITAOF cannot be used")
            assert client.call("CONFIG", "SET", "appendonly", "yes") == b"+OK\r\n"
            write_something(client, 2, 50)
            wait_for_rewrite(client)
            assert client.call("WAITAOF", 1, 0, 0) == b"*2\r\n:1\r\n:0\r\n"
        before = digest(server)
        with server.client() as client:
            assert client.call("CONFIG", "SET", "appendonly", "no") == b"+OK\r\n"
            client.call("SET", "not", "logged")
    with started(ours(tmp_path, *LOGGED, shards=shards)) as server:
        assert digest(server) == before


def test_several_shards_take_over_a_plain_log(tmp_path: Path) -> None:
    with started(ours(tmp_path, *LOGGED)) as server:
        with server.client() as client:
            write_something(client, 1)
        before = digest(server)
    for _ in range(2):
        with started(ours(tmp_path, *LOGGED, shards=3)) as server:
            assert digest(server) == before
            with server.client() as client:
                client.call("SET", "new", "key")
            before = digest(server)
    assert has_only_signposts(tmp_path / "appendonlydir")


def test_logs_are_written_anew_for_another_number_of_shards(tmp_path: Path) -> None:
    before = None
    for seed, shards in enumerate((3, 2, 1, 4)):
        with started(ours(tmp_path, *LOGGED, shards=shards)) as server:
            if before is not None:
                assert digest(server) == before
            with server.client() as client:
                write_something(client, seed, 100)
            before = digest(server)
    assert (tmp_path / "before-resharding" / "old" / "appendonlydir").is_dir()


def test_a_log_counts_from_its_first_base_on(tmp_path: Path) -> None:
    """A newly enabled AOF is not relied on until its first base file is complete.

    Until then, a crashed shard loads its snapshot instead, and WAITAOF returns 0.
    """
    with started(ours(tmp_path, shards=2)) as server, server.client() as client:
        server.let_shards_crash_alone()
        for number in range(100):
            client.call("SET", f"key{number}", number)
        assert client.call("SAVE") == b"+OK\r\n"
        before = digest(server)
        client.call("CONFIG", "SET", "rdb-key-save-delay", 10_000_000)
        assert client.call("CONFIG", "SET", "appendonly", "yes") == b"+OK\r\n"
        assert client.call("WAITAOF", 1, 0, 10) == b"*2\r\n:0\r\n:0\r\n"
        assert client.call("SHUTDOWN").startswith(b"-ERR Errors trying to SHUTDOWN")
        client.call("CONFIG", "SET", "rdb-key-save-delay", 0)
        subprocess.run(["kill", "-9", str(server.shard_pids()[0])], check=True)
        server.wait_until_loaded()
        assert digest(server) == before
        assert client.call("WAITAOF", 1, 0, 0) == b"*2\r\n:1\r\n:0\r\n"
        client.call("SET", "new", "key")
        before = digest(server)
        # This time the shard recovers from the AOF, although the server started without one.
        subprocess.run(["kill", "-9", str(server.shard_pids()[1])], check=True)
        server.wait_until_loaded()
        assert digest(server) == before
    with started(ours(tmp_path, *LOGGED, shards=2)) as server:
        assert digest(server) == before


@pytest.mark.parametrize("shards", [1, 2])
def test_a_server_that_ends_before_the_first_base_begins_again(tmp_path: Path, shards: int) -> None:
    """If the server stops before a newly enabled AOF is written, a restart loads the RDB file.

    Regression: a restart with `appendonly yes` loaded a stale AOF, or nothing at all.
    """
    with started(ours(tmp_path, *LOGGED, shards=shards)) as server, server.client() as client:
        client.pipeline([("SET", name, "old") for name in "abcd"])
        assert client.call("CONFIG", "SET", "appendonly", "no") == b"+OK\r\n"
        client.pipeline([("SET", name, "new") for name in "abcd"])
        assert client.call("SAVE") == b"+OK\r\n"
        client.call("CONFIG", "SET", "rdb-key-save-delay", 10_000_000)
        assert client.call("CONFIG", "SET", "appendonly", "yes") == b"+OK\r\n"
    for _ in range(2):
        with started(ours(tmp_path, *LOGGED, shards=shards)) as server, server.client() as client:
            assert client.call("MGET", *"abcd") == b"*4\r\n" + b"$3\r\nnew\r\n" * 4
            assert client.call("WAITAOF", 1, 0, 0) == b"*2\r\n:1\r\n:0\r\n"
    assert "initial AOF rewrite did not finish" not in server.log()


def test_a_backup_is_of_one_moment_and_any_server_restores_it(tmp_path: Path) -> None:
    data, backup, other = (tmp_path / name for name in ("data", "backup", "other"))
    data.mkdir()
    stamped = (*LOGGED, "--aof-timestamp-enabled", "yes")
    with started(ours(data, *stamped, shards=3)) as server:
        with server.client() as client:
            write_something(client, 1)
        before = digest(server)
        shardctl(server, "backup", backup).check_returncode()
        assert not list((data / "backups").iterdir())
        with server.client() as client:
            write_something(client, 2, 50)
        later = digest(server)
        refused = shardctl(None, "restore", backup, data, "--force")
        assert (refused.returncode, "Stop it first" in refused.stderr) == (1, True)
    with started(ours(data, *stamped, shards=3)) as server:
        assert digest(server) == later
    now = int(time.time())
    shardctl(None, "restore", backup, other, "--at", now + 1).check_returncode()
    with started(ours(other, *LOGGED, shards=2)) as server:
        assert digest(server) == before
    shardctl(None, "restore", backup, data, "--force").check_returncode()
    with started(ours(data, *LOGGED, shards=3)) as server:
        assert digest(server) == before


def test_slots_go_back_with_the_logs_to_an_earlier_moment(tmp_path: Path) -> None:
    """A point-in-time restore also restores which shard owned each slot at that time.

    This matters for a slot that has moved since: its keys as of that time are in its former shard's
    AOF.
    """
    data, backup = tmp_path / "data", tmp_path / "backup"
    data.mkdir()
    with started(ours(data, *LOGGED, "--aof-timestamp-enabled", "yes", shards=3)) as server:
        with server.client() as client:
            write_something(client, 1)
            client.call("SET", "last", "1")
        before, now = digest(server), int(time.time())
        until(lambda: time.time() >= now + 1, 10)
        for shard in (1, 2):
            shardctl(server, "move", "0-4000", "--to", shard).check_returncode()
        with server.client() as client:
            client.call("SET", "last", "2")
        later = digest(server)
        shardctl(server, "backup", backup).check_returncode()
    for moment, wanted in ((now, before), (int(time.time()), later)):
        place = tmp_path / str(moment)
        shardctl(None, "restore", backup, place, "--at", moment).check_returncode()
        with started(ours(place, *LOGGED, shards=3)) as server:
            assert digest(server) == wanted


def test_a_log_stays_where_it_is_until_it_is_rewritten(tmp_path: Path) -> None:
    """No restart loses data after CONFIG SET dir, which moves the AOF only at the next rewrite.

    A restarted shard must find the AOF both before and after that rewrite. So must a whole server,
    whether it starts in the old directory or in the new one.
    """
    old, new = tmp_path / "old", tmp_path / "new"
    old.mkdir()
    new.mkdir()
    options = (*LOGGED, "--enable-protected-configs", "yes")
    with started(ours(old, *options, shards=2)) as server:
        with server.client() as client:
            write_something(client, 1)
            assert client.call("CONFIG", "SET", "dir", str(new)) == b"+OK\r\n"
            write_something(client, 2, 50)
        before = digest(server)
        os.kill(server.shard_pids()[0], signal.SIGKILL)
        server.wait_until_loaded()
        assert digest(server) == before
        shardctl(server, "move", "0-4000", "--to", 1).check_returncode()
    with started(ours(new, *options, shards=2)) as server:
        assert digest(server) == before
        with server.client() as client:
            assert client.call("BGREWRITEAOF").startswith(b"+Background")
            wait_for_rewrite(client)
            write_something(client, 3, 50)
        os.kill(server.shard_pids()[1], signal.SIGKILL)
        server.wait_until_loaded()
        after = digest(server)
        assert after != before
    for directory in (old, new):  # the AOF starts in the other directory, and moves here
        with started(ours(directory, *options, shards=2)) as server, server.client() as client:
            assert digest(server) == after
            assert client.call("BGREWRITEAOF").startswith(b"+Background")
            wait_for_rewrite(client)
        logs = [directory / f"shard-{index}" / "appendonlydir" for index in range(2)]
        assert [len(files(log)) for log in logs] == [3, 3]


@pytest.mark.parametrize("begins", [False, True])
def test_slots_that_moved_without_the_log_lose_nothing_of_it(tmp_path: Path, begins: bool) -> None:
    """A restart loads all keys of an old AOF, even if slots moved after it was switched off.

    Regression: a shard dropped the keys in its AOF whose slots had since moved to another shard.
    """
    with started(ours(tmp_path, *LOGGED, shards=2)) as server, server.client() as client:
        write_something(client, 1)
        before = digest(server)
        assert client.call("CONFIG", "SET", "appendonly", "no") == b"+OK\r\n"
        shardctl(server, "move", "0-4000", "--to", 1).check_returncode()
        if begins:  # switch the AOF on again, with a first rewrite that never finishes
            client.call("CONFIG", "SET", "rdb-key-save-delay", 100_000_000)
            assert client.call("CONFIG", "SET", "appendonly", "yes") == b"+OK\r\n"
    with started(ours(tmp_path, *LOGGED, shards=2)) as server:
        assert digest(server) == before


def test_a_start_that_leaves_a_snapshot_unread_says_so(tmp_path: Path) -> None:
    with started(ours(tmp_path, *LOGGED, shards=2)) as server, server.client() as client:
        client.call("SET", "k", "v")
        assert client.call("SAVE") == b"+OK\r\n"
    for lost in list(tmp_path.rglob("appendonlydir")):
        shutil.rmtree(lost, ignore_errors=True)
    for is_told in (True, False):  # the second start finds an AOF with data
        with started(ours(tmp_path, *LOGGED, shards=2)) as server, server.client() as client:
            assert ("not loaded because appendonly is yes" in server.log()) == is_told
            client.call("SET", "later", "v")


@pytest.fixture
def faults(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The path of a control file for injecting disk errors.

    Each line that a test writes to it makes one kind of call fail, such as write or fsync. See
    tests/probes/disk_trace.pyx for the format.
    """
    trace = tmp_path / "trace"
    trace.mkdir()
    monkeypatch.setenv("SHARDIS_DISK_TRACE", str(trace))
    return trace / "faults"


def test_slow_writes_are_told_by_latency(tmp_path: Path) -> None:
    options = (*LOGGED, "--appendfsync", "always", "--latency-monitor-threshold", "1")
    with started(ours(tmp_path, *options)) as server, server.client() as client:
        assert client.call("DEBUG", "AOF-FLUSH-SLEEP", 3000) == b"+OK\r\n"
        assert client.call("SET", "a", 1) == b"+OK\r\n"
        events = client.call("LATENCY", "LATEST")
        assert b"\r\naof-write\r\n" in events
        assert b"\r\naof-write-alone\r\n" in events


def kill_shard(server: Shardis) -> None:
    """Kill the server's only shard."""
    (pid,) = server.shard_pids().values()
    os.kill(pid, signal.SIGKILL)


@pytest.mark.parametrize("rewritten", [False, True])
def test_a_full_disk_refuses_writes_until_there_is_room(
    tmp_path: Path, faults: Path, rewritten: bool
) -> None:
    with started(ours(tmp_path, *LOGGED)) as server, server.client() as client:
        assert client.call("SET", "a", 1) == b"+OK\r\n"
        if rewritten:
            assert client.call("BGREWRITEAOF").startswith(b"+Background")
            wait_for_rewrite(client)
        faults.write_text("write 0 incr\n")  # a partial write
        client.call("SET", "b", 2)
        assert b"aof_last_write_status:err" in client.call("INFO", "persistence")
        faults.unlink()
        until(
            lambda: b"aof_last_write_status:ok" in client.call("INFO", "persistence"),
            20,
            ignoring=(),
        )
        assert client.call("SET", "c", 3) == b"+OK\r\n"
    with started(ours(tmp_path, *LOGGED)) as server, server.client() as client:
        assert client.call("MGET", "a", "b", "c") == b"*3\r\n$1\r\n1\r\n$1\r\n2\r\n$1\r\n3\r\n"


@pytest.mark.parametrize("policy", ["everysec", "always"])
def test_a_disk_that_fills_up_costs_nothing_that_was_answered(
    tmp_path: Path, faults: Path, policy: str
) -> None:
    """The server starts refusing writes before the disk is completely full.

    That leaves room in the AOF for the writes that have already run.
    """
    options = (*LOGGED, "--appendfsync", policy)
    value = "v" * 100_000
    with started(ours(tmp_path, *options)) as server:
        faults.write_text(f"reserve {errno.ENOSPC} incr\n")
        done = 0
        with server.client() as client:
            while (reply := client.call("SET", f"k{done}", value)) == b"+OK\r\n":
                done += 1
                assert done < 1000
            assert reply == b"-MISCONF Errors writing to the AOF file: No space left on device\r\n"
            assert client.call("STRLEN", "k0") == b":100000\r\n"
            assert b"aof_last_write_status:err" in client.call("INFO", "persistence")
            # Fail all file writes and kill the only shard. It must restart and serve reads.
            with faults.open("a") as file:
                file.write(f"write {errno.ENOSPC} appendonlydir\n")
            kill_shard(server)
        server.wait_until_loaded()
        with server.client() as client:
            assert client.call("DBSIZE") == b":%d\r\n" % done
            assert client.call("SET", "more", value).startswith(b"-MISCONF")
            faults.unlink()
            until(lambda: client.call("SET", "more", value) == b"+OK\r\n", 10)
        server.kill()
    with started(ours(tmp_path, *options)) as server, server.client() as client:
        assert client.call("DBSIZE") == b":%d\r\n" % (done + 1)


def test_writes_are_taken_again_when_a_shard_has_died_of_a_disk_that_works(
    tmp_path: Path, faults: Path
) -> None:
    """A restarted shard does not inherit the AOF write error of the process that it replaces."""
    with started(ours(tmp_path, *LOGGED)) as server:
        with server.client() as client:
            faults.write_text(f"write {errno.EIO} incr\n")
            client.call("SET", "a", 1)
            until(lambda: client.call("SET", "a", 2).startswith(b"-MISCONF"), 10)
            kill_shard(server)
            faults.unlink()
        server.wait_until_loaded()
        with server.client() as client:
            until(lambda: client.call("SET", "a", 3) == b"+OK\r\n", 10)


def test_a_file_that_lacks_its_end_is_refused_each_time_if_others_follow(tmp_path: Path) -> None:
    with started(ours(tmp_path, *LOGGED)) as server, server.client() as client:
        assert client.call("SET", "a", 1) == b"+OK\r\n"
    log = tmp_path / "appendonlydir"
    first, second = (log / f"appendonly.aof.{number}.incr.aof" for number in (1, 2))
    first.write_bytes(first.read_bytes()[:-3])
    second.write_bytes(encode("SET", "b", 1))
    with (log / "appendonly.aof.manifest").open("a") as file:
        file.write(f"file {second.name} seq 2 type i\n")
    before = files(log)
    for _ in range(2):
        server = ours(tmp_path, *LOGGED)
        with pytest.raises(ServerError, match="the truncated file is not the last file"):
            server.start()
        server.kill()
        assert files(log) == before


def test_a_damaged_annotation_or_library_is_named(tmp_path: Path) -> None:
    with started(ours(tmp_path, *LOGGED, shards=2)) as server, server.client() as client:
        assert client.call("SET", "a", 1) == b"+OK\r\n"
    log = tmp_path / "shard-1" / "appendonlydir"
    increment = log / "appendonly.aof.1.incr.aof"
    whole = increment.read_bytes()
    increment.write_bytes(whole + b"#TXN 4098 2\r\n")
    server = ours(tmp_path, *LOGGED, shards=2)
    with pytest.raises(ServerError, match="an invalid annotation at offset"):
        server.start()
    server.kill()
    increment.write_bytes(whole)
    base = log / "appendonly.aof.1.base.rdb"
    base.write_bytes(b"REDIS0011\xf5\x0f#!lua name=l\nif\xff" + bytes(8))
    server = ours(tmp_path, *LOGGED, shards=2)
    with pytest.raises(ServerError, match="Failed loading library, "):
        server.start()
    server.kill()


def test_a_full_disk_during_a_rewrite_leaves_the_old_files(tmp_path: Path, faults: Path) -> None:
    with started(ours(tmp_path, *LOGGED, shards=2)) as server:
        with server.client() as client:
            write_something(client, 1, 100)
            faults.write_text(f"write {errno.ENOSPC} temp-rewriteaof\n")
            assert client.call("BGREWRITEAOF").startswith(b"+Background")
            until(
                lambda: b"aof_last_bgrewrite_status:err" in client.call("INFO", "persistence"),
                30,
                ignoring=(),
            )
            assert client.call("SET", "new", "key") == b"+OK\r\n"
        before = digest(server)
    with started(ours(tmp_path, *LOGGED, shards=2)) as server:
        assert digest(server) == before
        faults.unlink()
        with server.client() as client:
            assert client.call("BGREWRITEAOF").startswith(b"+Background")
            wait_for_rewrite(client)
    with started(ours(tmp_path, *LOGGED, shards=2)) as server:
        assert digest(server) == before


def test_what_could_not_be_written_before_a_rewrite_counts_once(
    tmp_path: Path, faults: Path
) -> None:
    """An INCR that a full disk kept out of the AOF is replayed only once after a rewrite.

    Regression: it ended up in both the new base file and the new incr file.
    """
    with started(ours(tmp_path, *LOGGED)) as server, server.client() as client:
        faults.write_text(f"write {errno.ENOSPC} incr\n")
        assert client.call("INCR", "n") == b":1\r\n"
        assert client.call("BGREWRITEAOF").startswith(b"-ERR Can't execute an AOF background")
        assert client.call("SHUTDOWN").startswith(b"-ERR Errors trying to SHUTDOWN")
        faults.unlink()
        until(lambda: client.call("BGREWRITEAOF").startswith(b"+Background"), 10)
        wait_for_rewrite(client)
    with started(ours(tmp_path, *LOGGED)) as server, server.client() as client:
        assert client.call("GET", "n") == b"$1\r\n1\r\n"


def test_a_directory_that_cannot_be_written_is_no_place_for_a_log(
    tmp_path: Path, faults: Path
) -> None:
    faults.write_text(f"open {errno.EROFS} appendonlydir\n")
    server = ours(tmp_path, *LOGGED)
    with pytest.raises(ServerError, match="Can't open or create append-only dir"):
        server.start()
    server.kill()
    with started(ours(tmp_path)) as server, server.client() as client:
        assert client.call("SET", "a", 1) == b"+OK\r\n"
        assert client.call("CONFIG", "SET", "appendonly", "yes") == (
            b"-ERR CONFIG SET failed (possibly related to argument 'appendonly') - "
            b"Unable to turn on AOF. Check server logs.\r\n"
        )
        assert client.call("CONFIG", "GET", "appendonly").endswith(b"no\r\n")
        assert client.call("SET", "a", 2) == b"+OK\r\n"


def test_a_config_set_whose_aof_fails_changes_nothing_else(tmp_path: Path, faults: Path) -> None:
    faults.write_text(f"open {errno.EROFS} appendonlydir\n")
    (tmp_path / "new").mkdir()
    options = "--save", "900 1", "--enable-protected-configs", "yes"
    with started(ours(tmp_path, *options)) as server, server.client() as client:
        assert client.call("ACL", "SETUSER", "default", ">old") == b"+OK\r\n"
        questions = ("CONFIG", "GET", "save", "dir", "requirepass", "appendonly"), ("ACL", "LIST")
        before = [client.call(*words) for words in questions]
        others = "save", "", "dir", str(tmp_path / "new"), "requirepass", "new"
        assert b"Unable to turn on AOF" in client.call(
            "CONFIG", "SET", "appendonly", "yes", *others
        )
        assert [client.call(*words) for words in questions] == before
        with server.client() as other:
            assert other.call("AUTH", "new").startswith(b"-WRONGPASS")
            assert other.call("AUTH", "old") == b"+OK\r\n"


@pytest.mark.parametrize("password", ["new", ""])
def test_a_config_set_whose_aof_fails_admits_nobody_meanwhile(
    tmp_path: Path, faults: Path, password: str
) -> None:
    faults.write_text(f"open {errno.EROFS} appendonlydir\n")
    with started(ours(tmp_path)) as server, server.client() as client, server.client() as guest:
        assert client.call("CONFIG", "SET", "requirepass", "old") == b"+OK\r\n"
        assert guest.call("RESET") == b"+RESET\r\n"
        setting = "CONFIG", "SET", "appendonly", "yes", "requirepass", password
        with ThreadPoolExecutor(1) as pool:
            failing = pool.submit(client.pipeline, [list(setting)] * 10)
            while not failing.done():
                assert guest.call("AUTH", "default", "new").startswith(b"-WRONGPASS")
        assert all(b"Unable to turn on AOF" in reply for reply in failing.result())
        faults.unlink()
        assert client.call(*setting) == b"+OK\r\n"
        assert guest.call("AUTH", "default", "new") == b"+OK\r\n"


@pytest.mark.parametrize("directive", ["port", "dashboard-port"])
def test_a_config_set_with_a_busy_port_begins_no_aof(tmp_path: Path, directive: str) -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as busy,
        started(ours(tmp_path)) as server,
        server.client() as client,
    ):
        reply = client.call("CONFIG", "SET", "appendonly", "yes", directive, busy.getsockname()[1])
        assert b"Unable to listen on this port" in reply
        assert not list(tmp_path.rglob("*.aof"))


def test_a_config_set_whose_aof_fails_evicts_nothing(tmp_path: Path, faults: Path) -> None:
    faults.write_text(f"open {errno.EROFS} appendonlydir\n")
    with started(ours(tmp_path)) as server, server.client() as client:
        assert client.call("DEBUG", "POPULATE", 5000, "key", 1000) == b"+OK\r\n"
        setting = "maxmemory", "2mb", "maxmemory-policy", "allkeys-lru", "appendonly", "yes"
        assert b"Unable to turn on AOF" in client.call("CONFIG", "SET", *setting)
        assert client.call("DBSIZE") == b":5000\r\n"
        faults.unlink()
        assert client.call("CONFIG", "SET", *setting) == b"+OK\r\n"
        until(lambda: int(client.call("DBSIZE")[1:]) < 2500)


@pytest.mark.parametrize("count", ["auto", "1", "2"])
def test_a_config_set_whose_aof_fails_keeps_the_default_shape(
    tmp_path: Path, faults: Path, count: str
) -> None:
    faults.write_text(f"open {errno.EROFS} appendonlydir\n")
    with started(ours(tmp_path, shards=0)) as server, server.client() as client:
        reply = client.call("CONFIG", "SET", "appendonly", "yes", "shards", count)
        assert b"Unable to turn on AOF" in reply
        shape = json.loads(client.call("SHARDIS", "SHARDS").partition(b"\r\n")[2])
        assert (shape["wanted"], shape["shape"]["mode"]) == (1, "auto")


def test_after_a_sync_has_failed_only_a_new_base_is_durable(tmp_path: Path, faults: Path) -> None:
    """After a failed fsync, WAITAOF reports success only once the AOF has been rewritten.

    A retry is not enough: the kernel may drop the dirty pages, yet let the next fsync succeed.
    """
    with started(ours(tmp_path, *LOGGED)) as server:
        with server.client() as client:
            assert client.call("SET", "a", 1) == b"+OK\r\n"
            faults.write_text(f"sync {errno.EIO} incr\n")
            assert client.call("WAITAOF", 1, 0, 0) == b"*2\r\n:0\r\n:0\r\n"
            faults.unlink()
            assert client.call("WAITAOF", 1, 0, 0) == b"*2\r\n:1\r\n:0\r\n"
        assert not (tmp_path / "appendonlydir" / "appendonly.aof.1.base.rdb").exists()
        before = digest(server)
    with started(ours(tmp_path, *LOGGED)) as server:
        assert digest(server) == before


def test_a_disk_that_fails_ends_a_shard_that_promises_always(tmp_path: Path, faults: Path) -> None:
    options = (*LOGGED, "--appendfsync", "always")
    with started(ours(tmp_path, *options)) as server, server.client() as client:
        assert client.call("SET", "a", 1) == b"+OK\r\n"
        faults.write_text(f"sync {errno.EIO} incr\n")
        with pytest.raises(ConnectionError):
            client.call("SET", "a", 2)
        faults.unlink()
        server.wait_until_loaded()
        with server.client() as again:
            # The second SET was not acknowledged, so either value is valid.
            assert again.call("GET", "a") in (b"$1\r\n1\r\n", b"$1\r\n2\r\n")
            assert again.call("SET", "a", 3) == b"+OK\r\n"
        # The restarted shard could read the earlier writes, but they may not be on disk. So the AOF
        # must be rewritten.
        first = tmp_path / "appendonlydir" / "appendonly.aof.1.base.rdb"
        until(lambda: not first.exists(), 10)
