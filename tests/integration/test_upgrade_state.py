"""An upgrade keeps the settings and users that were changed at run time, passwords included."""

from __future__ import annotations

import json
import socket
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from router.acl.users import Acl
from router.command_line import read_command_line
from router.control.lifecycle.legacy_state import probe
from router.control.lifecycle.upgrade_new import UpgradeError
from router.table import full_table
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


def probed(server: Shardis) -> Acl:
    """Query `server` for its ACL users and settings, and return them in a new Acl.

    A live upgrade gets them this way if the old server cannot hand them over.
    """
    config = read_command_line(server.command()[3:])
    acl = Acl(config, full_table())
    address = ("127.0.0.1", server.tls_port or server.port)
    listener = Mock(kind=server.transport, family=socket.AF_INET, getsockname=lambda: address)
    probe(config, acl, [listener], server.pid).restore(config, acl)
    return acl


@pytest.mark.parametrize("transport", ["tcp", "tls"])
@pytest.mark.parametrize("password", ["", "configured"])
def test_an_older_server_is_queried_for_its_state(
    own_server, file: Path, transport: str, password: str
) -> None:
    server = own_server(transport=transport)
    server.configuration = replace(server.configuration, extra=("--requirepass", password))
    with server.client() as client:
        client.call("CONFIG", "SET", "maxmemory", "2gb", "timeout", 700, "requirepass", password)
        client.call("ACL", "SETUSER", "u", "on", ">x", "(~b +set)")
        acl = probed(server)
        assert acl.config["maxmemory"] == 2 << 30
        assert acl.permits(b"u", [b"SET", b"b", b"1"])

        for lock, unlock in (
            (("resetpass", ">new"), (f">{password}" if password else "nopass",)),
            (("-config",), ("+@all",)),
        ):
            assert client.call("ACL", "SETUSER", "default", *lock) == OK
            with pytest.raises(UpgradeError, match="CONFIG REWRITE"):
                probed(server)
            assert client.call("ACL", "SETUSER", "default", *unlock) == OK

        file.write_text("hz 30\n")
        config = probed(server).config
        assert (config["hz"], config["timeout"]) == (30, 700)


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
