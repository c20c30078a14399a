"""Use what each recipe of CONTRIBUTING.md adds. test_recipes.py runs these in its scratch copy."""

from __future__ import annotations

from router.config import Config, scopes
from tests.meta.sources import ROOT
from tests.support.datasets import ask
from tests.support.replicas import OK, await_sync, call, follow, running
from tests.support.resp_client import encode

A, B, C = "{a}", "{b}", "{c}"  # on three different shards


def test_the_new_directive(tmp_path):
    name = "login-timeout"
    with running(f"--{name}", "5") as server:
        assert call(server, "CONFIG", "GET", name) == encode(name, 5)
        assert call(server, "CONFIG", "SET", name, 7) == OK
        assert b"between 0 and 3600" in call(server, "CONFIG", "SET", name, 3601)
        assert call(server, "CONFIG", "GET", "login-*") == encode(name, 7)
    config = Config(file=str(tmp_path / "shardis.conf"))
    config.load(f"{name} 9")
    config.rewrite()
    assert f"\n{name} 9\n" in (tmp_path / "shardis.conf").read_text()
    assert name in scopes.SHARED
    page = (ROOT / "docs/reference/directives.md").read_text()
    clients = page.partition("\n## Clients\n")[2].partition("\n## ")[0]
    assert f"| `{name}` | Seconds that a new client has" in clients


def test_the_new_command():
    with running(shards=3) as primary, running() as replica, primary.client() as client:
        follow(replica, primary)
        ask(client, "MSET", A, "x", B, "yz")
        assert client.call("CONCAT", C, A, "missing", B) == b":3\r\n"
        assert client.pipeline([["MULTI"], ["CONCAT", A, C, B], ["EXEC"]])[-1] == b"*1\r\n:5\r\n"
        assert (
            client.call("EVAL", "return redis.call('CONCAT', unpack(KEYS))", 3, B, A, C)
            == b":8\r\n"
        )
        await_sync(primary, replica)
        assert call(replica, "MGET", A, B, C) == encode("xyzyz", "xyzyzxyz", "xyz")


def test_the_new_data_type():
    with running("--appendonly", "yes", shards=3) as primary, running() as replica:
        assert call(primary, "TALLY.INCR", A, 10, 3) == b":1\r\n"
        follow(replica, primary)
        assert call(primary, "TALLY.INCR", A, 10, 13) == b":2\r\n"
        assert call(primary, "RENAME", A, B) == OK
        await_sync(primary, replica)
        assert call(replica, "TYPE", B) == b"+tallytype\r\n"
        assert call(replica, "DUMP", B) == call(primary, "DUMP", B)
        for count, reload in enumerate(("LOADAOF", "RELOAD"), 3):
            assert call(primary, "DEBUG", reload) == OK
            assert call(primary, "TALLY.INCR", B, 10, 3) == b":%d\r\n" % count
        assert call(primary, "GET", B).startswith(b"-WRONGTYPE")
        assert call(primary, "ACL", "CAT", "tally") == encode("tally.incr")
