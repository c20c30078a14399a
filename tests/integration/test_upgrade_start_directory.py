"""An upgrade reruns the command line, even if the original working directory is gone."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest
from click.testing import CliRunner

from shardctl.lifecycle.upgrade import upgrade
from tests.support import processes
from tests.support.patience import until
from tests.support.servers import ROOT, free_ports

pytestmark = pytest.mark.extended


@contextlib.contextmanager
def started_in(directory, *words):
    """Start a server with the extra arguments `words` in `directory`, then delete the directory.

    Yield a function that runs `shardctl upgrade` on the server and returns its JSON output.
    """
    directory.mkdir()
    port, log = str(free_ports(1)), directory.with_name("log")
    options = "--port", port, "--bind", "127.0.0.1", "--shards", "1", "--io-workers", "1"
    process = subprocess.Popen(
        [sys.executable, "-m", "shardis", *words, *options, "--logfile", str(log)],
        cwd=directory,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
    )
    routers = {process.pid}

    def run():
        result = CliRunner().invoke(upgrade, ["-p", port, "--json", "--timeout", "60"])
        found = json.loads(result.stdout)
        routers.add(found["pid"])
        return found

    try:
        until(lambda: "Ready to accept connections" in log.read_text())
        directory.rmdir()
        yield run
    finally:
        pids = [pid for router in routers for pid in processes.tree(router)]
        for router in routers:
            with contextlib.suppress(ProcessLookupError):
                os.kill(router, signal.SIGKILL)
        process.wait()
        assert not processes.wait_gone(pids, 60)


def test_absolute_paths_need_no_start_directory(tmp_path):
    with started_in(tmp_path / "release", "--dir", str(tmp_path)) as run:
        assert run()["state"] == "done"


def test_ps_shows_no_password_during_an_upgrade(tmp_path):
    secret = f"secret-{os.urandom(8).hex()}"
    options = "--dir", str(tmp_path), "--masterauth", secret
    with started_in(tmp_path / "release", *options) as run, ThreadPoolExecutor(1) as pool:
        upgrading = pool.submit(run)
        shown = set()
        while not wait([upgrading], 0.02).done:
            for path in Path("/proc").glob("[0-9]*"):
                with contextlib.suppress(OSError):
                    shown.add((path / "cmdline").read_bytes())
        assert upgrading.result()["state"] == "done"
    assert not [line for line in shown if secret.encode() in line]


def test_relative_paths_fail_with_the_reason_until_it_is_recreated(tmp_path):
    (tmp_path / "server.conf").write_text(f"dir {tmp_path}\n")
    with started_in(tmp_path / "release", "../server.conf") as run:
        assert f"started in {tmp_path / 'release'}, which no longer exists" in run()["error"]
        (tmp_path / "release").mkdir()
        assert run()["state"] == "done"
