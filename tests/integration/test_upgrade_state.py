"""An upgrade keeps the settings and users that were changed at run time, passwords included."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.support.patience import until
from tests.support.replicas import call
from tests.support.servers import Shardis
from tests.support.shardctl import as_json

pytestmark = pytest.mark.extended

OK = b"+OK\r\n"


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The config file of the servers that the test starts."""
    path = tmp_path / "server.conf"
    path.write_text("maxmemory 1gb\nhz 20\n")
    command = Shardis.command
    monkeypatch.setattr(
        Shardis, "command", lambda self: [*command(self)[:3], str(path), *command(self)[3:]]
    )
    return path


def test_runtime_changes_and_file_edits_both_survive(own_server, file: Path) -> None:
    server = own_server(shards=2, workers=2, extra=("--appendonly", "yes"))
    as_json(server, "shards", "add")
    with server.client() as client:
        assert client.call("MSET", "a", 1, "b", 2, "c", 3) == OK
        assert client.call("ACL", "SETUSER", "u", "on", ">x", "~a", "+get", "(~b +set)") == OK
        assert client.call("CONFIG", "SET", "maxmemory", "2gb", "requirepass", "secret") == OK
        users = client.call("ACL", "LIST")
    file.write_text("maxmemory 1gb\nhz 30\n")
    login = ("--password", "secret")
    for _ in range(2):
        assert as_json(server, "upgrade", *login)["state"] == "done"
        with server.client() as client:
            assert client.call("GET", "a").startswith(b"-NOAUTH")
            assert client.call("AUTH", "secret") == OK
            assert client.call("ACL", "LIST") == users
            assert client.call("EXISTS", "a", "b", "c") == b":3\r\n"
    found = as_json(server, "config", "get", "maxmemory", "hz", "shards", *login)
    assert found == {"maxmemory": str(2 << 30), "hz": "30", "shards": "3"}
    assert "secret" not in server.log(1000) + file.read_text()
    assert as_json(server, "config", "diff", *login)["requirepass"]["value"] == "(redacted)"
    assert as_json(server, "config", "rewrite", *login) == {"rewritten": True}
    assert 'requirepass "secret"' in file.read_text()


def test_a_password_set_during_an_upgrade_aborts_it(own_server) -> None:
    server = own_server(shards=2, workers=2)
    with server.client() as client:
        calls = [("SHARDIS", "UPGRADE", 1), ("CONFIG", "SET", "requirepass", "late")]
        assert client.pipeline(calls) == [OK, OK]
    until(lambda: "changed meanwhile" in server.log(), 60, server.log, ignoring=())
    with server.client() as client:
        assert client.call("AUTH", "late") == OK
        status = json.loads(client.call("SHARDIS", "UPGRADE-STATUS").split(b"\r\n")[1])
    assert (status["state"], status["pid"]) == ("failed", server.pid)


@pytest.mark.parametrize("shards", [1, 2])
def test_an_upgrade_leaves_a_snapshot_only_where_there_was_one(own_server, shards: int) -> None:
    server = own_server(shards=shards, workers=1, extra=("--save", ""))
    assert call(server, "MSET", "a", 1, "b", 2) == OK
    as_json(server, "upgrade")
    until(lambda: not any(server.directory.rglob("*.rdb")))
    assert call(server, "SAVE") == OK
    as_json(server, "upgrade")
    assert call(server, "EXISTS", "a", "b") == b":2\r\n"
    assert (server.directory / "dump.rdb").exists()
