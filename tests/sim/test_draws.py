"""The faster RNG class `Draws` produces the same numbers as `random.Random` for the same seed."""

from random import Random

import pytest

from tests.sim.draws import Draws


@pytest.mark.parametrize("bounds", [(1,), (64,), (200,), (1, 80), (-5, 3), (1500, 1 << 70)])
def test_draws_equal_those_of_the_standard_rng(bounds: tuple[int, ...]) -> None:
    ours, standard = Draws(7), Random(7)
    for _ in range(1000):
        assert ours.randrange(*bounds) == standard.randrange(*bounds)
    assert ours.getstate() == standard.getstate()


def test_samples_equal_those_of_the_standard_rng() -> None:
    ours, standard = Draws(7), Random(7)
    for size in range(30):
        for count in range(size + 1):
            assert ours.sample(range(size), count) == standard.sample(range(size), count)
    assert ours.getstate() == standard.getstate()


def test_an_empty_range_is_refused() -> None:
    with pytest.raises(ValueError, match="empty range"):
        Draws(7).randrange(3, 3)
