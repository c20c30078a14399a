"""Helpers for servers with `shards auto`: read their shard count, and force an automatic resize."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

from tests.support.patience import attempts
from tests.support.resp_client import parse
from tests.support.servers import Server, Shardis


def shape_of(server: Server) -> dict[str, Any]:
    """Return the JSON reply to SHARDIS SHARDS as a dict.

    The fields of its "shape" object, the state of `shards auto`, are also copied to the top level.
    """
    with server.client() as client:
        found = json.loads(parse(client.call("SHARDIS", "SHARDS")).value)
    return {**found, **found["shape"]}


def summary(server: Server) -> tuple[str, int]:
    found = shape_of(server)
    return found["mode"], found["shards"]


def reshape(server: Server, count: int) -> None:
    """Resize to `count` shards, retrying while that is refused. A started resize must not fail."""
    reply, failed = b"", shape_of(server)["failed"]
    with server.client(60) as client:
        for _ in attempts(what=lambda: reply):
            if (reply := client.call("DEBUG", "RESHAPE", count)) == b"+OK\r\n":
                return
            assert shape_of(server)["failed"] == failed, (reply, server.log())


def restart(server: Shardis, **configuration: Any) -> None:
    server.process.terminate()
    assert server.process.wait(30) == 0
    server.configuration = replace(server.configuration, **configuration)
    server.start()
