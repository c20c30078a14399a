"""Compare CLUSTER SETSLOT, and the redirections that it causes, with a real Redis Cluster.

In cluster mode, each shard is a node with its own port. A scenario is a list of (node number,
command) steps. The commands use these placeholders:

    <0>     the ID of node 0
    <p1>    the port of node 1
    <slot>  a slot that node 0 owns
    <t>     a hash tag that maps to that slot
"""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from tests.differential.conftest import is_72
from tests.differential.test_cluster import (
    MODE,
    SHARDS,
    normalise,
    oracles,
)
from tests.differential.test_cluster import names as names_of
from tests.support.resp_client import RespClient
from tests.support.servers import Configuration, Server, ServerPool
from tests.support.slots import slot

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]
__all__ = ["oracles"]

TAG = next(f"{{t{number}}}" for number in range(1000) if slot(b"t%d" % number) < 5461)
SLOT = slot(TAG[1:-1].encode())
Steps = Sequence[tuple[int, str]]

OPEN: Steps = [
    (1, "CLUSTER SETSLOT <slot> IMPORTING <0>"),
    (0, "CLUSTER SETSLOT <slot> MIGRATING <1>"),
]
SCRIPTS: dict[str, Steps] = {
    "errors": [
        (0, "CLUSTER SETSLOT"),
        (0, "CLUSTER SETSLOT 1"),
        (0, "CLUSTER SETSLOT 1 NOSUCH"),
        (0, "CLUSTER SETSLOT x STABLE"),
        (0, "CLUSTER SETSLOT 16384 STABLE"),
        (0, "CLUSTER SETSLOT -1 STABLE"),
        (0, "CLUSTER SETSLOT <slot> STABLE x"),
        (0, "CLUSTER SETSLOT <slot> MIGRATING"),
        (0, "CLUSTER SETSLOT <slot> MIGRATING nosuch"),
        (0, "CLUSTER SETSLOT <slot> IMPORTING <1>"),
        (1, "CLUSTER SETSLOT <slot> MIGRATING <0>"),
        (1, "CLUSTER SETSLOT <slot> IMPORTING nosuch"),
        (1, "CLUSTER SETSLOT <slot> IMPORTING"),
        (0, "CLUSTER SETSLOT <slot> NODE nosuch"),
        (0, "CLUSTER SETSLOT <slot> NODE"),
        (0, "CLUSTER SETSLOT <slot> stable"),
    ],
    "states": [
        *OPEN,
        (0, "CLUSTER NODES"),
        (1, "CLUSTER NODES"),
        (2, "CLUSTER NODES"),
        (0, "CLUSTER SETSLOT <slot> STABLE"),
        (0, "CLUSTER NODES"),
        (1, "CLUSTER SETSLOT <slot> STABLE"),
        (1, "CLUSTER NODES"),
    ],
    "redirections": [
        (0, "SET <t>a 1"),
        *OPEN,
        (0, "GET <t>a"),
        (0, "GET <t>b"),
        (0, "SET <t>b 1"),
        (0, "MGET <t>b <t>c"),
        (0, "MGET <t>a <t>a"),
        (0, "DEL <t>b"),
        (1, "GET <t>b"),
        (1, "ASKING"),
        (1, "GET <t>b"),
        (1, "GET <t>b"),
        (1, "ASKING"),
        (1, "SET <t>b 2"),
        (1, "ASKING"),
        (1, "MGET <t>b <t>c"),
        (1, "ASKING"),
        (1, "MGET <t>b <t>b"),
        (1, "ASKING"),
        (1, "MSET <t>b 3"),
        (1, "ASKING"),
        (1, "PING"),
        (1, "GET <t>b"),
        (1, "ASKING"),
        (1, "ASKING"),
        (1, "GET <t>b"),
        (2, "GET <t>b"),
        (2, "ASKING"),
        (2, "GET <t>b"),
        (0, "CLUSTER COUNTKEYSINSLOT <slot>"),
        (1, "CLUSTER COUNTKEYSINSLOT <slot>"),
        (1, "CLUSTER GETKEYSINSLOT <slot> 10"),
    ],
    "transactions": [
        (0, "SET <t>a 1"),
        *OPEN,
        (0, "MULTI"),
        (0, "GET <t>a"),
        (0, "EXEC"),
        (0, "MULTI"),
        (0, "GET <t>b"),
        (0, "EXEC"),
        (1, "MULTI"),
        (1, "GET <t>b"),
        (1, "DISCARD"),
        (1, "ASKING"),
        (1, "MULTI"),
        (1, "SET <t>b 1"),
        (1, "GET <t>b"),
        (1, "EXEC"),
        (1, "GET <t>b"),
        (1, "ASKING"),
        (1, "MULTI"),
        (1, "SET <t>c 1"),
        (1, "SET <t>d 1"),
        (1, "EXEC"),
        (0, "WATCH <t>a"),
        (0, "WATCH <t>b"),
    ],
    "key by key": [
        (0, "MSET <t>a 1 <t>b 2 <t>c 3"),
        *OPEN,
        (0, "MIGRATE 127.0.0.1 <p1> <t>a 0 5000"),
        (0, "GET <t>a"),
        (0, "GET <t>b"),
        (1, "ASKING"),
        (1, "GET <t>a"),
        (0, 'MIGRATE 127.0.0.1 <p1> "" 0 5000 KEYS <t>a <t>b <t>c'),
        (0, "CLUSTER COUNTKEYSINSLOT <slot>"),
        (1, "CLUSTER COUNTKEYSINSLOT <slot>"),
        (1, "MIGRATE 127.0.0.1 <p0> <t>a 0 5000"),
        (0, "GET <t>a"),
        (1, 'MIGRATE 127.0.0.1 <p0> "" 0 5000 KEYS <t>b <t>c'),
        (1, "MIGRATE 127.0.0.1 <p0> <t>b 0 5000"),
    ],
    "assignment": [
        (0, "CLUSTER ADDSLOTS"),
        (0, "CLUSTER DELSLOTS x"),
        (0, "CLUSTER DELSLOTS 16384"),
        (0, "CLUSTER ADDSLOTS 1"),
        (0, "CLUSTER ADDSLOTS 1 x"),
        (0, "CLUSTER ADDSLOTSRANGE 1"),
        (0, "CLUSTER ADDSLOTSRANGE 1 2 3"),
        (0, "CLUSTER DELSLOTSRANGE 1 2 3"),
        (0, "CLUSTER DELSLOTSRANGE 5 3 x x"),
        (0, "CLUSTER DELSLOTS 5 5"),
        (0, "SET <t>a 1"),
        (0, "CLUSTER FLUSHSLOTS"),
        (0, "CLUSTER DELSLOTS <slot>"),
        (0, "CLUSTER DELSLOTS <slot>"),
        (0, "GET <t>a"),
        (0, "GET <t>b"),
        (0, "CLUSTER INFO"),
        (0, "CLUSTER COUNTKEYSINSLOT <slot>"),
        (0, "CLUSTER ADDSLOTS <slot> <slot>"),
        (0, "CLUSTER ADDSLOTS <slot>"),
        (0, "GET <t>a"),
        (0, "CLUSTER DELSLOTSRANGE 0 10 20 30"),
        (0, "CLUSTER NODES"),
        (0, "CLUSTER DELSLOTSRANGE 11 20"),
        (0, "MULTI"),
        (0, "CLUSTER DELSLOTS 5"),
        (0, "CLUSTER ADDSLOTS 5"),
        (0, "EXEC"),
        (0, "CLUSTER ADDSLOTSRANGE 0 4 6 10 20 30"),
        (0, "CLUSTER INFO"),
        (0, "DEL <t>a"),
        (0, "CLUSTER FLUSHSLOTS"),
        (0, "CLUSTER SLOTS"),
        (0, "CLUSTER ADDSLOTSRANGE 0 5460"),
        (0, "CLUSTER SLOTS"),
    ],
    "restore": [
        *OPEN,
        (1, "RESTORE <t>a 0 x"),
        (1, "RESTORE-ASKING <t>a 0 x"),
        (0, "RESTORE-ASKING <t>a 0 x"),
        (2, "RESTORE-ASKING <t>a 0 x"),
    ],
}


def play(nodes: Sequence[Server], steps: Steps) -> list[object]:
    """Run the steps and return the normalized replies.

    Afterwards, flush the nodes and end any migration of SLOT, the slot that the steps use.
    """
    replaced = names_of(nodes[0])
    ids = {number: name for name, number in replaced.items()}
    clients = [node.client() for node in nodes]
    replies = []
    try:
        for node, line in steps:
            for number in range(SHARDS):
                line = line.replace(f"<{number}>", ids[f"id{number}"])
                line = line.replace(f"<p{number}>", ids[f"port{number}"])
            words = line.replace("<t>", TAG).replace("<slot>", str(SLOT)).split()
            reply = clients[node].call(*("" if word == '""' else word for word in words))
            replies.append(normalise(tuple(words), reply, replaced))
    finally:
        close(clients)
    return replies


def close(clients: Sequence[RespClient]) -> None:
    for client in clients:
        client.call("DISCARD")
        client.call("FLUSHALL")  # our slot stays migrating or importing while it has keys
        assert client.call("CLUSTER", "SETSLOT", SLOT, "STABLE") == b"+OK\r\n"
        client.close()


@pytest.mark.parametrize("name", SCRIPTS)
def test_a_node_with_an_open_slot_answers_as_one_of_redis(
    name: str, oracles: list[Server], server_pool: ServerPool
) -> None:
    ours = server_pool.get(Configuration(shards=SHARDS, extra=MODE))
    expected = play(oracles, SCRIPTS[name])
    got = play([ours.node(shard) for shard in range(SHARDS)], SCRIPTS[name])
    for step, mine, theirs in zip(SCRIPTS[name], got, expected, strict=True):
        assert mine == theirs, step


def test_a_command_with_some_keys_gone_ahead_is_to_try_again(
    oracles: list[Server], server_pool: ServerPool
) -> None:
    """If a migrating slot's source has only some of a command's keys, it replies TRYAGAIN.

    This matches Redis 7.2. Redis 7.0 redirects the client to the target, which replies TRYAGAIN.
    """
    ours = server_pool.get(Configuration(shards=SHARDS, extra=MODE))
    steps = [(0, "SET <t>a 1"), *OPEN, (0, "MGET <t>a <t>b")]
    replies = play([ours.node(shard) for shard in range(SHARDS)], steps)
    assert replies[-1] == "-TRYAGAIN Multiple keys request during rehashing of slot\r\n"
    if is_72(oracles[0]):
        assert play(oracles, steps)[-1] == replies[-1]
