"""Tests adding and removing shards in cluster mode, where each is a node with its own port."""

from __future__ import annotations

import asyncio
import errno
import socket
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from cluster.locked_file import LockedFile
from router.config import Config
from router.control.topology.shard_ports.shard_nodes import ShardNodes
from tests.support.servers import free_ports

SHARDS = 2


def configured(directory: Path) -> Config:
    config = Config()
    config.values |= {
        "cluster-enabled": True,
        "cluster-config-file": str(directory / "nodes.conf"),
        "bind": "127.0.0.1",
        "port": free_ports(2 * (SHARDS + 2)),
        "shards": SHARDS,
    }
    return config


def fail(*_: object) -> None:
    raise OSError(errno.ENOSPC, "No space left on device")


def test_a_node_that_the_file_cannot_name_has_no_port(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the nodes file cannot be written, adding a shard fails and closes the shard's new port.

    Regression: the port stayed open. Clients hung on it, and the next shard got a different port.
    """
    config = configured(tmp_path)
    port = config["port"]
    plan: Any = Mock(slots=[(0, 8191, 0), (8192, 16383, 1)], shard_listeners={})
    members = ShardNodes()

    try:
        members.open(config, plan.slots)
        before = list(members.nodes)
        with monkeypatch.context() as full:
            full.setattr(LockedFile, "replace", fail)
            with pytest.raises(OSError, match="No space"):
                asyncio.run(members.add(config, plan))
        assert members.nodes == before
        assert not plan.shard_listeners
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port + 1 + SHARDS))
        asyncio.run(members.add(config, plan))
        assert [one.getsockname()[1] for one in plan.shard_listeners[SHARDS]] == [port + 1 + SHARDS]
        assert len(members.nodes) == SHARDS + 1
    finally:
        members.close()


def test_a_node_that_has_gone_is_no_member_though_the_disk_is_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A shard is removed from the cluster even if the cluster config file cannot be written.

    Regression: the write error aborted the removal halfway, so the workers kept the shard.
    """
    config = configured(tmp_path)
    plan: Any = Mock(slots=[(0, 16383, 1)], shard_listeners={1: []})
    members, successor = ShardNodes(), ShardNodes()
    try:
        members.open(config, plan.slots)
        _, (last, *_) = members.nodes
        asyncio.run(members.let_go(plan, 0))
        plan.slots = [(0, 16383, 0)]
        monkeypatch.setattr(LockedFile, "replace", fail)
        asyncio.run(members.remove(plan))
        assert [id for id, *_ in members.nodes] == [last]
        assert list(plan.shard_listeners) == [0]
        assert [one.getsockname()[1] for one in plan.shard_listeners[0]] == [config["port"] + 2]
        members.close()
        monkeypatch.undo()
        config.values["shards"] = 1
        successor.open(config, plan.slots)
        assert successor.nodes == members.nodes
    finally:
        members.close()
        successor.close()
