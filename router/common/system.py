"""Checks for host settings that can slow the server down or get it killed.

The server logs the failed checks at startup, except those listed in `ignore-warnings`. Operators
can also run the checks with `shardis-server --check-system` or `shardctl doctor`.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from actors.system.container import memory_bytes, throttled_share
from actors.system.descriptors import needed_descriptors
from actors.system.footprint import DATA_SHARE_MAX, advised_for, maxmemory_advice

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

GOOD_CLOCKS: Final = ("tsc", "kvm-clock", "arch_sys_counter", "hyperv_clocksource_tsc_page")
HUGE_PAGES: Final = "sys/kernel/mm/transparent_hugepage/enabled"
NEVER_OVERCOMMIT: Final = "2"
SWAPPINESS_MAX: Final = 10
THROTTLED_SHARE_MAX: Final = 0.05
ADDRESS_SPACE_MIN: Final = 1280 << 20
"""The address space that each process needs without data, mostly reserved but untouched."""
LIFT_ADDRESS_SPACE: Final = (
    "Remove the limit ('ulimit -v', or LimitAS in the systemd unit), and set maxmemory instead."
)


@dataclass(frozen=True, slots=True)
class Machine:
    """Reads kernel and process information from /proc and /sys. Tests substitute `root`."""

    root: Path = Path("/")
    process: str = "self"

    def read(self, path: str) -> str:
        """Return a file's text, or "" if it cannot be read."""
        try:
            return (self.root / path).read_text().strip()
        except OSError, UnicodeDecodeError:
            return ""

    def number(self, path: str, name: str) -> int | None:
        """Return the integer after `name` on the first line of file `path` that starts with `name`.

        Return None if there is no such line, or if no integer follows.
        """
        for line in self.read(path).splitlines():
            if line.startswith(name):
                found = line.removeprefix(name).strip(" :\t").split()
                return int(found[0]) if found and found[0].isdecimal() else None
        return None

    @property
    def group(self) -> tuple[Path, Path]:
        """The paths of the cgroup mount point and of the file that lists the process's cgroups."""
        return self.root / "sys/fs/cgroup", self.root / "proc" / self.process / "cgroup"


def clock(machine: Machine, _: ConfigValues) -> str | None:
    path = "sys/devices/system/clocksource/clocksource0/current_clocksource"
    source = machine.read(path)
    if not source or source in GOOD_CLOCKS:
        return "" if source else None
    return (
        f"Clock source '{source}' needs a system call for every time lookup. Pick a faster one "
        f"from available_clocksource and write it to /{path}."
    )


def overcommit(machine: Machine, _: ConfigValues) -> str | None:
    mode = machine.read("proc/sys/vm/overcommit_memory")
    if mode != NEVER_OVERCOMMIT:
        return "" if mode else None
    return (
        "Strict overcommit (vm.overcommit_memory = 2) can fail allocations and crash a process "
        "while memory is still free. Run 'sysctl vm.overcommit_memory=1' and add the setting to "
        "/etc/sysctl.d."
    )


def forces_huge_pages(machine: Machine) -> bool:
    """Return whether processes get transparent huge pages without asking for them."""
    return "[always]" in machine.read(HUGE_PAGES)


def huge_pages(machine: Machine, settings: ConfigValues) -> str | None:
    if not forces_huge_pages(machine) or settings.get("disable-thp") in (True, "yes"):
        return "" if machine.read(HUGE_PAGES) else None
    return (
        "Transparent huge pages are always enabled, so freed memory may never return to the OS. "
        f"Set 'disable-thp yes', or write 'madvise' to /{HUGE_PAGES} on every boot."
    )


def backlog(machine: Machine, settings: ConfigValues) -> str | None:
    allowed = machine.read("proc/sys/net/core/somaxconn")
    if not allowed.isdecimal() or int(allowed) >= settings["tcp-backlog"]:
        return "" if allowed else None
    return (
        f"The kernel limits the listen backlog to {allowed}, below tcp-backlog "
        f"({settings['tcp-backlog']}). Run 'sysctl net.core.somaxconn={settings['tcp-backlog']}' "
        "and add the setting to /etc/sysctl.d."
    )


def open_files(machine: Machine, settings: ConfigValues) -> str | None:
    for line in machine.read(f"proc/{machine.process}/limits").splitlines():
        if line.startswith("Max open files"):
            allowed = line.split()[4]
            break
    else:
        return None
    needed = needed_descriptors(settings["maxclients"], settings)
    if allowed == "unlimited" or int(allowed) >= needed:
        return ""
    return (
        f"The open file limit of {allowed} is too low for maxclients ({settings['maxclients']}). "
        f"Raise it to {needed} with 'ulimit -n', or LimitNOFILE in the systemd unit."
    )


def address_space_limit(machine: Machine) -> int | None:
    return machine.number(f"proc/{machine.process}/limits", "Max address space")


def unwritable_directory(settings: ConfigValues) -> str:
    """Return an error message if persistence is on but `dir` is not writable, else ""."""
    if not (settings["save"] or settings["appendonly"]) or os.access(settings["dir"], os.W_OK):
        return ""
    return (
        f"User {os.geteuid()} cannot write to the data directory {settings['dir']}, so nothing can "
        f"be saved. Run 'chown -R {os.geteuid()}' on it (for a container, on the host), run as its "
        "owner (docker run --user), or pass --save '' --appendonly no"
    )


def startup_obstacle() -> str:
    """Return an error message if the address space limit is too low to start, else ""."""
    limit = address_space_limit(Machine())
    if limit is None or limit >= ADDRESS_SPACE_MIN:
        return ""
    return (
        f"The address space limit of {limit >> 20} MB is too low: each process reserves "
        f"{ADDRESS_SPACE_MIN >> 20} MB, little of which takes RAM. {LIFT_ADDRESS_SPACE}"
    )


def address_space(machine: Machine, settings: ConfigValues) -> str | None:
    if (limit := address_space_limit(machine)) is None:
        return "" if machine.read(f"proc/{machine.process}/limits") else None
    room = max(limit - ADDRESS_SPACE_MIN, 0)
    if 0 < settings["maxmemory"] <= room * DATA_SHARE_MAX:
        return ""
    return (
        f"The address space limit of {limit >> 20} MB leaves a shard {room >> 20} MB for data, and "
        f"it crashes beyond that. {LIFT_ADDRESS_SPACE}"
    )


def swap(machine: Machine, _: ConfigValues) -> str | None:
    size = machine.number("proc/meminfo", "SwapTotal")
    eagerness = machine.read("proc/sys/vm/swappiness")
    if size is None or not eagerness.isdecimal():
        return None
    if not size or int(eagerness) <= SWAPPINESS_MAX:
        return ""
    return (
        f"Idle data may be swapped out (vm.swappiness = {eagerness}), and reading it back blocks "
        "the whole shard. Run 'sysctl vm.swappiness=1' and add the setting to /etc/sysctl.d."
    )


def memory(machine: Machine, settings: ConfigValues) -> str | None:
    available = memory_bytes(*machine.group)
    available = min(available, settings.get("memory-limit") or available)
    installed = (machine.number("proc/meminfo", "MemTotal") or 0) * 1024
    wanted = settings["maxmemory"]
    if is_automatic := not wanted and settings.get("maxmemory-auto"):
        settings = {**settings, "replicaof": ""}  # it takes the size that it needs as a primary
    advised, advice = advised_for(available, settings), maxmemory_advice(available, settings)
    if wanted > advised:
        return (
            f"maxmemory is {wanted >> 20} MB with only {available >> 20} MB available, so memory "
            f"may run out before the limit is reached. {advice}"
        )
    if is_automatic:
        return "" if advised else f"maxmemory-auto fails. {advice}"
    if not wanted and installed and available < installed * DATA_SHARE_MAX:
        return (
            "maxmemory is not set, so no key is evicted, and writes fail when the memory limit of "
            f"{available >> 20} MB is near. {advice}"
        )
    return ""


def processors(machine: Machine, _: ConfigValues) -> str | None:
    share = throttled_share(*machine.group)
    if share is None or share < THROTTLED_SHARE_MAX:
        return None if share is None else ""
    return (
        f"The cgroup was CPU-throttled in {share:.0%} of its scheduling periods. Raise the CPU "
        "limit, or use fewer shards and io-workers."
    )


type Check = Callable[[Machine, ConfigValues], str | None]
"""A check returns the problem and its remedy, "" if all is well, or None if it cannot tell."""

CHECKS: Final[Mapping[str, Check]] = {
    "slow-clocksource": clock,
    "overcommit": overcommit,
    "transparent-hugepages": huge_pages,
    "listen-backlog": backlog,
    "open-files": open_files,
    "address-space": address_space,
    "swap": swap,
    "memory-limit": memory,
    "processor-limit": processors,
}
LOGGED_ELSEWHERE: Final = ("listen-backlog", "open-files")
"""Checks that startup already reports with redis-server's own messages."""


def report(settings: ConfigValues, machine: Machine | None = None) -> tuple[bool, str]:
    """Return whether all checks pass, and the output of --check-system."""
    machine = machine or Machine()
    lines: list[str] = []
    good = True
    for name, check in CHECKS.items():
        problem = check(machine, settings)
        good = good and not problem
        state = "skipped" if problem is None else f"WARNING:\n{problem}" if problem else "OK"
        lines.append(f"[{name}]...{state}\n")
    return good, "".join(lines)


def warnings(settings: ConfigValues, machine: Machine | None = None) -> Iterator[tuple[str, str]]:
    """Check the host's settings, and yield (check name, message) for each problem found.

    Checks that are listed in `ignore-warnings` are skipped.
    """
    machine = machine or Machine()
    ignored = settings["ignore-warnings"].lower().split()
    for name, check in CHECKS.items():
        if name not in ignored and (problem := check(machine, settings)):
            yield name, problem
