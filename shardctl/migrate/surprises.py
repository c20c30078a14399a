"""Warns of differences between a migration's source and target that clients would notice.

Examples are lower limits, commands that only the source has disabled, and an empty script cache.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import Final

from shardctl.diagnosis.checks.model import Finding, risk
from shardctl.migrate.search import pairs
from shardctl.migrate.servers import Server, parse_version

BUFFERS: Final = "client-output-buffer-limit"
LIMITS: Final = (
    *("databases", "maxclients", "timeout", "lua-time-limit", "tracking-table-max-keys"),
    *("proto-max-bulk-len", "client-query-buffer-limit", "maxmemory-clients", BUFFERS),
)
"""Directives that should not be lower on the target than on the source. 0 means no limit."""
COMMON_VERSION: Final = (7, 2, 0)
"""Redis and Valkey have the same commands up to this version."""
CORE_GROUPS: Final = frozenset(
    {"bitmap", "cluster", "connection", "generic", "geo", "hash", "hyperloglog", "list", "pubsub"}
    | {"scripting", "server", "set", "sorted-set", "stream", "string", "transactions"}
)


def findings(sources: Sequence[Server], target: Server) -> Iterator[Finding]:
    for source in sources:
        yield from _hidden_commands(source, target)
        yield from _limits(source, target)
    if scripts := max(map(_cached_scripts, sources)):
        yield risk(
            f"The source has cached scripts ({scripts:,}), which are not copied.",
            "EVALSHA fails with NOSCRIPT until a client loads the script again. Most libraries do "
            "that; load any others with SCRIPT LOAD before the cutover.",
        )


def _hidden_commands(source: Server, target: Server) -> Iterator[Finding]:
    """Warn of commands that the source has disabled or renamed, but the target offers.

    COMMAND INFO reveals them, because it does not find a renamed command under its original name.
    """
    version = min(source.version(), COMMON_VERSION)
    names = [
        name
        for name, entry in pairs(target.optional("COMMAND", "DOCS") or []).items()
        if (docs := pairs(entry)).get("group") in CORE_GROUPS
        and parse_version(docs.get("since", "99")) <= version
        and not name.startswith("shardis")
    ]
    theirs, ours = (server.optional("COMMAND", "INFO", *names) for server in (source, target))
    if not names or not ours:
        return
    if not theirs or len(theirs) != len(names):
        yield risk(
            "Disabled commands were not compared: the source refuses COMMAND INFO.",
            "Copy any rename-command lines to the target's config file.",
        )
    elif hidden := [n for n, a, b in zip(names, theirs, ours, strict=True) if b and not a]:
        yield risk(
            "These commands are disabled or renamed on the source, but available on the target: "
            f"{', '.join(sorted(hidden)).upper()}.",
            "Copy the rename-command lines to the target's config file and restart it, or deny the "
            "commands with ACL rules.",
        )


def _limits(source: Server, target: Server) -> Iterator[Finding]:
    for name in LIMITS:
        replies = (server.optional("CONFIG", "GET", name) for server in (source, target))
        theirs, ours = (reply[-1] if reply else "" for reply in replies)
        if is_higher(theirs, ours):
            yield risk(
                f"{name} is '{theirs}' on the source, but only '{ours}' on the target.",
                f"Restart the target with --databases {theirs} if clients select those."
                if name == "databases"
                else f"If clients rely on it, set {name} on the target, and in its config file.",
            )


def is_higher(theirs: str, ours: str) -> bool:
    """Return whether the source's value of a limit (`theirs`) is higher than the target's (`ours`).

    0 means unlimited. If the value lists several limits, as client-output-buffer-limit does, one
    higher limit is enough.
    """

    def allowed(word: str) -> float:
        return int(word.removesuffix("%")) or math.inf

    words, others = theirs.split(), ours.split()
    # BUFFERS lists "class hard soft seconds". Drop the seconds, for which 0 is not unlimited.
    if len(words) > 1:
        del words[3::4], others[3::4]
    return any(
        allowed(one) > allowed(other)
        for one, other in zip(words, others, strict=False)
        if one.removesuffix("%").isdecimal() and other.removesuffix("%").isdecimal()
        # A percentage cannot be compared with a byte count.
        if one.endswith("%") == other.endswith("%") or "0" in (one, other)
    )


def _cached_scripts(source: Server) -> int:
    return int(source.optional_info("memory").get("number_of_cached_scripts", 0))
