"""The router's event loop never blocks on the disk while the server is running."""

import os
import signal

import pytest

from tests.support.durable import ours, started
from tests.support.faulty_disk import FaultyDisk
from tests.support.patience import until
from tests.support.replicas import OK, await_info, call, follow, pid_of, running
from tests.support.resp_client import encode

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]


@pytest.fixture
def disk(tmp_path):
    return FaultyDisk(tmp_path / "disk")


def server_on(disk, tmp_path, *options):
    (data := tmp_path / "data").mkdir()
    for name in ("shardis.conf", "users.acl"):
        (tmp_path / name).touch()
    options += ("--aclfile", str(tmp_path / "users.acl"), "--enable-protected-configs", "yes")
    server = ours(data, *options, "--repl-diskless-sync-delay", "0", shards=2, workers=1)
    command = server.command()
    command.insert(command.index("router.main") + 1, str(tmp_path / "shardis.conf"))
    server.command = lambda: command
    return started(disk.attach(server))


def run(server, *commands):
    for command in commands:
        reply = call(server, *command.split())
        assert not reply.startswith(b"-"), (command, reply)
        await_info(server, "persistence", rdb_bgsave_in_progress=0, aof_rewrite_in_progress=0)


def resize(server, shards):
    run(server, f"CONFIG SET shards {shards}")
    until(lambda: b'"changing": false' in call(server, "SHARDIS", "SHARDS"))


def assert_synced_off_the_loop(server, syncs, *names):
    syncs = [sync for sync in syncs if sync.pid == server.pid]
    assert [sync.path for sync in syncs if sync.thread == server.pid] == []
    for name in names:
        assert any(name in sync.path for sync in syncs), name


def test_admin_operations_never_fsync_on_the_loop(disk, tmp_path):
    (tmp_path / "other").mkdir()
    with server_on(disk, tmp_path) as server, running(shards=1) as peer:
        at_start = len(disk.syncs())
        run(server, "MSET a 1 b 2", "SAVE", "BGSAVE", "DEBUG RELOAD", "BGREWRITEAOF")
        call(server, "SET", "large", os.urandom(2 << 20))
        run(server, "SAVE", "CONFIG SET rdb-merged-copy no", "ACL SAVE", "ACL LOAD")
        run(server, "SHARDIS SET-KEY-GROUPS job: 1", "CONFIG REWRITE")
        run(server, "CONFIG SET appendonly yes", "BGREWRITEAOF", "SHARDIS BACKUP")
        resize(server, 3)
        resize(server, 2)
        run(server, f"CONFIG SET dir {tmp_path}/other", "BGREWRITEAOF", "CONFIG SET appendonly no")
        follow(server, peer)
        run(server, "REPLICAOF NO ONE")
        os.kill(pid_of(server, "shard1"), signal.SIGKILL)
        until(lambda: call(server, "PING").startswith(b"-DAMAGED"))
        until(lambda: "shard 1 is ready again" in server.log())
        run(server, "SHARDIS ACCEPT-LOSS", "SHARDIS FORGET-REPLICAS")
        files = "shards.manifest", "shards.slots", "shardis.conf", "users.acl", "shardis-damaged"
        assert_synced_off_the_loop(server, disk.syncs()[at_start:], *files)


def test_the_nodes_file_is_never_fsynced_on_the_loop(disk, tmp_path):
    with server_on(disk, tmp_path, "--cluster-enabled", "yes") as server:
        at_start = len(disk.syncs())
        target = call(server.node(1), "CLUSTER", "MYID").split()[1].decode()
        for words in (
            *("DELSLOTS 0", "ADDSLOTS 0"),
            *(f"SETSLOT 0 MIGRATING {target}", f"SETSLOT 0 NODE {target}"),
        ):
            assert call(server.node(0), "CLUSTER", *words.split()) == OK
        resize(server, 1)
        resize(server, 2)
        assert_synced_off_the_loop(server, disk.syncs()[at_start:], "nodes.conf")


def test_the_router_answers_and_forks_while_a_commit_hangs(disk, tmp_path):
    with server_on(disk, tmp_path) as server, server.client(60) as saver:
        server.let_shards_crash_alone()
        run(server, "MSET a 1 b 2")
        with disk.hung("shards.manifest"):
            saver.send(encode("SAVE"))
            until(lambda: any("shards.manifest" in one.path for one in disk.syncs_in_flight()))
            run(server, "CONFIG SET io-workers 2", "CONFIG REWRITE")
            os.kill(pid_of(server, "shard1"), signal.SIGKILL)
            until(lambda: "shard 1 exited" in server.log())
            assert saver.is_quiet(0)
        assert saver.read_reply() == OK
        until(lambda: call(server, "MGET", "a", "b") == b"*2\r\n$1\r\n1\r\n$1\r\n2\r\n")
        until(lambda: len(os.listdir(f"/proc/{server.pid}/task")) == 1)


def test_a_second_interrupt_ends_a_server_whose_final_save_hangs(disk, tmp_path):
    with server_on(disk, tmp_path, "--save", "86400 1") as server, disk.hung("shards.manifest"):
        os.kill(server.pid, signal.SIGINT)
        until(lambda: any("shards.manifest" in one.path for one in disk.syncs_in_flight()))
        os.kill(server.pid, signal.SIGINT)
        assert server.process.wait(60) == 1


def overlap(disk, server, first, second):
    """Send the command `second` while the command `first` is stuck writing the config file."""
    with server.client(60) as one, server.client(60) as other:
        with disk.hung("shardis.conf"):
            one.send(encode(*first.split()))
            until(lambda: any("shardis.conf" in sync.path for sync in disk.syncs_in_flight()))
            other.send(encode(*second.split()))
            other.is_quiet(0.5)  # time to overtake the first, if it can
        assert (one.read_reply(), other.read_reply()) == (OK, OK)


def test_a_rewrite_in_flight_does_not_restore_a_migrated_link(disk, tmp_path):
    with server_on(disk, tmp_path) as server, running(shards=1) as peer:
        run(server, f"REPLICAOF 127.0.0.1 {peer.port}")
        overlap(disk, server, "CONFIG REWRITE", "SHARDIS MIGRATE-FROM NO ONE")
        assert "replicaof" not in (tmp_path / "shardis.conf").read_text()


def test_a_concurrent_rewrite_keeps_new_key_groups(disk, tmp_path):
    (file := tmp_path / "shardis.conf").write_text("key-group old: 1\n")
    with server_on(disk, tmp_path) as server:
        overlap(disk, server, "SHARDIS SET-KEY-GROUPS new: 1", "CONFIG REWRITE")
        assert ("old:" in file.read_text(), "new:" in file.read_text()) == (False, True)
