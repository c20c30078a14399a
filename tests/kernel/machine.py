"""An emulated machine without a network card, which runs functions for the tests (agent.py)."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from tests.kernel import images

QEMU = "qemu-system-x86_64"
# The guest's clock counts instructions, so that it sees a processor of 1 GHz however slow the host
# is. The second processor is offline unless a scenario needs it.
HARDWARE = "-accel tcg -icount shift=0 -cpu Westmere -smp 2 -m 3072 -nodefaults -nic none"
KERNEL_OPTIONS = (
    "root=/dev/nvme0n1 rootwait rw init=/lib/systemd/systemd systemd.unit=agent.service "
    "console=ttyS0 panic=-1 mitigations=off init_on_alloc=0 tsc=reliable nowatchdog "
    "maxcpus=1 cryptomgr.notests loglevel=4 systemd.journald.forward_to_console=1 "
    "clearcpuid=cx16"  # QEMU 7.2 can corrupt the flags at cmpxchg16b, which ends in a panic
)


class Machine:
    """Only /var/lib/shardis survives a power cut."""

    def __init__(self, folder: Path) -> None:
        self._folder, self._system = folder, images.system()
        self._disks = (
            f"{self._system / 'system.img'},snapshot=on",
            f"{images.source_disk(folder)},snapshot=on",
            str(images.make_disk(folder / "data.img")),
        )
        self._process: subprocess.Popen[bytes] | None = None

    def boot(self) -> None:
        command = [QEMU, *HARDWARE.split(), "-display", "none", "-no-reboot"]
        command += "-kernel", str(self._system / "vmlinuz"), "-append", KERNEL_OPTIONS
        command += "-serial", f"file:{self._folder / 'console'}", "-serial", "stdio"
        command += "-device", "nvme,serial=shardis"
        for number, disk in enumerate(self._disks, 1):
            command += "-drive", f"if=none,id=disk{number},format=raw,file={disk}"
            command += "-device", f"nvme-ns,drive=disk{number},nsid={number}"
        environment = {**os.environ, "TMPDIR": str(self._folder)}
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment
        )
        assert self._receive() == ["ready", None]

    def cut_power(self) -> None:
        """The guest's page cache is lost. What it has sent to its disk stays."""
        if self._process is not None:
            with self._process:
                self._process.kill()
            self._process = None

    def run(self, function: Callable[..., object], *arguments: object) -> None:
        """Call a function in the guest, and fail if it raises an exception."""
        for _ in self.follow(function, *arguments):
            pass

    def follow(self, function: Callable[..., object], *arguments: object) -> Iterator[Any]:
        """Like `run`, and yield what the function yields."""
        if self._process is None:
            self.boot()
        call = json.dumps([function.__module__, function.__name__, arguments])
        self._process.stdin.write(call.encode() + b"\n")
        self._process.stdin.flush()
        while (message := self._receive())[0] != "returned":
            kind, value = message
            if kind == "raised":
                raise AssertionError(value)
            if kind == "printed":
                print(value, end="", flush=True)
            else:
                yield value

    def _receive(self) -> list[Any]:
        try:
            line = self._process.stdout.readline()
            assert line, "the guest has stopped"
        except BaseException:  # such as a timeout, after which the agent would still be busy
            self.cut_power()
            print((self._folder / "console").read_text(errors="replace")[-4000:])
            raise
        return json.loads(line)
