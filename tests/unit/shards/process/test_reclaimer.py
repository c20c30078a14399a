"""Tests that returning memory to the OS works even when no file descriptor is free.

This work runs in timer callbacks, where any exception would end the shard.
"""

from __future__ import annotations

import resource

from shards.keyspace.defrag import DefragPass
from shards.memory.heap import HeapSweep
from tests.support.shard import Shard


def test_sweeps_and_passes_survive_descriptor_exhaustion() -> None:
    shard = Shard()
    shard.call("SET", "k", "v")
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        works = HeapSweep(), DefragPass(shard.keyspace)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    for work in works:
        while work.step():
            pass
    assert shard.call("GET", "k") == b"$1\r\nv\r\n"
