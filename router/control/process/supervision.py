"""Reports the server's status to systemd or upstart, for the `supervised` directive.

systemd gets datagrams such as "READY=1" on $NOTIFY_SOCKET. They come from the service's main
process, so a `Type=notify` unit needs no NotifyAccess setting. upstart instead expects the server
to stop itself with SIGSTOP as a sign of readiness.
"""

from __future__ import annotations

import os
import select
import signal
import socket
from typing import Final

from router.common.log import logger

STATUS_LOADING: Final = "STATUS=shardis is loading...\n"
STATUS_READY: Final = "STATUS=Ready to accept connections\n"
READY: Final = "READY=1\n"
STOPPING: Final = "STOPPING=1\n"
BARRIER: Final = "BARRIER=1"
BARRIER_SECONDS_MAX: Final = 5.0


class Supervision:
    """Reports the server's status to systemd or upstart, as the `supervised` directive says.

    If the server is not supervised, the object is falsy and its methods do nothing.
    """

    def __init__(self, mode: str) -> None:
        if mode == "auto":
            if os.environ.get("UPSTART_JOB"):
                mode = "upstart"
            elif os.environ.get("NOTIFY_SOCKET"):
                mode = "systemd"
        self.mode = "no"
        if (mode == "upstart" and _stop_for_upstart()) or (
            mode == "systemd" and _notify(STATUS_LOADING)
        ):
            self.mode = mode
        if self.mode == "systemd":
            logger.info(
                "Supervised by systemd. Set TimeoutStartSec and TimeoutStopSec high enough to "
                "load and save the dataset"
            )

    def __bool__(self) -> bool:
        return self.mode != "no"

    def tell(self, *lines: str) -> None:
        """Send these VARIABLE=value lines to systemd, if it supervises the server."""
        if self.mode == "systemd":
            _notify("".join(lines))

    def hand_over(self, pid: int) -> None:
        """Tell systemd that `pid` is now the service's main process.

        Block until systemd has processed the message, or for at most BARRIER_SECONDS_MAX.
        """
        if self.mode != "systemd":
            return
        _notify(f"MAINPID={pid}\n")
        # This process is about to exit, and systemd ignores messages from a dead sender.
        reader, writer = os.pipe()
        with open(reader, "rb") as ours:
            with open(writer, "wb"):
                # systemd closes the descriptor once it has processed all earlier messages.
                _notify(BARRIER, writer)
            waiting = select.poll()
            waiting.register(ours, 0)  # wait for POLLHUP
            waiting.poll(BARRIER_SECONDS_MAX * 1000)


def _stop_for_upstart() -> bool:
    if not os.environ.pop("UPSTART_JOB", ""):
        logger.warning("upstart supervision requested, but UPSTART_JOB not found!")
        return False
    logger.info("supervised by upstart, will stop to signal readiness.")
    os.kill(os.getpid(), signal.SIGSTOP)
    return True


def _notify(text: str, *descriptors: int) -> bool:
    """Send a datagram to systemd. Return False if it cannot be reached."""
    path = os.environ.get("NOTIFY_SOCKET", "")
    if not path:
        logger.warning("systemd supervision error: NOTIFY_SOCKET not found!")
        return False
    if path.startswith("@"):
        path = "\0" + path[1:]
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifier:
            notifier.setblocking(False)  # never block the server
            notifier.connect(path)
            socket.send_fds(notifier, [text.encode()], descriptors)
    except OSError as error:
        logger.warning("systemd supervision error: %s", error.strerror or error)
        return False
    return True
