"""CONFIG SET io-workers keeps within the free memory."""

from __future__ import annotations

from functools import partial
from unittest.mock import Mock

import pytest

from router.command_line import read_command_line
from router.config import SetError
from router.control.lifecycle import workers


@pytest.mark.parametrize(
    ("spare", "maxmemory", "most"), [(-1, 0, 2), (50 << 20, 0, 4), (50 << 20, 25 << 20, 3)]
)
def test_only_new_workers_need_free_memory(monkeypatch, spare, maxmemory, most):
    monkeypatch.setattr(workers, "spare_memory", lambda: spare)
    supervisor = Mock(workers=[Mock(), Mock()])
    supervisor.plan.page.total.return_value = 1 << 20
    config = read_command_line(["--maxmemory", str(maxmemory)])
    check = partial(workers.check_worker_count, supervisor, auto=False, config=config)
    for count in (1, most):
        check({"io-workers": count}, False)
    with pytest.raises(SetError, match="free memory"):
        check({"io-workers": most + 1}, False)
