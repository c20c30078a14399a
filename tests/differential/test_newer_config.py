"""Tests loading config and ACL files that were written by Redis 8 and Valkey 9.

Each file must either load, or be refused with an error that gives the reason.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from router.acl.users import Acl, UsersError
from router.config import Config, ConfigError, is_sensitive
from router.config.newer import ALIASES, WITHOUT_EFFECT
from router.table import full_table
from sessions.acl.renames import renames_of
from tests.support.datasets import ask
from tests.support.servers import ROOT, Oracle, Shardis, oracle_binary

pytestmark = pytest.mark.long

TABLE = full_table()


class OracleWithFile(Oracle):
    def command(self) -> list[str]:
        binary, *options = super().command()
        for name in ("server.conf", "users.acl"):
            (self.directory / name).touch()
        return [binary, str(self.directory / "server.conf"), *options, "--aclfile", "users.acl"]


@pytest.fixture(params=["redis8", "valkey9"])
def source(request: pytest.FixtureRequest) -> Iterator[Oracle]:
    server = OracleWithFile(release=request.param)
    server.start()
    yield server
    server.kill()


def loaded(text: str, file: str = "") -> Config:
    config = Config(file)
    config.load(text)
    return config


@pytest.mark.usefixtures("ours_only")
def test_a_rewrite_of_every_directive_and_command_starts_the_server(
    source: Oracle, own_server: Callable[..., Shardis]
) -> None:
    with source.client() as client:
        denied = [b"-" + name for name in ask(client, "COMMAND", "LIST")]
        denied += [b"-@" + name for name in ask(client, "ACL", "CAT")]
        ask(client, "ACL", "SETUSER", "app", "on", ">pw", "+@all", *denied, "(+get ~app:*)")
        ask(client, "ACL", "SAVE")
        ask(client, "CONFIG", "SET", "masterauth", "secret", "slowlog-max-len", 7)
        ask(client, "DEBUG", "CONFIG-REWRITE-FORCE-ALL")
    path = source.directory / "server.conf"
    path.write_text(path.read_text().replace(f"\nport {source.port}\n", "\n"))
    with own_server(extra=("--include", str(path))).client() as client:
        assert ask(client, "CONFIG", "GET", "masterauth")[1] == b"secret"
        assert ask(client, "CONFIG", "GET", "slowlog-max-len")[1] == b"7"
        ask(client, "AUTH", "app", "pw")
        assert client.call("GET", "app:1") == b"$-1\r\n"
        assert client.call("GET", "other").startswith(b"-NOPERM")
        assert client.call("SET", "app:1", 1).startswith(b"-NOPERM")


def test_the_stock_file_of_redis_8_loads() -> None:
    path = Path(oracle_binary("redis8")).parents[1] / "etc/redis.conf"
    if not path.exists():
        pytest.skip("Redis 8 was installed without its redis.conf")
    config = loaded(path.read_text().replace("\ndir ", "\n# dir "))
    assert "array-slice-size" in config.accepted


def test_aliases_are_set_shown_redacted_and_rewritten(tmp_path: Path) -> None:
    path = tmp_path / "valkey.conf"
    path.write_text("PrimaryAuth old\nlog-format logfmt\nrepl-diskless-load flush-before-load\n")
    config = loaded(path.read_text(), str(path))
    assert (config["masterauth"], config["repl-diskless-load"]) == ("old", "on-empty-db")
    config.commit(config.prepare([(b"primaryauth", b"new")]))
    assert config.matching([b"primaryauth"]) == {b"primaryauth": b"new"}
    assert is_sensitive(b"PRIMARYAUTH")
    config.rewrite()
    assert path.read_text().startswith('masterauth "new"\nlog-format logfmt\n')


@pytest.mark.parametrize("line", ["rdma-port 6379", "unixsocketgroup wheel", "import-mode yes"])
def test_a_directive_that_cannot_be_enforced_is_refused(line: str) -> None:
    with pytest.raises(ConfigError, match="is not supported"):
        loaded(line)


@pytest.mark.parametrize("rule", ["db=1,2", "DB=0", "resetdbs", "(+get db=1)"])
def test_database_permissions_are_refused(rule: str, tmp_path: Path) -> None:
    line = f"user app on nopass ~* +@all {rule}"
    (tmp_path / "users.acl").write_text(line)
    for text in (line, f"aclfile {tmp_path / 'users.acl'}"):
        with pytest.raises(UsersError, match="Database permissions"):
            Acl(loaded(text), TABLE)


def test_rules_for_missing_commands_are_kept_and_grant_nothing() -> None:
    acl = Acl(loaded("user app on ~* alldbs +@all -flushall +commandlog -@json"), TABLE)
    assert acl.lines()[0].endswith(b"+@all -flushall +commandlog -@json")
    assert not acl.permits(b"app", [b"FLUSHALL"])
    assert renames_of([["COMMANDLOG", ""]], TABLE) == {}


def test_the_manual_lists_the_aliases_and_the_refused_directives() -> None:
    page = (ROOT / "docs/reference/migration-details.md").read_text()
    refused = [name for name, one in WITHOUT_EFFECT.items() if not one.taken]
    assert [name for name in (*ALIASES, *refused) if f"`{name}`" not in page] == []
