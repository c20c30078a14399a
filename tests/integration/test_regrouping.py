"""Changes the key groups of a running single-shard server, then adds shards or restarts it.

A key group is a rule that keeps keys with a common prefix in one slot.
"""

from __future__ import annotations

import json
import os
import signal
from pathlib import Path

import pytest

from tests.support.durable import LOGGED, ours, started
from tests.support.key_groups import check, fill, rules_of, sample_data
from tests.support.patience import until
from tests.support.replicas import await_sync, call, follow
from tests.support.resp_client import bulk, encode, integer, parse
from tests.support.servers import Server
from tests.support.shardctl import as_json, shardctl

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]
DATA = sample_data()
OK = b"+OK\r\n"
AT_ONCE = ("--repl-diskless-sync-delay", "0")


def status(server: Server, subcommand: str) -> dict:
    return json.loads(parse(call(server, "SHARDIS", subcommand)).value)


def regroup(server: Server, *words: str) -> None:
    assert call(server, "SHARDIS", "REGROUP", *words) == OK
    until(lambda: not status(server, "KEY-GROUPS")["regrouping"])
    assert not status(server, "KEY-GROUPS")["error"]


def resize(server: Server, count: int) -> None:
    assert call(server, "CONFIG", "SET", "shards", count) == OK
    until(lambda: not status(server, "SHARDS")["changing"])
    assert status(server, "SHARDS")["shards"] == count


def test_clients_and_indexes_outlast_a_change_and_a_split(tmp_path: Path) -> None:
    with started(ours(tmp_path)) as server, server.client() as queued, server.client() as blocked:
        fill(server, DATA)
        assert call(server, "FT.CREATE", "i", "PREFIX", 1, "plain", "SCHEMA", "n", "NUMERIC") == OK
        with server.client() as client:
            client.pipeline(("HSET", f"plain-doc{n}", "n", n) for n in range(30))
        names = [f"plain-new{n}" for n in range(8)]
        queued.pipeline([("WATCH", "plain0-0"), ("MULTI",), *(("INCR", name) for name in names)])
        blocked.send(encode("BLPOP", "plain-list", 0))
        pids = server.pids()
        active = as_json(server, "key-groups", "add", "plain", "{x}")["active"]
        assert active[1] == {"prefix": "plain", "tag": "x"}
        assert rules_of(server) == "bull: 2 plain {x}"
        assert server.pids() == pids
        resize(server, 2)
        assert queued.call("EXEC") == b"*8\r\n" + integer(1) * 8
        call(server, "RPUSH", "plain-list", 1)
        assert blocked.read_reply() == b"*2\r\n" + bulk(b"plain-list") + bulk(b"1")
        assert call(server, "FT.SEARCH", "i", "*", "LIMIT", 0, 0) == b"*1\r\n:30\r\n"
        assert call(server, "DEL", *names, *(f"plain-doc{n}" for n in range(30))) == integer(38)
        check(server, DATA)
        assert b"one shard" in call(server, "SHARDIS", "REGROUP", "plain")


@pytest.mark.parametrize("first_count", [1, 2])
def test_a_restart_after_a_change_and_a_split_converts_nothing(
    first_count: int, tmp_path: Path
) -> None:
    with started(ours(tmp_path, *LOGGED, shards=first_count, workers=1)) as server:
        fill(server, DATA)
        resize(server, 1)
        regroup(server, "jobs:", "2")
        regroup(server, "bull:")
        killed = server.shard_pids()[0]
        os.kill(killed, signal.SIGKILL)
        until(lambda: server.shard_pids().get(0, killed) != killed)
        check(server, DATA)
        regroup(server, "plain", "1x-")
        resize(server, 3)
        check(server, DATA)
        assert "resharding" not in server.log(1000).lower()
    with started(ours(tmp_path, *LOGGED, shards=3, workers=1)) as server:
        check(server, DATA)
        assert rules_of(server) == "jobs: 2 plain 1x-"
        assert "Key groups changed" not in server.log(1000)
        assert not (tmp_path / "before-resharding" / "shard-0").exists()


def test_watched_and_tracked_keys_stay_so(own_server) -> None:
    server = own_server(shards=1, workers=1)
    with server.client(resp=3) as client:
        client.pipeline([("CLIENT", "TRACKING", "ON"), ("GET", "jobs:1:2"), ("WATCH", "jobs:1:2")])
        regroup(server, "jobs:", "2")
        assert client.call("PING") == b"+PONG\r\n"
        call(server, "SET", "jobs:1:2", 1)
        assert client.read_reply().endswith(b"invalidate\r\n*1\r\n" + bulk(b"jobs:1:2"))
        assert client.pipeline([("MULTI",), ("EXEC",)]) == [OK, b"_\r\n"]


def test_a_split_waits_for_a_change_but_an_admin_block_does_not(tmp_path: Path) -> None:
    with started(ours(tmp_path, workers=1)) as server, server.client() as client:
        fill(server, DATA)
        client.call("DEBUG", "POPULATE", 20_000, "jobs")
        block = [("MULTI",), ("CONFIG", "SET", "appendonly", "yes"), ("EXEC",)]
        replies = client.pipeline([("SHARDIS", "REGROUP", "jobs:", "{x}"), *block])
        assert replies[-1] == b"*1\r\n" + OK
        until(lambda: not status(server, "KEY-GROUPS")["regrouping"])
        assert client.call("SHARDIS", "REGROUP", "jobs:") == OK
        resize(server, 2)
        check(server, DATA | {b"jobs:%d" % n: b"value:%d" % n for n in range(20_000)})


def test_a_replica_routes_by_its_new_rules(own_server) -> None:
    primary, replica = (own_server(shards=1, workers=1, extra=AT_ONCE) for _ in range(2))
    follow(replica, primary)
    fill(primary, dict.fromkeys(DATA, b"old"))
    await_sync(primary, replica)
    regroup(replica, "jobs:", "2")
    regroup(primary, "plain", "{x}")
    resize(replica, 2)
    fill(primary, DATA)
    await_sync(primary, replica)
    check(replica, DATA)


def test_learned_rules_stay_marked_until_the_operator_adds_them(tmp_path: Path) -> None:
    (tmp_path / "shards.groups").write_text("a:=1,b:=1\nlearned a:=1,b:=1\n")
    with started(ours(tmp_path, workers=1)) as server:
        fill(server, DATA)
        regroup(server, "b:", "1")
        regroup(server, "jobs:", "2")
        as_json(server, "upgrade", "--grace", 0)
        check(server, DATA)
        lines = ["key-group a: 1  (learned)", "key-group b: 1", "key-group jobs: 2"]
        assert shardctl(server, "key-groups").stdout.splitlines() == lines


def test_rules_that_cannot_be_stored_are_not_applied(tmp_path: Path) -> None:
    with started(ours(tmp_path, "--key-group", "jobs:", "2", workers=1)) as server:
        assert call(server, "SHARDIS", "REGROUP", "a:", "2x").startswith(b"-ERR the number")
        assert call(server, "SHARDIS", "REGROUP", "a:", 1, 2) == b"-ERR syntax error\r\n"
        done = shardctl(server, "key-groups", "add", "a:", 1)
        assert done.returncode
        assert "Set it to 'a: 1 jobs: 2' there" in done.stderr
        assert rules_of(server) == "jobs: 2"
