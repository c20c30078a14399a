"""Entry points of the installed commands: shardis-server, shardis-sentinel and shardctl.

The server's packages have generic names, such as `router` and `protocol`, which could clash with
other projects. They are therefore installed in a private subfolder of this package. Each entry
point puts that folder at the front of sys.path before it imports them, and child processes inherit
the path.
"""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path
from typing import Final

# The alternatives to a private folder are worse. Nesting the packages in the repository would
# lengthen every import. Remapping them with `package_dir` breaks Cython's cimport lookup. Compiled
# modules embed their names, so the wheel cannot rewrite imports either.
FOLDER: Final = "_server"
"""The subfolder into which setup.py installs the server's packages."""


def modules_folder() -> Path:
    """Return the folder that contains the server's packages."""
    here = Path(__file__).parent
    # In the source tree, the packages are siblings of this one.
    return here / FOLDER if (here / FOLDER).is_dir() else here.parent


def find_modules() -> None:
    """Make the server's packages importable, ahead of any others with the same names."""
    sys.path.insert(0, str(modules_folder()))


def exit_on_sigterm(code: int) -> None:
    """Make SIGTERM end the process until the program installs its own handler.

    `code` is the exit code if this process is PID 1, as in a container. Any other process gets the
    signal's default action.
    """
    if os.getpid() == 1:  # PID 1 ignores signals that have no handler
        signal.signal(signal.SIGTERM, lambda *_: os._exit(code))
    # The Docker image's scripts have blocked SIGTERM, so that it is not lost while Python starts.
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])


def protect_image_files() -> None:
    """In an image, replace Docker's default umask, even if the command bypasses the entrypoint."""
    from actors.system.umask import set_private_umask

    if "SHARDIS_IMAGE_FLAVOR" in os.environ and (umask := set_private_umask()) != 0o022:
        os.umask(umask)


def server() -> int:
    """Run shardis-server, and return the exit code."""
    if "--sentinel" in sys.argv[1:]:
        return sentinel()
    exit_on_sigterm(0)
    find_modules()
    protect_image_files()
    from router.main import main

    return main()


def sentinel() -> int:
    """Run shardis-sentinel, and return the exit code."""
    exit_on_sigterm(0)
    find_modules()
    protect_image_files()
    from sentinel.main import main

    return main()


def control() -> None:
    """Run shardctl."""
    exit_on_sigterm(128 + signal.SIGTERM)
    find_modules()
    from shardctl.main import main

    main()
