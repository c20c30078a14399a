"""Run shardctl in a subprocess, as an operator would."""

from __future__ import annotations

import json
import subprocess
import sys
from typing import Any, Final

from tests.support.launcher import LAUNCHER
from tests.support.servers import Server

SECONDS_MAX: Final = 60


def command(server: Server | None, *words: object) -> list[str]:
    """Return a shardctl command line. `server` is None for commands that only work on files."""
    where = () if server is None else ("--port", str(server.port))
    return [sys.executable, "-m", "shardctl", *map(str, words), *where]


def shardctl(server: Server | None, *words: object) -> subprocess.CompletedProcess[str]:
    """Run shardctl against `server`, and return its exit code and output.

    Pass None as `server` for commands that only work on files.
    """
    return LAUNCHER.run_shardctl(command(server, *words), SECONDS_MAX)


def as_json(server: Server, *words: object, code: int = 0) -> Any:
    """Run shardctl with --json, assert that it exits with `code`, and return the parsed output."""
    done = shardctl(server, *words, "--json")
    assert done.returncode == code, (done, server.log())
    return json.loads(done.stdout)
