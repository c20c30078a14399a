"""Inspect a server's processes through /proc, and stop them temporarily."""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

CLOCK_TICKS = os.sysconf("SC_CLK_TCK")
STAT_BYTES_MAX = 4096


@dataclass(frozen=True, slots=True)
class Process:
    """The fields of /proc/PID/stat that tests use."""

    pid: int
    name: str
    state: str
    parent: int
    session: int
    cpu_seconds: float
    threads: int

    @property
    def is_alive(self) -> bool:
        """Whether the process still has a thread that has not exited.

        A process shows as a zombie once its main thread exits, but it holds its sockets and file
        locks until the last thread exits.
        """
        return self.state not in "ZX" or self.threads > 1


def process(pid: int) -> Process | None:
    """The process as /proc shows it, or None when it is gone."""
    try:
        with open(f"/proc/{pid}/stat", "rb", buffering=0) as file:
            text = file.read(STAT_BYTES_MAX).decode(errors="replace")
    except FileNotFoundError, ProcessLookupError:
        return None
    # The name may hold spaces and brackets; the fields begin after its last bracket.
    name = text[text.index("(") + 1 : text.rindex(")")]
    fields = text[text.rindex(")") + 2 :].split()
    return Process(
        pid=pid,
        name=name,
        state=fields[0],
        parent=int(fields[1]),
        session=int(fields[3]),
        cpu_seconds=(int(fields[11]) + int(fields[12])) / CLOCK_TICKS,
        threads=int(fields[17]),
    )


def _user_processes() -> Iterator[Process]:
    """Yield all processes except kernel threads.

    Kernel threads are numerous, so they are recognized cheaply by their session ID of 0. If this
    process is in session 0 too, nothing is skipped.
    """
    may_skip = os.getsid(0) != 0
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with contextlib.suppress(OSError):
            if may_skip and os.getsid(pid) == 0:
                continue
        if one := process(pid):
            yield one


def tree(pid: int) -> list[int]:
    """Return the living processes among `pid`, its descendants and the session that it leads.

    The session includes children whose parent has died. Zombies do not count, since they hold no
    resources.
    """
    children: dict[int, list[int]] = {}
    members: set[int] = set()
    alive: set[int] = set()
    for one in _user_processes():
        if not one.is_alive:
            continue
        alive.add(one.pid)
        children.setdefault(one.parent, []).append(one.pid)
        if one.session == pid:
            members.add(one.pid)
    todo = [pid] if pid in alive else []
    while todo:
        current = todo.pop()
        members.add(current)
        todo.extend(child for child in children.get(current, ()) if child not in members)
    return sorted(members)


def is_alive(pid: int) -> bool:
    one = process(pid)
    return one is not None and one.is_alive


def wait_gone(pids: list[int], seconds: float) -> list[int]:
    """Wait up to `seconds` for processes to exit, and return those that are still alive."""
    deadline = time.monotonic() + seconds
    while True:
        left = [pid for pid in pids if is_alive(pid)]
        if not left or time.monotonic() > deadline:
            return left
        time.sleep(0.003)


def command_line(pid: int) -> str:
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/cmdline").read_bytes().replace(b"\0", b" ").decode().strip()
    return ""


def memory_bytes(pids: list[int], field: str | tuple[str, ...] = "Rss") -> int:
    """Return the total memory of the processes `pids`, in bytes.

    `field` names one or more lines of /proc/PID/smaps_rollup. "Rss" counts a shared page in full
    for each process, while "Pss" divides it among them.
    """
    total, fields = 0, (field,) if isinstance(field, str) else field
    for pid in pids:
        with contextlib.suppress(OSError):
            for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines():
                if line.partition(":")[0] in fields:
                    total += int(line.split()[1]) * 1024
    return total


def peak_bytes(pid: int) -> int:
    """Return a process's peak resident memory since the last `reset_peak`."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith("VmHWM:"):
            return int(line.split()[1]) * 1024
    raise AssertionError("a kernel without VmHWM")


def reset_peak(pid: int) -> int:
    """Reset a process's peak resident memory, and return its current resident bytes."""
    Path(f"/proc/{pid}/clear_refs").write_text("5")
    return peak_bytes(pid)


def cpu_seconds(pids: list[int]) -> float:
    return sum(one.cpu_seconds for one in map(process, pids) if one is not None)


@contextlib.contextmanager
def stopped(pid: int) -> Iterator[None]:
    """Suspend a process with SIGSTOP during the `with` block. The block is free to kill it."""
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        if is_alive(pid):
            os.kill(pid, signal.SIGCONT)


def loaded_code(pids: list[int]) -> str:
    """Return the lines of /proc/PID/maps that describe executable memory, for all `pids`.

    They show which libraries are loaded. A library that is merely mapped, to keep its file
    available, does not appear.
    """
    maps = "".join(Path(f"/proc/{pid}/maps").read_text() for pid in pids)
    return "\n".join(line for line in maps.splitlines() if " r-xp " in line)
