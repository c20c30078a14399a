"""Compares the estimated access counts of hot keys with exact counts. Both decay over time."""

from __future__ import annotations

import math

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from shards.inspect.hot_keys import HotKeys
from tests.probes import methods
from tests.support.soak import scaled

Key = tuple[int, bytes]  # database, name
KEYS = st.tuples(
    st.integers(0, 1), st.sampled_from([b"", b"\0", b"a", b"a\0", b"\r\n", b"\xff" * 512])
)
SECONDS = 10.0  # the time constant of the decay
ERROR = 1e-9  # tolerance for sums of floats


class HotKeysMachine(RuleBasedStateMachine):
    """Compares the hot key sketch with `counts`, which has every key's exact decayed count."""

    @initialize(room=st.integers(1, 5))
    def create(self, room: int) -> None:
        self.room = room
        self.hot = HotKeys(room)
        self.counts: dict[Key, float] = {}
        # Consecutive, like the hashes of one key name in several databases.
        self.hashes: dict[Key, int] = {}
        self.stands_for = 1.0

    @rule(key=KEYS, times=st.integers(1, 3))
    def note(self, key: Key, times: int) -> None:
        before = methods.hot_entries(self.hot)
        for _ in range(times):
            methods.hot_note_key(self.hot, *key, self.hashes.setdefault(key, len(self.hashes)))
        self.counts[key] = self.counts.get(key, 0.0) + times * self.stands_for
        gone = before.keys() - methods.hot_entries(self.hot).keys()
        if key in before or len(before) < self.room:
            assert not gone
        else:
            (one,) = gone
            assert before[one][0] == min(weight for weight, _ in before.values())

    @rule(seconds=st.sampled_from([0.1, 5.0, 60.0, 1999.0, 1e6]), stands_for=st.integers(1, 1000))
    def pass_time(self, seconds: float, stands_for: int) -> None:
        methods.hot_pass_time(self.hot, seconds, stands_for)
        self.stands_for = stands_for
        kept = math.exp(-seconds / SECONDS)
        self.counts = {key: count * kept for key, count in self.counts.items()}

    @rule(count=st.integers(0, 6), least_rate=st.sampled_from([0.0, 0.05, 1.0, 50.0]))
    def show(self, count: int, least_rate: float) -> None:
        rates = [
            ((weight - error) / SECONDS, *key)
            for key, (weight, error) in methods.hot_entries(self.hot).items()
        ]
        shown = self.hot.busiest(count, least_rate)
        expected = sorted((one for one in rates if one[0] >= least_rate), reverse=True)[:count]
        assert [rate for rate, _, _ in shown] == pytest.approx([rate for rate, _, _ in expected])

    @invariant()
    def knows_what_is_hot(self) -> None:
        self.hot.check()
        entries = methods.hot_entries(self.hot)
        total = sum(self.counts.values())
        assert sum(weight for weight, _ in entries.values()) == pytest.approx(total, ERROR, ERROR)
        for key, count in self.counts.items():
            if key in entries:
                weight, error = entries[key]
                assert weight - error <= count * (1 + ERROR) + ERROR
                assert weight >= count * (1 - ERROR) - ERROR
            else:
                assert count <= total / self.room * (1 + ERROR) + ERROR


TestHotKeys = HotKeysMachine.TestCase
TestHotKeys.settings = settings(max_examples=scaled(20, 60), stateful_step_count=40)


def test_it_never_has_more_than_its_room() -> None:
    hot = HotKeys()
    for number in range(10_000):
        methods.hot_note_key(hot, 0, b"%d" % number, number)
    assert len(methods.hot_entries(hot)) == 256
    hot.check()
    for room in (0, 257):
        with pytest.raises(ValueError, match="room for 1 to 256"):
            HotKeys(room)
