"""Compares the set type with Python's sets, through commands and SetView.

The size limits of the encodings are tiny and keep changing, so that a set changes encoding after a
few steps. Encodings must follow Redis's rules. Every invariant, including the memory accounting, is
checked after each step.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from protocol.numbers import parse_int64
from shards.keyspace.keyspace import Keyspace
from shards.views.set import SetView
from tests.support.resp_client import parse
from tests.support.shard import Shard, call_in, new_executor
from tests.support.soak import scaled

KEYS = [b"s", b"other", b"third"]
INTSET, LISTPACK, HASHTABLE = b"intset", b"listpack", b"hashtable"
keys = st.sampled_from(KEYS)
members = st.one_of(
    st.integers(0, 12).map(lambda n: b"%d" % n),
    st.sampled_from([b"", b"m", b"007", b"-1", b"9223372036854775808", b"x" * 9, b"y" * 300]),
    st.sampled_from([-(2**63), 2**63 - 1, 40_000, -(2**31), 2**31]).map(lambda n: b"%d" % n),
    st.binary(max_size=3),
)
some_members = st.lists(members, min_size=1, max_size=8)


def bulks(reply: bytes) -> list[bytes]:
    return [one.value for one in parse(reply).value]


@dataclass(frozen=True)
class Limits:
    intset: int
    entries: int
    longest: int


@dataclass
class Model:
    """A model of a set, including the encoding that Redis would give it."""

    content: dict[bytes, None] = field(default_factory=dict)
    encoding: bytes = b""

    def add(self, words: list[bytes], limits: Limits) -> int:
        count = len(words)
        if not self.content:
            if parse_int64(words[0]) is not None and count <= limits.intset:
                self.encoding = INTSET
            else:
                self.encoding = LISTPACK if count <= limits.entries else HASHTABLE
        elif (self.encoding == LISTPACK and count > limits.entries) or (
            self.encoding == INTSET and count > limits.intset
        ):
            self.encoding = HASHTABLE
        before = len(self.content)
        for word in words:
            self.add_one(word, limits)
        return len(self.content) - before

    def add_one(self, word: bytes, limits: Limits) -> None:
        if word in self.content:
            return
        if self.encoding == INTSET and parse_int64(word) is not None:
            if len(self.content) + 1 > limits.intset:
                self.encoding = HASHTABLE
        elif self.encoding != HASHTABLE:
            lengths = [len(word)]
            if self.encoding == INTSET:
                lengths += [len(other) for other in self.content]
            fits = len(self.content) < limits.entries and max(lengths) <= limits.longest
            self.encoding = LISTPACK if fits else HASHTABLE
        self.content[word] = None


class SetMachine(RuleBasedStateMachine):
    @initialize(
        intset=st.integers(0, 5) | st.just(512),
        entries=st.integers(0, 6) | st.just(128),
        longest=st.sampled_from([0, 1, 2, 4, 20]),
    )
    def create(self, intset: int, entries: int, longest: int) -> None:
        self.shard = Shard()
        self.keyspace = self.shard.keyspace
        self.context: Any = SimpleNamespace(keyspace=self.keyspace, database=0)
        self.models: dict[bytes, Model] = {}
        self.limit(intset, entries, longest)
        self.add(KEYS[0], [b"%d" % number for number in range(12)])

    @rule(
        intset=st.sampled_from([0, 1, 3, 512]),
        entries=st.sampled_from([0, 1, 3, 128]),
        longest=st.sampled_from([0, 2, 64]),
    )
    def limit(self, intset: int, entries: int, longest: int) -> None:
        self.limits = Limits(intset, entries, longest)
        self.keyspace.set_limits(
            {
                "set-max-intset-entries": intset,
                "set-max-listpack-entries": entries,
                "set-max-listpack-value": longest,
            }
        )

    def view(self, key: bytes) -> SetView:
        return SetView.open(self.context, key, write=True)

    def content(self, key: bytes) -> set[bytes]:
        return set(self.models[key].content) if key in self.models else set()

    def took(self, key: bytes, gone: set[bytes]) -> None:
        """Remove the members in `gone` from the model, and delete the key if none are left."""
        for member in gone:
            del self.models[key].content[member]
        if not self.models[key].content:
            del self.models[key]

    @rule(key=keys, words=some_members)
    def add(self, key: bytes, words: list[bytes]) -> None:
        model = self.models.setdefault(key, Model())
        assert self.shard.call("SADD", key, *words) == b":%d\r\n" % model.add(words, self.limits)

    @rule(key=keys, words=some_members)
    def remove(self, key: bytes, words: list[bytes]) -> None:
        gone = self.content(key) & set(words)
        assert self.shard.call("SREM", key, *words) == b":%d\r\n" % len(gone)
        if gone:
            self.took(key, gone)

    @precondition(lambda self: self.models)
    @rule(key=keys, share=st.sampled_from([1, 2, 3, 5, 6]))
    def pop(self, key: bytes, share: int) -> None:
        size = len(self.content(key))
        count = size * share // 6
        popped = bulks(self.shard.call("SPOP", key, count))
        assert len(popped) == len(set(popped)) == count
        assert set(popped) <= self.content(key)
        if not count:
            return
        stays = size - count
        if stays and stays * 5 <= count:
            # SPOP rebuilds the set from the remaining members.
            encoding = self.models[key].encoding
            self.took(key, set(popped))
            model = Model(encoding=INTSET if encoding == INTSET else LISTPACK)
            for member in self.models[key].content:
                model.add_one(member, self.limits)
            self.models[key] = model
        else:
            self.took(key, set(popped))

    @rule(key=keys, words=st.lists(members, min_size=6, max_size=14, unique=True))
    def add_and_pop_nearly_all(self, key: bytes, words: list[bytes]) -> None:
        self.add(key, words)
        self.pop(key, 5)

    @rule(key=keys, count=st.integers(0, 20))
    def draw(self, key: bytes, count: int) -> None:
        content = self.content(key)
        sample = bulks(self.shard.call("SRANDMEMBER", key, count))
        assert len(sample) == len(set(sample)) == min(count, len(content))
        drawn = bulks(self.shard.call("SRANDMEMBER", key, -count))
        assert len(drawn) == (count if content else 0)
        assert {*sample, *drawn} <= content
        one = parse(self.shard.call("SRANDMEMBER", key)).value
        assert one in content if content else one is None

    @rule(some=st.lists(keys, min_size=1, max_size=4))
    def combine(self, some: list[bytes]) -> None:
        sets = [self.content(key) for key in some]
        common = set.intersection(*sets)
        assert {one.value for one in parse(self.shard.call("SINTER", *some)).value} == common
        for limit, count in ((0, len(common)), (2, min(len(common), 2))):
            reply = self.shard.call("SINTERCARD", len(some), *some, "LIMIT", limit)
            assert reply == b":%d\r\n" % count
        assert sorted(bulks(self.shard.call("SUNION", *some))) == sorted(set.union(*sets))
        assert set(bulks(self.shard.call("SDIFF", *some))) == sets[0].difference(*sets[1:])

    @rule(key=keys, some=st.lists(keys, min_size=1, max_size=3), which=st.integers(0, 2))
    def store(self, key: bytes, some: list[bytes], which: int) -> None:
        sets = [self.content(one) for one in some]
        name, changes = ["SUNIONSTORE", "SDIFFSTORE", "SINTERSTORE"][which], self.keyspace.changes
        wanted = [
            set.union(*sets),
            sets[0].difference(*sets[1:]),
            set.intersection(*sets),
        ][which]
        existed = key in self.models
        assert self.shard.call(name, key, *some) == b":%d\r\n" % len(wanted)
        assert self.keyspace.changes - changes == bool(wanted or existed)
        self.models.pop(key, None)
        if wanted:
            # The encoding depends on the insertion order, which is unspecified, so copy it.
            encoding = self.keyspace.encoding(0, key)
            assert encoding is not None
            members = self.view(key).members()
            assert set(members) == wanted
            self.models[key] = Model(dict.fromkeys(members), encoding)
            if encoding == INTSET:
                assert len(wanted) <= self.limits.intset
            elif encoding == LISTPACK and which != 1:
                assert len(wanted) <= self.limits.entries

    @rule(key=keys, member=st.sampled_from([b"7", b"m"]))
    def store_one(self, key: bytes, member: bytes) -> None:
        self.models.pop(key, None)
        self.shard.call("DEL", key)
        self.add(key, [member])
        self.store(key, [key], 0)

    @precondition(lambda self: self.models)
    @rule(key=keys, to=keys)
    def copy(self, key: bytes, to: bytes) -> None:
        if key not in self.models or key == to:
            return
        self.keyspace.copy(0, key, to, 0)
        model = self.models[key]
        self.models[to] = Model(dict(model.content), model.encoding)

    @rule(key=keys)
    def scan(self, key: bytes) -> None:
        found, cursor = [], 0
        while True:
            cursor, some = self.view(key).scan(cursor, 1)
            found += some
            if cursor == 0:
                break
        assert sorted(found) == sorted(self.content(key))

    @invariant()
    def agrees(self) -> None:
        self.keyspace.check()
        assert set(self.keyspace.keys(0)) == set(self.models)
        for key, model in self.models.items():
            view = self.view(key)
            view.check()
            assert self.keyspace.exists(0, key)
            assert len(view) == len(model.content)
            assert self.keyspace.encoding(0, key) == model.encoding
            found = view.members()
            if model.encoding == INTSET:
                assert found == sorted(model.content, key=int)
            elif model.encoding == LISTPACK:
                assert len(found) == len(model.content)
                assert set(found) == set(model.content)
            else:
                assert sorted(found) == sorted(model.content)
            for member in (b"7", b"m", *model.content):
                reply = call_in(self.shard.context, "SISMEMBER", key, member)
                assert reply == b":%d\r\n" % (member in model.content)


TestSets = SetMachine.TestCase
TestSets.settings = settings(max_examples=scaled(40, 120), stateful_step_count=40, deadline=None)


@pytest.mark.long
def test_a_scan_finds_what_stays_while_the_set_grows_and_shrinks() -> None:
    context = new_executor(keyspace=Keyspace(random_seed=1)).runner.context
    view = SetView.open(context, b"s", write=True)
    stays = [b"stays%d" % i for i in range(500)]
    call_in(context, "SADD", "s", *stays)
    found: set[bytes] = set()
    cursor, step = 0, 0
    while True:
        cursor, some = view.scan(cursor, 10)
        found.update(some)
        if cursor == 0:
            break
        step += 1
        passing = [b"passing%d:%d" % (step // 40 % 2, i) for i in range(200 * (step % 40))]
        if passing and step // 40 % 2 == 0:
            call_in(context, "SADD", "s", *passing)
        elif passing:
            gone = [name.replace(b"passing1", b"passing0") for name in passing]
            call_in(context, "SREM", "s", *gone)
    assert set(stays) <= found
    view.check()


@pytest.mark.long
def test_each_member_is_as_likely_as_any_other() -> None:
    """Each of 30 members should be drawn about 1000 times, within five standard deviations."""
    for limits in ({}, {"set-max-listpack-entries": 0}):
        context = new_executor(keyspace=Keyspace(random_seed=3)).runner.context
        context.keyspace.set_limits(limits)
        for form in (b"%d", b"m%d"):
            names = [form % i for i in range(30)]
            key = b"s" + form
            call_in(context, "SADD", key, *names)
            drawn = dict.fromkeys(names, 0)
            sampled = dict.fromkeys(names, 0)
            popped = dict.fromkeys(names, 0)
            for name in bulks(call_in(context, "SRANDMEMBER", key, -30_000)):
                drawn[name] += 1
            for _ in range(6000):
                for name in bulks(call_in(context, "SRANDMEMBER", key, 5)):
                    sampled[name] += 1
                gone = bulks(call_in(context, "SPOP", key, 5))
                for name in gone:
                    popped[name] += 1
                call_in(context, "SADD", key, *gone)
            for counts in (drawn, sampled, popped):
                assert all(840 < count < 1160 for count in counts.values()), (form, counts)
