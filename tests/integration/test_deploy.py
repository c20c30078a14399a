"""The files in deploy/ work with this server, as far as can be tested without deploying them."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
import textwrap
from collections.abc import Callable
from pathlib import Path

import pytest

from actors.system.footprint import advised_maxmemory, feature_bytes
from protocol.settings.words import split_words
from protocol.version import SHARDIS_VERSION
from router.config import DIRECTIVES, Config
from shardctl.main import main
from tests.support.launcher import LAUNCHER
from tests.support.patience import until
from tests.support.resp_client import bulk
from tests.support.servers import ROOT, Shardis, free_port

pytestmark = pytest.mark.extended

DEPLOY = ROOT / "deploy"
SECONDS_MAX = 60
FOLDER = re.compile(r"^\s*dir .*\n", re.MULTILINE)  # the directory may not exist here


def run(*command: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [str(part) for part in command],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=SECONDS_MAX,
        check=False,
    )


def link_as_in_the_image(folder: Path) -> None:
    """Put the entrypoint in a folder, with the links that the Dockerfile makes."""
    (folder / "entrypoint").symlink_to(DEPLOY / "docker" / "entrypoint")
    dockerfile = (DEPLOY / "docker" / "Dockerfile").read_text()
    for target, name in re.findall(r"ln -s (\S+) /usr/local/bin/(\S+)", dockerfile):
        (folder / name).symlink_to(Path(target).name)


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


@pytest.mark.parametrize(
    ("options", "replies", "code"),
    [
        ([], b"-LOADING\r\n", 1),
        ([], b"-NOPRIMARY\r\n", 1),
        ([], b"-NOAUTH\r\n+OK\r\n-DAMAGED\r\n", 1),
        (["--started"], b"-NOPRIMARY\r\n", 0),
        (["--alive"], b"-LOADING\r\n", 0),
        (["--alive"], b"HTTP/1.1 400\r\n", 1),
        (["--synced"], b"-NOAUTH\r\n-WRONGPASS\r\n-NOAUTH\r\n", 1),
        (["--synced"], b"+PONG\r\n" + bulk(b"sentinel_state:syncing\r\n"), 1),
        (["--synced"], b"-MASTERDOWN\r\n" + bulk(b"sentinel_state:ready\r\n"), 0),
    ],
)
def test_the_health_check_modes(monkeypatch, options, replies, code):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(SECONDS_MAX)
        monkeypatch.setenv("SHARDCTL_PORT", str(listener.getsockname()[1]))
        monkeypatch.setenv("SHARDCTL_PASSWORD", "secret")
        command = [DEPLOY / "docker/answers", *options]
        with subprocess.Popen(command) as probe, listener.accept()[0] as connection:
            connection.sendall(replies)
            assert probe.wait(SECONDS_MAX) == code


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
        ("docker-entrypoint.sh", "CONF --appendonly no"),
        ("docker-entrypoint.sh --requirepass 'a b'", "CONF --appendonly no --requirepass 'a b'"),
        ("docker-entrypoint.sh redis-server --port 1", "CONF --appendonly no --port 1"),
        ("docker-entrypoint.sh shardis-server", "CONF"),
        ("docker-entrypoint.sh my.conf --port 1", "my.conf --port 1"),
        ("docker-entrypoint.sh echo other", "other"),
        ("entrypoint sh -c 'docker-entrypoint.sh valkey-server'", "CONF --appendonly no"),
    ],
)
def test_the_container_takes_the_commands_of_the_redis_image(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: str, expected: str
) -> None:
    server = tmp_path / "shardis-server"
    server.write_text('#!/bin/sh\nprintf "%s\\n" "$@"\n')
    server.chmod(0o755)
    link_as_in_the_image(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    wanted = shlex.split(expected.replace("CONF", "/etc/shardis/shardis.conf"))
    assert run(*shlex.split(command)).stdout.splitlines() == wanted


def test_a_compose_file_for_redis_keeps_its_secret_and_its_health_check(tmp_path, monkeypatch):
    """Run the command and the check of the example in deploy/README.md, and Immich's check."""
    if (client := shutil.which("redis-cli")) is None:
        pytest.skip("redis-cli is not installed")
    port, secret, config = free_port(), tmp_path / "secret", tmp_path / "shardis.conf"
    secret.write_text("a secret\n")
    config.write_text(f"port {port}\ndir {tmp_path}\nshards 1\n")
    # These stand for Debian's client, and for the server with the image's config file.
    for name, line in (
        ("valkey-cli", f'exec {client} -p {port} "$@"'),
        ("shardis-server", f'shift; exec {sys.executable} -m shardis {config} "$@"'),
    ):
        (tmp_path / name).write_text(f"#!/bin/sh\n{line}\n")
        (tmp_path / name).chmod(0o755)
    link_as_in_the_image(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    page = (DEPLOY / "README.md").read_text().partition("### Replacing the Redis image")[2]
    page = page.replace("$$", "$").replace("/run/secrets/redis", str(secret))
    command = shlex.split(re.search(r"command: (.*)", page)[1])
    _, documented = json.loads(re.search(r"test: (.*)", page)[1])
    checks = documented, "redis-cli ping || exit 1"
    assert [run("sh", "-c", check).returncode for check in checks] == [1, 1]
    with subprocess.Popen(["entrypoint", *command], cwd=ROOT) as server:
        try:
            until(lambda: run("sh", "-c", documented).returncode == 0)
            assert run("sh", "-c", checks[1]).returncode == 0
            assert "NOAUTH" in run("redis-cli", "ping").stdout
            server.terminate()
            assert server.wait(SECONDS_MAX) == 0
        finally:
            server.kill()


@pytest.mark.parametrize("name", ["helm/shardis/values.yaml", "kubernetes/shardis.yaml"])
def test_a_pod_takes_our_advice_which_is_no_less_than_its_last_fixed_maxmemory(name: str) -> None:
    text = (DEPLOY / name).read_text()
    assert re.search(r'^maxmemory: ""$|^ +maxmemory-auto yes$', text, re.MULTILINE)
    cpus, gigabytes = map(int, re.findall(r'limits: {cpu: "(\d+)", memory: (\d+)Gi', text)[0])
    replication = feature_bytes({"repl-backlog-size": 64 << 20})
    assert advised_maxmemory(gigabytes << 30, cpus, cpus, replication) >= 2900 << 20


def test_the_changelog_begins_with_this_version() -> None:
    versions = re.findall(r"^## (\d\S*)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    assert versions[0] == SHARDIS_VERSION


def test_the_chart_has_this_version() -> None:
    chart = (DEPLOY / "helm" / "shardis" / "Chart.yaml").read_text().splitlines()
    assert {f"version: {SHARDIS_VERSION}", f'appVersion: "{SHARDIS_VERSION}"'} <= set(chart)


def test_the_compose_file_keeps_its_data_and_so_evicts_nothing() -> None:
    (command,) = re.findall(r"command: (\[.*\])", (DEPLOY / "docker" / "compose.yaml").read_text())
    config = Config()
    config.load(" ".join(json.loads(command)).replace("--", "\n"))
    assert config["maxmemory-policy"] == "noeviction"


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


def test_debians_init_script_can_stop_the_server(tmp_path: Path) -> None:
    if shutil.which("start-stop-daemon") is None:
        pytest.skip("no start-stop-daemon to ask")
    (tmp_path / "shardis-server").write_text("from shardis.entry import server\nserver()\n")
    port, pidfile = free_port(), tmp_path / "pid"
    (tmp_path / "redis.conf").write_text(
        f"port {port}\ndaemonize yes\npidfile {pidfile}\ndir {tmp_path}\nshards 1\n"
    )
    defaults = (DEPLOY / "systemd/redis-server.default").read_text()
    defaults = defaults.replace("/opt/shardis/bin/python", sys.executable)
    defaults = re.sub("/opt/shardis/bin|/etc/redis", str(tmp_path), defaults)
    call = f"export PYTHONPATH={DEPLOY.parent}\n{defaults}start-stop-daemon -p {pidfile} -x $DAEMON"
    assert run("sh", "-c", f"{call} --start -- $DAEMON_ARGS").returncode == 0
    try:
        until(lambda: answers(port) == 0)
    finally:
        assert run("sh", "-c", f"{call} --stop --retry TERM/30").returncode == 0
    assert answers(port) != 0


def test_the_sentinel_unit_is_valid_and_its_command_reports_ready(tmp_path):
    text = (DEPLOY / "systemd/shardis-sentinel.service").read_text()
    program, _, *options = re.search(r"^ExecStart=(.*)", text, re.MULTILINE)[1].split()
    port = free_port()
    (tmp_path / "sentinel.conf").write_text(f"port {port}\n")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0shardis-test-{port}")
        manager.settimeout(SECONDS_MAX)
        command = ["env", f"NOTIFY_SOCKET=@shardis-test-{port}", sys.executable, "-m", "sentinel"]
        sentinel = LAUNCHER.start([*command, "sentinel.conf", *options], tmp_path, tmp_path / "log")
        try:
            while b"READY=1" not in manager.recv(4096):
                pass
            assert answers(port) == 0
        finally:
            sentinel.terminate()
            assert sentinel.wait(SECONDS_MAX) == 0
    if shutil.which("systemd-analyze") is None:
        pytest.skip("no systemd-analyze to ask")
    unit = tmp_path / "shardis-sentinel.service"
    unit.write_text(text.replace(program, "/bin/true"))
    done = run("systemd-analyze", "verify", "--man=no", unit)
    assert (done.returncode, done.stderr) == (0, "")


def test_a_sentinel_container_keeps_its_state_and_takes_new_settings(tmp_path):
    def start(password):
        env = {"PATH": f"{tmp_path}:{os.defpath}", "SHARDCTL_PASSWORD": password}
        env |= {"SHARDIS_HOST": "a", "SHARDIS_SERVERS": "a b c", "SHARDIS_SENTINELS": "a b c"}
        subprocess.check_call([DEPLOY / "docker/group-member", "sentinel"], cwd=tmp_path, env=env)
        return [split_words(line) for line in config.read_text().splitlines() if line]

    (tmp_path / "shardis-sentinel").symlink_to("/bin/true")
    config = tmp_path / "sentinel.conf"
    assert ["sentinel", "known-replica", "main", "c", "6380"] in start("old")
    state = ["myid 1", "current-epoch 3", "config-epoch main 2", "leader-epoch main 3"]
    state += ["monitor main b 6380 2", "known-replica main a 6380", "known-sentinel main c 26379 2"]
    config.write_text("".join(f"sentinel {line}\n" for line in [*state, "auth-pass main old"]))
    password = "a \"b\" 'c' \\ $d\nport 1"
    lines = start(password)
    assert all(["sentinel", *line.split()] in lines for line in state)
    assert [line[3] for line in lines if line[1] in ("monitor", "auth-pass")] == ["b", password]


def test_the_limited_users_cannot_read_the_main_password(tmp_path, own_server):
    env = {"PATH": f"{tmp_path}:{os.defpath}", "TMPDIR": str(tmp_path), "SHARDCTL_PASSWORD": "main"}
    env |= {f"SHARDIS_{name}": "a" for name in ("HOST", "SERVERS", "SENTINELS")}
    env |= {"SHARDIS_READONLY_PASSWORD": "r", "SHARDIS_METRICS_PASSWORD": "m"}
    (tmp_path / "shardis-server").symlink_to("/bin/true")
    subprocess.check_call([DEPLOY / "docker/group-member", "server"], cwd=tmp_path, env=env)
    with own_server(shards=1, workers=1).client() as client:
        for line in (tmp_path / "server.conf").read_text().splitlines():
            if line.startswith("user "):
                client.call("ACL", "SETUSER", *split_words(line)[1:])
        for login in (("readonly", "r"), ("metrics", "m")):
            assert client.call("AUTH", *login) == b"+OK\r\n"
            assert client.call("CONFIG", "GET", "requirepass").startswith(b"-NOPERM")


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
