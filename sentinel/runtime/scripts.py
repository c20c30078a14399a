"""Runs notification and client reconfiguration scripts.

A script that exits with 1 or dies of a signal is retried with exponential backoff.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from router.common.log import logger
from sentinel.core.events import emit
from sentinel.core.state import State

QUEUED_MAX: Final = 256
RUNNING_MAX: Final = 16
SPAWN_MS_MAX: Final = 20
"""How long one tick may spend starting scripts. That blocks, and must not trigger TILT mode."""
ATTEMPTS_MAX: Final = 10
EXIT_RETRY: Final = 1
EXIT_NOT_STARTED: Final = 2


@dataclass(slots=True, eq=False)
class Job:
    argv: Sequence[str]
    start_at: int  # when the script is due; while it runs, when it started
    attempts: int = 0
    process: subprocess.Popen[bytes] | None = None


class Scripts:
    def __init__(self, state: State) -> None:
        self._state = state
        self.jobs: list[Job] = []

    @property
    def running(self) -> int:
        return sum(job.process is not None for job in self.jobs)

    def add(self, argv: Sequence[str]) -> None:
        """Queue a script to run. If the queue is full, drop the oldest job that is not running."""
        self.jobs.append(Job(argv, self._state.now))
        if len(self.jobs) > QUEUED_MAX:
            self.jobs.remove(next(job for job in self.jobs if job.process is None))

    def tick(self) -> None:
        for job in list(self.jobs):
            if job.process is not None:
                self._check(job, job.process)
        now = self._state.now
        due = [job for job in self.jobs if job.process is None and job.start_at <= now]
        for job in due[: RUNNING_MAX - self.running]:
            if self._state.now - now < SPAWN_MS_MAX:
                self._start(job)

    def is_running(self, pid: int) -> bool:
        return any(job.process is not None and job.process.pid == pid for job in self.jobs)

    def _start(self, job: Job) -> None:
        job.attempts += 1
        job.start_at = self._state.now
        try:
            job.process = subprocess.Popen(
                job.argv,
                executable=os.path.abspath(job.argv[0]),  # never search PATH
                stdin=subprocess.DEVNULL,
                start_new_session=True,
            )
        except (OSError, ValueError) as error:
            logger.warning("Failed to run %s: %s", job.argv[0], error)
            self._finish(job, EXIT_NOT_STARTED)

    def _check(self, job: Job, process: subprocess.Popen[bytes]) -> None:
        state = self._state
        if process.poll() is not None:
            self._finish(job, process.returncode)
        elif state.now - job.start_at > state.timings.script_max_runtime:
            emit(state, "-script-timeout", f"{job.argv[0]} {process.pid}")
            with contextlib.suppress(OSError):
                os.killpg(process.pid, signal.SIGKILL)

    def _finish(self, job: Job, code: int) -> None:
        state, job.process = self._state, None
        if (code < 0 or code == EXIT_RETRY) and job.attempts < ATTEMPTS_MAX:
            job.start_at = state.now + (state.timings.script_retry_delay << (job.attempts - 1))
            return
        self.jobs.remove(job)
        if code:
            emit(state, "-script-error", f"{job.argv[0]} {max(-code, 0)} {max(code, 0)}")
