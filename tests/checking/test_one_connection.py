"""Subscriptions and watches keep their place in a pipeline, while shards die, come and go."""

import json
import os
import signal
from random import Random

import pytest

from tests.checking.clients import Clients
from tests.checking.multiplexed import Multiplexed
from tests.support.patience import until
from tests.support.resp_client import parse

pytestmark = pytest.mark.long

PROGRESS = {"changes": 500, "ticks": 20, "own messages": 40, "aborts": 10, "commits": 40}


def await_progress(clients, multiplexed, times=1):
    goals = {name: multiplexed.counts[name] + times * more for name, more in PROGRESS.items()}

    def is_reached():
        clients.await_writes(0)  # raises what a client has raised
        return all(multiplexed.counts[name] >= goal for name, goal in goals.items())

    until(is_reached, 60, what=multiplexed.counts, ignoring=())


def resize(server, count):
    with server.client() as client:
        until(lambda: client.call("CONFIG", "SET", "shards", count) == b"+OK\r\n")
        until(lambda: not json.loads(parse(client.call("SHARDIS", "SHARDS")).value)["changing"], 60)
    assert len(server.shard_pids()) >= count


def subscribers(server):
    with server.client() as client:
        return client.pipeline([("PUBSUB", "CHANNELS"), ("PUBSUB", "NUMPAT")])


@pytest.mark.parametrize("shards", [1, 3])
def test_a_pipeline_of_subscriptions_and_watches_runs_in_order(own_server, shards):
    server = own_server(shards=shards, extra=("--auto-unite", "no"))
    with Clients(lambda _: server.client(), pause=0.002) as clients:
        await_progress(clients, multiplexed := Multiplexed(clients, Random(0)), times=8)
    assert multiplexed.counts["needless aborts"] == 0
    until(lambda: subscribers(server) == [b"*0\r\n", b":0\r\n"])


def test_it_does_so_through_crashes_and_slot_moves(own_server):
    server = own_server(shards=1, extra=("--appendonly", "yes", "--auto-unite", "no"))
    with Clients(lambda _: server.client(), pause=0.002) as clients:
        multiplexed = Multiplexed(clients, Random(0))
        for count in 2, 1, 3, 1:
            await_progress(clients, multiplexed)
            os.kill(server.shard_pids()[0], signal.SIGKILL)
            await_progress(clients, multiplexed)
            resize(server, count)
        await_progress(clients, multiplexed)
        clients.drain()
        with server.client() as client:
            clients.workload.check(clients.workload.read(client))
    until(lambda: subscribers(server) == [b"*0\r\n", b":0\r\n"])
