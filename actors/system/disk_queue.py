"""Runs blocking file operations on a background thread, so that the event loop keeps going.

    manifest = await DATA_DISK.run(read_manifest, directory)  # wait for the result
    DATA_DISK.post(path.unlink, missing_ok=True)              # do not wait

Each queue runs its jobs one at a time, in order. A queued job runs even if its caller is cancelled.
The queue's thread exists only while there are jobs.

A job must follow two rules:

1. Do not touch the event loop, or data that the loop may be changing. Take values as arguments.
2. Do not import modules, resolve host names or take any other lock that a child process could need.
   The process may fork during the job, and the lock would then stay held in the child. Using files
   and logging is safe. See docs/internals/decisions/fork-from-the-router.md.
"""

from __future__ import annotations

import _thread
import asyncio
import contextlib
import errno
import logging
import os
import signal
import weakref
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final

JOBS_MAX: Final = 4096
"""The queue length limit. Further jobs fail with EBUSY."""


_log = logging.getLogger("shardis")


class DiskQueue:
    def __init__(self) -> None:
        self._reset()
        os.register_at_fork(after_in_child=self._reset)

    def _reset(self) -> None:
        self._lock = _thread.allocate_lock()
        # The first job is in flight.
        self._jobs: deque[tuple[Callable[[], Any], asyncio.Future[Any]]] = deque()
        # The future of the last job. The reference is weak, because a future keeps its result and
        # its event loop alive.
        self._last: Callable[[], asyncio.Future[Any] | None] = lambda: None
        self.completed = 0

    @property
    def is_busy(self) -> bool:
        return bool(self._jobs)

    def run[**P, T](
        self, job: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> asyncio.Future[T]:
        """Queue `job` immediately, and return a future for its result or exception."""
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        with self._lock:
            if len(self._jobs) >= JOBS_MAX:
                future.set_exception(OSError(errno.EBUSY, "too many pending disk operations"))
                return future
            self._jobs.append((partial(job, *args, **kwargs), future))
            self._last = weakref.ref(future)
            is_first = len(self._jobs) == 1
        if getattr(future.get_loop(), "is_simulated", False):  # no thread, to stay deterministic
            self._work()
        elif is_first:
            self._start()
        return future

    def post[**P](self, job: Callable[P, object], /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Queue a job without waiting for its result. A failure is logged.

        Before there is an event loop, the job runs at once.
        """
        if asyncio._get_running_loop() is None:
            job(*args, **kwargs)
        else:
            self.run(job, *args, **kwargs).add_done_callback(_log_failure)

    async def drain(self, timeout_seconds: float | None = None) -> bool:
        """Wait for the jobs queued so far. Return True when they are done, False on a timeout."""
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        with self._lock:
            if self._jobs:
                self._jobs.append((lambda: None, done))
            elif (last := self._last()) is None or last.done():
                return True
            else:  # the last job has finished, but its future is not resolved yet
                done.get_loop().call_soon(done.set_result, None)
        await asyncio.wait([done], timeout=timeout_seconds)
        return done.done()

    def _start(self) -> None:
        # The thread inherits this mask, which leaves those signals to the event loop.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGTERM, signal.SIGINT))
        try:
            _thread.start_new_thread(self._work, ())  # Thread.start would wait for the scheduler
        except RuntimeError:  # no thread is available, and blocking is better than failing to save
            self._work()
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def _work(self) -> None:
        has_more = True
        while has_more:
            job, future = self._jobs[0]
            result, error = None, None
            try:
                result = job()
            except BaseException as raised:
                error = raised
            with self._lock:  # held while reporting, so that results arrive in order too
                self._jobs.popleft()
                self.completed += 1
                has_more = bool(self._jobs)
                with contextlib.suppress(RuntimeError):  # the loop has been closed
                    future.get_loop().call_soon_threadsafe(_resolve, future, result, error)


def _resolve(future: asyncio.Future[Any], result: object, error: BaseException | None) -> None:
    if future.cancelled():
        return
    if error is None:
        future.set_result(result)
    else:
        future.set_exception(error)


def _log_failure(future: asyncio.Future[Any]) -> None:
    if (error := future.exception()) is not None:
        traceback = None if isinstance(error, OSError) else error
        _log.warning("A background file operation failed: %s", error, exc_info=traceback)


DATA_DISK: Final = DiskQueue()
"""The queue for the data files, such as snapshots and AOFs."""
CONFIG_DISK: Final = DiskQueue()
"""The queue for the config, ACL and cluster state files.

It is separate so that a failover does not wait behind a save.
"""
