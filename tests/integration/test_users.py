"""Tests persistence of ACL users, `rename-command`, and the eviction of large clients."""

from __future__ import annotations

import os
import re
import signal
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.patience import attempts, until
from tests.support.servers import ServerError, Shardis

NOPERM = b"-NOPERM"


@pytest.mark.usefixtures("ours_only")
def test_users_of_an_acl_file_are_there_after_a_restart(
    tmp_path: Path, own_server: Callable[..., Shardis]
) -> None:
    path = tmp_path / "users.acl"
    path.write_text("user alice on >x ~a:* +@all\n")
    server = own_server(extra=("--aclfile", str(path), "--redis-version", "7.2.6"))
    with server.client() as client:
        assert client.call("ACL", "SETUSER", "bob", "on", "nopass", "+get", "~b") == b"+OK\r\n"
        assert client.call("ACL", "SAVE") == b"+OK\r\n"
        path.write_text(path.read_text() + "user eve +nosuch\n")
        assert client.call("ACL", "LOAD").startswith(b"-ERR ")
        assert b"bob" in client.call("ACL", "USERS")
        path.write_text("user alice on >y +@all\n")
        with server.client() as other:
            other.call("AUTH", "alice", "x")
            assert client.call("ACL", "LOAD") == b"+OK\r\n"
            assert other.read_to_end() == b""
        assert client.call("AUTH", "alice", "x").startswith(b"-WRONGPASS")
        assert client.call("AUTH", "alice", "y") == b"+OK\r\n"


@pytest.mark.usefixtures("ours_only")
def test_users_are_written_into_the_configuration_file(
    tmp_path: Path, own_server: Callable[..., Shardis]
) -> None:
    path = tmp_path / "redis.conf"
    path.write_text("user alice on nopass -@all +get ~a\n")
    server = own_server(extra=("--include", str(path)))
    with server.client() as client:
        assert client.call("AUTH", "alice", "x") == b"+OK\r\n"
        assert client.call("PING").startswith(NOPERM)
        assert client.call("GET", "a") == b"$-1\r\n"


@pytest.mark.usefixtures("ours_only")
def test_a_wrong_user_stops_the_start(tmp_path: Path, own_server: Callable[..., Shardis]) -> None:
    path = tmp_path / "redis.conf"
    path.write_text("user alice on +nosuch\n")
    with pytest.raises(ServerError, match=r"Error loading ACL rule '[+]nosuch'"):
        own_server(extra=("--include", str(path)))
    path.write_text("user alice on\nuser bob on\nuser alice off\n")
    with pytest.raises(ServerError, match="Duplicate user found"):
        own_server(extra=("--include", str(path)))


@pytest.mark.usefixtures("ours_only")
def test_processes_that_start_later_know_all_users(own_server: Callable[..., Shardis]) -> None:
    server = own_server(shards=2, workers=1)
    with server.client() as client:
        client.call("ACL", "SETUSER", "u", "on", "nopass", "+get", "+eval", "~*")
        worker, shard = server.worker_pids()[0], server.shard_pids()[0]
        for pid in (shard, worker):
            os.kill(pid, signal.SIGKILL)
    until(lambda: server.answers(), 10, ignoring=())
    with server.client() as client:
        assert client.call("AUTH", "u", "x") == b"+OK\r\n"
        assert client.call("SET", "a", "1").startswith(NOPERM)
        for key in ("a", "b", "c", "d"):
            while (reply := client.call("GET", key)).startswith(b"-LOADING"):
                time.sleep(0.01)
            assert reply == b"$-1\r\n"
            denied = client.call("EVAL", "return redis.call('SET', KEYS[1], 1)", 1, key)
            assert b"ACL failure in script" in denied


@pytest.mark.usefixtures("ours_only")
def test_renamed_commands_are_known_by_their_new_names_only(
    tmp_path: Path, own_server: Callable[..., Shardis]
) -> None:
    path = tmp_path / "redis.conf"
    renames = ('FLUSHALL ""', "CONFIG cfg", "GET fetch", "SET GET")
    path.write_text("".join(f"rename-command {rename}\n" for rename in renames))
    server = own_server(shards=2, extra=("--include", str(path)))
    with server.client() as client:
        unknown = b"-ERR unknown command '%b', with args beginning with: "
        assert client.call("FLUSHALL") == unknown % b"FLUSHALL" + b"\r\n"
        assert client.call("config", "get", "port").startswith(unknown % b"config")
        assert client.call("CFG", "GET", "hz") == b"*2\r\n$2\r\nhz\r\n$2\r\n10\r\n"
        assert client.call("cfg", "nosuch").startswith(b"-ERR unknown subcommand 'nosuch'")
        assert client.call("GET", "a", "1") == b"+OK\r\n"
        assert client.call("GET", "big", "x" * 100_000) == b"+OK\r\n"
        assert client.call("fetch", "a") == b"$1\r\n1\r\n"
        assert len(client.call("fetch", "big")) > 100_000
        assert client.call("SET", "a", "1").startswith(unknown % b"SET")
        client.send(b"MULTI\r\nget a 2\r\nfetch a\r\nfetch b\r\nEXEC\r\n")
        assert [client.read_reply() for _ in range(5)][-1] == b"*3\r\n+OK\r\n$1\r\n2\r\n$-1\r\n"
        assert b"Unknown" in client.call("EVAL", "return redis.call('FLUSHALL')", 0)
        # As in Redis, a command is looked up by its new name, but shown under its original name.
        listed = client.call("COMMAND", "LIST")
        assert b"\r\nflushall\r\n" not in listed
        assert b"\r\nconfig|get\r\n" in listed
        names = ("flushall", "fetch", "get", "cfg|get", "config")
        infos = client.call("COMMAND", "INFO", *names)
        found = re.findall(rb"\*-1\r\n|\$-1\r\n|\*10\r\n\$\d+\r\n(\S+)", infos)
        assert found == [b"", b"get", b"set", b"config|get", b""]
        assert client.call("COMMAND", "GETKEYS", "fetch", "a") == b"*1\r\n$1\r\na\r\n"
    path.write_text("rename-command nosuch x\n")
    with pytest.raises(ServerError, match="No such command in rename-command"):
        own_server(extra=("--include", str(path)))


@pytest.mark.usefixtures("ours_only")
@pytest.mark.parametrize(("run", "get"), [("RUN", "GET"), ("EVAL", "FETCH")])
def test_renamed_commands_survive_a_script_that_leaves_its_shard(own_server, run, get):
    rename = ("EVAL", run) if run != "EVAL" else ("GET", get)
    server = own_server(shards=4, extra=("--rename-command", *rename))
    with server.client() as client:
        replies = client.pipeline([(run, "return redis.call('INCR', 'b')", 1, "a"), (get, "a")])
        assert replies == [b":1\r\n", b"$-1\r\n"]


@pytest.mark.usefixtures("ours_only")
def test_the_largest_clients_go_first_over_all_workers(own_server: Callable[..., Shardis]) -> None:
    server = own_server(workers=2, shards=1)
    with server.client() as admin:
        admin.call("CLIENT", "NO-EVICT", "ON")
        clients = [server.client() for _ in range(8)]
        sizes = [100_000 * (number + 1) for number in range(8)]
        for client, size in zip(clients, sizes, strict=True):
            client.send(b"*2\r\n$4\r\nECHO\r\n$%d\r\n%b" % (size + 10, b"x" * size))
        time.sleep(0.2)
        assert admin.call("CONFIG", "SET", "maxmemory-clients", "2500000") == b"+OK\r\n"
        for _ in attempts(10):
            if (left := admin.call("CLIENT", "LIST").count(b"id=")) != 9:
                break
        assert 3 < left < 9
        stayed = []
        for client in clients:
            client.send(b"x" * 10 + b"\r\n")
            try:
                stayed.append(client.read_reply().startswith(b"$"))
            except OSError:
                stayed.append(False)
            client.close()
        assert stayed == sorted(stayed, reverse=True), "a smaller one went before a larger one"
        evicted = admin.call("INFO", "stats").partition(b"evicted_clients:")[2].split(b"\r\n")[0]
        assert int(evicted) == stayed.count(False) > 0
