"""Maps older admin commands to SHARDIS subcommands, such as BGSAVE MOVE to SHARDIS MOVE.

The server still accepts the older spellings, and shardctl falls back to them if a server has no
SHARDIS command.
"""

from __future__ import annotations

from typing import Final, NamedTuple


class Alias(NamedTuple):
    """An older spelling of a SHARDIS subcommand, such as BGSAVE MOVE for SHARDIS MOVE."""

    words: str
    has_arguments: bool


ALIASES: Final = {
    "BACKUP": Alias("BGSAVE BACKUP", has_arguments=False),
    "CANCEL-MOVE": Alias("BGSAVE STAY", has_arguments=True),
    "MOVE": Alias("BGSAVE MOVE", has_arguments=True),
    "MOVES": Alias("BGSAVE MOVES", has_arguments=False),
    "REMOVE-SHARD": Alias("BGSAVE SHARDS REMOVE", has_arguments=True),
    "RESTART": Alias("SHUTDOWN RESTART", has_arguments=True),
    "RESTARTS": Alias("SHUTDOWN RESTARTS", has_arguments=False),
    "SHARDS": Alias("BGSAVE SHARDS", has_arguments=False),
    "SLOT-KEYS": Alias("BGSAVE MOVES KEYS", has_arguments=False),
    "UPGRADE": Alias("SHUTDOWN UPGRADE", has_arguments=True),
    "UPGRADE-STATUS": Alias("SHUTDOWN UPGRADE", has_arguments=False),
}
FORMER_COMMANDS: Final = {
    f"shardis|{name.lower()}": alias.words.split()[0].lower() for name, alias in ALIASES.items()
}
"""The command (BGSAVE or SHUTDOWN) of each subcommand's older spelling.

By default, ACL rules and rename-command lines that restrict it also restrict the subcommand.
"""


def resolve_alias(args: list[bytes]) -> list[bytes] | None:
    """Translate an older spelling, such as BGSAVE MOVE, into its SHARDIS subcommand.

    Return the whole translated command, or None if `args` is not such an alias.
    """
    for subcommand, alias in ALIASES.items():
        words = alias.words.encode().split()
        head, rest = args[: len(words)], args[len(words) :]
        if bool(rest) == alias.has_arguments and [word.upper() for word in head] == words:
            return [b"SHARDIS", subcommand.encode(), *rest]
    return None
