"""Compares hashes with Python dicts, through commands and HashView.

The listpack limits are tiny and keep changing, so that a hash converts after a few steps. Every
invariant, including the memory accounting, is checked after each step.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from shards.keyspace.keyspace import Keyspace
from shards.views.hash import HashView
from tests.support.resp_client import parse
from tests.support.shard import Shard, call_in, new_executor
from tests.support.soak import scaled

KEYS = [b"h", b"other"]
keys = st.sampled_from(KEYS)
fields = st.one_of(
    st.integers(0, 12).map(lambda n: b"%d" % n),
    st.sampled_from([b"", b"f", b"007", b"-1", b"9223372036854775808", b"x" * 9, b"y" * 300]),
    st.binary(max_size=3),
)
values = st.one_of(
    st.integers(-(2**63), 2**63 - 1).map(lambda n: b"%d" % n),
    st.sampled_from([b"", b"v", b"+1", b"w" * 9]),
    st.sampled_from([200, 70_000]).map(lambda n: b"z" * n),
)
pairs = st.lists(st.tuples(fields, values), min_size=1, max_size=6)


@dataclass
class Model:
    """A model of a hash, including the field order and the encoding that Redis would give it."""

    content: dict[bytes, bytes] = field(default_factory=dict)
    listpack: bool = True

    def put(self, some: list[tuple[bytes, bytes]], entries: int, longest: int) -> int:
        before = len(self.content)
        sizes = [len(word) for pair in some for word in pair]
        if len(some) > entries or max(sizes) > longest:
            self.listpack = False
        for one, value in some:
            self.content[one] = value
            self.listpack = self.listpack and len(self.content) <= entries
        return len(self.content) - before


def draw(context, key: bytes, count: int) -> list[tuple[bytes, bytes]]:
    reply = call_in(context, "HRANDFIELD", key, -count, "WITHVALUES")
    words = [one.value for one in parse(reply).value]
    return list(zip(words[::2], words[1::2], strict=True))


class HashMachine(RuleBasedStateMachine):
    @initialize(entries=st.integers(0, 6), longest=st.sampled_from([0, 1, 4, 20]))
    def create(self, entries: int, longest: int) -> None:
        self.shard = Shard()
        self.keyspace = self.shard.keyspace
        self.context = self.shard.context
        self.models: dict[bytes, Model] = {}
        self.scanned: dict[bytes, set[bytes]] = {}
        self.limit(entries, longest)

    def open(self, key: bytes, write: bool = True) -> HashView:
        return HashView.open(self.context, key, write)

    def content(self, key: bytes) -> dict[bytes, bytes]:
        return self.models[key].content if key in self.models else {}

    @rule(entries=st.integers(0, 6), longest=st.sampled_from([0, 1, 4, 20, 100_000]))
    def limit(self, entries: int, longest: int) -> None:
        self.entries, self.longest = entries, longest
        self.keyspace.set_limits(
            {"hash-max-listpack-entries": entries, "hash-max-listpack-value": longest}
        )

    @rule(key=keys, some=pairs)
    def set_many(self, key: bytes, some: list[tuple[bytes, bytes]]) -> None:
        model = self.models.setdefault(key, Model())
        words = [word for pair in some for word in pair]
        added = model.put(some, self.entries, self.longest)
        assert self.shard.call("HSET", key, *words) == b":%d\r\n" % added

    @rule(key=keys, one=fields, value=values)
    def set_one(self, key: bytes, one: bytes, value: bytes) -> None:
        """Set one field as HINCRBY does: hash-max-listpack-entries is checked after the write."""
        model = self.models.setdefault(key, Model())
        added = model.put([(one, value)], max(self.entries, 1), self.longest)
        model.listpack = model.listpack and len(model.content) <= self.entries
        assert self.open(key).set(one, value) == bool(added)

    @rule(key=keys, start=st.integers(0, 300), count=st.integers(1, 120))
    def set_numbered(self, key: bytes, start: int, count: int) -> None:
        self.set_many(key, [(b"many:%d" % i, b"%d" % i) for i in range(start, start + count)])

    @rule(key=keys, some=st.lists(fields, min_size=1, max_size=5), rest=st.booleans())
    def delete(self, key: bytes, some: list[bytes], rest: bool) -> None:
        content = self.content(key)
        if rest:
            some = [*list(content)[: len(content) - len(some)], *some]
        gone = [one for one in dict.fromkeys(some) if content.pop(one, None) is not None]
        assert self.shard.call("HDEL", key, *some) == b":%d\r\n" % len(gone)
        if not content:
            self.models.pop(key, None)

    @rule(key=keys, one=fields)
    def get(self, key: bytes, one: bytes) -> None:
        view = self.open(key, write=False)
        value = self.content(key).get(one)
        assert view.get(one) == value
        assert call_in(self.context, "HSTRLEN", key, one) == b":%d\r\n" % len(value or b"")
        assert call_in(self.context, "HEXISTS", key, one) == b":%d\r\n" % (value is not None)

    @rule(source=keys)
    def copy(self, source: bytes) -> None:
        target = KEYS[1 - KEYS.index(source)]
        if source in self.models:
            self.keyspace.copy(0, source, target, 0)
            model = self.models[source]
            self.models[target] = Model(dict(model.content), model.listpack)

    @rule(key=keys)
    def remove(self, key: bytes) -> None:
        assert self.keyspace.delete(0, key) == (self.models.pop(key, None) is not None)

    @precondition(lambda self: self.models)
    @rule(count=st.integers(1, 40))
    def random_items(self, count: int) -> None:
        for key, model in self.models.items():
            drawn = draw(self.context, key, count)
            assert len(drawn) == count
            assert set(drawn) <= set(model.content.items())

    @rule(key=keys, count=st.integers(1, 20))
    def scan(self, key: bytes, count: int) -> None:
        view = self.open(key, write=False)
        found: list[tuple[bytes, bytes]] = []
        cursor, steps = 0, 0
        while True:
            cursor, some = view.scan(cursor, count)
            found += some
            steps += 1
            if cursor == 0:
                break
        assert steps <= len(found) // count + 20
        assert sorted(found) == sorted(self.content(key).items())

    @invariant()
    def equal(self) -> None:
        for key in KEYS:
            view = self.open(key, write=False)
            model = self.models.get(key)
            assert len(view) == len(self.content(key))
            if model is None:
                assert self.keyspace.encoding(0, key) is None
                assert view.items() == []
                continue
            listpack = self.keyspace.encoding(0, key) == b"listpack"
            assert listpack == model.listpack
            expected = list(model.content.items())
            items = view.items()
            assert (items if listpack else sorted(items)) == (
                expected if listpack else sorted(expected)
            )
            columns = [parse(call_in(self.context, name, key)).value for name in ("HKEYS", "HVALS")]
            assert [(one.value, value.value) for one, value in zip(*columns, strict=True)] == items
            view.check()
        self.keyspace.check()


TestHash = HashMachine.TestCase
TestHash.settings = settings(max_examples=scaled(20, 60), stateful_step_count=40, deadline=None)


def test_fields_are_drawn_evenly() -> None:
    keyspace = Keyspace(16, bytes(16), 1)
    context = new_executor(keyspace=keyspace).runner.context
    for fields_count in (7, 600):
        view = HashView.open(context, b"%d" % fields_count, True)
        for number in range(fields_count):
            view.set(b"%d" % number, b"value")
        draws = fields_count * 200
        seen = {one: 0 for one, _ in view.items()}
        for one, _ in draw(context, view.name, draws):
            seen[one] += 1
        spread = sum((count - 200) ** 2 / 200 for count in seen.values())
        assert spread < fields_count + 5 * (2 * fields_count) ** 0.5  # chi squared
