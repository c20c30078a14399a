"""Reading cgroup limits from fake cgroup v1 and v2 files."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from actors.system.container import free_memory_bytes, memory_bytes, processors, read_kernel_memory


@pytest.fixture(autouse=True)
def many_processors(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(64)))


def files(root: Path, contents: dict[str, str]) -> tuple[Path, Path]:
    """Write `contents` under `root`. Return stand-ins for /sys/fs/cgroup and /proc/self/cgroup."""
    for name, text in contents.items():
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text + "\n")
    return root / "sys", root / "membership"


@pytest.mark.parametrize(
    ("quota", "expected"),
    [("200000 100000", 2), ("150000 100000", 2), ("50000 100000", 1), ("max 100000", 64)],
)
def test_the_quota_of_version_2_counts(tmp_path: Path, quota: str, expected: int) -> None:
    places = files(tmp_path, {"sys/cpu.max": quota, "membership": "0::/"})
    assert processors(*places) == expected


def test_the_tightest_group_on_the_way_up_counts(tmp_path: Path) -> None:
    places = files(
        tmp_path,
        {
            "sys/pod/cpu.max": "300000 100000",
            "sys/pod/one/cpu.max": "max 100000",
            "sys/pod/one/memory.max": "1073741824",
            "sys/pod/memory.max": "max",
            "membership": "0::/pod/one",
        },
    )
    assert processors(*places) == 3
    assert memory_bytes(*places) == 1 << 30


def test_version_1_has_a_folder_for_each_controller(tmp_path: Path) -> None:
    places = files(
        tmp_path,
        {
            "sys/cpu,cpuacct/docker/x/cpu.cfs_quota_us": "400000",
            "sys/cpu,cpuacct/docker/x/cpu.cfs_period_us": "100000",
            "sys/memory/docker/x/memory.limit_in_bytes": "536870912",
            "membership": "4:memory:/docker/x\n3:cpu,cpuacct:/docker/x",
        },
    )
    assert processors(*places) == 4
    assert memory_bytes(*places) == 512 << 20


def test_a_path_of_the_host_that_is_not_there_leaves_the_group_at_the_mount(
    tmp_path: Path,
) -> None:
    places = files(tmp_path, {"sys/cpu.max": "200000 100000", "membership": "0::/../host/path"})
    assert processors(*places) == 2


def test_without_limits_or_files_there_is_what_the_machine_has(tmp_path: Path) -> None:
    installed = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    places = files(tmp_path, {"membership": "0::/"})
    assert processors(*places) == 64
    assert memory_bytes(*places) == installed
    assert processors(tmp_path / "nothing", tmp_path / "nothing") == 64
    huge = files(
        tmp_path,
        {
            "sys/memory/memory.limit_in_bytes": "9223372036854771712",
            "membership": "4:memory:/",
        },
    )
    assert memory_bytes(*huge) == installed


@pytest.mark.parametrize(
    "contents",
    [
        {
            "membership": "0::/pod/app",
            "sys/pod/app/memory.max": "max",
            "sys/pod/memory.max": "1000",
            "sys/pod/memory.current": "900",
            "sys/pod/memory.stat": "anon 600\nactive_file 100\ninactive_file 200",
        },
        {
            "membership": "4:memory:/",
            "sys/memory/memory.limit_in_bytes": "1000",
            "sys/memory/memory.usage_in_bytes": "900",
            "sys/memory/memory.stat": "active_file 1\ntotal_active_file 300",
        },
    ],
    ids=["v2", "v1"],
)
def test_free_memory_includes_the_page_cache(tmp_path: Path, contents: dict[str, str]) -> None:
    places = files(tmp_path, {**contents, "much": "MemAvailable: 9 kB", "none": "MemAvailable: 0"})
    assert free_memory_bytes(*places, tmp_path / "much") == 400
    assert free_memory_bytes(*places, tmp_path / "none") == 0


@pytest.mark.parametrize(
    "contents",
    [
        {"membership": "0::/", "sys/memory.high": "1000", "sys/memory.current": "600"},
        {
            "membership": "4:memory:/task/one",
            "sys/memory/memory.limit_in_bytes": str(1 << 62),
            "sys/memory/memory.stat": "hierarchical_memory_limit 1000",
            "sys/memory/memory.usage_in_bytes": "600",
        },
    ],
)
def test_soft_and_inherited_limits_count(tmp_path: Path, contents: dict[str, str]) -> None:
    places = files(tmp_path, contents)
    assert (memory_bytes(*places), free_memory_bytes(*places)) == (1000, 400)


@pytest.mark.parametrize("is_container", [False, True])
def test_a_smaller_mem_total_is_only_for_sizing(tmp_path: Path, is_container: bool) -> None:
    total = 1 << 28 if is_container else os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    meminfo = f"MemTotal:   {total >> 10} kB\nMemAvailable:   9 kB"
    places = *files(tmp_path, {"membership": "0::/", "meminfo": meminfo}), tmp_path / "meminfo"
    reading = read_kernel_memory(*places)
    assert (memory_bytes(*places), reading.free) == (total, 9 << 10)
    assert reading.own_free > 1 << 50  # so another service cannot cause -OOM
