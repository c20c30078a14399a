"""Parses the command line of shardis-sentinel and of shardis-server --sentinel."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from protocol.version import REDIS_VERSION, SHARDIS_VERSION
from router.command_line import Finished, option_lines

USAGE: Final = """\
Usage: shardis-sentinel /path/to/sentinel.conf [options]
       shardis-server /path/to/sentinel.conf --sentinel [options]
       shardis-sentinel -v or --version
       shardis-sentinel -h or --help

Monitors Redis primaries and promotes a replica when one fails. Sentinel saves its state in the
config file, so the file and its directory must be writable. Options override its directives.

Examples:
       shardis-sentinel sentinel.conf
       shardis-sentinel sentinel.conf --port 26380 --loglevel verbose
"""


def read_command_line(arguments: Sequence[str]) -> tuple[str, str]:
    """Return the config file's path, and the command line options as config file lines.

    Raises Finished for --help, --version and usage errors.
    """
    words = [
        word
        for at, word in enumerate(arguments)
        # With values, --sentinel is a directive: --sentinel announce-port 5000.
        if word != "--sentinel"
        or (0 < at < len(arguments) - 1 and not arguments[at + 1].startswith("-"))
    ]
    path = words[0] if words else "-"
    if path in ("-v", "--version"):
        raise Finished(0, f"Shardis sentinel v={REDIS_VERSION} shardis={SHARDIS_VERSION}\n")
    if path in ("-h", "--help"):
        raise Finished(0, USAGE)
    from_stdin, overrides = option_lines(words[1:], first=False)
    if path.startswith("-") or from_stdin:
        raise Finished(1, f"Sentinel needs a config file to save its state.\n\n{USAGE}", error=True)
    return path, overrides
