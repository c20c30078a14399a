"""Simulates slow disks, hung disks and power failures for real server processes.

    disk = FaultyDisk(tmp_path / "disk")
    disk.attach(server)  # before the server starts
    with started(server):
        with disk.hung("shard-1"):
            ...
        disk.cut_power(server, data_directory, Random(seed))

A power failure here loses only appends that were not fsynced. Renames, deletions and overwrites all
survive. power.py can lose those too, but it loads the files in the test process instead of in a
real server.
"""

from __future__ import annotations

import atexit
import contextlib
import ctypes
import functools
import os
import shutil
import signal
import subprocess
import tempfile
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random
from typing import NamedTuple

from tests.support import processes
from tests.support.servers import STOP_SECONDS, Server

HUNG_SECONDS = 1e6
Keep = Callable[[Path, int, int], int]
"""Chooses a file's size after a power failure, given its path, synced size and current size."""


class Event(NamedTuple):
    kind: str  # "begin", "synced" or "failed" for a sync; "size" for an open or a truncation
    file_id: int
    size: int
    pid: int
    thread: int  # equal to the pid on the main thread
    path: str


@functools.cache
def _library() -> str:
    folder = tempfile.mkdtemp(prefix="faulty-disk-")
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    library = f"{folder}/faulty_disk.so"
    source = Path(__file__).with_suffix(".c")
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True)
    return library


def _file_id(path: Path) -> int:
    identify = ctypes.CDLL(_library()).faulty_disk_file_id
    identify.restype = ctypes.c_ulonglong
    with path.open("rb") as file:
        return int(identify(file.fileno()))


def _files(directory: Path) -> list[Path]:
    paths = (Path(folder, name) for folder, _, names in os.walk(directory) for name in names)
    return sorted(path for path in paths if path.is_file())


class FaultyDisk:
    """A simulated disk for real server processes, which can be slow, hang or lose power.

    `control` is a directory for the simulation's own files. It must be outside the server's data
    directory.
    """

    def __init__(self, control: Path) -> None:
        control.mkdir(parents=True, exist_ok=True)
        self._control = control
        self.reboot()

    @property
    def prefix(self) -> list[str]:
        """The arguments to put before a command line so that it runs on this disk."""
        preload = ":".join(filter(None, [os.environ.get("LD_PRELOAD"), _library()]))
        return ["env", f"LD_PRELOAD={preload}", f"FAULTY_DISK={self._control}"]

    def attach[AnyServer: Server](self, server: AnyServer) -> AnyServer:
        """Make a server use this disk from its next start."""
        command = server.command
        server.command = lambda: [*self.prefix, *command()]  # type: ignore[method-assign]
        return server

    def skip_real_syncs(self) -> None:
        """Make a sync take only its configured delay, however busy the real disk is."""
        (self._control / "instant").touch()

    def set_delay(self, seconds: float, matching: str = "") -> None:
        """Delay the syncs of paths that contain `matching`, including those in flight."""
        self._delay = seconds, matching
        temporary = self._control / "delay.new"
        temporary.write_text(f"{round(seconds * 1e6)} {matching}")
        temporary.replace(self._control / "delay")

    @contextlib.contextmanager
    def slow(self, seconds: float, matching: str = "") -> Iterator[None]:
        previous = self._delay
        self.set_delay(seconds, matching)
        try:
            yield
        finally:
            self.set_delay(*previous)

    def hung(self, matching: str = "") -> contextlib.AbstractContextManager[None]:
        return self.slow(HUNG_SECONDS, matching)

    def _events(self) -> Iterator[Event]:
        for line in os.fsdecode((self._control / "journal").read_bytes()).split("\n")[:-1]:
            kind, file_id, size, pid, thread, path = line.split(" ", 5)
            yield Event(kind, int(file_id), int(size), int(pid), int(thread), path)

    def syncs(self) -> list[Event]:
        """Every sync of a file or directory that has begun since the last reboot."""
        return [event for event in self._events() if event.kind == "begin"]

    def syncs_in_flight(self) -> list[Event]:
        latest = {event.thread: event for event in self._events()}.values()
        return [one for one in latest if one.kind == "begin" and processes.is_alive(one.pid)]

    def synced_sizes(self, directory: Path) -> dict[Path, int]:
        """Return each file's durable size. Files not written through this disk count as synced."""
        synced: dict[int, int] = {}
        for kind, file_id, size, *_ in self._events():
            if kind == "size":
                synced[file_id] = min(synced.get(file_id, size), size)
            elif kind == "synced":
                synced[file_id] = max(synced.get(file_id, size), size)
        sizes = {}
        for path in _files(directory):
            with contextlib.suppress(FileNotFoundError):
                size = path.stat().st_size
                sizes[path] = min(size, synced.get(_file_id(path), size))
        return sizes

    def cut_power(
        self, server: Server, directory: Path, keep: Random | Keep | None = None
    ) -> dict[Path, int]:
        """Simulate a power failure: kill the server, and drop the unsynced data in `directory`.

        Return the number of bytes that each file lost. If `keep` is a Random, each file keeps a
        random amount of its unsynced data. If it is a function, `keep(path, synced_size, size)`
        returns the file's new size.
        """
        while pids := server.pids():
            for number in (signal.SIGSTOP, signal.SIGKILL):  # none may react to another's death
                for pid in pids:
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(pid, number)
            assert not processes.wait_gone(pids, STOP_SECONDS)
        assert server.process is not None
        server.process.wait()
        lost = {}
        for path, synced in self.synced_sizes(directory).items():
            if synced >= (size := path.stat().st_size):
                continue
            if isinstance(keep, Random):
                kept = keep.choice([synced, keep.randint(synced, size), size])
            else:
                kept = keep(path, synced, size) if keep else synced
            assert synced <= kept <= size
            if kept < size:
                os.truncate(path, kept)
                lost[path] = size - kept
        self.reboot()  # the server will see a new kernel boot ID
        return lost

    def reboot(self) -> None:
        """Simulate a reboot of the machine. The server must be down.

        The kernel's boot ID changes, syncs are no longer delayed, and all files count as synced.
        """
        (self._control / "boot_id").write_text(f"{uuid.uuid4()}\n")
        (self._control / "journal").write_bytes(b"")
        self.set_delay(0)


def copy_live(
    source: Path, target: Path, between: Callable[[Path], object], rng: Random | None = None
) -> None:
    """Copy a running server's directory as `cp -r` does, and call `between` after each file.

    The order is alphabetical, or shuffled by `rng`. Files that vanish meanwhile are skipped.
    """
    files = _files(source)
    if rng:
        rng.shuffle(files)
    target.mkdir(parents=True, exist_ok=True)
    for path in files:
        copy = target / path.relative_to(source)
        copy.parent.mkdir(parents=True, exist_ok=True)
        with contextlib.suppress(FileNotFoundError):
            shutil.copyfile(path, copy)
        between(path)
