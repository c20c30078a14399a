"""Default process counts by CPU count."""

import pytest

from router.command_line import read_command_line
from router.config import sizing


@pytest.fixture(autouse=True)
def large_machine(monkeypatch):
    monkeypatch.setattr(sizing, "memory_bytes", lambda: 64 << 30)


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


@pytest.mark.parametrize(
    ("options", "workers", "shards", "shards_max"),
    [
        ("--memory-limit 256mb", 1, 1, 1),
        ("--memory-limit 512mb", 3, 1, 2),
        ("--memory-limit 1gb", 9, 1, 5),
        ("--memory-limit 512mb --shards 4", 1, 4, 2),
        ("--memory-limit 512mb --io-workers 20", 20, 1, 2),
        ("--memory-limit 512mb --cluster-enabled yes", 1, 3, 2),
    ],
)
def test_little_memory_caps_the_defaults_of_a_large_host(
    monkeypatch, options, workers, shards, shards_max
):
    monkeypatch.setattr(sizing, "processors", lambda: 96)
    config = read_command_line(options.split())
    assert (config["io-workers"], config["shards"]) == (workers, shards)
    assert "of 96 CPUs" in sizing.memory_cap_notice(config)
    monkeypatch.setattr(sizing, "memory_bytes", lambda: config["memory-limit"])
    assert sizing.default_shards() == shards_max


@pytest.mark.parametrize(
    ("options", "workers"),
    [("--memory-limit 8gb", 55), ("--memory-limit 512mb --shards 9 --io-workers 9", 9)],
)
def test_ample_memory_and_explicit_counts_are_left_alone(monkeypatch, options, workers):
    monkeypatch.setattr(sizing, "processors", lambda: 96)
    config = read_command_line(options.split())
    assert (config["io-workers"], sizing.memory_cap_notice(config)) == (workers, "")
