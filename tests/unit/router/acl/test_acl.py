"""Tests ACL rules: applying them, printing them as Redis 7.2 does, and loading them from files."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from router.acl.log import AclLog
from router.acl.users import Acl, UsersError
from router.config import Config
from router.config.reader import ERRORS_MAX
from router.table import full_table

TABLE = full_table()


def acl(*lines: str, **values: str) -> Acl:
    config = Config()
    config.load("\n".join(lines))
    config.values.update(values)
    return Acl(config, TABLE)


# The expected values are the "commands" field of ACL GETUSER in Redis 7.2.6.
@pytest.mark.parametrize(
    ("rules", "commands"),
    [
        ("", "-@all"),
        ("+@all -get +get", "+@all +get"),
        ("+get +set -get", "-@all +set -get"),
        ("+@read +@write -@read", "-@all +@write -@read"),
        ("+config|get +config|set -config", "-@all -config"),
        ("+config -config|get +config|get", "-@all +config +config|get"),
        ("+GET +@STRING +Config|Get", "-@all +get +@string +config|get"),
        ("+select|0 +SELECT|1 +select|0", "-@all +select|1 +select|0"),
        ("+@all -@all +ping", "-@all +ping"),
        ("nocommands allcommands -debug", "+@all -debug"),
    ],
)
def test_commands_are_described_by_the_rules_that_count(rules: str, commands: str) -> None:
    users = acl()
    users.set_user(b"u", rules.encode().split())
    assert users.users[b"u"].selectors[0].describe_commands().decode() == commands


def test_a_description_makes_the_same_user_again() -> None:
    users = acl()
    users.set_user(b"u", b">x %R~a %W~a ~b* &c +@read -get (~x +set) off".split())
    described = users.users[b"u"].describe()
    users.set_user(b"v", described.split(b" "))
    assert users.users[b"v"].describe() == described


def test_users_of_the_configuration_file(tmp_path: Path) -> None:
    users = acl("requirepass secret", "user alice on nopass +@all ~*", "user default off")
    assert [user.name for user in users.sorted()] == [b"alice", b"default"]
    assert users.default.flags == [b"off", b"sanitize-payload"]
    with pytest.raises(
        UsersError, match=r"Error loading ACL rule '[+]nosuch' for the user named 'a'"
    ):
        acl("user a +nosuch")
    with pytest.raises(UsersError, match="Only one of the two can be used"):
        acl("user a on", f"aclfile {tmp_path}/users.acl")
    with pytest.raises(UsersError, match="No such file"):
        acl(f"aclfile {tmp_path}/users.acl")


def test_an_acl_file_counts_as_a_whole_or_not_at_all(tmp_path: Path) -> None:
    path = tmp_path / "users.acl"
    path.write_text("user alice on nopass +get ~a*\n\n  user bob on (~x +set) >pw  \n")
    users = acl(f"aclfile {path}")
    assert sorted(users.users) == [b"alice", b"bob", b"default"]
    before = users.lines()
    asyncio.run(users.save_file())
    assert path.read_bytes() == b"".join(line + b"\n" for line in before)
    path.write_text(
        "user alice +nosuch +none\nnot a user\nuser bob word +x\nuser bob\nuser c (~x\n"
    )
    with pytest.raises(UsersError) as caught:
        users.load_file()
    unknown = "Unknown command or category name in ACL"
    assert str(caught.value) == (
        f"{path}:1: Error in applying operation '+nosuch': {unknown}. "
        f"{path}:1: Error in applying operation '+none': {unknown}. "
        f"{path}:2 should start with user keyword followed by the username. "
        f"{path}:3: Syntax error. {path}:3: Error in applying operation '+x': {unknown}. "
        f"WARNING: Duplicate user 'bob' found on line 4. "
        f"{path}:5: Unmatched parenthesis in selector definition."
        "WARNING: ACL errors detected, no change to the previously active ACL rules was performed"
    )
    assert users.lines() == before


def test_users_who_lose_channels_are_told() -> None:
    users = acl()
    users.set_user(b"u", [b"&a", b"&b"])

    def left(*rules: bytes) -> list[bytes] | None:
        (changed,) = users.set_user(b"u", rules)["changed"]
        found: list[bytes] | None = changed[-1]
        return found

    assert left(b"&c") is None
    assert left(b"resetchannels", b"&c", b"&b") == [b"c", b"b"]
    assert left(b"resetchannels", b"(&b", b"&c)") is None
    assert left(b"allchannels") is None
    assert left(b"resetchannels", b"clearselectors") == []


def test_the_log_puts_what_processes_have_noted_into_one_order() -> None:
    log = AclLog()
    second = 1_000_000_000
    one = ["key", "toplevel", b"a", b"u", b"id=1", 1 * second, 4 * second, 2, 0]
    two = ["key", "toplevel", b"b", b"u", b"id=2", 2 * second, 2 * second, 1, 0]
    log.gather([[one], None, [two]], 128)
    assert [(entry.subject, entry.count, entry.number) for entry in log.entries] == [
        (b"b", 1, 1), (b"a", 2, 0),
    ]  # fmt: skip
    later = ["key", "toplevel", b"b", b"u", b"id=3", 50 * second, 50 * second, 3, 0]
    much_later = ["key", "toplevel", b"b", b"u", b"id=3", 150 * second, 150 * second, 1, 0]
    log.gather([[later]], 128)
    log.gather([[much_later]], 2)
    assert [(entry.subject, entry.count, entry.number) for entry in log.entries] == [
        (b"b", 4, 1), (b"b", 1, 2),
    ]  # fmt: skip


def test_a_file_that_is_no_acl_file_gets_a_short_error(tmp_path):
    (path := tmp_path / "server.log").write_text("1:M Ready to accept connections\n" * 100_000)
    with pytest.raises(UsersError, match="Further errors are not shown") as caught:
        acl(f"aclfile {path}")
    assert str(caught.value).count("should start with") == ERRORS_MAX
    with pytest.raises(UsersError, match="File too large"):
        acl("aclfile /dev/zero")
