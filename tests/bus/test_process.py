"""Tests the process that speaks the cluster bus protocol, in a cluster with one Redis node."""

from __future__ import annotations

import os
import signal
import socket
import struct
from collections.abc import Iterator

import pytest

from tests.bus.fleet import OURS, Fleet, Member
from tests.support.shardctl import shardctl

pytestmark = pytest.mark.extended

REFUSED = """
MEET 127.0.0.1 x; MEET 127.0.0.1 1 x; MEET 127.0.0.1 60000; MEET 1.2.3 1; MEET a 1 2 3
FORGET x; FORGET {me}; REPLICATE x; REPLICATE {me}; REPLICATE {peer}; REPLICAS x
FAILOVER; FAILOVER x; FAILOVER FORCE x; RESET; RESET x; RESET HARD x; FLUSHSLOTS
SET-CONFIG-EPOCH x; SET-CONFIG-EPOCH -1; SET-CONFIG-EPOCH 1; COUNT-FAILURE-REPORTS x
ADDSLOTS 1; ADDSLOTS 1 x; DELSLOTS 1 1; DELSLOTS 16384; ADDSLOTSRANGE 2 1; ADDSLOTSRANGE 1 2 3
DELSLOTSRANGE 1 5 3 9; SETSLOT x STABLE; SETSLOT 1 x; SETSLOT 1 STABLE x; SETSLOT 1 NODE x
SETSLOT {own} IMPORTING {peer}; SETSLOT {own} MIGRATING x; SETSLOT {own} NODE {peer}
SETSLOT {foreign} MIGRATING {peer}; SETSLOT {foreign} IMPORTING x
"""


def pair(fleet: Fleet) -> tuple[Member, Member]:
    named = ("--cluster-announce-hostname", "node.test", "--cluster-announce-human-nodename", "n")
    ours, theirs = fleet.launch(Member(OURS, *named), Member("redis72", *named))
    fleet.join(ours, theirs)
    assert ours.ask("SET b 1") == theirs.ask("SET a 1") == "OK"
    return ours, theirs


@pytest.fixture(scope="module")
def fleet() -> Iterator[Fleet]:
    with Fleet() as fleet:
        pair(fleet)
        yield fleet


def test_errors_match_redis(fleet: Fleet) -> None:
    ours, theirs = fleet.processes
    for line in REFUSED.strip().replace("\n", ";").split(";"):
        got = ours.ask("CLUSTER " + line.format(me=ours.id, peer=theirs.id, own=3300, foreign=9000))
        line = line.format(me=theirs.id, peer=ours.id, own=15495, foreign=1000)
        expected = theirs.ask(f"CLUSTER {line}").replace("15495", "3300").replace("1000", "9000")
        assert got == expected, line
        assert got.startswith("ERR")


def test_descriptions_match_redis(fleet: Fleet) -> None:
    ours, theirs = fleet.processes
    for resp, endpoint in ((2, "hostname"), (3, "unknown-endpoint"), (3, "ip")):
        fleet.tell_all(f"CONFIG SET cluster-preferred-endpoint-type {endpoint}")
        with ours.client(60, resp=resp) as a, theirs.client(60, resp=resp) as b:
            assert a.call("CLUSTER", "SLOTS") == b.call("CLUSTER", "SLOTS")
    shards, links, info = (
        [member.ask(f"CLUSTER {name}") for member in (ours, theirs)]
        for name in ("SHARDS", "LINKS", "INFO")
    )
    for shard in (*shards[0], *shards[1]):
        shard[3][0][-3] = "offset"
    assert sorted(shards[0]) == sorted(shards[1])
    assert links[0][0][::2] == links[1][0][::2]
    assert info[0].split()[:8] == info[1].split()[:8]
    assert ours.ask("EVAL return(redis.call('CLUSTER','MYID')) 1 b") == ours.id


@pytest.mark.parametrize(
    "data",
    [b"PING\r\n" * 9, b"RCmb" + b"\xff" * 12, struct.pack(">4sIH2246x", b"RCmb", 2256, 1)],
    ids=["signature", "oversized", "malformed"],
)
def test_a_bad_packet_closes_only_its_link(fleet: Fleet, data: bytes) -> None:
    ours, _ = fleet.processes
    pid = ours.child("shardis-bus")
    fleet.until(lambda: len(ours.ask("CLUSTER LINKS")) == 2)
    with socket.create_connection(("127.0.0.1", ours.port + 10000), 60) as link:
        link.sendall(data)
        assert link.recv(1) == b""
    assert len(ours.ask("CLUSTER LINKS")) == 2
    assert ours.child("shardis-bus") == pid


def test_the_node_survives_the_death_of_its_bus(fleet: Fleet) -> None:
    ours, _ = fleet.processes
    node_id = ours.id
    fleet.until(lambda: "cluster_connections:2" in ours.ask("INFO clients"))
    os.kill(ours.child("shardis-bus"), signal.SIGKILL)
    fleet.until(lambda: ours.id == node_id and fleet.agrees())
    assert ours.ask("GET b") == "1"
    assert "cluster_bus_restarts:1" in ours.ask("INFO cluster")


def test_a_damaged_nodes_file_stops_the_start(fleet: Fleet) -> None:
    member = Member(OURS)
    fleet.callback(member.kill)
    lines = (fleet.processes[0].directory / "nodes.conf").read_text().splitlines()
    (member.directory / "nodes.conf").write_text(f"{lines[0]}\n{lines[1][:50]}")
    member.start(wait=False)
    assert member.process.wait(120) == 1
    assert "nodes.conf: line 2: expected at least 8 fields" in member.log()


@pytest.mark.distributed
def test_an_upgrade_keeps_the_node_in_its_cluster() -> None:
    with Fleet() as fleet:
        ours, _ = pair(fleet)
        before = ours.topology()
        result = shardctl(ours, "upgrade")
        assert result.returncode == 0, result.stderr
        assert ours.ask("GET b") == "1"
        fleet.until(fleet.agrees)
        assert ours.topology() == before


@pytest.mark.distributed
def test_we_and_redis_start_from_each_others_nodes_file() -> None:
    with Fleet() as fleet:
        ours, theirs = pair(fleet)
        before = ours.topology()
        ours.kind, theirs.kind = theirs.kind, ours.kind
        for member in (ours, theirs):
            member.crash()
            member.options += ("--appendonly", "no", "--appenddirname", "unused")
            member.start()
        fleet.until(fleet.agrees)
        assert theirs.topology() == before
