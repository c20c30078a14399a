"""Reads and writes dir/shards.groups: the key groups to use if no `key-group` directive is given.

Key groups are rules that give keys an implied hash tag by prefix. The file is needed because a
single shard's RDB and AOF stay in Redis's format, which has no place for rules. It also keeps rules
that were chosen before any data was written with them.

Multi-shard snapshots and AOFs record their rules in their own manifests. So if this file is stale
or missing, the keys may be redistributed at startup, but are never misread.

An optional second line, which starts with `learned`, lists the rules that the server chose itself.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from persistence.files.durable import replace_file
from persistence.files.layout import parse_groups
from protocol.key_groups import KeyGroups
from protocol.slots import active_groups

GROUP_FILE: Final = "shards.groups"
LEARNED: Final = "\nlearned "


def read_groups(directory: Path) -> KeyGroups | None:
    """Read the key groups (rules that map a key prefix to one slot) from the data directory.

    Return None if their file does not exist. Raises LayoutError, OSError.
    """
    try:
        text = (directory / GROUP_FILE).read_text("utf-8-sig", "replace")
    except FileNotFoundError:
        return None
    rules, _, learned = text.partition(LEARNED)
    name = str(directory / GROUP_FILE)
    groups = parse_groups(rules.strip(), name)
    return groups.marked(parse_groups(learned.strip(), name).rules) if learned else groups


def write_groups(directory: Path, groups: KeyGroups) -> None:
    """Save the key groups (rules that map a key prefix to one slot) in the data directory.

    Raises OSError.
    """
    learned = LEARNED + KeyGroups.of(groups.learned).encode() if groups.learned else ""
    replace_file(directory / GROUP_FILE, f"{groups.encode()}{learned}\n")


def remember_groups(directory: Path, *, even_none: bool = False) -> None:
    """Create the file shards.groups from the active key groups, unless the file already exists.

    Key groups are rules that give keys an implied hash tag. If none are active, create the file
    only if `even_none` is set. Raises OSError.
    """
    if (even_none or active_groups()) and not (directory / GROUP_FILE).exists():
        write_groups(directory, active_groups())
