"""What the server, the entrypoint and the health check do in our images, tried as processes."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys

import pytest

from router.common import directory
from router.common.ignored_password import ignored_password
from tests.integration.test_deploy import DEPLOY, link_as_in_the_image, run
from tests.support import certificates
from tests.support.patience import until
from tests.support.servers import ROOT, Configuration, Shardis, free_port

pytestmark = pytest.mark.extended


class InImage(Shardis):
    def __init__(self, variables, *options):
        super().__init__(Configuration(shards=1, workers=1, extra=options))
        self.variables = variables

    def command(self):
        command = super().command()
        del command[command.index("--bind") : command.index("--bind") + 2]
        return ["env", *shlex.split(self.variables), *command]


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("SHARDIS_IMAGE_FLAVOR=drop-in entrypoint", ""),
        ("SHARDIS_IMAGE_FLAVOR=drop-in entrypoint redis-server --port 1", "--port 1"),
        ("SHARDIS_IMAGE_FLAVOR=drop-in redis-server my.conf", "my.conf"),
        ("SHARDIS_IMAGE_FLAVOR=drop-in redis-server / --port 1", "--port 1"),
        ("redis-server / --port 1", "/ --port 1"),
        ("VALKEY_EXTRA_FLAGS='--bind *' entrypoint --port 1", "CONF --port 1 --bind *"),
        ("VALKEY_EXTRA_FLAGS='--port 2' valkey-server my.conf", "my.conf --port 2"),
        ("VALKEY_EXTRA_FLAGS='--port 2' valkey-server my.conf --port 2", "my.conf --port 2"),
        ("VALKEY_EXTRA_FLAGS='--port 2' entrypoint valkey-server -v", "-v"),
        ("VALKEY_EXTRA_FLAGS='--port 2' entrypoint echo other", "other"),
        ("VALKEY_EXTRA_FLAGS='--port 2' entrypoint redis-sentinel a", "sentinel a --port 2"),
    ],
)
def test_the_entrypoint_builds_the_command(tmp_path, monkeypatch, command, expected):
    for name, first in ("server", ""), ("sentinel", "sentinel"):
        (tmp_path / f"shardis-{name}").write_text(f'#!/bin/sh\necho {first} "$@"\n')
        (tmp_path / f"shardis-{name}").chmod(0o755)
    link_as_in_the_image(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    monkeypatch.setenv("SKIP_DROP_PRIVS", "1")  # this machine has no user shardis
    printed = run("env", *shlex.split(command)).stdout
    assert printed == expected.replace("CONF", "/etc/shardis/shardis.conf") + "\n"


def test_the_dockerfile_needs_no_buildkit():
    text = (DEPLOY / "docker/Dockerfile").read_text()
    assert not [word for word in ("--chmod", "--mount", "--link", "<<") if word in text]
    assert (ROOT / ".dockerignore").samefile(DEPLOY / "docker/Dockerfile.dockerignore")


def test_the_drop_ins_defaults_yield_to_a_file_and_survive_its_rewrite(tmp_path):
    script = """if True:
        import sys
        from router.command_line import read_command_line
        config = read_command_line(sys.argv[1:])
        print(config.show("bind"), config.show("protected-mode"))
        config.commit(config.prepare([(b"protected-mode", b"yes")], True, False))
        config.rewrite([])
    """
    command = "env", "SHARDIS_IMAGE_FLAVOR=drop-in", sys.executable, "-c", script
    for text, bind in ("port 1\n", "* -::*"), ("bind 127.0.0.2\n", "127.0.0.2"):
        (file := tmp_path / "redis.conf").write_text(text)
        printed = [run(*command, file) for _ in range(2)]
        assert [one.stdout + one.stderr for one in printed] == [f"{bind} no\n", f"{bind} yes\n"]


@pytest.mark.parametrize(
    ("name", "value", "holds_one"),
    [
        ("REDIS_PASSWORD", "secret", True),
        ("REDIS_PASSWORD", "", False),
        ("REDIS_PASSWORD", "null", False),
        ("VALKEY_PASSWORD", "secret", True),
        ("REDIS_ARGS", "--save 60 1 --requirepass secret", True),
        ("REDIS_ARGS", "--requirepass=secret", True),
        ("REDIS_ARGS", "--user default on >secret ~* +@all", True),
        ("REDIS_ARGS", "--requirepass   --save 60 1", False),
        ("REDIS_ARGS", '--requirepass ""', False),
        ("REDIS_ARGS", "--appendonly yes", False),
    ],
)
def test_a_variable_that_holds_a_password_is_named_but_not_shown(name, value, holds_one):
    warning = ignored_password({name: value})
    assert (name in warning, "secret" in warning) == (holds_one, False)


def test_only_the_drop_in_refuses_to_ignore_a_password():
    loopback = "--bind", "127.0.0.1"
    for flavor, options, outcome in (
        ("drop-in", (), "refused"),
        ("default", (), "warned"),
        ("", (), "quiet"),
        ("drop-in", ("--user", "default", "on", ">other", "~*", "+@all"), "quiet"),
    ):
        variables = f"SHARDIS_IMAGE_FLAVOR={flavor} REDIS_PASSWORD=secret"
        server = InImage(variables, *loopback, *options)
        try:
            server.start(wait=False)
            until(lambda one=server: one.ended or "Ready to accept" in one.log())
            has_warned = "REDIS_PASSWORD holds a password" in server.log(1000)
            assert (server.ended, has_warned) == (outcome == "refused", outcome != "quiet")
        finally:
            server.kill()


def test_sockets_go_to_dev_shm_only_if_nothing_else_is_writable(monkeypatch):
    monkeypatch.delenv("TMPDIR", raising=False)
    assert directory._base() == "/tmp"
    monkeypatch.setattr(os, "access", lambda path, _: path == "/dev/shm")
    assert directory._base() == "/dev/shm"


@pytest.mark.parametrize("kind", ["port", "address", "socket", "tls", "mutual tls", "sentinel"])
def test_the_health_check_finds_the_server_of_its_container(tmp_path, kind):
    isolated = "unshare", "--pid", "--fork", "--kill-child", "--mount-proc"
    if run(*isolated, "true").returncode:
        pytest.skip("needs root")
    port = free_port()
    tls = f"--port 0 --tls-port {port} {shlex.join(certificates.server_options())}"
    options = {
        "port": f"--port {port}",
        "address": f"--port {port} --bind 127.0.0.2",
        "socket": f"--port 0 --unixsocket {tmp_path}/socket",
        "tls": f"{tls} --tls-auth-clients no",
        "mutual tls": f"{tls} --tls-auth-clients yes",
        "sentinel": f"sentinel.conf --sentinel --port {port}",
    }[kind]
    (tmp_path / "sentinel.conf").touch()
    (tmp_path / "shardis-server").write_text("from shardis.entry import server\nserver()\n")
    # The check runs only once the server is up, or it would try port 6379.
    script = f"""PYTHONPATH={ROOT} {sys.executable} shardis-server {options} >log &
        until grep -qs 'Ready to accept' log; do kill -0 $! || exit; sleep 0.1; done
        {DEPLOY}/docker/answers"""
    done = subprocess.run([*isolated, "sh", "-c", script], cwd=tmp_path, timeout=60, check=False)
    assert done.returncode == 0, (tmp_path / "log").read_text()
