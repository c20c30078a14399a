"""Translates or skips RediSearch commands that shardis lacks, in an AOF or replication stream."""

from __future__ import annotations

import logging
from typing import Final

APPLIED: Final = (
    *(b"FT.CREATE", b"FT._CREATEIFNX", b"FT.ALTER", b"FT._ALTERIFNX"),
    *(b"FT.DROPINDEX", b"FT._DROPINDEXIFX", b"FT.DROP", b"FT._DROPIFX"),
    *(b"FT.ALIASADD", b"FT._ALIASADDIFNX", b"FT.ALIASUPDATE", b"FT.ALIASDEL", b"FT._ALIASDELIFX"),
    *(b"FT.SYNUPDATE", b"FT._RESTOREIFNX"),
)
SKIPPED: Final = (b"FT.SYNADD", b"FT.DICTADD", b"FT.DICTDEL")
"""Commands for obsolete synonyms and for spelling dictionaries. None of them writes a key."""
NAMES: Final = frozenset({*SKIPPED, *(b"_" + name for name in APPLIED + SKIPPED)})
"""The commands that `translate` takes. A leading underscore marks a cluster's per-node variant."""

logger = logging.getLogger("shardis")


def translate(args: list[bytes]) -> list[bytes] | None:
    """Return shardis's equivalent of a RediSearch command whose name is in NAMES.

    For example, _FT.CREATE becomes FT.CREATE. If there is none, log a warning and return None.
    """
    name = args[0].upper().removeprefix(b"_")
    if name in APPLIED:
        return [name, *args[1:]]
    logger.warning("Skipped Redis's %s, which is not supported", name.decode())
    return None
