"""Removes `replicaof` from the config file, so that a restart does not resume replication.

SHARDIS MIGRATE-FROM copies another server's data by replicating it, and then clients switch to this
server. If a restart made it a replica again, it would lose every write since that switch.
"""

from __future__ import annotations

import os
from typing import Final

from protocol.settings.words import split_words
from router.config.directives import lookup
from router.config.kinds import Master, Rewritten, ValueRefused
from router.config.reader import read_text
from router.config.rewriter import rewrite_file
from router.config.values import Config

DIRECTIVE: Final = "replicaof"


def check_removable(config: Config) -> None:
    """Raise ValueRefused if `replicaof` is set where the server cannot remove it.

    That means the command line, an included file, or a config file that cannot be rewritten. Raises
    ConfigError if a file cannot be read.
    """
    if DIRECTIVE in config.options and config.loaded[DIRECTIVE]:
        raise ValueRefused("replicaof is set on the command line")
    for path in filter(_names_primary, config.files):
        if path != config.file:
            raise ValueRefused(f"replicaof is set in the included file {path}")
        if not os.access(os.path.dirname(path), os.W_OK):
            raise ValueRefused(f"replicaof is set in {path}, which the server cannot rewrite")


def remove(config: Config) -> None:
    """Remove `replicaof` from the config file, leaving the other directives as they are.

    Raises ValueRefused, ConfigError, OSError.
    """
    check_removable(config)
    if _names_primary(config.file):
        rewrite_file(config.file, [(DIRECTIVE, Rewritten())])
    config.loaded[DIRECTIVE] = ""


def _names_primary(path: str) -> bool:
    if not os.path.isfile(path):
        return False
    for line in read_text(path).split("\n"):
        name, *arguments = split_words(line) or [""]
        is_directive = lookup(name.lower()) is lookup(DIRECTIVE)
        if is_directive and Master().parse(" ".join(arguments).split(), ""):
            return True
    return False
