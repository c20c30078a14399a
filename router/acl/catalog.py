"""Lists the commands and categories that ACL rules can name."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import count
from typing import Final

from protocol.command_info import CATEGORIES, categories_of
from protocol.commands import CommandTable, F
from protocol.introspection import unsupported
from protocol.modules import MODULE_CATEGORIES

ADMIN: Final = "admin slow dangerous"
FALLBACK_CATEGORIES: Final = {
    # Categories for these commands, used only if the command table lacks them. ACL files and tools
    # for redis-server name them, so rules must accept them and ACL CAT must list them.
    "acl": "slow",
    "acl|cat": "slow",
    "acl|deluser": ADMIN,
    "acl|dryrun": ADMIN,
    "acl|genpass": "slow",
    "acl|getuser": ADMIN,
    "acl|help": "slow",
    "acl|list": ADMIN,
    "acl|load": ADMIN,
    "acl|log": ADMIN,
    "acl|save": ADMIN,
    "acl|setuser": ADMIN,
    "acl|users": ADMIN,
    "acl|whoami": "slow",
    "bgrewriteaof": ADMIN,
    "bgsave": ADMIN,
    "client|caching": "slow connection",
    "client|tracking": "slow connection",
    "eval": "slow scripting",
    "eval_ro": "slow scripting",
    "evalsha": "slow scripting",
    "evalsha_ro": "slow scripting",
    "fcall": "slow scripting",
    "fcall_ro": "slow scripting",
    "function": "slow",
    "function|delete": "write slow scripting",
    "function|dump": "slow scripting",
    "function|flush": "write slow scripting",
    "function|help": "slow scripting",
    "function|kill": "slow scripting",
    "function|list": "slow scripting",
    "function|load": "write slow scripting",
    "function|restore": "write slow scripting",
    "function|stats": "slow scripting",
    "migrate": "keyspace write slow dangerous",
    "psubscribe": "pubsub slow",
    "publish": "pubsub fast",
    "pubsub": "slow",
    "pubsub|channels": "pubsub slow",
    "pubsub|help": "slow",
    "pubsub|numpat": "pubsub slow",
    "pubsub|numsub": "pubsub slow",
    "pubsub|shardchannels": "pubsub slow",
    "pubsub|shardnumsub": "pubsub slow",
    "punsubscribe": "pubsub slow",
    "save": ADMIN,
    "script": "slow",
    "script|debug": "slow scripting",
    "script|exists": "slow scripting",
    "script|flush": "slow scripting",
    "script|help": "slow scripting",
    "script|kill": "slow scripting",
    "script|load": "slow scripting",
    "spublish": "pubsub fast",
    "ssubscribe": "pubsub slow",
    "subscribe": "pubsub slow",
    "sunsubscribe": "pubsub slow",
    "unsubscribe": "pubsub slow",
}


@dataclass(slots=True)
class Entry:
    """A command or subcommand that ACL rules can name, with its ACL categories."""

    name: str  # in lower case, such as "config|get"
    categories: frozenset[str]
    id: int = -1  # the ID in the command table, or -1 if the table lacks the command
    bit: int = 0  # in a set of commands: 1 << id, or a bit above all IDs
    container: str = ""
    subcommands: list[str] = field(default_factory=list)


class Catalog:
    """Indexes the commands that ACL rules can name, by lower-case name and by category.

    In `entries`, a container command such as CONFIG precedes its subcommands.
    """

    def __init__(self, table: CommandTable) -> None:
        found = {
            command.name.lower(): Entry(
                command.name.lower(), frozenset(categories_of(command)), command.id
            )
            for command in table
            if F.INTERNAL not in command.flags
        }
        # A sentinel has no data commands.
        fallback = {} if "SENTINEL" in table else FALLBACK_CATEGORIES
        for name, categories in fallback.items():
            found.setdefault(name, Entry(name, frozenset(categories.split())))
        self.entries: dict[str, Entry] = {name: found[name] for name in sorted(found)}
        for entry in self.entries.values():
            entry.container = entry.name.partition("|")[0] if "|" in entry.name else ""
            if entry.container:
                self.entries[entry.container].subcommands.append(entry.name)
        self.commands = len(table)
        absent = count(self.commands)
        for entry in self.entries.values():
            entry.bit = 1 << (entry.id if entry.id >= 0 else next(absent))
        self.everything = self.bits_of(self.entries)
        self.categories: dict[str, list[Entry]] = {
            category: [one for one in self.entries.values() if category in one.categories]
            for category in CATEGORIES
            if "SENTINEL" not in table or category not in MODULE_CATEGORIES
        }
        self.category_bits = {name: self.bits_of(self.covered(name)) for name in self.categories}

    def find(self, name: str) -> Entry | None:
        """Look up a command by name, ignoring case."""
        return self.entries.get(name.lower())

    def bits_of(self, names: Iterable[str]) -> int:
        """Return distinct commands as a bit set, which is hundreds of times smaller than a set."""
        return sum(self.entries[name].bit for name in names if name in self.entries)

    def is_unsupported(self, name: str) -> bool:
        """Whether `name` is a command or @category that newer servers have and this one lacks."""
        name = name.lower()
        if name.startswith("@"):
            return name[1:] in unsupported.CATEGORIES and name[1:] not in self.categories
        return name in unsupported.COMMANDS and name not in self.entries

    def covered(self, category: str) -> set[str]:
        """Return the commands that a rule for this category affects, including subcommands."""
        found: set[str] = set()
        for entry in self.categories[category]:
            found.add(entry.name)
            found.update(entry.subcommands)
        return found
