"""Makes a real server's clocks jump, to simulate a changed system time or a long process pause."""

import contextlib
import os
import struct
import subprocess
from pathlib import Path

from actors.system.activity import activity_of
from tests.support.patience import until
from tests.support.processes import stopped


class SteppedClock:
    def __init__(self, directory):
        self._library, self._offsets = directory / "clock.so", directory / "clock-offsets"
        source = Path(__file__).with_suffix(".c")
        subprocess.run(["cc", "-shared", "-fPIC", "-o", self._library, source], check=True)
        self._offsets.write_bytes(bytes(16))

    def attach(self, server):
        command = server.command
        preload = f"LD_PRELOAD={os.environ.get('LD_PRELOAD', '')} {self._library}"
        server.command = lambda: ["env", preload, f"STEPPED_CLOCK={self._offsets}", *command()]
        return server

    def step(self, wall_seconds, monotonic_seconds=0):
        wall, monotonic = struct.unpack("qq", self._offsets.read_bytes())
        with self._offsets.open("r+b") as file:
            file.write(struct.pack("qq", wall + wall_seconds, monotonic + monotonic_seconds))

    def pause(self, pids, seconds):
        """Stop the processes, advance the wall and monotonic clocks by `seconds`, and resume."""
        with contextlib.ExitStack() as stack:
            for pid in pids:
                stack.enter_context(stopped(pid))
            until(lambda: all(activity_of(pid).state == "stopped" for pid in pids), 60)
            self.step(seconds, seconds)
