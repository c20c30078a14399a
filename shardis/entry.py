"""Entry points of the installed commands. Each puts the server's packages on sys.path first.

Package names such as `router` and `protocol` could clash with other projects, so they are installed
in a subfolder of this package. Only our processes put that folder on their path, at the front, and
their children inherit it. In the source tree, the packages are siblings of this one.

The alternatives are worse. Nesting the packages in the repository would lengthen every import.
Remapping them with `package_dir` breaks Cython's cimport lookup. Compiled modules embed their
names, so the wheel cannot rewrite imports either.
"""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path
from typing import Final

FOLDER: Final = "_server"
"""The subfolder into which setup.py installs the server's packages."""


def modules_folder() -> Path:
    """Return the folder that contains the server's packages."""
    here = Path(__file__).parent
    return here / FOLDER if (here / FOLDER).is_dir() else here.parent


def find_modules() -> None:
    """Make the server's packages importable, ahead of any others with the same names."""
    sys.path.insert(0, str(modules_folder()))


def exit_on_sigterm(code: int) -> None:
    """Unblock SIGTERM and, if this process is PID 1, make that signal exit with `code`.

    PID 1 ignores signals that have no handler, so it needs a temporary handler until the program
    installs its own. SIGTERM needs unblocking because the Docker image's scripts block it, so that
    it is not lost while Python starts.
    """
    if os.getpid() == 1:
        signal.signal(signal.SIGTERM, lambda *_: os._exit(code))
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])


def server() -> int:
    """Run shardis-server, and return the exit code."""
    if "--sentinel" in sys.argv[1:]:
        return sentinel()
    exit_on_sigterm(0)
    find_modules()
    from router.main import main

    return main()


def sentinel() -> int:
    """Run shardis-sentinel, and return the exit code."""
    exit_on_sigterm(0)
    find_modules()
    from sentinel.main import main

    return main()


def control() -> None:
    """Run shardctl."""
    exit_on_sigterm(128 + signal.SIGTERM)
    find_modules()
    from shardctl.main import main

    main()
