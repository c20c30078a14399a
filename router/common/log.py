"""Writes the server log, in redis-server's line format: `pid:role date sign message`.

All of a server's processes share the log. Each line is a single write, so their lines never mix.
The file is reopened for each line, so log rotation can rename it without sending a signal.
"""

from __future__ import annotations

import contextlib
import logging
import os
import syslog
import time
from typing import Final

from actors.system.diagnosis import VERBOSE, pinned_path
from actors.system.redaction import Redaction, redacted_traceback

FACILITIES: Final = {
    "user": syslog.LOG_USER,
    **{f"local{number}": getattr(syslog, f"LOG_LOCAL{number}") for number in range(8)},
}

logger = logging.getLogger("shardis")


class LineFormatter(logging.Formatter):
    """Formats log lines as redis-server does.

    The role letter is M (primary) or S (replica) in the process whose PID is `router`, and C in its
    children. `router` defaults to this process.
    """

    def __init__(self, router: int = 0) -> None:
        super().__init__()
        self._router = router or os.getpid()
        self.role = "M"

    def format(self, record: logging.LogRecord) -> str:
        sign = "#" if record.levelno >= logging.WARNING else "*"
        if record.levelno < logging.INFO:
            sign = "-" if record.levelno >= VERBOSE else "."
        moment = time.strftime("%d %b %Y %H:%M:%S", time.localtime(record.created))
        pid = os.getpid()
        role = self.role if pid == self._router else "C"
        return f"{pid}:{role} {moment}.{int(record.msecs):03d} {sign} {message_of(record)}"


def message_of(record: logging.LogRecord) -> str:
    """Return a log record's message, followed by its traceback if it has one."""
    message = record.getMessage()
    if Redaction.enabled and record.exc_info and (error := record.exc_info[1]) is not None:
        return f"{message}\n{redacted_traceback(error)}"
    if record.exc_info:
        message = f"{message}\n{logging.Formatter().formatException(record.exc_info)}"
    return message


class LineHandler(logging.Handler):
    """Writes lines to a file, or to the standard output when the path is empty."""

    def __init__(self, path: str) -> None:
        super().__init__()
        self.path = path

    def emit(self, record: logging.LogRecord) -> None:
        self.write(self.format(record) + "\n")

    def write(self, text: str) -> None:
        """Write raw text.

        Errors are ignored, because a logging failure must not stop the server.
        """
        data = text.encode("utf-8", "backslashreplace")
        with contextlib.suppress(OSError):
            if not self.path:
                os.write(1, data)
                return
            descriptor = os.open(
                self.path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o666
            )
            try:
                os.write(descriptor, data)
            finally:
                os.close(descriptor)


class SyslogHandler(logging.Handler):
    """Sends messages to syslog."""

    def __init__(self, ident: str, facility: str) -> None:
        super().__init__()
        syslog.openlog(ident, syslog.LOG_PID, FACILITIES[facility])
        # A child closes unknown descriptors, so the C library must forget its syslog descriptor,
        # whose number could be reused. It reconnects on the next message.
        os.register_at_fork(after_in_child=lambda: self._reopen(ident, facility))
        # A disk queue thread must not be holding the C library's syslog lock during a fork.
        os.register_at_fork(before=self.acquire, after_in_parent=self.release)

    @staticmethod
    def _reopen(ident: str, facility: str) -> None:
        syslog.closelog()
        syslog.openlog(ident, syslog.LOG_PID, FACILITIES[facility])

    def emit(self, record: logging.LogRecord) -> None:
        priority = syslog.LOG_WARNING
        if record.levelno < VERBOSE:
            priority = syslog.LOG_DEBUG
        elif record.levelno < logging.INFO:
            priority = syslog.LOG_INFO
        elif record.levelno < logging.WARNING:
            priority = syslog.LOG_NOTICE
        syslog.syslog(priority, message_of(record).replace("\0", "\\0"))


def set_up(path: str, router: int = 0) -> LineHandler:
    """Send the server log to the file `path`, or to stdout if `path` is empty.

    In a child process, pass the router's PID as `router`, so that the lines are marked as a
    child's. Raises OSError if the file is not writable.
    """
    if path:
        with open(path, "ab"):
            path = pinned_path(path)
    handler = LineHandler(path)
    handler.setFormatter(LineFormatter(router))
    logger.handlers[:] = [handler]
    logger.propagate = False
    return handler


def set_role(letter: str) -> None:
    """Set the role letter in the router's log lines: M for a primary, S for a replica."""
    for handler in logger.handlers:
        if isinstance(handler.formatter, LineFormatter):
            handler.formatter.role = letter


def file_path() -> str:
    """Return the log file's absolute path, or "" when logging to stdout."""
    path = next((one.path for one in logger.handlers if isinstance(one, LineHandler)), "")
    folder, name = os.path.split(path)
    return path and os.path.join(os.path.realpath(folder), name)


def add_syslog(ident: str, facility: str) -> None:
    """Send log messages to syslog as well as to the log file or stdout."""
    logger.addHandler(SyslogHandler(ident, facility))
