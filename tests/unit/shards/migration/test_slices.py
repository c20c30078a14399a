"""A slot move's time slices grow with the wait for them."""

from types import SimpleNamespace

import pytest

from shards.migration import slices


@pytest.mark.parametrize(
    ("waited", "seconds"),
    [(0.002, 0.001), (0.012, 0.003), (0.1, slices.SLICE_SECONDS_MAX), (0.2, 0.001)],
)
def test_a_slice_is_a_share_of_the_wait(monkeypatch, waited, seconds):
    clock = iter([10.0, 10.0 + waited])
    monkeypatch.setattr(slices, "time", SimpleNamespace(perf_counter=clock.__next__))
    task = slices.Slices(0.001, 1 / 4)
    task.end()
    assert task.begin() == pytest.approx(10 + waited + seconds)
