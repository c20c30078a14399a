"""Compares LastUse, the fixed-size table of when each key was last used, with a dict."""

from __future__ import annotations

from random import Random

from shards.execution.state.last_use import LastUse


def test_it_never_misses_a_use_and_seldom_invents_one():
    random, table, model = Random(1), LastUse(10), {}
    keys = [random.getrandbits(64) for _ in range(20_000)]
    assert table.of(keys[0]) > 9
    invented = 0
    for now in range(1000, 21_000):
        used, position = random.choice(keys), now - random.randrange(500)
        table.note(used, position)
        model[used] = max(model.get(used, 0), position)
        invented += table.of(random.getrandbits(64)) > now - 500
    assert all(table.of(key) >= position for key, position in model.items())
    assert invented < 100


def test_no_reading_of_the_time_is_missed_and_recent_ones_are_exact():
    random, table, model = Random(2), LastUse(0), []
    for step in range(1, 10_000):
        model.append((step - random.choice([0, 0, 0, 3]), 10**15 + step))
        table.note_time(*model[-1])
        if step % 100 == 0:
            for position in (step - random.randrange(20), random.randrange(step)):
                latest = max((time for at, time in model if at <= position), default=0)
                assert table.time_until(position) >= latest
                assert table.time_until(position) == latest or step - position > 4000
    table.note_time(10_000, 10**14)  # the clock was set back
    assert (table.time_until(9999), table.time_until(10_000)) == (0, 10**14)
