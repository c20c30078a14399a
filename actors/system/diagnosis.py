"""Applies the log level and the crash report settings to the current process.

With `crash-log-enabled`, a fatal signal such as SIGSEGV writes a traceback of every thread to the
server log. SIGALRM logs a traceback too, but the process keeps running, as in Redis 7.4. Child
processes inherit these signal handlers.
"""

from __future__ import annotations

import faulthandler
import functools
import logging
import os
import signal
from typing import TYPE_CHECKING, Final

from actors.system.process import announce_crashes
from actors.system.redaction import Redaction

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

VERBOSE: Final = 15
LEVELS: Final = {
    "debug": logging.DEBUG,
    "verbose": VERBOSE,
    "notice": logging.INFO,
    "warning": logging.WARNING,
    "nothing": logging.CRITICAL + 1,
}

FATAL: Final = (signal.SIGSEGV, signal.SIGFPE, signal.SIGABRT, signal.SIGBUS, signal.SIGILL)
"""The signals that faulthandler handles."""


class CrashReports:
    """Where crash reports of this process, and of those it forks, are written."""

    descriptor = -1  # -1: nowhere
    path = ""


@functools.cache
def _first_directory() -> int:
    return os.open(".", os.O_PATH | os.O_DIRECTORY)


def pinned_path(path: str) -> str:
    """Return an equivalent path that still works if the working directory changes or is renamed.

    For example, "server.log" becomes "/proc/self/fd/7/server.log", where descriptor 7 is the
    original working directory.
    """
    return path if os.path.isabs(path) else f"/proc/self/fd/{_first_directory()}/{path}"


def keep_crash_reports(path: str) -> frozenset[int]:
    """Send crash reports to the file at `path`, or to stdout if `path` is "".

    Return the descriptors that must stay open, since a dying process may be unable to reopen the
    file. Raises OSError.
    """
    flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT
    CrashReports.descriptor = os.open(path, flags, 0o666) if path else 1
    # Dump only the current thread, because the others would keep running while they are dumped.
    faulthandler.register(signal.SIGALRM, CrashReports.descriptor, all_threads=False)
    if not path:
        return frozenset()
    CrashReports.path = pinned_path(path)
    return frozenset({CrashReports.descriptor, _first_directory()})


def apply_diagnosis(settings: ConfigValues) -> None:
    """Apply `loglevel`, `crash-log-enabled` and `hide-user-data-from-log`, if in `settings`."""
    Redaction.enabled = settings.get("hide-user-data-from-log", Redaction.enabled)
    if "loglevel" in settings:
        logging.getLogger("shardis").setLevel(LEVELS[settings["loglevel"]])
    if "crash-log-enabled" in settings:
        if settings["crash-log-enabled"] and CrashReports.descriptor >= 0:
            if not faulthandler.is_enabled():
                faulthandler.enable(CrashReports.descriptor)
                announce_crashes(CrashReports.descriptor, FATAL, os.fsencode(CrashReports.path))
        else:
            faulthandler.disable()
