"""Data structures call the `before_node` hook before changing a node, and not for a no-op."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from shards.lane.context import Context
from shards.views.hash import HashView
from shards.views.list import ListView
from shards.views.stream import StreamView
from tests.support.shard import call_in, new_executor


class Nodes:
    """Records the calls of the `before_node` hook, as (structure, node) pairs.

    A data structure, such as a list, calls that hook before it changes one of its nodes.
    """

    def __init__(self) -> None:
        self.named: list[tuple[int, int]] = []

    def before_node(self, structure: int, node: int) -> None:
        self.named.append((structure, node))

    def take(self) -> list[tuple[int, int]]:
        taken, self.named = self.named, []
        return taken


Change = Callable[[Context], Any]
SMALL, LARGE = 4, 3000  # members: one allocation, and a structure of many nodes


def stream(ctx: Context, size: int) -> None:
    for number in range(size):
        call_in(ctx, "XADD", "k", number + 1, "f", number)


def words(size: int) -> list[bytes]:
    return [b"member:%d" % number for number in range(size)]


MAKE: dict[str, Callable[[Context, int], Any]] = {
    "list": lambda ctx, size: ListView.open(ctx, b"k", write=True).push(words(size), True),
    "hash": lambda ctx, size: [
        HashView.open(ctx, b"k", write=True).set(word, word) for word in words(size)
    ],
    "set": lambda ctx, size: call_in(ctx, "SADD", "k", *words(size)),
    "integers": lambda ctx, size: call_in(ctx, "SADD", "k", *range(size)),
    "zset": lambda ctx, size: [call_in(ctx, "ZADD", "k", *pair) for pair in enumerate(words(size))],
    "stream": stream,
}
CHANGES: list[tuple[str, str, Change]] = [
    ("list", "push", lambda ctx: ListView.open(ctx, b"k", write=True).push([b"x"], False)),
    ("list", "pop", lambda ctx: ListView.open(ctx, b"k", write=True).pop(True)),
    ("list", "rotate", lambda ctx: call_in(ctx, "RPOPLPUSH", "k", "k")),
    ("hash", "new field", lambda ctx: HashView.open(ctx, b"k", write=True).set(b"x", b"y")),
    ("hash", "value", lambda ctx: HashView.open(ctx, b"k", write=True).set(b"member:1", b"y")),
    ("hash", "delete", lambda ctx: call_in(ctx, "HDEL", "k", "member:1")),
    ("set", "add", lambda ctx: call_in(ctx, "SADD", "k", "x")),
    ("set", "remove", lambda ctx: call_in(ctx, "SREM", "k", "member:1")),
    ("integers", "add", lambda ctx: call_in(ctx, "SADD", "k", "-1")),
    ("integers", "widen", lambda ctx: call_in(ctx, "SADD", "k", "5000000000")),
    ("integers", "remove", lambda ctx: call_in(ctx, "SREM", "k", "1")),
    ("zset", "add", lambda ctx: call_in(ctx, "ZADD", "k", "1.5", "x")),
    ("zset", "move", lambda ctx: call_in(ctx, "ZADD", "k", "2.5", "member:1")),
    ("zset", "remove", lambda ctx: call_in(ctx, "ZREM", "k", "member:1")),
    ("stream", "append", lambda ctx: call_in(ctx, "XADD", "k", 10**6, "f", "v")),
    ("stream", "delete", lambda ctx: opened(ctx).delete([(2, 0)])),
    ("stream", "trim", lambda ctx: call_in(ctx, "XTRIM", "k", "MAXLEN", 1)),
]
NO_CHANGES: list[tuple[str, Change]] = [
    ("list", lambda ctx: ListView.open(ctx, b"k").range(0, -1)),
    ("hash", lambda ctx: call_in(ctx, "HDEL", "k", "none")),
    ("set", lambda ctx: call_in(ctx, "SADD", "k", "member:1")),
    ("set", lambda ctx: call_in(ctx, "SREM", "k", "none")),
    ("integers", lambda ctx: call_in(ctx, "SADD", "k", "1")),
    ("zset", lambda ctx: call_in(ctx, "ZREM", "k", "none")),
    ("stream", lambda ctx: opened(ctx).delete([(10**7, 0)])),
]


def opened(ctx: Context) -> StreamView:
    view = StreamView.open(ctx, b"k", write=True)
    assert view is not None
    return view


def filled(kind: str, size: int) -> tuple[Context, Nodes]:
    ctx = new_executor().runner.context
    MAKE[kind](ctx, size)
    nodes = Nodes()
    ctx.effects.attach(nodes)
    return ctx, nodes


@pytest.mark.parametrize("size", [SMALL, LARGE])
@pytest.mark.parametrize(("kind", "what", "change"), CHANGES, ids=lambda value: str(value)[:12])
def test_a_change_names_a_node_before(kind: str, what: str, change: Change, size: int) -> None:
    ctx, nodes = filled(kind, size)
    change(ctx)
    assert nodes.take() != []
    ctx.keyspace.check()


@pytest.mark.parametrize("size", [SMALL, LARGE])
@pytest.mark.parametrize(("kind", "look"), NO_CHANGES, ids=lambda value: str(value)[:12])
def test_what_changes_nothing_names_none(kind: str, look: Change, size: int) -> None:
    ctx, nodes = filled(kind, size)
    result = look(ctx)
    assert not isinstance(result, bytes) or result == b":0\r\n"
    assert nodes.take() == []


def test_a_large_structure_is_named_in_parts() -> None:
    """A large hash calls the `before_node` hook for each node it changes, not once for the hash.

    This lets a snapshot save just the part that is about to change.
    """
    ctx, nodes = filled("hash", LARGE)
    for word in words(LARGE):
        HashView.open(ctx, b"k", write=True).set(word, b"another value")
    named = nodes.take()
    assert len({structure for structure, _ in named}) == 1
    assert len({node for _, node in named}) > 50


def test_nobody_is_told_once_the_consumer_has_gone() -> None:
    ctx, nodes = filled("set", LARGE)
    ctx.effects.detach(nodes)
    assert call_in(ctx, "SADD", "k", "x") == b":1\r\n"
    assert nodes.take() == []
