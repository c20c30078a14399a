"""Tests the ACL permissions of the SHARDIS command."""

import pytest

from tests.support.shardctl import as_json

pytestmark = pytest.mark.long

OK = b"+OK\r\n"
GOVERNED = {  # as docs/reference/security.md lists them
    "shutdown": ["RESTART", "RESTARTS", "UPGRADE", "UPGRADE-STATUS"],
    "bgsave": ["BACKUP", "MOVE", "MOVES", "CANCEL-MOVE", "SLOT-KEYS", "SHARDS", "REMOVE-SHARD"],
}
NAMES = [name for names in GOVERNED.values() for name in names]
ARGUMENTS = {
    "MOVE": ("1", "0"),
    "CANCEL-MOVE": ("1",),
    "REMOVE-SHARD": ("1",),
    "RESTART": ("0", "shard 0"),
    "UPGRADE": ("0",),
}


@pytest.mark.parametrize("cluster", ["no", "yes"])
def test_bgsave_and_shutdown_grant_no_admin_operation(own_server, cluster: str) -> None:
    server = own_server(
        shards=2, workers=2, extra=("--cluster-enabled", "yes") * (cluster == "yes")
    )
    port = server.node(1) if cluster == "yes" else server
    with server.client() as root, port.client() as user:
        rules = ("on", ">pw", "+bgsave", "+shutdown", "+@transaction")
        assert root.call("ACL", "SETUSER", "u", *rules) == OK
        assert user.call("AUTH", "u", "pw") == OK
        for name in NAMES:
            denied = f"User u has no permissions to run the 'shardis|{name.lower()}' command\r\n"
            call = ("SHARDIS", name, *ARGUMENTS.get(name, ()))
            assert user.call(*call).decode() == f"-NOPERM {denied}"
            assert root.call("ACL", "DRYRUN", "u", *call).decode().endswith(denied)
        assert b"acl_access_denied_cmd:%d\r" % len(NAMES) in root.call("INFO", "stats")
        root.call("ACL", "LOG", "RESET")
        assert b"-NOPERM" in user.pipeline([("MULTI",), ("SHARDIS", "MOVE", 1, 0), ("EXEC",)])[1]
        entry = root.call("ACL", "LOG")
        assert b"\r\nshardis|move\r\n" in entry
        assert b" addr=" in entry
        assert as_json(server, "moves") == []

        assert root.call("ACL", "SETUSER", "u", "+shardis|move") == OK
        assert user.call("SHARDIS", "MOVE", 1, 0) == b":1\r\n"
        assert user.call("SHARDIS", "MOVE", 1, 1, "RATE", 1000) == b":2\r\n"
        stats = root.call("INFO", "commandstats")
        assert b"cmdstat_shardis|move:calls=2," in stats
        assert b"cmdstat_bgsave" not in stats


def test_help_and_acl_categories_list_every_subcommand(connect) -> None:
    client = connect()
    text, dangerous = client.call("SHARDIS", "HELP"), client.call("ACL", "CAT", "dangerous")
    for name in NAMES:
        assert f"\n+{name}".encode() in text
        assert f"\nshardis|{name.lower()}\r".encode() in dangerous


def test_bad_arguments_are_syntax_errors(connect) -> None:
    client = connect()
    for line in ("MOVE x 0", "MOVE 0 a-b", "MOVE 0 0 RATE", "CANCEL-MOVE x", "UPGRADE -1"):
        assert client.call("SHARDIS", *line.split()) == b"-ERR syntax error\r\n"


def test_bgsave_and_shutdown_take_only_the_arguments_of_redis(connect) -> None:
    client = connect()
    for line in "BGSAVE MOVES", "BGSAVE MOVE 0 0", "SHUTDOWN RESTARTS", "SHUTDOWN UPGRADE 0":
        assert client.call(*line.split()) == b"-ERR syntax error\r\n"


@pytest.mark.parametrize("command", GOVERNED)
def test_a_category_grants_no_subcommand_whose_governing_command_is_denied(own_server, command):
    with own_server().client() as root:
        assert root.call("ACL", "SETUSER", "u", "on", "+@all", f"-{command}") == OK
        for name in NAMES:
            verdict = root.call("ACL", "DRYRUN", "u", "SHARDIS", name, *ARGUMENTS.get(name, ()))
            assert (verdict != OK) == (name in GOVERNED[command]), name


def test_denying_bgsave_or_shutdown_still_denies_their_admin_operations(own_server) -> None:
    server = own_server()
    with server.client() as root, server.client() as user:
        for rules, allowed in {
            "+@all": ["MOVES", "RESTARTS"],
            "+@admin": ["MOVES", "RESTARTS"],
            "+@all -shutdown": ["MOVES"],
            "+@admin -bgsave": ["RESTARTS"],
            "(+@all -bgsave -shutdown)": [],
            "+@all -shutdown +shutdown": ["MOVES", "RESTARTS"],
            "+@all +shardis -bgsave -shutdown": ["MOVES", "RESTARTS"],
            "+@all -bgsave -shutdown +shardis|moves": ["MOVES"],
            "+shardis -@admin": [],
        }.items():
            assert root.call("ACL", "SETUSER", "u", "reset", "on", ">pw", *rules.split()) == OK
            assert user.call("AUTH", "u", "pw") == OK
            for name in ("MOVES", "RESTARTS"):
                expected = b"$" if name in allowed else b"-NOPERM"
                assert user.call("SHARDIS", name).startswith(expected), (rules, name)


def test_renaming_shutdown_still_hides_its_admin_operations(own_server) -> None:
    hidden = ("--rename-command", "shutdown", "secret")
    with own_server(extra=hidden).client() as client:
        assert b"is disabled" in client.call("SHARDIS", "RESTARTS")
        assert client.call("SHARDIS", "MOVES") == b"$2\r\n[]\r\n"
    with own_server(extra=(*hidden, "--rename-command", "shardis", "shardis")).client() as client:
        assert client.call("SHARDIS", "RESTARTS") == b"$2\r\n[]\r\n"
