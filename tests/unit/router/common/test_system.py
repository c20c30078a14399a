"""Tests the host checks of `--check-system` against fake /proc and /sys files."""

from __future__ import annotations

from pathlib import Path

import pytest

from router.common.system import CHECKS, Machine, report, warnings
from router.config import Config

GOOD = {
    "sys/devices/system/clocksource/clocksource0/current_clocksource": "tsc\n",
    "proc/sys/vm/overcommit_memory": "0\n",
    "sys/kernel/mm/transparent_hugepage/enabled": "always [madvise] never\n",
    "proc/sys/net/core/somaxconn": "4096\n",
    "proc/self/limits": "Max cpu time  unlimited\nMax open files  1024  524288  files\n",
    "proc/sys/vm/swappiness": "1\n",
    "proc/meminfo": "MemTotal:  8000000 kB\nSwapTotal:  2000000 kB\n",
    "proc/self/cgroup": "0::/unit\n",
    "sys/fs/cgroup/unit/memory.max": "max\n",
    "sys/fs/cgroup/unit/cpu.stat": "usage_usec 5\nnr_periods 1000\nnr_throttled 2\n",
}
BAD = {
    "slow-clocksource": {
        "sys/devices/system/clocksource/clocksource0/current_clocksource": "hpet\n"
    },
    "overcommit": {"proc/sys/vm/overcommit_memory": "2\n"},
    "transparent-hugepages": {
        "sys/kernel/mm/transparent_hugepage/enabled": "[always] madvise never\n"
    },
    "listen-backlog": {"proc/sys/net/core/somaxconn": "128\n"},
    "open-files": {"proc/self/limits": "Max open files  1024  4096  files\n"},
    "address-space": {"proc/self/limits": "Max address space  1536000000  unlimited  bytes\n"},
    "swap": {"proc/sys/vm/swappiness": "60\n"},
    "memory-limit": {"sys/fs/cgroup/unit/memory.max": f"{64 << 20}\n"},
    "processor-limit": {"sys/fs/cgroup/unit/cpu.stat": "nr_periods 100\nnr_throttled 30\n"},
}


@pytest.fixture
def config() -> Config:
    config = Config()
    config.values.update({"shards": 2, "io-workers": 2, "disable-thp": False})
    return config


def machine(root: Path, **files: str) -> Machine:
    for path, text in {**GOOD, **files}.items():
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        (root / path).write_text(text)
    return Machine(root)


def test_a_machine_that_is_well_set_up_is_good(tmp_path: Path, config: Config) -> None:
    good, text = report(config.values, machine(tmp_path))
    assert good, text
    assert text == "".join(f"[{name}]...OK\n" for name in CHECKS)


def test_huge_pages_are_harmless_if_the_server_turns_them_off(tmp_path, config):
    config.values["disable-thp"] = True
    assert not list(warnings(config.values, machine(tmp_path, **BAD["transparent-hugepages"])))


def test_what_a_machine_does_not_tell_is_skipped(tmp_path: Path, config: Config) -> None:
    good, text = report(config.values, Machine(tmp_path))
    assert good, text
    assert text.count("skipped") == len(CHECKS) - 1  # the memory check is never skipped


@pytest.mark.parametrize("name", CHECKS)
def test_one_thing_that_is_wrong_is_found_alone(name: str, tmp_path: Path, config: Config) -> None:
    bad = machine(tmp_path, **BAD[name])
    assert [found for found, _ in warnings(config.values, bad)] == [name]
    good, text = report(config.values, bad)
    assert not good
    assert f"[{name}]...WARNING:\n" in text
    config.load(f"ignore-warnings 'something-else {name}'")
    assert not list(warnings(config.values, bad))


@pytest.mark.parametrize(
    ("limit", "processes", "advised"), [(1000, 2, 636), (256, 1, 128), (128, 1, 25)]
)
def test_the_advised_maxmemory_leaves_room_for_the_server(
    tmp_path, config, limit, processes, advised
):
    limited = machine(tmp_path, **{"sys/fs/cgroup/unit/memory.max": f"{limit << 20}\n"})
    config.values.update({"shards": processes, "io-workers": processes})
    config.load(f"maxmemory {advised + 1}mb")
    ((name, text),) = warnings(config.values, limited)
    assert name == "memory-limit"
    assert f"Set maxmemory to at most {advised}mb" in text
    config.load(f"maxmemory {advised}mb")
    assert not list(warnings(config.values, limited))


def test_a_container_without_room_for_data_is_not_advised_maxmemory_0(tmp_path, config):
    limited = machine(tmp_path, **BAD["memory-limit"])
    ((_, text),) = warnings(config.values, limited)
    assert "Provide more memory, or use fewer io-workers and shards" in text


@pytest.mark.parametrize(("limit", "fails"), [(96, True), (110, False)])
def test_a_replica_is_judged_as_maxmemory_auto_sizes_it(tmp_path, config, limit, fails):
    config.values.update({"shards": 1, "io-workers": 1})
    config.load(f"memory-limit {limit}mb\nmaxmemory-auto yes\nreplicaof primary 6379")
    assert bool(list(warnings(config.values, machine(tmp_path)))) == fails


def test_the_advice_counts_a_stated_limit_and_the_backlog(tmp_path, config):
    config.values.update({"shards": 1, "io-workers": 1})
    config.load("memory-limit 256mb\nrepl-backlog-size 64mb\nmaxmemory 79mb")
    ((_, text),) = warnings(config.values, machine(tmp_path))
    assert "at most 60mb" in text
