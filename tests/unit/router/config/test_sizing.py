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
    sizing.resolve_sizing(config, auto=False)
    assert (config["io-workers"], config["shards"]) == (workers, shards)
    assert read_command_line(["--cluster-enabled", "yes"])["shards"] == cpus


@pytest.mark.parametrize(
    ("cpus", "workers"), [(1, 1), (2, 1), (4, 3), (8, 7), (10, 7), (16, 10), (32, 18)]
)
@pytest.mark.parametrize("options", [[], ["--shards", "auto"]])
def test_new_data_starts_with_one_shard(
    cpus: int, workers: int, options: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sizing, "processors", lambda: cpus)
    config = read_command_line(options)
    assert (config["io-workers"], config["shards"]) == (workers, 1)
    assert read_command_line([*options, "--cluster-enabled", "yes"])["shards"] == cpus


def test_a_stored_count_replaces_only_the_default(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sizing, "processors", lambda: 8)
    batch = ["--sched-batch", "auto"]
    automatic, explicit = read_command_line(batch), read_command_line([*batch, "--shards", "3"])
    for config in (automatic, explicit):
        sizing.resolve_sizing(config, stored_shards=8, auto=False)
    assert (automatic["shards"], automatic["sched-batch"]) == (8, "yes")
    assert (explicit["shards"], explicit["sched-batch"]) == (3, "no")
