"""Tests which settings and ACL users a server has after a live upgrade.

Changes made at run time, such as by CONFIG SET, are merged with edits to the config files.
"""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from router.acl.rules import hashed
from router.acl.users import Acl
from router.command_line import read_command_line
from router.config import DIRECTIVES
from router.control.lifecycle.runtime_state import RuntimeState, as_text, is_carried
from router.control.lifecycle.upgrade_new import UpgradeError
from router.table import full_table

TABLE = full_table()


@pytest.fixture(autouse=True)
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def start(text: str | None, *options: str) -> Acl:
    if text is not None:
        Path("a.conf").write_text(text)
    return Acl(read_command_line(["a.conf", *options]), TABLE)


def upgrade(old: Acl, text: str | None = None, *options: str) -> Acl:
    new = start(text, *options)
    RuntimeState.decode(RuntimeState.capture(old.config, old).encode()).restore(new.config, new)
    return new


@pytest.mark.parametrize(("text", "hz"), [("hz 20", 30), ("hz 40", 40), ("", 30)])
def test_only_a_new_value_in_the_file_overrides_a_runtime_change(text: str, hz: int) -> None:
    old = start("hz 20")
    old.config.commit({"hz": 30})
    assert upgrade(old, text).config["hz"] == hz


def test_a_directive_that_the_old_server_still_had_is_ignored() -> None:
    new = start("native-lane yes")
    RuntimeState({"native-lane": ("yes", "no"), "hz": ("10", "30")}).restore(new.config, new)
    assert new.config["hz"] == 30


def test_config_rewrite_is_not_an_edit() -> None:
    old = start("hz 20", "--timeout", "1")
    old.config.commit({"hz": 30, "timeout": 2})
    old.config.rewrite()
    assert upgrade(old, "hz 20").config["hz"] == 20
    old.config.rewrite()
    old.config.commit({"hz": 20})
    new = upgrade(old, None, "--timeout", "1")
    assert (new.config["hz"], new.config["timeout"]) == (20, 2)


def test_every_kind_of_value_survives() -> None:
    old, new = start('notify-keyspace-events AKn\nmasterauth "\\xff\\x00 x"\nsave ""'), start("")
    names = [one.name for one in DIRECTIVES if is_carried(one.name)]
    state = RuntimeState({name: ("?", as_text(name, old.config[name])) for name in names})
    RuntimeState.decode(state.encode()).restore(new.config, new)
    assert new.config.values == old.config.values


def test_a_setting_that_the_new_version_rejects_aborts_the_upgrade() -> None:
    new = start("")
    with pytest.raises(UpgradeError, match="no-such"):
        RuntimeState({"no-such": ("1", "2")}).restore(new.config, new)


@pytest.mark.parametrize(
    ("text", "password"),
    [("requirepass rotated", b"rotated"), ("", b"live"), ("user default on nopass +get", b"live")],
)
def test_an_edit_can_replace_a_runtime_password_but_not_drop_it(text: str, password: bytes) -> None:
    old = start("requirepass first")
    old.set_password("live")
    user = upgrade(old, text).default
    assert (user.nopass, list(user.passwords)) == (False, [hashed(password)])


def test_users_are_merged_one_by_one() -> None:
    file = Path("users.acl")
    file.write_text("user deleted on >x\nuser revoked on >x\n")
    old = start("aclfile users.acl")
    old.delete([b"deleted"])
    old.set_user(b"revoked", [b"+get"])
    old.set_user(b"\xff", [b"on", b">x", b"%R~a'\xfe", b"+select|1", b'(~b) "~c\'" &d +set)'])
    file.write_text(file.read_text().replace("revoked", "added"))
    new = upgrade(old)
    assert set(new.users) == {b"default", b"added", b"\xff"}
    assert new.users[b"\xff"] == old.users[b"\xff"]


def test_acl_save_is_not_an_edit() -> None:
    Path("users.acl").touch()
    old = start("aclfile users.acl")
    old.set_user(b"u", [b"on", b">x", b"+@all"])
    asyncio.run(old.save_file())
    old.delete([b"u"])
    assert b"u" not in upgrade(old).users


@pytest.mark.parametrize("primary", ["", "h 7", "? 0"])
@pytest.mark.parametrize("edit", ["", "replicaof other 8"])
def test_a_redeployed_file_cannot_change_the_role_in_a_sentinel_group(primary, edit) -> None:
    shared = "sentinel-group main\nsentinel-addresses h:1\n"
    old = start(shared)
    old.config.commit({"replicaof": primary})
    old.config.rewrite()
    assert upgrade(old, shared + edit).config["replicaof"] == primary
