"""The invariants that must hold whenever the servers have had time to recover."""

from __future__ import annotations

import math

from tests.checking.ledger import Tokens
from tests.support.resp_client import parse
from tests.swarm.clients import Load
from tests.swarm.indexes import DEFINITIONS, PREFIXES, check_indexes, field_names
from tests.swarm.nodes import PROGRESS_SECONDS, Node
from tests.swarm.topologies import Group
from tests.swarm.values import read_tokens


def verify(group: Group, load: Load) -> None:
    """Check that clients are served, replication advances, and all data and indexes are correct."""
    load.await_service()
    group.await_replication()
    load.drain()
    check_contents(group, group.primary)
    if group.replicas:
        _compare_digests(group)
    for replica in group.replicas:
        check_contents(group, replica)


def check_contents(group: Group, node: Node, prefix_from: float = math.inf) -> None:
    """Check a server's data against the recorded writes, and check its search indexes.

    No write may be in flight. The server may have lost its newest writes, but only those answered
    after the time `prefix_from` (see `Ledger.check`).
    """

    def read(sent: Tokens) -> Tokens:
        found = read_tokens(client, sent)
        if DEFINITIONS in sent:
            found[DEFINITIONS] = field_names(client, *PREFIXES)
        return found

    print(f"checking {node.name}")
    with node.client(PROGRESS_SECONDS) as client:
        client.call("READONLY")
        data, is_copy = group.workload.read(client), node not in group.nodes
        group.workload.check(data, prefix_from, is_copy=is_copy, read_tokens=read)
        if group.has_indexes:
            check_indexes(client)


def _compare_digests(group: Group) -> None:
    """Check that each replica has the primary's digest as soon as it reaches the same offset.

    The primary's writes are paused meanwhile, which also stops expiry.
    """
    primary = group.primary
    primary.insist("CLIENT", "PAUSE", 600_000, "WRITE")
    position = primary.position()
    for replica in group.replicas:
        replica.await_position(*position)
        digests = [node.insist("DEBUG", "DIGEST") for node in (primary, replica)]
        assert digests[0] == digests[1], f"{replica.name} differs: {_differences(primary, replica)}"
    primary.insist("CLIENT", "UNPAUSE")


def _differences(*nodes: Node) -> list[tuple[int, bytes]]:
    contents = []
    for node in nodes:
        found = set()
        with node.client(PROGRESS_SECONDS) as client:
            for database in range(16):
                if client.call("SELECT", database) == b"+OK\r\n":
                    keys = [key.value for key in parse(client.call("KEYS", "*")).value]
                    digests = client.pipeline(("DEBUG", "DIGEST-VALUE", key) for key in keys)
                    found |= {(database, *pair) for pair in zip(keys, digests, strict=True)}
        contents.append(found)
    return sorted({entry[:2] for entry in contents[0] ^ contents[1]})[:20]
