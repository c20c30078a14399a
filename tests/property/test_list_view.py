"""Compares list commands and ListView with a Python list, for both listpacks and quicklists.

list-max-listpack-size is usually tiny, so that lists often convert between the two encodings. It
also changes during the test, as with CONFIG SET.
"""

from __future__ import annotations

from typing import cast

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from shards.views.list import ListView
from tests.support.resp_client import parse
from tests.support.shard import call_in, new_executor
from tests.support.soak import scaled

KEY = b"list"
LISTPACK_ELEMENT_MAX = 8192
values = st.one_of(
    st.integers(-2, 5).map(lambda n: b"%d" % n),
    st.sampled_from([b"", b"a", b"b", b"01", b"4096", b"-9223372036854775808"]),
    st.integers(0, 3).map(lambda n: b"%d" % n * 60),
    st.sampled_from([b"0" * 5000, b"1" * 5000, b"2" * (LISTPACK_ELEMENT_MAX + 1)]),
)
indexes = st.integers(-12, 12)


def between(length: int, start: int, stop: int) -> slice:
    """Return the slice that LRANGE's `start` and `stop` select from a list of this length."""
    first = max(start + length, 0) if start < 0 else start
    last = stop + length if stop < 0 else stop
    return slice(first, max(last + 1, first))


class ListMachine(RuleBasedStateMachine):
    @initialize(first=st.lists(values, min_size=4, max_size=12))
    def create(self, first: list[bytes]) -> None:
        self.context = new_executor().runner.context
        self.keyspace = self.context.keyspace
        self.model: list[bytes] = []
        self.limit(3, 0, 0)
        self.push(first, at_tail=True)

    @rule(
        fill=st.sampled_from([0, 1, 2, 3, 8, -1, -2]),
        depth=st.integers(0, 2),
        packed=st.sampled_from([0, 0, 1, 12, 61]),
    )
    def limit(self, fill: int, depth: int, packed: int) -> None:
        self.keyspace.set_limits(
            {
                "list-max-listpack-size": fill,
                "list-compress-depth": depth,
                "list-packed-threshold": packed,
            }
        )

    def call(self, name: str, *args: bytes | str | int) -> bytes:
        return call_in(self.context, name, KEY, *args)

    def view(self, write: bool = True) -> ListView:
        return ListView.open(self.context, KEY, write)

    @rule(some=st.lists(values, min_size=1, max_size=6), at_tail=st.booleans())
    def push(self, some: list[bytes], at_tail: bool) -> None:
        self.model = self.model + some if at_tail else some[::-1] + self.model
        assert self.view().push(some, at_tail) == len(self.model)

    @rule(at_tail=st.booleans(), count=st.integers(1, 5))
    def pop(self, at_tail: bool, count: int) -> None:
        taken = self.model[::-1][:count] if at_tail else self.model[:count]
        self.model = self.model[: max(len(self.model) - count, 0)] if at_tail else (
            self.model[count:]
        )  # fmt: skip
        assert self.view().pop(at_tail, count) == taken

    @rule(from_tail=st.booleans(), to_tail=st.booleans())
    def rotate(self, from_tail: bool, to_tail: bool) -> None:
        expected = None
        if self.model:
            expected = self.model.pop(-1 if from_tail else 0)
            self.model.insert(len(self.model) if to_tail else 0, expected)
        ends = ["RIGHT" if tail else "LEFT" for tail in (from_tail, to_tail)]
        assert parse(self.call("LMOVE", KEY, *ends)).value == expected

    @rule(index=indexes, value=values)
    def set(self, index: int, value: bytes) -> None:
        inside = -len(self.model) <= index < len(self.model)
        if inside:
            self.model[index] = value
        error = b"-ERR index out of range\r\n" if self.model else b"-ERR no such key\r\n"
        assert self.call("LSET", index, value) == (b"+OK\r\n" if inside else error)

    @rule(pivot=values, value=values, behind=st.booleans())
    def insert(self, pivot: bytes, value: bytes, behind: bool) -> None:
        found = pivot in self.model
        if found:
            self.model.insert(self.model.index(pivot) + behind, value)
        reply = self.call("LINSERT", "AFTER" if behind else "BEFORE", pivot, value)
        assert reply == b":%d\r\n" % (len(self.model) if found or not self.model else -1)

    @rule(value=values, count=st.integers(1, 4), backwards=st.booleans())
    def remove(self, value: bytes, count: int, backwards: bool) -> None:
        order = self.model[::-1] if backwards else self.model[:]
        removed = min(count, order.count(value))
        for _ in range(removed):
            order.remove(value)
        self.model = order[::-1] if backwards else order
        assert self.call("LREM", -count if backwards else count, value) == b":%d\r\n" % removed

    @rule(start=indexes, stop=indexes)
    def trim(self, start: int, stop: int) -> None:
        kept = self.model[between(len(self.model), start, stop)]
        gone = len(self.model) - len(kept)
        self.model = kept
        changes = self.keyspace.changes
        assert self.call("LTRIM", start, stop) == b"+OK\r\n"
        assert self.keyspace.changes - changes == gone

    @rule(start=indexes, stop=indexes)
    def read(self, start: int, stop: int) -> None:
        view = self.view(write=False)
        expected = self.model[between(len(self.model), start, stop)]
        assert view.range(start, stop) == expected
        inside = -len(self.model) <= start < len(self.model)
        assert view.get(start) == (self.model[start] if inside else None)

    @rule(
        value=values,
        rank=st.integers(1, 3),
        count=st.integers(0, 3),
        maxlen=st.integers(0, 6),
        backwards=st.booleans(),
    )
    def positions(self, value: bytes, rank: int, count: int, maxlen: int, backwards: bool) -> None:
        found = list(enumerate(self.model))
        if backwards:
            found.reverse()
        places = [at for at, one in found[: maxlen or None] if one == value][rank - 1 :]
        options = "RANK", -rank if backwards else rank, "COUNT", count, "MAXLEN", maxlen
        reply = parse(self.call("LPOS", value, *options))
        assert [int(one.value) for one in reply.value] == places[: count or None]

    @rule()
    def copy(self) -> None:
        """Copy the list to another key, and check that the copy has the same elements."""
        if self.model:
            self.keyspace.copy(0, KEY, b"copy", 0)
            self.copied = list(self.model)
            copied = ListView.open(self.context, b"copy")
            assert copied.range(0, -1) == self.copied

    @invariant()
    def it_is_the_same(self) -> None:
        view = self.view(write=False)
        assert len(view) == len(self.model)
        assert bool(view) is bool(self.model)
        assert view.range(0, -1) == self.model
        assert self.keyspace.exists(0, KEY) is bool(self.model)
        self.keyspace.check()

    @invariant()
    def the_encoding_is_one_of_two(self) -> None:
        encoding = cast("bytes | None", self.keyspace.encoding(0, KEY))
        assert encoding in ((b"listpack", b"quicklist") if self.model else (None,))
        if self.model and max(map(len, self.model)) > LISTPACK_ELEMENT_MAX:
            assert encoding == b"quicklist"


ListMachine.TestCase.settings = settings(
    max_examples=scaled(20, 60), stateful_step_count=40, deadline=None
)
TestListAgainstModel = ListMachine.TestCase
