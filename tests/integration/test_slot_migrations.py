"""CLUSTER MIGRATESLOTS and related commands, as in Valkey 9."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from protocol.slots import key_slot
from tests.support.moving import PATIENCE_SECONDS, finished
from tests.support.patience import attempts
from tests.support.resp_client import RespClient, parse
from tests.support.servers import Configuration, ServerPool, Shardis

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]
SLOW = "{s2}"  # a hash tag on the first node
SLOT = key_slot(b"{s2}")
FIELDS = [
    *("name", "operation", "slot_ranges", "target_node", "source_node", "create_time"),
    *("last_update_time", "last_ack_time", "state", "message", "cow_size"),
]


@pytest.fixture
def server(server_pool: ServerPool) -> Shardis:
    return server_pool.get(Configuration(shards=3, extra=("--cluster-enabled", "yes")))


@pytest.fixture
def nodes(server: Shardis) -> Iterator[list[RespClient]]:
    clients = [server.node(index).client() for index in range(3)]
    yield clients
    for client in clients:
        client.close()


def id_of(node: RespClient) -> bytes:
    return node.call("CLUSTER", "MYID").split(b"\r\n")[1]


def migrations(node: RespClient) -> list[dict[str, Any]]:
    found = []
    for entry in parse(node.call("CLUSTER", "GETSLOTMIGRATIONS")).value:
        words = [word.value for word in entry.value]
        assert [name.decode() for name in words[::2]] == FIELDS
        found.append(dict(zip(FIELDS, words[1::2], strict=True)))
    return found


def ended(node: RespClient) -> dict[str, Any]:
    """Wait for the node's latest migration to end, and return its status."""
    for _ in attempts(PATIENCE_SECONDS, lambda: last):
        if (last := migrations(node)[0])["state"] in (b"success", b"failed", b"cancelled"):
            break
    return last


def test_slots_move_with_their_keys(nodes: list[RespClient]) -> None:
    source, target, third = nodes
    ids = [id_of(node) for node in nodes]
    assert source.call("SET", SLOW, 1) == b"+OK\r\n"
    other = (SLOT + 2) % 5000
    words = ("SLOTSRANGE", SLOT, SLOT, "NODE", ids[1], "slotsrange", other, other, "node", ids[2])
    assert source.call("CLUSTER", "MIGRATESLOTS", *words) == b"+OK\r\n"
    last = ended(source)
    assert (last["operation"], last["state"]) == (b"EXPORT", b"success")
    assert (last["source_node"], last["target_node"]) == (ids[0], ids[2])
    assert last["slot_ranges"] == b"%d-%d" % (other, other)
    there = ended(target)
    assert (there["operation"], there["target_node"]) == (b"IMPORT", ids[1])
    assert target.call("GET", SLOW) == b"$1\r\n1\r\n"
    assert third.call("CLUSTER", "CANCELSLOTMIGRATIONS") == b"-ERR No migrations ongoing\r\n"
    for node, slot in ((target, SLOT), (third, other)):
        back = ("SLOTSRANGE", slot, slot, "NODE", ids[0])
        assert node.call("CLUSTER", "MIGRATESLOTS", *back) == b"+OK\r\n"
        assert ended(node)["state"] == b"success"


def test_what_is_wrong_moves_nothing(nodes: list[RespClient]) -> None:
    ids = [id_of(node) for node in nodes]
    before = len(migrations(nodes[0]))
    good = ("SLOTSRANGE", 7, 7, "NODE", ids[1])
    for words, error in (
        (("SLOTS", 1, 1, "NODE", ids[1]), b"syntax error"),
        (("SLOTSRANGE", "NODE", ids[1]), b"No slot ranges specified"),
        (("SLOTSRANGE", 1, 2, 3, "NODE", ids[1]), b"Invalid or out of range slot"),
        (("SLOTSRANGE", 1, 2, 3), b"No end slot for final slot range"),
        (("SLOTSRANGE", 1, 16384, "NODE", ids[1]), b"Invalid or out of range slot"),
        (
            ("SLOTSRANGE", 3, 2, "NODE", ids[1]),
            b"Start slot number 3 is greater than end slot number 2.",
        ),
        (
            ("SLOTSRANGE", 1, 5, 4, 9, "NODE", ids[1]),
            b"Slot range 4-9 overlaps with previous range 1-5.",
        ),
        (("SLOTSRANGE", 0, 16383, "NODE", ids[1]), b"Requested slots span multiple shards"),
        (("SLOTSRANGE", 16383, 16383, "NODE", ids[1]), b"Slots are not served by this node."),
        (("SLOTSRANGE", 1, 1, "NODE"), b"syntax error"),
        (("SLOTSRANGE", 1, 1, "NODE", "x"), b"Invalid node name: x"),
        (("SLOTSRANGE", 1, 1, "NODE", "x" * 40), b"Unknown node name: " + b"x" * 40),
        (("SLOTSRANGE", 1, 1, "NODE", ids[0]), b"Target node can not be this node."),
        ((*good, *good), b"Slot ranges in migrations overlap"),
    ):
        reply = nodes[0].call("CLUSTER", "MIGRATESLOTS", *words)
        assert reply == b"-ERR %b\r\n" % error, words
    assert len(migrations(nodes[0])) == before


def test_what_has_not_moved_stays_when_it_is_cancelled(
    server: Shardis, nodes: list[RespClient]
) -> None:
    ids = [id_of(node) for node in nodes]
    with server.client() as client:
        for key in (SLOW, f"{SLOW}2"):
            client.call("SET", key, "x" * 5000)
        # The rate limit delays the second key by over an hour. Later migrations queue behind it.
        slow = int(client.call("SHARDIS", "MOVE", 1, SLOT, "RATE", 1, "KEYS", 1)[1:])
        again = ("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", ids[1])
        assert nodes[0].call(*again) == b"-ERR I am already migrating slot %d.\r\n" % SLOT
        wish = ("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 1, 2, "NODE", ids[1])
        assert nodes[0].call(*wish) == b"+OK\r\n"
        assert migrations(nodes[0])[0]["state"] == b"waiting-to-snapshot"
        assert nodes[0].call("CLUSTER", "CANCELSLOTMIGRATIONS") == b"+OK\r\n"
        assert client.call("SHARDIS", "CANCEL-MOVE", slow) == b":1\r\n"
        assert finished(client, slow)["slots_moved"] == 0
        assert migrations(nodes[0])[0]["state"] == b"cancelled"
        assert nodes[0].call("GET", SLOW).startswith(b"$5000")
