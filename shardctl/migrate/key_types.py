"""Finds the source's keys whose types this server does not support."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from protocol.datatypes import BY_NAME
from shardctl.common.client import Target
from shardctl.migrate.servers import SCAN_COUNT, Server

TYPES: Final = frozenset({"none", *BY_NAME})


def unsupported_keys(source: Server, keys: Sequence[str]) -> dict[str, str]:
    """Return {key: type} for those `keys` in the selected database whose type shardis lacks."""
    found: dict[str, str] = {}
    for at in range(0, len(keys), SCAN_COUNT):
        batch = keys[at : at + SCAN_COUNT]
        kinds = source.pipeline([("TYPE", key) for key in batch])
        found |= {key: kind for key, kind in zip(batch, kinds, strict=True) if kind not in TYPES}
    return found


def may_have_other_types(source: Server) -> bool:
    return source.version() >= (8, 0) or any(
        line.startswith("module:") and not line.startswith("module:name=lua,")
        for line in source.call("INFO", "modules").split("\n")
    )


def module_commands(address: Target) -> set[str]:
    """Return the lower-case names of a server's module commands; empty if it refuses COMMAND."""
    with Server(address) as source:
        commands = source.optional("COMMAND") or ()
    return {name.lower() for name, _, flags, *_ in commands if "module" in flags}
