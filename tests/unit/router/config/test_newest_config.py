"""The directives and ACL rules of Redis 8.12 and Valkey 9.2 load, or are refused with a reason.

names.json has what Redis 8.12.2 and Valkey 9.2.2 answered to COMMAND LIST and ACL CAT, and the
lines that they wrote for DEBUG CONFIG-REWRITE-FORCE-ALL.
"""

from __future__ import annotations

import json

import pytest

from router.acl.users import Acl, UsersError
from router.config import Config, ConfigError, SetError
from router.table import full_table
from sessions.acl.renames import renames_of
from tests.support.newest_rdb import RECORDED

RELEASES = json.loads((RECORDED / "names.json").read_text())
TABLE = full_table()
NODE = "cluster-enabled yes\ncluster-member server\n"
PROTECTION = "cluster-bus-port-protected-mode"


def loaded(text):
    config = Config()
    config.load(text)
    return config


@pytest.mark.parametrize("release", RELEASES)
def test_every_directive_loads_with_its_default(release):
    config = loaded("\n".join(RELEASES[release]["config"]))
    assert {"off-cpu-tracking", "repl-throttling-enabled"} & set(config.accepted)


@pytest.mark.parametrize("release", RELEASES)
def test_rules_and_renames_may_name_every_command(release):
    commands, categories = (RELEASES[release][kind].split() for kind in ("commands", "categories"))
    names = [*commands, *(f"@{name}" for name in categories)]
    for sign in "+-":
        rules = " ".join(sign + name for name in names)
        acl = Acl(loaded(f"user app on ~* resetroles {rules}"), TABLE)
        assert acl.permits(b"app", [b"GET", b"k"]) == (sign == "+")
    assert renames_of([[name, ""] for name in commands if "|" not in name], TABLE)[b"GET"] == b""
    with pytest.raises(UsersError, match="Unknown command"):
        Acl(loaded("user app -backups"), TABLE)


@pytest.mark.parametrize(
    "line",
    [
        *("bitmap-default-roaring yes", "maxclients-reserved 8", "preload-file rdb:/a.rdb"),
        *("tls-expected-peer-name a.example", "tls-groups X25519", "tls-alt-cert-file a.crt"),
        *("tls-alt-key-file a.key", "tls-alt-key-file-pass secret", "role reader +@read"),
    ],
)
def test_a_promise_that_would_not_be_kept_is_refused(line):
    with pytest.raises(ConfigError, match="not supported") as caught:
        loaded(line)
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize("line", ["role reader +@read", "user app on role=reader"])
def test_roles_in_an_acl_file_are_refused(tmp_path, line):
    (path := tmp_path / "users.acl").write_text(line)
    with pytest.raises(UsersError, match="roles are not supported"):
        Acl(loaded(f"aclfile {path}"), TABLE)


def test_valkeys_compression_algorithms_mean_yes():
    assert loaded("rdbcompression no\nrdbcompression zstd")["rdbcompression"] is True


def test_a_protected_bus_needs_tls():
    loaded(f"{PROTECTION} yes")  # there is no bus
    with pytest.raises(ConfigError, match="requires tls-cluster"):
        loaded(f"{NODE}{PROTECTION} yes")
    for text, name, value in [
        (NODE, PROTECTION, b"yes"),
        (f"{NODE}{PROTECTION} yes\ntls-cluster yes", "tls-cluster", b"no"),
    ]:
        with pytest.raises(SetError, match=f"'{name}'.*requires tls-cluster"):
            loaded(text).prepare([(name.encode(), value)])
