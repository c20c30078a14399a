"""Lists the commands and ACL categories of Redis 8.12 and Valkey 9.2 that this server lacks.

Knowing these names lets the server accept ACL rules and rename-command lines that mention them. It
also lets error messages name the unsupported data type. All names are in lower case.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from protocol.modules import module_of

ARRAY: Final = "an array"
BITMAP: Final = "a Roaring bitmap"
TIMED_SET: Final = "a set with member TTLs"
RATE_LIMITER: Final = "a GCRA rate limiter"
PATH_HASH: Final = "a path hash"
COMPRESSION_MAX: Final = 1_000_000  # as in shards/modules/tdigest/digest.pxd
LARGE_DIGEST: Final = f"a t-digest with a compression above {COMPRESSION_MAX:,}"

ARRAY_COMMANDS: Final = frozenset(
    {
        *("arcount", "ardel", "ardelrange", "arget", "argetrange", "argrep", "arinfo", "arinsert"),
        *("arlastitems", "arlen", "armget", "armset", "arnext", "arop", "arring", "arscan"),
        *("arseek", "arset"),
    }
)
TYPES_BY_COMMAND: Final = {
    **dict.fromkeys(ARRAY_COMMANDS, ARRAY),
    **dict.fromkeys(("bitconvert", "bitroarop"), BITMAP),
    **dict.fromkeys(("saddex", "sexpire", "sexpireat", "spexpire", "spexpireat"), TIMED_SET),
    "spersist": TIMED_SET,
    **dict.fromkeys(("phdel", "phmset", "phset"), PATH_HASH),
}
"""The unsupported type that a command writes."""
SEARCH_COMMANDS: Final = ("dictadd", "dictdel", "dictdump", "spellcheck")
COMMANDS: Final = frozenset(
    {
        *TYPES_BY_COMMAND,
        *("sexpiretime", "spexpiretime", "spttl", "sttl"),
        *("phget", "phgetall", "phmget", "phpathcount", "phpathdel", "phpathexists"),
        *("phpathscan", "phprefixes", "phscan"),
        *(f"acl|{name}" for name in ("delrole", "digest", "getrole", "roles", "setrole")),
        *("backup", "backup|abort", "backup|cleanup", "backup|help", "backup|list"),
        *("backup|seal", "backup|start", "backup|status"),
        *("bless", "bless|clear", "bless|get", "bless|scan", "bless|set"),
        *("config|info", "ts.nrange", "ts.nrevrange", "ts.read"),
        *("client|import-source", "clusterscan", "trimslots"),
        *("cluster|flushslot", "cluster|migration", "cluster|syncslots"),
        "commandlog",
        *(f"commandlog|{name}" for name in ("get", "help", "len", "reset")),
        *(f"ft.{name}" for name in SEARCH_COMMANDS),
        "hotkeys",
        *(f"hotkeys|{name}" for name in ("get", "help", "reset", "start", "stop")),
    }
)
CATEGORIES: Final = frozenset({"array", "pathhash"})


def data_type(command: str) -> str | None:
    """Describe the unsupported data type that an unknown command works on, such as "an array".

    Return None if the name suggests no such type.
    """
    if module_of(command.upper()) is not None:
        return None
    command = command.lower()
    if command in TYPES_BY_COMMAND:
        return TYPES_BY_COMMAND[command]
    module, dot, _ = command.partition(".")
    return f"data of the module {module!r}" if dot else None


def written_key(args: Sequence[bytes]) -> bytes:
    """Return the key of a command for which `data_type` names a type. It must have arguments."""
    return args[2 if args[0].lower() == b"bitroarop" and len(args) > 2 else 1]
