"""Unmodified BullMQ on three shards, without the hash tags that Redis Cluster would need.

BullMQ does everything in Lua scripts, which use many undeclared keys.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.servers import ROOT, Configuration, ServerPool

pytestmark = pytest.mark.extended

SOURCE = ROOT / "tests/integration/programs/bullmq"
INSTALL = ("npm", "ci", "--omit=optional", "--ignore-scripts", "--no-audit", "--no-fund")
INSTALL_SECONDS = 300.0
END_SECONDS = 300.0  # timeout; a run takes a few seconds on an idle machine


@pytest.fixture(scope="module")
def packages() -> Path:
    """Install the packages of package-lock.json under build/ once, and return node_modules."""
    if shutil.which("npm") is None:
        pytest.skip("node and npm are not installed")
    lock = (SOURCE / "package-lock.json").read_bytes()
    place = ROOT / "build" / f"bullmq-{hashlib.sha1(lock).hexdigest()[:12]}"
    done = place / "installed"
    if not done.exists():
        place.mkdir(parents=True, exist_ok=True)
        for name in ("package.json", "package-lock.json"):
            shutil.copy(SOURCE / name, place)
        subprocess.run(INSTALL, cwd=place, check=True, timeout=INSTALL_SECONDS)
        done.touch()
    return place / "node_modules"


def test_bullmq_does_all_its_jobs(packages: Path, server_pool: ServerPool) -> None:
    server = server_pool.get(Configuration(shards=3, workers=2, extra=("--auto-unite", "yes")))
    done = subprocess.run(
        ["node", SOURCE / "jobs.cjs"],
        env={**os.environ, "NODE_PATH": str(packages), "PROGRAM_PORT": str(server.port)},
        capture_output=True,
        text=True,
        check=False,
        timeout=END_SECONDS,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    found = json.loads(done.stdout.splitlines()[-1])
    assert found == {
        "many": {"results": [2 * number for number in range(40)], "once": True},
        "retries": [3, "try 3"],
        "priorities": [1, 2, 3, 4, 5],
        "delayed": [True] * 5,
        "flow": sum(range(10)),
        "scheduled": True,
        "administration": {"paused": 10, "drained": 0, "left": []},
    }
