"""A `memory-limit` that the kernel gives no figures for, as under gVisor, is reported."""

from unittest.mock import MagicMock

import pytest

from actors.ipc.pressure import Level
from actors.system import container, process_stats
from router.control.info import memory
from router.control.stats.memory_monitor import MemoryMonitor


@pytest.mark.parametrize(
    ("limit", "field", "is_unenforced"), [(1, b"VmRSS", 1), (1, b"RssAnon", 0), (0, b"VmRSS", 0)]
)
def test_a_limit_needs_the_kernels_figures(
    monkeypatch, tmp_path, caplog, limit, field, is_unenforced
):
    (status := tmp_path / "status").write_bytes(b"Name:\tshardis\n%b:\t2300000 kB\n" % field)
    read = process_stats._sizes
    monkeypatch.setattr(process_stats, "_sizes", lambda _, *names: read(str(status), *names))
    monkeypatch.setattr(
        container, "is_memory_measurable", process_stats.is_memory_measurable.__wrapped__
    )
    monkeypatch.setattr(container.STATED, "size", limit << 30)
    fields = dict(memory.pressure())
    assert fields["mem_limit_unenforced"] == is_unenforced
    assert fields["mem_pressure"] == ("unknown" if is_unenforced else "ample")
    monitor = MagicMock(_ignored_at=0, _logged=Level.AMPLE)
    for now in range(100, 130):
        MemoryMonitor._log(monitor, Level.AMPLE, now)
    assert caplog.text.count("cannot be enforced") == is_unenforced
