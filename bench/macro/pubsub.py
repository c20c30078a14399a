"""Defines benchmarks of PUBLISH fan-out, keyspace events, CLIENT TRACKING and ACL checks.

bench/macro/transactions.py runs them on shardis and redis-server. With many subscribers, the load
generator becomes the bottleneck, so compare the servers' CPU times rather than their throughput.
"""

from __future__ import annotations

import socket
from collections.abc import Callable

from bench.macro.cases import encode
from bench.macro.fixed_load import Connection
from bench.macro.transactions import CLIENTS, Rate, words

DEPTH = 16
EVER = 1 << 60  # a line count that is never reached
MESSAGE = b"x" * 32


def publishing(
    subscribers: int, classes: str = "", request: str = "PUBLISH news"
) -> Callable[[list[socket.socket]], list[Connection]]:
    """Return a function that sets up `subscribers` sockets to subscribe, and the rest to publish.

    The publishers repeat the command `request`, with a payload appended. To benchmark keyspace
    events instead of PUBLISH, pass a write such as "SET key", and set `classes` to a value for
    notify-keyspace-events.
    """

    def make(sockets: list[socket.socket]) -> list[Connection]:
        sockets[0].sendall(encode([b"CONFIG", b"SET", b"notify-keyspace-events", classes.encode()]))
        assert sockets[0].recv(64) == b"+OK\r\n"
        hears = words("PSUBSCRIBE __keyevent@0__:*" if classes else "SUBSCRIBE news")
        call = encode([*request.encode().split(), MESSAGE])
        return [
            *(Connection(one, hears, EVER) for one in sockets[:subscribers]),
            *(Connection(one, call * DEPTH, DEPTH) for one in sockets[subscribers:]),
        ]

    return make


def reading(*first: str) -> Callable[[list[socket.socket]], list[Connection]]:
    """Return a setup function whose clients run the `first` commands, then pipeline GETs."""

    def make(sockets: list[socket.socket]) -> list[Connection]:
        for one in sockets:
            for call in ("SET app:1 x", *first):
                one.sendall(words(call))
                assert one.recv(64) == b"+OK\r\n"
        return [Connection(one, words("GET app:1") * DEPTH, 2 * DEPTH) for one in sockets]

    return make


RATES = [
    Rate("PUBLISH to nobody P=16", publishing(0), counts=DEPTH),
    Rate("PUBLISH to 1 P=16", publishing(1), CLIENTS + 1, counts=DEPTH),
    Rate("PUBLISH to 10 P=16", publishing(10), CLIENTS + 10, counts=DEPTH),
    Rate("PUBLISH to 1000 by one P=16", publishing(1000), 1001, counts=DEPTH),
    Rate("SET with events to 1 P=16", publishing(1, "KEA", "SET key"), CLIENTS + 1, counts=DEPTH),
    Rate("GET P=16", reading(), counts=DEPTH),
    Rate("GET with tracking P=16", reading("CLIENT TRACKING ON"), counts=DEPTH),
    Rate(
        "GET by a user of ~app:* P=16",
        reading("ACL SETUSER app on nopass ~app:* &* +@all", "AUTH app x"),
        counts=DEPTH,
    ),
]
