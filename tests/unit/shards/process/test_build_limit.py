"""When the container stops an index build."""

from types import SimpleNamespace

import pytest

from shards.modules.search.index import build_limit
from tests.unit.actors.ipc.test_pressure import MB, SHARD, Server


@pytest.mark.parametrize(
    ("free_mb", "is_rebuild", "is_stopped"),
    [(35, False, False), (33, False, True), (20, True, False), (18, True, True)],
)
def test_a_rebuild_goes_on_while_writes_are_refused(monkeypatch, free_mb, is_rebuild, is_stopped):
    server, unlimited = Server(monkeypatch), SimpleNamespace(maximum=0)
    limit = build_limit.BuildLimit(SimpleNamespace(runner=SimpleNamespace(memory_limit=unlimited)))
    server.leave(free_mb)
    for board in server.within(SHARD):
        monkeypatch.setattr(build_limit, "PRESSURE", board)
        assert limit.is_exceeded(100 * MB, is_rebuild=is_rebuild) == is_stopped
