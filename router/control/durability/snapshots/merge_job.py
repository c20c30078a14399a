"""Merges the shards' RDB files into one temporary file, in a child process if they are large.

The child reports its result on a pipe. After a success, it stays alive until it is killed, to keep
the previous snapshot's files open. Replacing a file that nobody has open frees its disk blocks,
which can take half as long as writing them did. This way the child waits for that, not the router.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import signal
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

from actors.system.disk_queue import DATA_DISK
from actors.system.stall_timer import StallTimer
from persistence.rdb.interleaving import interleave
from persistence.rdb.merging import MergeError
from protocol.knobs import knob
from router.control.supervisor.forking import fork_process
from router.control.supervisor.plan import Plan
from router.control.supervisor.process import ChildProcess

INLINE_BYTES_MAX: Final = knob("merge-inline-bytes", 1 << 20, lowest=0)
"""Up to this total size, the router merges the files itself, which is faster than forking."""
STALL_SECONDS_MAX: Final = 20.0
POLL_SECONDS: Final = 0.005
POLLS_PER_STAT: Final = 20
MESSAGE_BYTES_MAX: Final = 2048
DONE: Final = b"\0"
"""The child's message once the file is fsynced. Any other message is an error."""
TEMPORARY: Final = "temp-merged-{}.rdb"


class MergeJob:
    """Merges RDB files into one temporary file. The caller must call `discard` when done."""

    def __init__(self, directory: Path) -> None:
        self.path = directory / TEMPORARY.format(os.getpid())
        self._process: ChildProcess | None = None
        self._messages = -1  # the pipe on which the child reports the outcome
        # The output file's descriptor, for watching its size even if the directory is renamed.
        self._output = -1
        self._files = contextlib.ExitStack()  # used by disk jobs only

    async def start(
        self, plan: Plan, paths: Sequence[Path], *, growing: bool, replaced: Sequence[Path] = ()
    ) -> None:
        """Start merging the RDB files at `paths`. Raises MergeError, OSError.

        `growing` means that the shards are still writing those files. `replaced` lists old files
        that the caller will rename new ones over. They are held open until `discard`, which makes
        those renames fast.
        """
        try:
            opened = await DATA_DISK.run(self._open, paths, growing, replaced)
            if opened is None:
                return
            sources, output, kept = opened
            self._output = os.dup(output.fileno())
            self._messages, writer = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
            try:
                main = partial(_merge, sources, output, growing, writer)
                self._process = fork_process(plan, "merger", 0, main, [writer, *kept])
            finally:
                os.close(writer)
        finally:
            DATA_DISK.post(self._files.close)

    def _open(
        self, paths: Sequence[Path], growing: bool, replaced: Sequence[Path]
    ) -> tuple[Sequence[BinaryIO], BinaryIO, list[int]] | None:
        """Open the files for a merge, and return (sources, output, descriptors to keep open).

        Small RDB files are merged right away instead, and the result is None. That does not apply
        while the shards are still writing them (`growing`).
        """
        sources = [self._files.enter_context(path.open("rb")) for path in paths]
        output = self._files.enter_context(self.path.open("wb"))
        if not growing and total_bytes(paths) <= INLINE_BYTES_MAX:
            interleave(sources, output, growing=False)
            return None
        kept = [file.fileno() for file in (*sources, output)]
        for path in replaced:
            with contextlib.suppress(OSError):
                kept.append(os.open(path, os.O_PATH | os.O_NOFOLLOW))
                self._files.callback(os.close, kept[-1])
        return sources, output, kept

    async def wait(self) -> None:
        """Wait until the shards' RDB files have been merged. Raises MergeError, OSError.

        Call this only after the shards have finished writing those files.
        """
        if (process := self._process) is None:
            return
        stall = StallTimer(STALL_SECONDS_MAX)
        for poll in itertools.count():
            code = process.exitcode  # read before the pipe, so as not to miss a last message
            message = b""
            with contextlib.suppress(BlockingIOError):
                message = os.read(self._messages, MESSAGE_BYTES_MAX)
            if message == DONE:
                return
            if message or code is not None:
                died = f"the merge process died (exit code {code})"
                raise MergeError(message.decode(errors="replace") or died)
            if poll % POLLS_PER_STAT == 0:
                size = (await DATA_DISK.run(os.fstat, self._output)).st_size
                if stall.has_expired(size):
                    raise MergeError(f"no progress for {STALL_SECONDS_MAX:.0f} seconds")
            await asyncio.sleep(POLL_SECONDS)

    def discard(self) -> None:
        """Kill the merge process without waiting, and delete the temporary file if it remains."""
        if self._process is not None:
            self._process.kill()
        self._process = None
        if self._messages >= 0:
            os.close(self._messages)
            self._messages = -1
        if self._output >= 0:
            DATA_DISK.post(os.close, self._output)
            self._output = -1
        DATA_DISK.post(delete_files, [self.path])


def delete_files(paths: Sequence[Path]) -> None:
    for path in paths:
        with contextlib.suppress(OSError):
            path.unlink()


def total_bytes(paths: Sequence[Path]) -> int:
    """Return the total size of the files. Raises OSError."""
    return sum(path.stat().st_size for path in paths)


def describe(error: Exception) -> str:
    return (error.strerror if isinstance(error, OSError) else None) or str(error)


def _merge(sources: Sequence[BinaryIO], output: BinaryIO, growing: bool, messages: int) -> None:
    try:
        interleave(sources, output, growing=growing)
    except (MergeError, OSError) as error:
        os.write(messages, describe(error).encode(errors="replace")[:MESSAGE_BYTES_MAX])
        os._exit(1)
    os.write(messages, DONE)
    while True:
        signal.pause()
