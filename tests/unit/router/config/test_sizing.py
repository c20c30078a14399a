"""Default process counts by CPU count."""

import pytest

from router.command_line import read_command_line
from router.config import sizing


@pytest.mark.parametrize(
    ("cpus", "workers", "shards"),
    [(1, 1, 1), (2, 1, 2), (3, 1, 2), (4, 2, 2), (8, 5, 3), (16, 10, 5), (32, 18, 11)],
)
def test_workers_and_shards_share_the_cpus(
    cpus: int, workers: int, shards: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sizing, "processors", lambda: cpus)
    config = read_command_line([])
    assert (config["io-workers"], config["shards"]) == (workers, shards)
    assert read_command_line(["--cluster-enabled", "yes"])["shards"] == cpus


def test_a_stored_count_replaces_only_the_default(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sizing, "processors", lambda: 8)
    automatic, explicit = read_command_line([]), read_command_line(["--shards", "3"])
    for config in (automatic, explicit):
        sizing.resolve_sizing(config, stored_shards=8)
    assert (automatic["shards"], automatic["sched-batch"]) == (8, "yes")
    assert (explicit["shards"], explicit["sched-batch"]) == (3, "no")
