"""Tests that the shards' AOFs load as one consistent history, with no gaps.

If a write is loaded, so are all writes that were acknowledged before it. If the files do not allow
that, the server refuses to start and names the files at fault.
"""

import os
import re
import shutil
import signal
import subprocess
import time

import pytest
from click.testing import CliRunner

from shardctl.main import main
from tests.support.durable import LOGGED, KeptOracle, ours, started
from tests.support.faulty_disk import FaultyDisk
from tests.support.patience import until
from tests.support.resp_client import encode, parse
from tests.support.servers import ServerError, oracle_binary
from tests.support.shardctl import as_json
from tests.support.slots import slot

pytestmark = [pytest.mark.extended, pytest.mark.safety]

OK = b"+OK\r\n"
B, C, A = range(3)  # the shards of the keys b, c and a


@pytest.fixture
def data(tmp_path):
    (tmp_path / "data").mkdir()
    return tmp_path / "data"


@pytest.fixture
def disk(tmp_path):
    return FaultyDisk(tmp_path / "disk")


def server_on(data, policy="no", shards=3):
    return ours(data, *LOGGED, "--appendfsync", policy, shards=shards, workers=1)


def incr(data, shard):
    return max(data.glob(f"shard-{shard}/appendonlydir/*.incr.aof"))


def loaded(data, *keys, shards=3):
    with started(server_on(data, shards=shards)) as server, server.client() as client:
        return [item.value for item in parse(client.call("MGET", *keys)).value]


def refusal(data, shards=3):
    with pytest.raises(ServerError) as raised, started(server_on(data, shards=shards)):
        pass
    return str(raised.value)


def recover(data, *options):
    result = CliRunner().invoke(main, ["recover", str(data), *options])
    assert result.exit_code == 0, result.output
    return result.output


def is_synced(disk, data, shard):
    return disk.synced_sizes(data)[incr(data, shard)] == incr(data, shard).stat().st_size


def bundle_only_on_b(server, data, client):
    """Like `commit_only_on_b`, but in one phase, as a pipelined MSET commits."""
    stopped = server.shard_pids()[A]
    os.kill(stopped, signal.SIGSTOP)
    client.send(encode("MSET", "a", 1, "b", 1) + encode("PING"))
    until(lambda: b"MSET" in incr(data, B).read_bytes())
    return stopped


def commit_only_on_b(server, data, client):
    """Set `a` and `b` in two phases through `client`, and let only the shard of `b` commit.

    Return the pid of the shard that owns `a`, which is left stopped by SIGSTOP. `data` is the
    server's data directory.
    """
    pids = server.shard_pids()
    client.pipeline([("WATCH", "a"), ("MULTI",), ("MSET", "a", 1), ("MSET", "b", 1)])
    os.kill(pids[B], signal.SIGSTOP)
    with server.client() as other:
        client.send(encode("EXEC") + encode("SET", "{a}prepared", 1))
        until(lambda: other.call("EXISTS", "{a}prepared") == b":1\r\n")
    os.kill(pids[A], signal.SIGSTOP)
    os.kill(pids[B], signal.SIGCONT)
    until(lambda: b"MSET" in incr(data, B).read_bytes())
    return pids[A]


def test_a_write_survives_a_power_failure_only_with_those_acknowledged_before_it(data, disk):
    with started(disk.attach(server_on(data))) as server, server.client() as client:
        client.call("SET", "a", "x")
        assert client.call("WAITAOF", 1, 0, 0) == b"*2\r\n:1\r\n:0\r\n"
        client.call("SET", "b", "x")
        client.call("DEL", "a")
        disk.cut_power(
            server, data, lambda path, synced, size: synced if path == incr(data, B) else size
        )
    assert loaded(data, "a", "b") == [b"x", None]


@pytest.mark.parametrize("commit", [commit_only_on_b, bundle_only_on_b])
def test_an_fsynced_write_survives_an_incomplete_transaction_before_it(data, disk, commit):
    """A write on shard B survives a power failure, even if shard A hangs in an earlier MSET.

    Recovery needs both shards' AOFs to be on disk. Shard A cannot fsync its own while it hangs, so
    the other shards must do that for it.
    """
    with started(disk.attach(server_on(data, "everysec"))) as server, server.client() as client:
        with server.client() as other:
            commit(server, data, client)
            assert other.call("SET", "{b}later", 1) == OK
        until(lambda: is_synced(disk, data, A) and is_synced(disk, data, B))
        disk.cut_power(server, data)
    with started(disk.attach(server_on(data))) as server, server.client() as client:
        assert client.call("MGET", "a", "b", "{b}later") == b"*3\r\n$-1\r\n$-1\r\n$1\r\n1\r\n"


@pytest.mark.parametrize("commit", [commit_only_on_b, bundle_only_on_b])
def test_a_transaction_that_was_seen_while_a_participant_was_dead_is_redone(data, tmp_path, commit):
    with started(server_on(data)) as server, server.client() as client, server.client() as other:
        stopped = commit(server, data, client)
        shutil.copytree(data / f"shard-{A}", tmp_path / "dead")
        incr(data, A).write_bytes(b"keeps its successor from starting")
        os.kill(stopped, signal.SIGKILL)
        assert other.call("INCR", "b") == b":2\r\n"
    shutil.copytree(tmp_path / "dead", data / f"shard-{A}", dirs_exist_ok=True)
    shutil.copytree(data, tmp_path / "resharded")
    assert loaded(data, "a", "b") == [b"1", b"2"]
    assert loaded(tmp_path / "resharded", "a", "b", shards=2) == [b"1", b"2"]


def test_a_start_and_a_switch_to_always_fsync_every_log(data, disk):
    with started(disk.attach(server_on(data))) as server, server.client() as client:
        client.call("MSET", "a", 1, "b", 1, "c", 1)
    sizes = {incr(data, shard): incr(data, shard).stat().st_size for shard in range(3)}
    with started(disk.attach(server_on(data))) as server, server.client() as client:
        assert all(disk.synced_sizes(data)[path] >= size for path, size in sizes.items())
        client.call("MSET", "a", 2, "b", 2, "c", 2)
        with disk.slow(0.1):
            assert client.call("CONFIG", "SET", "appendfsync", "always") == OK
            assert all(is_synced(disk, data, shard) for shard in range(3))
    first, second = re.findall(rb"#TXN (\d+)", incr(data, A).read_bytes())
    assert first != second


@pytest.mark.parametrize("policy", ["no", "always"])
def test_logs_copied_one_by_one_never_create_money(data, tmp_path, policy):
    copy = tmp_path / "copy"
    with started(server_on(data, policy)) as server, server.client() as client:
        client.call("MSET", "a", 100, "b", 100, "c", 100)
        shutil.copytree(data, copy, ignore=shutil.ignore_patterns("temp-*"))
        for source, target, shard in (("b", "c", C), ("c", "a", A)):
            client.pipeline([["MULTI"], ["DECRBY", source, 50], ["INCRBY", target, 50], ["EXEC"]])
            shutil.copy(incr(data, shard), incr(copy, shard))
    if policy == "always":
        assert f"shard-{B}/appendonlydir/{incr(copy, B).name} ends at write 1" in refusal(copy)
        report = CliRunner().invoke(main, ["doctor", "--data", str(copy)]).output
        assert "ends at write 1" in " ".join(report.split())
        assert f"shardctl recover {copy} --rewind" in recover(copy)
        recover(copy, "--rewind")
    assert "nothing to choose" in recover(copy)
    assert loaded(copy, "a", "b", "c") == [b"100"] * 3


def test_logs_from_before_a_slot_move_are_refused_with_the_map_from_after_it(data, disk, tmp_path):
    with started(disk.attach(server_on(data))) as server, server.client() as client:
        client.call("SET", "a", "archived")
        shutil.copytree(data, tmp_path / "archive", ignore=shutil.ignore_patterns("*shards.*"))
        client.call("SET", "a", "moved")
        as_json(server, "move", str(slot(b"a")), "--to", str(B))
        disk.cut_power(server, data)
    assert loaded(data, "a") == [b"moved"]
    shutil.copytree(tmp_path / "archive", data, dirs_exist_ok=True)
    for shards in (3, 2):
        assert "shards.slots is not the slot map that" in refusal(data, shards)
    assert "Restores the slot map" in recover(data)
    recover(data, "--rewind")
    assert loaded(data, "a") == [b"archived"]


def test_released_logs_are_refused_unconverted_with_a_map_from_after_them(data):
    for shard, key in enumerate("bca"):
        log = data / f"shard-{shard}" / "appendonlydir"
        log.mkdir(parents=True)
        (log / "appendonly.aof.manifest").write_text(
            f"# shard {shard} of 3\nfile 1.incr.aof seq 1 type i\n"
        )
        (log / "1.incr.aof").write_bytes(b"#ERA 1 boot no\r\n" + encode("SET", key, 1))
    (data / "shards.slots").write_text(
        f"shard 0 0-5460,10922-16383\nshard 1 5461-10921\nshard 2 -\nformat 4 dataset {'a' * 32}\n"
    )
    for shards in (3, 2):
        assert "shards.slots is newer than the AOF in" in refusal(data, shards)
    assert b"#LOG" not in incr(data, B).read_bytes()
    (data / "shards.slots").unlink()
    assert loaded(data, "a", "b", "c") == [b"1"] * 3


def test_the_log_of_the_last_shard_leaves_and_reenters_format_4(data, disk):
    with started(server_on(data, shards=2)) as server, server.client() as client:
        client.call("MSET", "a", 1, "b", 1)
        as_json(server, "shards", "remove")
    with started(disk.attach(server_on(data, shards=1))) as server, server.client() as client:
        client.call("INCR", "a")
        assert client.call("CONFIG", "SET", "shards", 2) == OK
        disk.cut_power(server, data)
    assert loaded(data, "a", "b", shards=2) == [b"2", b"1"]


def test_a_restore_goes_back_past_a_restart_and_a_slot_move(data, tmp_path):
    options = (*LOGGED, "--aof-timestamp-enabled", "yes")
    with started(ours(data, *options, shards=3)) as server, server.client() as client:
        client.call("MSET", "a", 1, "b", 1)
        second = int(time.time())
        until(lambda: time.time() > second + 1)
        client.call("SET", "a", 2)
    with started(ours(data, *options, shards=3)) as server:
        as_json(server, "move", str(slot(b"b")), "--to", str(C))
        as_json(server, "backup", str(tmp_path / "backup"))
    paths = [str(tmp_path / name) for name in ("backup", "restored")]
    result = CliRunner().invoke(main, ["restore", *paths, "--at", str(second)])
    assert result.exit_code == 0, result.output
    assert loaded(tmp_path / "restored", "a", "b") == [b"1", b"1"]


def test_a_flushall_can_be_deleted_by_hand_and_redis_reads_each_log(data):
    with started(server_on(data)) as server, server.client() as client:
        client.call("MSET", "a", 0, "b", 0, "c", 0)
        client.call("FLUSHALL")
        client.call("SET", "a", 1)
    for path in (incr(data, shard) for shard in range(3)):
        assert encode("FLUSHALL") in path.read_bytes()
        path.write_bytes(path.read_bytes().replace(encode("FLUSHALL"), b""))
    assert loaded(data, "a", "b", "c") == [b"1", b"0", b"0"]
    manifest = incr(data, A).with_name("appendonly.aof.manifest")
    subprocess.run(["redis-check-aof", manifest], executable=oracle_binary(), check=True)
    with started(KeptOracle(data / f"shard-{A}", *LOGGED)) as redis, redis.client() as client:
        assert client.call("GET", "a") == b"$1\r\n1\r\n"


def test_a_shard_that_restarts_with_a_shortened_log_forces_a_rewrite(data):
    with started(server_on(data, "always")) as server, server.client() as client:
        server.let_shards_crash_alone()
        size = incr(data, A).stat().st_size
        client.call("SET", "a", 1)
        client.call("SET", "b", 1)
        shortened = incr(data, A)
        os.truncate(shortened, size)
        os.kill(server.shard_pids()[A], signal.SIGKILL)
        until(lambda: not shortened.exists())
    assert loaded(data, "a", "b") == [None, b"1"]
