"""What deploy/ has works with this server, as far as that can be seen without what it is for."""

from __future__ import annotations

import json
import re
import shlex
import shutil
import subprocess
import sys
import textwrap
from collections.abc import Callable
from pathlib import Path

import pytest

from protocol.version import SHARDIS_VERSION
from router.config import DIRECTIVES, Config
from shardctl.main import main
from tests.support.servers import ROOT, Shardis, free_port

DEPLOY = ROOT / "deploy"
SECONDS_MAX = 60
FOLDER = re.compile(r"^\s*dir .*\n", re.MULTILINE)  # which this machine may lack


def run(*command: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [str(part) for part in command],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=SECONDS_MAX,
        check=False,
    )


def answers(port: int) -> int:
    return run(DEPLOY / "docker" / "answers", str(port)).returncode


def test_the_health_check_tells_who_serves(own_server: Callable[..., Shardis]) -> None:
    server = own_server()
    with server.client() as client:
        client.call("CONFIG", "SET", "requirepass", "secret")
    assert answers(server.port) == 0
    server.stop()
    assert answers(server.port) == 1


def test_the_health_check_succeeds_without_a_password(shardis: Shardis) -> None:
    assert answers(shardis.port) == 0
    assert answers(free_port()) == 1


def test_the_configurations_of_containers_are_valid() -> None:
    image = (DEPLOY / "docker" / "shardis.conf").read_text()
    manifest = (DEPLOY / "kubernetes" / "shardis.yaml").read_text()
    mounted = re.search(r"shardis\.conf: \|\n(.*?)^---", manifest, re.DOTALL | re.MULTILINE)
    assert mounted is not None
    for text in (image, textwrap.dedent(mounted[1])):
        config = Config()
        config.load(FOLDER.sub("", text))
        assert not config.accepted
        assert config["appendonly"]


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("entrypoint", "CONF"),
        ("entrypoint --maxmemory 1gb", "CONF --maxmemory 1gb"),
        ("entrypoint shardis-server --port 1", "CONF --port 1"),
        ("entrypoint redis-server --appendonly yes", "CONF --appendonly no --appendonly yes"),
        ("entrypoint valkey-server", "CONF --appendonly no"),
        ("redis-server --save '' --port 1", "CONF --appendonly no --save '' --port 1"),
        ("entrypoint redis-server /my/config --port 1", "/my/config --port 1"),
        ("entrypoint 'my redis.conf'", "'my redis.conf'"),
        ("redis-server --version", "--version"),
        ("entrypoint echo other", "other"),
    ],
)
def test_the_container_takes_the_commands_of_the_redis_image(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: str, expected: str
) -> None:
    server = tmp_path / "shardis-server"
    server.write_text('#!/bin/sh\nprintf "%s\\n" "$@"\n')
    server.chmod(0o755)
    for name in ("entrypoint", "redis-server"):
        (tmp_path / name).symlink_to(DEPLOY / "docker" / "entrypoint")
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    wanted = shlex.split(expected.replace("CONF", "/etc/shardis/shardis.conf"))
    assert run(*shlex.split(command)).stdout.splitlines() == wanted


def test_the_changelog_begins_with_this_version() -> None:
    versions = re.findall(r"^## (\d\S*)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    assert versions[0] == SHARDIS_VERSION


def test_the_replicated_pair_is_configured_to_connect() -> None:
    text = (DEPLOY / "docker" / "compose.replicated.yaml").read_text()
    commands = re.findall(r"command: (\[.*?\])", text.replace("*password", '"pw"'), re.DOTALL)
    primary, replica = Config(), Config()
    for config, command in zip((primary, replica), commands, strict=True):
        config.load(" ".join(json.loads(command)).replace("--", "\n"))
        assert not config.accepted
    assert replica["replicaof"] == f"primary {primary['port']}"
    assert replica["masterauth"] == primary["requirepass"] == "pw"


def test_systemd_understands_the_unit(tmp_path: Path) -> None:
    text = (DEPLOY / "systemd" / "shardis.service").read_text()
    command = re.search(r"^ExecStart=/opt/shardis/bin/shardis-server \S+ (.*)$", text, re.MULTILINE)
    assert command is not None
    Config().load("\n".join(re.findall(r"--(\S+ (?!/var)\S+)", command[1])))
    if shutil.which("systemd-analyze") is None:
        pytest.skip("no systemd-analyze to ask")
    unit = tmp_path / "shardis.service"
    unit.write_text(
        re.sub("^Documentation=.*\n", "", text, flags=re.MULTILINE).replace(
            "/opt/shardis/bin/shardis-server", "/bin/true"
        )
    )
    done = run("systemd-analyze", "verify", unit)
    assert (done.returncode, done.stderr) == (0, "")


def test_the_page_names_every_file() -> None:
    page = (DEPLOY / "README.md").read_text()
    for path in DEPLOY.iterdir():
        assert f"]({path.name}" in page or path.name == "README.md", path


def test_man_pages_have_every_directive_and_every_command(tmp_path: Path) -> None:
    done = run(sys.executable, "-m", "scripts.man_pages", tmp_path)
    assert done.returncode == 0, done.stderr
    pages = {path.name: path.read_text() for path in tmp_path.iterdir()}
    assert pages.keys() == {
        "shardis-server.1",
        "shardis-sentinel.1",
        "shardctl.1",
        "shardis.conf.5",
    }
    directives = pages["shardis.conf.5"].replace("\\-", "-")
    assert all(f"\n{one.name} " in directives for one in DIRECTIVES)
    commands = pages["shardctl.1"].replace("\\-", "-")
    assert all(f'.SS "shardctl {name}' in commands for name in main.commands)
    if shutil.which("groff") is not None:
        for path in tmp_path.iterdir():
            done = run("groff", "-man", "-ww", "-z", path)
            assert (done.returncode, done.stderr) == (0, ""), path
