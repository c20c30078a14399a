"""Removes `replicaof` from the configuration that the next start will load.

This is needed after a migration from another server has completed. A restart that replicated that
server again would erase every write made since the cutover.
"""

from __future__ import annotations

import os
from typing import Final

from protocol.words import split_words
from router.config.directives import lookup
from router.config.kinds import Master, Rewritten, ValueRefused
from router.config.reader import read_text
from router.config.rewriter import rewrite_file
from router.config.values import Config

DIRECTIVE: Final = "replicaof"


def check_removable(config: Config) -> None:
    """Raise ValueRefused if only the operator can remove `replicaof`. May raise ConfigError."""
    if DIRECTIVE in config.options and config.loaded[DIRECTIVE]:
        raise ValueRefused("replicaof is set on the command line")
    for path in filter(_names_primary, config.files):
        if path != config.file:
            raise ValueRefused(f"replicaof is set in the included file {path}")
        if not os.access(os.path.dirname(path), os.W_OK):
            raise ValueRefused(f"replicaof is set in {path}, which the server cannot rewrite")


def remove(config: Config) -> None:
    """Remove only `replicaof` from the config file. Raises ValueRefused, ConfigError, OSError."""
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
