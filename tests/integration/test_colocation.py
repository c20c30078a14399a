"""auto-unite brings a queue's hot keys together without copying a large backlog."""

from __future__ import annotations

import time

from tests.support.resp_client import encode


def test_the_small_key_moves_to_the_large_one(own_server):
    server = own_server(shards=2, workers=1, extra=("--auto-unite", "yes"))
    deadline = time.monotonic() + 120
    with server.client() as client:
        for _ in range(80):
            client.call("RPUSH", "a", *[b"x" * 1024] * 1024)
        while server.info("slots").count("shard=") == 2:  # two ranges, until a slot has moved
            assert time.monotonic() < deadline
            client.send((encode("RPOPLPUSH", "a", "b") + encode("RPOPLPUSH", "b", "a")) * 50)
            assert all(client.read_reply().startswith(b"$1024") for _ in range(100))
        assert client.call("LLEN", "a") == b":81920\r\n"
    assert "moving hot slots [15495] to shard 0" in server.log()  # cancelled
    assert "moving hot slots [3300] to shard 1" in server.log()
