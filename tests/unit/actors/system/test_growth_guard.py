"""Tests when a growing buffer is given up, and what it may still do while memory is short."""

import pytest

from actors.system import container
from actors.system.growth_guard import MARGIN_BYTES, GrowthGuard


@pytest.mark.parametrize(
    ("spare", "megabytes", "given_up_at"),
    [
        pytest.param(MARGIN_BYTES, range(500), None, id="enough-memory"),
        pytest.param(MARGIN_BYTES - 1, range(500), 36, id="short-of-memory"),
        pytest.param(-1, [*range(36)] * 3, None, id="small"),
        pytest.param(-1, [0, 200, 201, 202, 100, 0] * 3, None, id="large-values-that-drain"),
        pytest.param(-1, [0, 200, 0, 40, 50], 50, id="growth-after-a-peak"),
    ],
)
def test_a_buffer_is_given_up_only_if_it_keeps_growing(monkeypatch, spare, megabytes, given_up_at):
    monkeypatch.setattr(container, "spare_memory", lambda: spare)
    monkeypatch.setattr(container, "memory_bytes", lambda: 4 << 30)
    guard = GrowthGuard()
    assert next((size for size in megabytes if guard.is_exceeded(size << 20)), None) == given_up_at


@pytest.mark.parametrize(("free_mb", "gives_up"), [(16, False), (15, True)])
def test_a_small_server_may_use_nearly_all_its_memory(monkeypatch, free_mb, gives_up):
    monkeypatch.setattr(container, "memory_bytes", lambda: 256 << 20)
    monkeypatch.setattr(container, "free_memory_bytes", lambda: free_mb << 20)
    guard = GrowthGuard()
    assert any(guard.is_exceeded(size << 20) for size in range(100)) == gives_up
