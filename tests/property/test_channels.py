"""Compares a shard's table of pub/sub subscriptions with a model.

A published message must report the exact number of receivers. It must go to each process only once,
even if several subscribers in that process match.
"""

from __future__ import annotations

import random
from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from protocol.glob import match
from shards.lane.channels import Channels
from tests.probes import methods

NAMES = [b"a", b"ab", b"b", b"__keyspace@0__:a", b""]
PATTERNS = [b"*", b"a*", b"?", b"[ab]", b"__key*", b"\\_x"]
ENTRY_BYTES = 24  # protocol/envelope: ForwardEntry
MEMBERS = st.integers(0, 3)
STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("channel"), MEMBERS, st.sampled_from(NAMES), st.integers(-3, 3)),
        st.tuples(st.just("pattern"), MEMBERS, st.sampled_from(PATTERNS), st.integers(-3, 3)),
        st.tuples(st.just("leave"), MEMBERS, st.just(b""), st.just(0)),
        st.tuples(st.just("publish"), st.just(0), st.sampled_from(NAMES), st.just(0)),
    ),
    max_size=40,
)


@given(STEPS)
def test_counts_and_members_are_those_of_a_model(steps: list[tuple[str, int, bytes, int]]) -> None:
    channels = Channels()
    wanted: Counter[tuple[int, int, bytes]] = Counter()  # kind, member, name -> clients
    for step, member, name, by in steps:
        if step == "leave":
            methods.channels_leave(channels, member)
            for key in [key for key in wanted if key[1] == member]:
                del wanted[key]
        elif step == "publish":
            heard = {
                key: clients
                for key, clients in wanted.items()
                if clients and (key[2] == name if key[0] == 0 else match(key[2], name))
            }
            assert channels.send(name, b"hello") == sum(heard.values())
            for number in range(4):
                told = number in {key[1] for key in heard}
                assert len(methods.channels_take(channels, number)) == told * (
                    ENTRY_BYTES + len(name) + 5
                )
        else:
            kind = 0 if step == "channel" else 2
            methods.channels_subscribe(channels, member, kind, name, by)
            wanted[kind, member, name] = max(0, wanted[kind, member, name] + by)
        channels.check()
    kinds = [{key[2] for key, clients in wanted.items() if clients and key[0] == k} for k in (0, 2)]
    assert channels.figures == (len(kinds[0]), len(kinds[1]), 0)


def test_many_long_names_and_members_survive_growth_and_shrinking() -> None:
    draws, channels = random.Random(1), Channels()
    names = [b"%d" % number + b"x" * draws.choice([0, 110, 300]) for number in range(200)]
    wanted: Counter[tuple[int, bytes]] = Counter()
    for _ in range(8000):
        member, name, by = draws.randrange(40), draws.choice(names), draws.randint(-2, 3)
        methods.channels_subscribe(channels, member, 0, name, by)
        wanted[member, name] = max(0, wanted[member, name] + by)
    for member in range(40):
        for name in names:
            assert channels.clients(name) == sum(wanted[one, name] for one in range(member, 40))
        methods.channels_leave(channels, member)
        channels.check()
    assert (channels.names(), channels.memory) == ([], 0)
