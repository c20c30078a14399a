"""Tests the parsers of cluster bus packets and nodes.conf with valid, damaged and fuzzed input."""

from __future__ import annotations

import contextlib
import struct
from random import Random

import pytest

from bench.cluster.network import Socket
from cluster.bus.core import assignment, codec, node_lines
from cluster.bus.core.model import Link
from cluster.bus.core.packets import (
    Address,
    Failure,
    Heartbeat,
    Kind,
    Packet,
    Publication,
    Update,
)
from cluster.locked_file import NodesFileError
from cluster.nodes import parse as parse_shards_file
from tests.bus.checked import CheckedWorld
from tests.support.soak import scaled

A, B, C = "a" * 40, "b" * 40, "c" * 40
FILE = f"""\
{A} ::1:7000@17000,one.test,tls-port=8000,shard-id={C} myself,master - 0 0 3 connected 0-9 [5->-{C}]
{B} 127.0.0.1:7001@17001 slave {A} 0 0 3 connected
{C} :0@0 master,fail,noaddr - 0 0 4 disconnected 11
vars currentEpoch 5 lastVoteEpoch 4
"""


def random_packet(rng: Random, ids: list[str]) -> Packet:
    def node() -> str:
        return rng.choice(ids)

    address = Address(rng.choice(("", "10.0.0.1", "::1")), 6379, rng.randrange(2), 16379)
    slots, kind = rng.getrandbits(8) << rng.randrange(16376), rng.choice(list(Kind))
    gossip = [(node(), address, rng.getrandbits(16), 1, 2) for _ in range(rng.randrange(4))]
    forgotten = {node(): 1} if rng.random() < 0.1 else {}
    heartbeat = Heartbeat(gossip, "h" * rng.randrange(10), "name", node(), forgotten)
    bodies = {
        **dict.fromkeys((Kind.PING, Kind.PONG, Kind.MEET), heartbeat),
        **dict.fromkeys((Kind.PUBLISH, Kind.PUBLISHSHARD), Publication(b"", rng.randbytes(3))),
        Kind.FAIL: Failure(node()),
        Kind.UPDATE: Update(node(), rng.randrange(20), slots),
    }
    header = kind, node(), address, rng.getrandbits(16), rng.choice(("", node()))
    numbers = [rng.randrange(20) for _ in range(3)]
    return Packet(*header, *numbers, slots, *rng.choices((True, False), k=3), bodies.get(kind))


def test_packets_survive_any_fragmentation() -> None:
    rng, parser = Random(0), codec.Parser()
    packets = [random_packet(rng, [A, B]) for _ in range(100)]
    data = b"".join(map(codec.encode, packets))
    for size in (7, 2256, len(data)):
        pieces = (data[at : at + size] for at in range(0, len(data), size))
        assert [packet for piece in pieces for packet in parser.feed(piece)] == packets


def test_an_unknown_extension_is_skipped() -> None:
    data = bytearray(codec.encode(Packet(Kind.PING, A, Address(), body=Heartbeat([], "x", "y"))))
    data[codec.HEADER.size + 5] = 99
    assert codec.decode(bytes(data)).body == Heartbeat([], "", "y")


@pytest.mark.parametrize(
    ("kind", "length"),
    [(Kind.PING, 2255), (Kind.PING, codec.PACKET_BYTES_MAX + 1), (Kind.PUBLISH, 2**32 - 1)],
)
def test_a_bad_length_is_refused_before_the_body_arrives(kind: Kind, length: int) -> None:
    with pytest.raises(codec.PacketError):
        list(codec.Parser().feed(struct.pack(">4sI3H", b"RCmb", length, 1, 0, kind)))


@pytest.mark.parametrize("seed", range(scaled(5, 300)))
def test_fuzzed_packets_leave_a_node_that_runs_and_restarts(seed: int) -> None:
    world = CheckedWorld(2, 2, seed)
    rng, target = world.rng, world.members[seed % 4]
    ids, refused = [A, *(member.id for member in world.members)], 0
    for _ in range(300):
        data = bytearray(codec.encode(random_packet(rng, ids)))
        for _ in range(rng.randrange(3)):  # anywhere but in the slot bitmap
            data[rng.randrange(2128 - len(data), 80)] = rng.choice((0, 10, 32, 44, 255))
        link = target.accept(Socket(world, world.members[0], Link(0, inbound=False), target.ip))
        try:
            target.receive(link, bytes(data))
        except codec.PacketError:
            refused += 1
        world.run(5)
        assignment.take(target.state)
        assert node_lines.parse(target.file, rng, 0, tls=False).myself.id == target.id
    assert 0 < refused < 300


def test_a_nodes_file_is_read() -> None:
    table = node_lines.parse(FILE, Random(0), 0, tls=True)
    assert (table.current_epoch, table.last_vote_epoch) == (5, 4)
    assert table.myself.address == ("::1", 8000, 7000, 17000)
    assert (table.myself.slots, table.myself.hostname) == (0b11_1111_1111, "one.test")
    assert table.myself.replicas == (table.nodes[B],)
    assert table.migrating == {5: table.nodes[C]}


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("0-9", "9-0", "line 1: invalid slot range"),
        ("7001@", "70010@", "line 2: invalid port"),
        (f"slave {A}", f"slave {'d' * 40}", "line 2: unknown node"),
        ("slave", "myself,slave", "line 2: a second node"),
        (" disconnected 11", "", "line 3: expected at least 8 fields"),
        ("connected 11", "connected 9", "line 3: slot 9 has two owners"),
        ("connected 11", "connected 16384", "line 3: invalid slot"),
        ("vars currentEpoch 5 lastVoteEpoch 4", "", "line 3: the file ends without"),
        ("lastVoteEpoch 4", "lastVo", "line 4: invalid lastVoteEpoch"),
        ("myself,", "", "cluster-member shards"),
    ],
)
def test_a_damaged_nodes_file_is_refused(old: str, new: str, message: str) -> None:
    with pytest.raises(NodesFileError, match=message):
        node_lines.parse(FILE.replace(old, new), Random(0), 0, tls=False)


def test_a_fuzzed_nodes_file_is_read_or_refused() -> None:
    rng = Random(0)
    for _ in range(scaled(1000, 100_000)):
        at = rng.randrange(len(FILE))
        text = FILE[:at] + rng.choice("\n ,-:@=[9²\0") + FILE[at + rng.randrange(4) :]
        with contextlib.suppress(NodesFileError):
            assert node_lines.parse(text, rng, 0, tls=False).myself.id == text.split()[0]


def test_the_other_cluster_mode_refuses_our_file() -> None:
    with pytest.raises(NodesFileError, match="cluster-member server"):
        parse_shards_file(CheckedWorld(1, 0).members[0].file)
