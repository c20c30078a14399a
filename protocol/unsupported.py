"""Lists the commands and ACL categories of Redis 8 and Valkey 9 that this server lacks.

Knowing these names lets the server accept ACL rules and rename-command lines that mention them. It
also lets error messages name the unsupported data type. All names are in lower case.
"""

from __future__ import annotations

from typing import Final

from protocol.modules import module_of

ARRAY_COMMANDS: Final = frozenset(
    {
        *("arcount", "ardel", "ardelrange", "arget", "argetrange", "argrep", "arinfo", "arinsert"),
        *("arlastitems", "arlen", "armget", "armset", "arnext", "arop", "arring", "arscan"),
        *("arseek", "arset"),
    }
)
SEARCH_COMMANDS: Final = ("dictadd", "dictdel", "dictdump", "spellcheck")
COMMANDS: Final = frozenset(
    {
        *ARRAY_COMMANDS,
        *("client|import-source", "clusterscan", "trimslots"),
        *("cluster|flushslot", "cluster|migration", "cluster|syncslots"),
        "commandlog",
        *(f"commandlog|{name}" for name in ("get", "help", "len", "reset")),
        *(f"ft.{name}" for name in SEARCH_COMMANDS),
        "hotkeys",
        *(f"hotkeys|{name}" for name in ("get", "help", "reset", "start", "stop")),
    }
)
CATEGORIES: Final = frozenset({"array"})


def data_type(command: str) -> str | None:
    """Describe the unsupported data type that an unknown command works on, such as "an array".

    Return None if the name suggests no such type.
    """
    if module_of(command.upper()) is not None:
        return None
    command = command.lower()
    if command in ARRAY_COMMANDS:
        return "an array"
    module, dot, _ = command.partition(".")
    return f"data of the module {module!r}" if dot else None
