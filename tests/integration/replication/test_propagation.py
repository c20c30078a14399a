"""Tests exactly which commands a primary sends to its replicas for particular writes."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from scripts import oracles
from tests.support.patience import until
from tests.support.replicas import OK, PATIENCE_SECONDS, ManualReplica, await_info, running
from tests.support.resp_client import RespClient, bulk, encode, parse
from tests.support.servers import Shardis

CAUSES = ("expire", "eviction", "server-del")


@pytest.fixture(scope="module")
def primary() -> Iterator[Shardis]:
    with running("--appendonly", "yes", "--maxmemory-policy", "allkeys-lru", shards=3) as server:
        yield server


@pytest.fixture
def client(primary: Shardis) -> Iterator[RespClient]:
    primary.flush()
    with primary.client(PATIENCE_SECONDS) as client:
        yield client
        client.call("CONFIG", "SET", "lazyfree-lazy-expire", "no")


@pytest.fixture
def replica(primary: Shardis, client: RespClient) -> Iterator[ManualReplica]:
    with ManualReplica(primary) as replica:
        yield replica.sync()


def sent(client: RespClient, replica: ManualReplica) -> list[str]:
    client.call("PUBLISH", "end", "")
    commands = replica.read_through(b"PUBLISH")[:-1]
    return [b" ".join(args).decode() for args in commands if args[0] != b"SELECT"]


@pytest.mark.parametrize("lazy", CAUSES)
def test_lazyfree_directives_choose_unlink(
    client: RespClient, replica: ManualReplica, lazy: str
) -> None:
    for cause in CAUSES:
        client.call("CONFIG", "SET", f"lazyfree-lazy-{cause}", "yes" if cause == lazy else "no")
    client.call("SADD", "server-del", 1)
    dump = parse(client.call("DUMP", "server-del")).value
    for command in (
        ("SPOP", "server-del", 2),
        ("SET", "server-del", 1),
        ("RESTORE", "server-del", 1, dump, "REPLACE", "ABSTTL"),
        ("SET", "expire", 1),
        ("EXPIRE", "expire", -1),
        ("SET", "expire", 1),
        ("GETEX", "expire", "PXAT", 1),
        ("SET", "expire", 1, "PX", 1),
    ):
        client.call(*command)
    until(lambda: client.call("EXISTS", "expire") == b":0\r\n")
    client.call("SET", "eviction", 1)
    client.call("CONFIG", "SET", "maxmemory", 1)
    until(lambda: client.call("DBSIZE") == b":0\r\n")
    client.call("CONFIG", "SET", "maxmemory", 0)
    keys = ["server-del"] * 2 + ["expire"] * 3 + ["eviction"]
    deletions = [line for line in sent(client, replica) if line.startswith(("DEL", "UNLINK"))]
    assert deletions == [f"{'UNLINK' if key == lazy else 'DEL'} {key}" for key in keys]


@pytest.mark.parametrize("diskless", ["no", "yes"])
@pytest.mark.skipif(not oracles.tool("redis-cli"), reason="no redis-cli in PATH")
def test_redis_cli_prints_the_stream(
    primary: Shardis, client: RespClient, diskless: str, tmp_path: Path
) -> None:
    client.call("CONFIG", "SET", "repl-diskless-sync", diskless)
    command = [str(oracles.tool("redis-cli")), "-p", str(primary.port), "--replica"]
    path = tmp_path / "output"
    with path.open("wb") as output, subprocess.Popen(command, stdout=output, stderr=output) as cli:
        try:
            until(lambda: "Logging commands" in path.read_text())
            client.call("SET", "k", "v")
            until(lambda: '"SET","k","v"' in path.read_text())
        finally:
            cli.kill()


@pytest.mark.parametrize("move", ["RPOPLPUSH a b", "LMOVE a c LEFT RIGHT", "LMOVE c a RIGHT LEFT"])
def test_a_move_between_shards_is_sent_as_one_command(
    primary: Shardis, client: RespClient, replica: ManualReplica, move: str
) -> None:
    blocking = f"B{move} 0".split()
    source, target = blocking[1:3]
    with primary.client(PATIENCE_SECONDS) as waiter:
        waiter.send(encode(*blocking))
        await_info(primary, "clients", blocked_clients=1)
        client.call("RPUSH", source, 1, 1, 1)
        assert waiter.read_reply() == bulk(b"1")
    client.call("SET", target, 1, "PXAT", 1)
    assert client.call(*blocking) == bulk(b"1")
    commands = [line for line in sent(client, replica) if line not in ("MULTI", "EXEC")]
    assert commands == [
        f"RPUSH {source} 1 1 1",
        move,
        f"SET {target} 1 PXAT 1",
        f"DEL {target}",
        move,
    ]
    assert client.call("DEBUG", "LOADAOF") == OK
    assert client.pipeline([("LLEN", source), ("LLEN", target)]) == [b":1\r\n"] * 2
