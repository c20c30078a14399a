"""The soak test's leak detection notices real leaks, and ignores warm-up and noise."""

import contextlib
import mmap
import os

import pytest

from tests.production.meters import GROWTH_ROUNDS, MIB, Growth, grows_steadily


@pytest.mark.parametrize("samples", [[1, 5, 9], [1, 5, 9, 9], [1, 9, 5, 9], [1, 2, 3, 4]])
def test_warming_up_and_noise_are_not_growth(samples):
    assert not grows_steadily(samples, step=2)


def test_leaked_memory_and_descriptors_are_noticed():
    growth = Growth()
    with contextlib.ExitStack() as leaked:
        for _ in range(GROWTH_ROUNDS + 1):
            leaked.enter_context(mmap.mmap(-1, 32 * MIB, mmap.MAP_PRIVATE | mmap.MAP_POPULATE))
            leaked.enter_context(open(os.devnull))
            growth.sample([os.getpid()])
    assert [leak.split()[0] for leak in growth.leaks()] == ["memory", "descriptors"]
