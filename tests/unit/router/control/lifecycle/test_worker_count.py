"""CONFIG SET io-workers keeps within the free memory."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from router.config import SetError
from router.control.lifecycle import workers


@pytest.mark.parametrize(("spare", "most"), [(-1, 2), (50 << 20, 4)])
def test_only_new_workers_need_free_memory(monkeypatch, spare, most):
    monkeypatch.setattr(workers, "spare_memory", lambda: spare)
    supervisor = Mock(workers=[Mock(), Mock()])
    for count in (1, most):
        workers.check_worker_count(supervisor, {"io-workers": count}, False, auto=False)
    with pytest.raises(SetError, match="free memory"):
        workers.check_worker_count(supervisor, {"io-workers": most + 1}, False, auto=False)
