"""Unmodified redis-py-cluster against three shards in cluster mode."""

from __future__ import annotations

import subprocess
import venv
from pathlib import Path

import pytest

from tests.integration.test_manual import blocks, saved_files
from tests.support.durable import ours, started
from tests.support.installing import install_packages

pytestmark = pytest.mark.extended

PROGRAM = Path(__file__).with_name("programs") / "redis_py_cluster.py"


def install(tmp_path: Path) -> Path:
    """Install redis-py-cluster in a new virtual environment, and return its interpreter."""
    venv.create(tmp_path / "venv", symlinks=True)
    python = tmp_path / "venv" / "bin" / "python"
    # redis-py 3 imports distutils, which setuptools provides from Python 3.12 on.
    install_packages(python, "redis-py-cluster==2.1.3", "setuptools")
    return python


@pytest.mark.distributed
def test_redis_py_cluster_writes_reads_and_saves(tmp_path: Path) -> None:
    python = install(tmp_path)
    with started(ours(tmp_path, "--cluster-enabled", "yes", shards=3)) as server:
        subprocess.run([python, PROGRAM, str(server.port + 1)], check=True, timeout=120)
    with started(ours(tmp_path, "--cluster-enabled", "yes", shards=3)) as server:
        server.wait_until_loaded()
        with server.client() as client:
            assert client.call("DBSIZE") == b":300\r\n"


def test_the_manuals_example_runs_with_redis_py_cluster(tmp_path: Path) -> None:
    (line,) = (
        block for block in blocks("develop/examples.md", "python") if "rediscluster" in block
    )
    with started(ours(tmp_path, "--cluster-enabled", "yes", shards=3)) as server:
        program = saved_files("develop/examples.md", {"7000": server.port})["users.py"]
        program = program.replace("from redis import RedisCluster\n", line)
        output = subprocess.check_output([install(tmp_path), "-c", program], text=True, timeout=120)
    assert f"$ python users.py\n{output}$" in "".join(blocks("develop/examples.md", "console"))
