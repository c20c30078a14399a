"""A split gives a busy slot a shard's time, and the tools leave it that way."""

import contextlib
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from protocol.slots import SLOTS
from tests.support.diagnosis import findings
from tests.support.patience import until
from tests.support.replicas import call
from tests.support.shapes import reshape, restart, shape_of
from tests.support.shardctl import as_json, shardctl

pytestmark = pytest.mark.long

KEYS = 3000
KNOBS = "shape-tick-ms=200,shape-saturated-percent=1,shape-light-percent=1"
JOB = "for i = 1, 4000 do end return redis.call('incr', KEYS[1])"


@contextlib.contextmanager
def traffic(server, jobs=8):
    """Read a cache, and run costly scripts on one key. Check that each ran exactly once."""
    is_over = threading.Event()

    def work():
        with server.client(60) as client:
            done = int(client.call("INCRBY", "queue", 0)[1:])
            while not is_over.is_set():
                reads = [("GET", f"k:{(done + n * 7) % KEYS}") for n in range(400)]
                replies = client.pipeline([*reads, *[("EVAL", JOB, 1, "queue")] * jobs])
                counts = [b":%d\r\n" % (done := done + 1) for _ in range(jobs)]
                assert replies == [b"$1\r\n0\r\n"] * len(reads) + counts

    with ThreadPoolExecutor(1) as pool:
        working = pool.submit(work)
        try:
            yield
        finally:
            is_over.set()
            working.result()


def filled(own_server, monkeypatch, shards):
    monkeypatch.setenv("SHARDIS_KNOBS", KNOBS)
    server = own_server(shards=shards, workers=1, extra=("--appendonly", "yes"))
    call(server, "MSET", *(word for n in range(KEYS) for word in (f"k:{n}", 0)))
    return server


def fewest_slots(server):
    return min(one["slots"] for one in as_json(server, "status")["shards"])


def test_an_operators_split_isolates_the_queue_until_they_ask_otherwise(own_server, monkeypatch):
    server = filled(own_server, monkeypatch, 1)
    with traffic(server):
        assert shardctl(server, "shards", "add", 2).returncode == 0
    assert (shape_of(server)["busy_slots"], fewest_slots(server) < SLOTS / 6) == (1, True), (
        server.log()
    )
    restart(server, shards=3)
    assert "Nothing to do" in shardctl(server, "rebalance", "--yes").stdout
    names = {one.get("name") for one in as_json(server, "doctor")["findings"]}
    assert names.isdisjoint({"skew", "rebalance"})
    assert fewest_slots(server) < SLOTS / 6
    assert shardctl(server, "rebalance", "--by", "keys", "--yes").returncode == 0
    assert (shape_of(server)["busy_slots"], fewest_slots(server) > SLOTS / 4) == (0, True)
    assert not (server.directory / "shards.busy").exists()


def test_a_placement_is_measured_again_once_its_queue_is_gone(own_server, monkeypatch):
    server = filled(own_server, monkeypatch, 1)
    with traffic(server):
        assert shardctl(server, "shards", "add", 2).returncode == 0
    assert fewest_slots(server) < SLOTS / 6, server.log()
    stored = server.directory / "shards.busy"
    os.utime(stored, (time.time() - 7200,) * 2)
    restart(server, shards=3)
    assert "was busy 2h" in shardctl(server, "rebalance", "--yes").stdout
    call(server, "FLUSHALL")
    sparse = min(as_json(server, "status")["shards"], key=lambda one: one["slots"])["index"]
    places = as_json(server, "slots", *(f"k:{n}" for n in range(KEYS)))
    keys = [f"k:{n}" for n, place in enumerate(places) if place["shard"] != sparse]
    call(server, "MSET", *(word for key in keys for word in (key, 0)))
    assert "was busy 2h" in findings(server)["rebalance"]
    assert shardctl(server, "rebalance", "--yes").returncode == 0
    assert (shape_of(server)["busy_slots"], fewest_slots(server) > SLOTS / 4) == (0, True)


def test_a_split_beside_even_traffic_is_even(own_server, monkeypatch):
    server = filled(own_server, monkeypatch, 2)
    with traffic(server, jobs=0):
        assert shardctl(server, "shards", "add", 1).returncode == 0
    assert (shape_of(server)["busy_slots"], fewest_slots(server) > SLOTS / 4) == (0, True)


def test_shards_auto_corrects_an_even_split_beside_a_busy_queue(own_server, monkeypatch):
    server = filled(own_server, monkeypatch, 0)
    reshape(server, 2)
    assert call(server, "CONFIG", "SET", "shards", "auto") == b"+OK\r\n"  # ends the forced count
    with traffic(server, jobs=16):  # the other shard has to stay well below IDLE_SHARE
        until(lambda: shape_of(server)["busy_slots"] == 1, what=server.log)
        until(lambda: not shape_of(server)["resizing"], what=server.log)
    assert "Placing the slots by load" in server.log()
    assert (shape_of(server)["mode"], shape_of(server)["failed"]) == ("auto", 0)
