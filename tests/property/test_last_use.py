"""The fixed-size table of last uses, against a dict."""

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
