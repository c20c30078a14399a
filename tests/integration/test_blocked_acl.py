"""A blocked command is checked against its user's current ACL rules when it wakes up."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.patience import until
from tests.support.resp_client import encode
from tests.support.servers import Configuration, Server, Shardis

pytestmark = pytest.mark.long

PUSH, ADD, APPEND = "RPUSH a element", "ZADD a 1 element", "XADD a 1-1 field element"
WAKERS = {
    "BLPOP a OTHER 0": PUSH,
    "BRPOP OTHER a 0": PUSH,
    "BLMPOP 0 2 a OTHER LEFT": PUSH,
    "BLMOVE a OTHER LEFT LEFT 0": PUSH,
    "BRPOPLPUSH a OTHER 0": PUSH,
    "BZPOPMIN a OTHER 0": ADD,
    "BZPOPMAX OTHER a 0": ADD,
    "BZMPOP 0 2 a OTHER MIN": ADD,
    "XREAD BLOCK 0 STREAMS a OTHER $ $": APPEND,
    "XREADGROUP GROUP g c BLOCK 0 STREAMS a OTHER > >": APPEND,
}


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    started = Shardis(Configuration(shards=3, workers=2, extra=("--appendonly", "yes"))).start()
    yield started
    started.kill()


@pytest.mark.parametrize("rule", ["resetkeys", "resetkeys ~a", "-@blocking"])
@pytest.mark.parametrize("other", ["{a}2", "b"], ids=["one shard", "two shards"])
@pytest.mark.parametrize("command", WAKERS)
def test_a_revoked_client_gets_noperm_and_the_next_one_is_served(
    server: Server, command: str, other: str, rule: str
) -> None:
    args = command.replace("OTHER", other).split()
    with server.client() as admin, server.client() as revoked, server.client() as permitted:
        admin.pipeline([["FLUSHALL"], ["CONFIG", "RESETSTAT"], ["ACL", "LOG", "RESET"]])
        admin.call("ACL", "SETUSER", "u", "reset", "on", "nopass", "~*", "+@all")
        for key in ("a", other) if args[0] == "XREADGROUP" else ():
            admin.call("XGROUP", "CREATE", key, "g", "$", "MKSTREAM")
        assert revoked.call("AUTH", "u", "any") == b"+OK\r\n"
        revoked.send(encode(*args))
        until(lambda: "blocked_clients:1" in server.info("clients"), 10)
        permitted.send(encode(*args))
        until(lambda: "blocked_clients:2" in server.info("clients"), 10)

        assert admin.call("ACL", "SETUSER", "u", *rule.split()) == b"+OK\r\n"
        admin.call(*WAKERS[command].split())

        assert revoked.read_reply().startswith(b"-NOPERM ")
        assert b"element" in permitted.read_reply()
        assert revoked.call("PING") == b"+PONG\r\n"
        assert admin.call("ACL", "LOG").startswith(b"*1\r\n")
        assert "rejected_calls=1,failed_calls=0" in server.info("commandstats")
