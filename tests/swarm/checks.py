"""What must hold whenever the servers have had time to recover."""

from __future__ import annotations

from tests.sentinel.fleet import plain
from tests.support.resp_client import parse
from tests.swarm.clients import Load
from tests.swarm.nodes import PROGRESS_SECONDS, Node
from tests.swarm.topologies import Group


def verify(group: Group, load: Load) -> None:
    """Clients are served, replication advances, no write is lost, and the replicas agree."""
    load.await_service()
    group.await_replication()
    load.drain()
    group.ledger.check(lambda keys: _read_lists(group.primary, keys))
    if group.replicas:
        _compare_digests(group)


def _read_lists(node: Node, keys: list[str]) -> list[list[str]]:
    with node.client(PROGRESS_SECONDS) as client:
        replies = client.pipeline(("LRANGE", key, 0, -1) for key in keys)
    assert all(reply.startswith(b"*") for reply in replies), min(replies, key=len)
    return [plain(parse(reply)) for reply in replies]


def _compare_digests(group: Group) -> None:
    """Equal offsets mean equal data, at the first attempt. The pause stops expiry."""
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
