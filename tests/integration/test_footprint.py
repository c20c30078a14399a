"""The processes cost what the advice assumes, and small containers hold data."""

from __future__ import annotations

import os

import pytest

from actors.system.footprint import BASE_BYTES
from tests.support import processes
from tests.support.memory_peak import HEAP, charged_bytes
from tests.support.patience import until
from tests.support.replicas import OK, call, info
from tests.support.resp_client import integer

MIB = 1 << 20
IDLE_BYTES_MAX = 60 * MIB

pytestmark = [
    pytest.mark.usefixtures("ours_only"),
    pytest.mark.fresh_interpreter,
    pytest.mark.skipif(
        "asan" in os.environ.get("LD_PRELOAD", ""), reason="sanitizers take their own memory"
    ),
]


@pytest.fixture(autouse=True)
def compiled_modules(own_server, monkeypatch):
    """An installed server loads bytecode. Compiling at the start would leave gaps in its heap."""
    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)
    own_server(shards=1, workers=1).kill()


def test_the_smallest_server_takes_what_the_advice_assumes(own_server):
    server = own_server(shards=1, workers=1)
    assert processes.memory_bytes(processes.tree(server.pid), HEAP) < IDLE_BYTES_MAX
    with server.client() as client:
        for _ in range(20):
            client.pipeline([("SET", "a", 1), ("HSET", "h", "f", 1), ("GET", "a")] * 100)
        client.pipeline([("MULTI",), ("INCR", "n"), ("EXEC",), ("EVAL", "return 1", 0)])
        client.pipeline([("INFO", "everything"), ("CONFIG", "GET", "*"), ("SAVE",)])
    assert BASE_BYTES * 0.85 < charged_bytes(server.pid) < BASE_BYTES


def test_a_default_server_in_128_mb_serves_saves_and_restarts(own_server, tmp_path):
    extra = "--dir", str(tmp_path), "--memory-limit", "128mb", "--maxmemory-auto", "yes"
    server = own_server(shards=1, workers=1, extra=extra)
    with server.client() as client:
        for first in range(0, 20_000, 500):
            writes = (("SET", f"key:{first + n}", os.urandom(1000)) for n in range(500))
            assert set(client.pipeline(writes)) == {OK}
        assert int(info(server, "memory")["used_memory"]) > 20 * MIB
        assert client.call("SAVE") == OK
        digest = client.call("DEBUG", "DIGEST")
    server.stop()
    server = own_server(shards=1, workers=1, extra=extra)
    until(lambda: call(server, "DBSIZE") == integer(20_000))
    assert call(server, "DEBUG", "DIGEST") == digest
    assert call(server, "SET", "more", 1) == OK
    assert charged_bytes(server.pid) < 100 * MIB
