"""The Lua sandbox is the same in shards and in workers, for scripts and for functions."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.durable import ours, started
from tests.support.servers import Server


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    options = ("--lua-enable-deprecated-api", "no")
    with started(ours(tmp_path_factory.mktemp("lua"), *options, shards=3, workers=2)) as server:
        yield server


@pytest.mark.parametrize("name", ["getfenv", "setfenv", "newproxy"])
@pytest.mark.parametrize("first", ["", "redis.call('DBSIZE')"], ids=["shard", "worker"])
def test_the_deprecated_api_can_be_disabled(server: Server, name: str, first: str) -> None:
    body = f"{first} return type({name})"
    library = f"#!lua name=lib\nredis.register_function('f', function() {body} end)"
    error = f"nonexistent global variable '{name}'".encode()
    with server.client() as client:
        client.call("FUNCTION", "LOAD", "REPLACE", library)
        assert error in client.call("EVAL", body, 1, "a")
        assert error in client.call("FCALL", "f", 1, "a")
        client.call("SCRIPT", "FLUSH")


def test_acl_check_cmd_reads_no_missing_argument(server: Server, oracle: Server) -> None:
    script = "redis.acl_check_cmd('get', 'secret') return redis.acl_check_cmd(unpack(ARGV))"
    commands = ["get", "set a", "set secret", "mset", "eval", "zunionstore", "xread", "publish"]
    replies = []
    for one in (server, oracle):
        with one.client() as admin, one.client() as client:
            admin.call("ACL", "SETUSER", "limited", "on", "nopass", "~a", "+@all")
            client.call("AUTH", "limited", "x")
            asked = commands if one is server else commands[:3]
            replies.append([client.call("EVAL", script, 0, *line.split()) for line in asked])
            admin.call("ACL", "DELUSER", "limited")
    assert replies[0] == replies[1] + [b":1\r\n"] * 5
