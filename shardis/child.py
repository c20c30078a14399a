"""The main module of the server process that `shardis.Server` starts.

It runs the server, and makes sure that the server does not outlive the program that started it.
Stdin is a pipe from that program, so it closes when the program exits, even on kill -9. The kernel
is set up to send this process SIGTERM at that moment, so no thread or timer has to watch the pipe.
"""

from __future__ import annotations

import fcntl
import os
import select
import shutil
import signal
import sys

from shardis.entry import server


def end_with_parent(pipe: int = 0) -> None:
    """Arrange for this process to receive SIGTERM when its parent exits.

    `pipe` is the descriptor, stdin by default, of a pipe whose write end only the parent holds.
    """
    fcntl.fcntl(pipe, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(pipe, fcntl.F_SETSIG, signal.SIGTERM)
    fcntl.fcntl(pipe, fcntl.F_SETFL, fcntl.fcntl(pipe, fcntl.F_GETFL) | os.O_ASYNC)
    if _is_closed(pipe):  # the parent has already exited
        sys.exit(1)


def _is_closed(pipe: int = 0) -> bool:
    return bool(select.select([pipe], [], [], 0)[0])


def main() -> int:
    """Run the server, and return its exit code.

    The working directory is a temporary one that `shardis.Server` created. It is removed here if
    the parent program has exited and cannot remove it.
    """
    directory = os.getcwd()
    end_with_parent()
    try:
        return server()
    finally:
        # Do not test the parent's PID: a dying process closes its pipes before it is gone.
        if _is_closed():
            shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    sys.exit(main())
