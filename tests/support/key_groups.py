"""Helpers for key group tests: sample data, random rules, and a check of a server's data.

A key group is a rule that keeps keys with a common prefix in one slot. The rules therefore decide
which shard each sample key is on.
"""

from __future__ import annotations

from random import Random

from protocol.settings.key_groups import KeyGroups, Rule
from tests.support.resp_client import bulk, integer, parse
from tests.support.servers import Server

Data = dict[bytes, bytes]
PATTERNS = (b"bull:q%d:%d", b"jobs:%d:%d", b"jobs:mail:%d:%d", b"bull:{%d}:%d", b"plain%d-%d")


def sample_data(count: int = 40) -> Data:
    return {pattern % (n % 7, n): b"%d" % n for pattern in PATTERNS for n in range(count)}


def fill(server: Server, data: Data) -> None:
    with server.client() as client:
        replies = client.pipeline(("SET", *pair) for pair in data.items())
    assert set(replies) == {b"+OK\r\n"}


def check(server: Server, data: Data) -> None:
    """Assert that the server returns every value in `data` and has no other keys."""
    server.wait_until_loaded()
    with server.client() as client:
        values = client.pipeline(("GET", key) for key in data)
        assert dict(zip(data, values, strict=True)) == {k: bulk(v) for k, v in data.items()}
        assert client.call("DBSIZE") == integer(len(data))


def rules_of(server: Server) -> str:
    with server.client() as client:
        return parse(client.call("CONFIG", "GET", "key-group")).value[1].value.decode()


def random_groups(chance: Random) -> KeyGroups:
    """Return up to three random rules that put keys with a common prefix in one slot.

    The rules apply to keys such as q:1:2, q.1.2 and user_1_2.
    """
    rules = [
        *(Rule(b"q:", depth) for depth in (1, 2)),
        Rule(b"q.", 2, b"."),
        Rule(b"user_", 2, b"_"),
        *(Rule(prefix, tag=tag) for prefix in (b"q", b"user_1") for tag in (b"a", b"b")),
    ]
    return KeyGroups.of(chance.sample(rules, chance.randrange(4)))
