"""Tests that the server starts under a `ulimit -v`, or explains that the limit is too low."""

import subprocess
import sys

import pytest

from router.common.system import ADDRESS_SPACE_MIN
from tests.support.datasets import ask
from tests.support.servers import ROOT, Configuration, Shardis

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]


def limited(command, size):
    return ["sh", "-c", f'ulimit -v {size >> 10}; exec "$@"', "sh", *command]


def test_the_server_works_at_the_lowest_limit():
    server = Shardis(Configuration(shards=2, workers=2, extra=("--appendonly", "yes")))
    command = server.command
    server.command = lambda: limited(command(), ADDRESS_SPACE_MIN)
    server.start()
    try:
        with server.client() as client:
            ask(client, "MSET", "a", 1, "b", 2)
            assert client.call("EVAL", "return redis.call('DEL', 'a', 'b')", 0) == b":2\r\n"
            ask(client, "FT.CREATE", "i", "SCHEMA", "t", "TEXT")
            ask(client, "HSET", "a", "t", "word")
            assert ask(client, "FT.SEARCH", "i", "word")[1] == b"a"
            ask(client, "SAVE")
    finally:
        server.stop()


def test_a_lower_limit_is_refused_with_the_reason(tmp_path):
    command = [sys.executable, "-m", "router.main", "--port", "0", "--dir", tmp_path]
    done = subprocess.run(
        limited(command, ADDRESS_SPACE_MIN - 1024),
        cwd=ROOT,
        capture_output=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 1
    assert b"ulimit -v" in done.stdout
    assert b"Traceback" not in done.stdout + done.stderr
