"""Finds the source's keys whose types this server does not support."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import batched
from typing import Final

from protocol.datatypes import BY_NAME
from protocol.introspection.unsupported import COMPRESSION_MAX, LARGE_DIGEST
from shardctl.common.client import Target
from shardctl.migrate.budget import Budget, measure
from shardctl.migrate.servers import SCAN_COUNT, Server, parse_version

TYPES: Final = frozenset({"none", *BY_NAME})
DIGEST: Final = "TDIS-TYPE"
MEMBER_TTLS: Final = (8, 11)  # the release candidates of Redis 8.12
PATH_HASHES: Final = (9, 2)  # of Valkey


def unsupported_keys(source: Server, keys: Sequence[str]) -> dict[str, str]:
    """Return {key: type} for those `keys` in the selected database whose type shardis lacks."""
    found: dict[str, str] = {}
    for batch in batched(keys, SCAN_COUNT, strict=False):
        kinds = source.pipeline([("TYPE", key) for key in batch])
        found |= {key: kind for key, kind in zip(batch, kinds, strict=True) if kind not in TYPES}
        sets = [key for key, kind in zip(batch, kinds, strict=True) if kind == "set"]
        if sets and source.version() >= MEMBER_TTLS:
            found |= _timed_sets(source, sets)
        digests = [key for key, kind in zip(batch, kinds, strict=True) if kind == DIGEST]
        infos = source.call_all([("TDIGEST.INFO", key) for key in digests]) if digests else []
        for key, info in zip(digests, infos, strict=True):
            if isinstance(info, list) and info[1] > COMPRESSION_MAX:
                found[key] = LARGE_DIGEST.removeprefix("a ")
    return found


def _timed_sets(source: Server, keys: Sequence[str]) -> dict[str, str]:
    """Find the sets with member TTLs by their DUMP payloads, because TYPE does not tell."""
    from persistence.rdb.unsupported import payload_type

    dumps = Budget(source).read({key: ("DUMP", key) for key in keys}, measure(source, keys))
    return {
        key: what.removeprefix("a ")
        for key, payload in dumps
        if payload and (what := payload_type(payload.encode(errors="surrogateescape")))
    }


def may_have_other_types(source: Server) -> bool:
    valkey = parse_version(source.info("server").get("valkey_version", ""))
    has_modules = any(
        line.startswith("module:") and not line.startswith("module:name=lua,")
        for line in source.call("INFO", "modules").split("\n")
    )
    return has_modules or source.version() >= (8, 0) or valkey >= PATH_HASHES


def module_commands(address: Target) -> set[str]:
    """Return the lower-case names of a server's module commands; empty if it refuses COMMAND."""
    with Server(address) as source:
        commands = source.optional("COMMAND") or ()
    return {name.lower() for name, _, flags, *_ in commands if "module" in flags}
