"""Tests auto-unite, which moves keys that are often used together onto one shard.

It must give up on an expensive move, such as one that would copy a very long list.
"""

from __future__ import annotations

import contextlib
import json

import pytest

from tests.support.faulty_disk import FaultyDisk
from tests.support.moving import PATIENCE_SECONDS, move
from tests.support.patience import attempts, until
from tests.support.resp_client import encode
from tests.support.servers import Configuration, Shardis
from tests.support.soak import scaled

pytestmark = pytest.mark.extended


def test_the_small_key_moves_to_the_large_one(own_server):
    server = own_server(shards=2, workers=1, extra=("--auto-unite", "yes"))
    with server.client() as client:
        for _ in range(80):
            client.call("RPUSH", "a", *[b"x" * 1024] * 1024)
        for _ in attempts(120, pause_seconds=0):  # INFO shows two slot ranges until a slot moves
            if server.info("slots").count("shard=") != 2:
                break
            client.send((encode("RPOPLPUSH", "a", "b") + encode("RPOPLPUSH", "b", "a")) * 50)
            assert all(client.read_reply().startswith(b"$1024") for _ in range(100))
        assert client.call("LLEN", "a") == b":81920\r\n"
    assert "moving hot slots [15495] to shard 0" in server.log()  # this move is cancelled
    assert "moving hot slots [3300] to shard 1" in server.log()


def first_move(client):
    """Use the keys a and b together until auto-unite has tried to move them onto one shard.

    Return that first move's entry in SHARDIS MOVES, once it has ended in any way.
    """
    for _ in attempts(120, pause_seconds=0):
        client.pipeline([("SUNION", "a", "b")] * 100)
        jobs = json.loads(client.call("SHARDIS", "MOVES").partition(b"\r\n")[2])
        if jobs and jobs[0]["state"] not in ("waiting", "moving"):
            return jobs[0]


def test_many_blocked_clients_are_moved_only_on_request(own_server):
    server = own_server(shards=3, workers=2)
    count, keys = scaled(200, 4000), ["a", "b", *(f"q{number}" for number in range(198))]
    with contextlib.ExitStack() as stack:
        client, *consumers = (
            stack.enter_context(server.client(PATIENCE_SECONDS)) for _ in range(count + 1)
        )
        for consumer in consumers:
            consumer.send(encode("BRPOP", *keys, 0))
        until(lambda: f"blocked_clients:{count}" in server.info("clients"), PATIENCE_SECONDS)
        client.call("CONFIG", "SET", "auto-unite", "yes")
        job = first_move(client)
        assert (job["state"], job["pause_ms_max"]) == ("failed", 0)
        assert move(server, "0-8191", 2)["state"] == "done"
        client.call("LPUSH", "b", *range(count))
        assert len({consumer.read_reply() for consumer in consumers}) == count


@pytest.mark.parametrize("value", ["string", "element", "document"])
def test_nothing_is_copied_of_slots_with_large_values(own_server, value):
    server = own_server(shards=2, workers=1, extra=("--auto-unite", "yes"))
    with server.client(PATIENCE_SECONDS) as client:
        for key in ("{a}large", "{b}large"):
            commands = {
                "string": ("SETRANGE", key, 65 << 20, "x"),
                "element": ("RPUSH", key, b"x" * (3 << 20)),
                "document": ("JSON.SET", key, "$", json.dumps(["x" * 1024] * 3000)),
            }
            client.call(*commands[value])
        job = first_move(client)
    assert (job["state"], job["bytes"], job["pause_ms_max"]) == ("cancelled", 0, 0)


def test_nobody_is_paused_while_the_disk_is_slow(tmp_path):
    disk = FaultyDisk(tmp_path / "disk")
    options = "--auto-unite", "yes", "--appendonly", "yes"
    server = disk.attach(Shardis(Configuration(workers=1, extra=options)))
    try:
        with server.start().client(PATIENCE_SECONDS) as client, disk.slow(0.11):
            job = first_move(client)
    finally:
        server.kill()
    assert (job["state"], job["pause_ms_max"]) == ("failed", 0)
