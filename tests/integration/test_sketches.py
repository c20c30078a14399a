"""Cuckoo filters and sketches give the same replies as RedisBloom, also across shards."""

from __future__ import annotations

from tests.support.servers import Configuration
from tests.support.sketch_calls import RECORDING, transcripts


def test_replies_equal_those_recorded_from_redisbloom(server_pool):
    server = server_pool.get(Configuration(shards=2))
    assert list(transcripts(server.port)) == RECORDING.read_text().splitlines()
