"""A server loads the libraries for JSON and search only when it first uses them."""

from __future__ import annotations

import pytest

from tests.support.datasets import ask
from tests.support.processes import loaded_code
from tests.support.replicas import await_sync, follow, restart, running

pytestmark = pytest.mark.long

# Each has a native extension, so an import shows up as an executable mapping with that name.
LIBRARIES = ("orjson", "cbor2", "re2", "numpy", "pyroaring", "Stemmer", "usearch", "numkong")


def loaded(server):
    maps = loaded_code(server.pids())
    return {name for name in LIBRARIES if f"-packages/{name}" in maps}


def test_a_server_without_module_keys_imports_none_of_their_libraries():
    with running("--appendonly", "yes") as primary, running(shards=1) as replica:
        with primary.client() as client:
            for line in ("HSET h f v", "COPY h other", "MODULE LIST", "COMMAND DOCS", "INFO all"):
                ask(client, *line.split())
        restart(primary, "SAVE")
        follow(replica, primary)
        await_sync(primary, replica)
        assert loaded(primary) == loaded(replica) == set()
        with primary.client() as client:
            ask(client, "JSON.SET", "k", "$", "1")
        assert loaded(primary) == {"orjson"}
