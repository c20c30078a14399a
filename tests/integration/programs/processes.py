"""Run a task queue's worker in its own process, from the command line, as its users do."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.support.servers import ROOT, Server

WORK_SECONDS = 40.0  # timeout for all jobs, which take 1-2 s on an idle machine
END_SECONDS = 20.0


class Worker:
    """A task queue's worker process, whose output is captured for failure reports."""

    def __init__(
        self,
        server: Server,
        *words: str,
        exit_seconds: float = 0,
        program: Sequence[str] = (sys.executable, "-m"),
    ) -> None:
        self.exit_seconds = exit_seconds
        with tempfile.NamedTemporaryFile(prefix="program-", suffix=".log", delete=False) as log:
            self.log = Path(log.name)
            self.process = subprocess.Popen(
                [*program, *words],
                cwd=ROOT,
                env={
                    **os.environ,
                    "PYTHONPATH": str(ROOT),
                    "PROGRAM_PORT": str(server.port),
                },
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )

    def wait(self) -> None:
        """Wait for the process to exit by itself, and assert that its exit code is 0."""
        code = self.process.wait(WORK_SECONDS + self.exit_seconds)
        assert code == 0, f"code {code}\n{self.output()}"

    def output(self) -> str:
        return self.log.read_text(errors="replace")

    def end(self) -> None:
        """Stop the worker with SIGTERM, then kill whatever is left of its process group."""
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
            with contextlib.suppress(subprocess.TimeoutExpired):
                self.process.wait(END_SECONDS)
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        self.log.unlink(missing_ok=True)


@contextlib.contextmanager
def running(*workers: Worker) -> Iterator[None]:
    """Stop `workers` when the block ends, and print their output if it raised."""
    try:
        yield
    except BaseException:
        for worker in workers:
            print(worker.output()[-6000:])
        raise
    finally:
        for worker in workers:
            worker.end()
