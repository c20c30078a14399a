"""Which slow readers are disconnected when memory runs out."""

from unittest.mock import Mock

import pytest

from sessions.net import output_guard


def stalled(size):
    """Return the shortest series of checks, one a second, that shows a stall."""
    return (size,) * (int(output_guard.STALL_SECONDS) + 2)


@pytest.mark.parametrize(
    ("free", "sizes", "evicted"),  # in MB of 1,000: each client's unsent output at each check
    [
        (100, [stalled(500)], []),
        (99, [stalled(500)], [0]),
        (40, [stalled(40)], []),  # it could double
        (39, [stalled(40)], [0]),
        (0, [stalled(500)[1:] + stalled(499)[1:]], []),  # its socket drains in bursts
        (99, [(300, 300), (0, 300)], [0]),  # unread replies are piling up
        (0, [(500, 499)], []),  # it is reading a large reply
        (0, [(0, 500)], []),  # it has had no time to read
        (0, [stalled(19)], []),  # something else holds the memory
        (130, [(90, 100)], []),
        (129, [(90, 100)], [0]),
        (250, [(10, 400)], []),
        (16, [stalled(9), stalled(15), stalled(12)], [1, 2]),
    ],
)
def test_only_stalled_clients_go_and_only_as_many_as_needed(monkeypatch, free, sizes, evicted):
    assert victims(monkeypatch, free, sizes, subscribed=object()) == evicted


@pytest.mark.parametrize(("free", "evicted"), [(100, []), (99, [0])])
def test_a_pipeline_may_outgrow_its_reader_until_memory_is_short(monkeypatch, free, evicted):
    assert victims(monkeypatch, free, [(10, 200)]) == evicted


@pytest.mark.parametrize(("free", "evicted"), [(400, []), (399, [0])])
def test_a_monitor_may_hold_as_much_as_is_left(monkeypatch, free, evicted):
    assert victims(monkeypatch, free, [stalled(400)], monitoring=object()) == evicted


def victims(monkeypatch, free, sizes, monitoring=None, subscribed=None):
    for name, size in ("memory_bytes", 1000), ("reserved_memory", 20), ("free_memory_bytes", free):
        monkeypatch.setattr(output_guard, name, Mock(return_value=size << 20))
    guard, clients = (
        output_guard.OutputGuard(),
        [Mock(id=n, monitoring=monitoring, subscribed=subscribed) for n in range(len(sizes))],
    )
    for now, unsent in enumerate(zip(*sizes, strict=True)):
        guard.check({one: unsent[one.id] << 20 for one in clients if unsent[one.id]}, now)
    return [one.id for one in clients if one.evict.called]
