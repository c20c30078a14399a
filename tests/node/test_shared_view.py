"""After CLUSTER SETSLOT, every process routes by the new slot map, even if it stalled or died."""

from __future__ import annotations

import contextlib
import os
import re
import signal
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from tests.node.clusters import HALVES, Nodes, address, id_of
from tests.sentinel.fleet import PATIENCE_SECONDS, Process
from tests.support import processes
from tests.support.resp_client import encode
from tests.support.slots import slot

A, B = slot(b"a"), slot(b"b")  # the peer owns A, and our node owns B
GET = "return redis.call('GET', ARGV[1])"
READS = {
    "command": [("GET", "b")],
    "several keys": [("MGET", "b", "{b}2")],
    "EXEC in a shard": [("MULTI",), ("GET", "b"), ("EXEC",)],
    "EXEC in a worker": [("MULTI",), ("GET", "b"), ("DBSIZE",), ("EXEC",)],
    "script": [("EVAL", GET, 1, "b", "b")],
    "script without keys": [("EVAL", GET, 0, "b")],
    "script in a worker": [("EVAL", f"redis.call('DBSIZE') {GET}", 0, "b")],
}


@dataclass
class Pair:
    fleet: Nodes
    node: Process
    peer: Process

    def set_slot(self, number: int, action: str, other: Process | None = None) -> None:
        line = f"CLUSTER SETSLOT {number} {action} {id_of(other) if other else ''}"
        assert self.node.ask(line) == "OK"

    def give_back(self, number: int) -> None:
        self.fleet.settle([self.node, self.peer])
        self.peer.ask("CLUSTER BUMPEPOCH")
        assert self.peer.ask(f"CLUSTER SETSLOT {number} NODE {id_of(self.peer)}") == "OK"

    def children(self, name: str) -> list[int]:
        found = filter(None, map(processes.process, self.node.pids()))
        return [one.pid for one in found if re.fullmatch(f"shardis-{name}", one.name)]


@pytest.fixture(scope="module")
def cluster() -> Iterator[Pair]:
    with Nodes() as fleet:
        node = fleet.node("shardis", "io-workers 1", "busy-reply-threshold 600000")
        pair = Pair(fleet, node, fleet.node("redis"))
        fleet.join([pair.node, pair.peer], HALVES)
        yield pair


@pytest.fixture
def pair(cluster: Pair) -> Iterator[Pair]:
    cluster.fleet.settle([cluster.node, cluster.peer])
    yield cluster
    cluster.set_slot(A, "STABLE")
    cluster.set_slot(B, "STABLE")


@pytest.mark.parametrize("name", READS)
def test_the_very_next_request_sees_the_change(pair: Pair, name: str) -> None:
    changes = {("MIGRATING", id_of(pair.peer)): True, ("STABLE",): False}
    with pair.node.client(PATIENCE_SECONDS) as client:
        for action, is_refused in [*changes.items()] * 3:
            replies = client.pipeline([("CLUSTER", "SETSLOT", B, *action), *READS[name]])
            assert replies[0] == b"+OK\r\n"
            assert replies[-1].startswith((b"-ASK", b"-ERR Script attempted")) == is_refused
            assert replies[-1].startswith(b"-") == is_refused


def test_the_worker_sees_an_import_begin(pair: Pair) -> None:
    requests = [("ASKING",), ("MGET", "a", "a")]
    with pair.node.client(PATIENCE_SECONDS) as client:
        assert client.pipeline(requests)[1].startswith(b"-MOVED")
        pair.set_slot(A, "IMPORTING", pair.peer)
        assert client.pipeline(requests)[1] == b"*2\r\n$-1\r\n$-1\r\n"


def test_the_end_of_an_import_displaces_its_clients(pair: Pair) -> None:
    pair.set_slot(A, "IMPORTING", pair.peer)
    with pair.node.client(PATIENCE_SECONDS) as blocked:
        assert blocked.call("ASKING") == b"+OK\r\n"
        blocked.send(encode("BLPOP", "a", 0))
        pair.fleet.until(lambda: "blocked_clients:1" in pair.node.ask("INFO clients"))
        pair.set_slot(A, "STABLE")
        assert blocked.read_reply() == f"-MOVED {A} {address(pair.peer)}\r\n".encode()


def test_a_completed_import_ends_its_subscriptions_but_no_wait(pair: Pair) -> None:
    pair.set_slot(A, "IMPORTING", pair.peer)
    with contextlib.ExitStack() as stack:
        blocked = stack.enter_context(pair.node.client(PATIENCE_SECONDS))
        subscriber = stack.enter_context(pair.node.client(PATIENCE_SECONDS))
        assert blocked.call("ASKING") == b"+OK\r\n"
        blocked.send(encode("BLPOP", "a", 0))
        assert b"ssubscribe" in subscriber.pipeline([("ASKING",), ("SSUBSCRIBE", "a")])[1]
        pair.fleet.until(lambda: "blocked_clients:1" in pair.node.ask("INFO clients"))
        pair.set_slot(A, "NODE", pair.node)
        stack.callback(pair.give_back, A)
        assert pair.node.ask("PUBSUB SHARDCHANNELS") == []
        assert b"sunsubscribe" in subscriber.read_reply()
        assert pair.node.ask("RPUSH a x") == "1"
        assert blocked.read_reply() == encode("a", "x")


def test_a_subscription_from_an_abandoned_import_ends_with_a_later_handover(pair: Pair) -> None:
    pair.set_slot(A, "IMPORTING", pair.peer)
    with pair.node.client(PATIENCE_SECONDS) as subscriber:
        assert b"ssubscribe" in subscriber.pipeline([("ASKING",), ("SSUBSCRIBE", "a")])[1]
        pair.set_slot(A, "STABLE")
        assert pair.node.ask("PUBSUB SHARDCHANNELS") == ["a"]
        pair.set_slot(A, "NODE", pair.node)
        try:
            assert pair.node.ask("PUBSUB SHARDCHANNELS") == []
            assert b"sunsubscribe" in subscriber.read_reply()
        finally:
            pair.give_back(A)


def test_taking_a_slot_back_ends_its_migration_only_if_it_is_empty(pair: Pair) -> None:
    assert pair.node.ask("SET b 1") == "OK"
    pair.set_slot(B, "MIGRATING", pair.peer)
    pair.set_slot(B, "NODE", pair.node)
    assert pair.node.ask("GET {b}2").startswith("ASK")
    assert pair.node.ask("DEL b") == "1"
    pair.set_slot(B, "NODE", pair.node)
    assert pair.node.ask("GET {b}2") is None


def test_a_stopped_shard_misses_no_change(pair: Pair) -> None:
    peer = id_of(pair.peer)
    with pair.node.client(PATIENCE_SECONDS) as client:
        assert client.call("GET", "b") == b"$-1\r\n"
        with contextlib.ExitStack() as stack:
            for pid in pair.children("s[0-9]"):
                os.kill(pid, signal.SIGSTOP)
                stack.callback(os.kill, pid, signal.SIGCONT)
            for action in (B, "MIGRATING", peer), (A, "IMPORTING", peer), (1, "STABLE"):
                assert client.call("CLUSTER", "SETSLOT", *action) == b"+OK\r\n"
    pair.fleet.until(lambda: pair.node.ask("DBSIZE") == "0")
    assert pair.node.ask("GET b") == f"ASK {B} {address(pair.peer)}"


@pytest.mark.parametrize("name", ["s[0-9]", "w[0-9]", "bus"])
def test_a_process_that_dies_between_two_changes_gets_both(pair: Pair, name: str) -> None:
    pair.set_slot(B, "MIGRATING", pair.peer)
    pids = pair.children(name)
    for pid in pids:
        os.kill(pid, signal.SIGKILL)
    assert pids
    assert not processes.wait_gone(pids, PATIENCE_SECONDS)
    pair.fleet.insist(pair.node, f"CLUSTER SETSLOT {A} IMPORTING {id_of(pair.peer)}")
    pair.fleet.until(lambda: pair.node.ask("DBSIZE") == "0")
    pair.fleet.until(lambda: not str(pair.node.ask("GET b")).startswith("CLUSTERDOWN"))
    with pair.node.client(PATIENCE_SECONDS) as client:
        assert client.pipeline([("GET", "b"), ("ASKING",), ("GET", "a")]) == [
            f"-ASK {B} {address(pair.peer)}\r\n".encode(),
            b"+OK\r\n",
            b"$-1\r\n",
        ]


@pytest.mark.parametrize("in_exec", [False, True])
def test_a_running_script_keeps_its_view(pair: Pair, in_exec: bool) -> None:
    """A running script or EXEC is not redirected if its slot starts to migrate meanwhile.

    The script checks for the missing key b after its slot is set to MIGRATING. It must get 0,
    whereas a later command gets -ASK.
    """
    script = f"""redis.call('CLUSTER', 'NODES')  -- this may restart the script
        redis.log(redis.LOG_WARNING, 'waiting {in_exec}')
        while not redis.call('CLUSTER', 'NODES'):find('->-', 1, true) do end
        return redis.call('EXISTS', KEYS[1])"""
    waits = ("EVAL", script, 1, "b")
    *first, last = [("MULTI",), waits, ("EXISTS", "b"), ("EXEC",)] if in_exec else [waits]
    with pair.node.client(PATIENCE_SECONDS) as client:
        client.pipeline(first)
        client.send(encode(*last))
        pair.fleet.until(lambda: f"waiting {in_exec}" in pair.node.log())
        pair.set_slot(B, "MIGRATING", pair.peer)
        assert client.read_reply() == (b"*2\r\n:0\r\n:0\r\n" if in_exec else b":0\r\n")
        assert client.call("EXISTS", "b").startswith(b"-ASK")
