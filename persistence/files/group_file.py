"""Reads and writes dir/shards.groups, which keeps the key groups across restarts.

A key group is a rule that gives keys an implied hash tag by prefix. The server uses the
rules in this file if its configuration has no `key-group` directive.

Multi-shard snapshots and AOFs also record the rules that they were written with. So a stale or
missing file can make startup redistribute the keys, but never misread them. This file covers the
remaining cases: a single shard's RDB and AOF, whose Redis format has no place for rules, and rules
that no data has been written with yet.

The first line lists all rules. An optional second line lists those that the server chose itself:

    bull:=2,celery={jobs}
    learned celery={jobs}
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from persistence.files.durable import replace_file
from persistence.files.layout import parse_groups
from protocol.settings.key_groups import KeyGroups
from protocol.slots import active_groups

GROUP_FILE: Final = "shards.groups"
LEARNED: Final = "\nlearned "


def read_groups(directory: Path) -> KeyGroups | None:
    """Read the key groups (rules that give keys an implied hash tag) from the data directory.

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
    """Save the key groups (rules that give keys an implied hash tag) in the data directory.

    Raises OSError.
    """
    learned = LEARNED + KeyGroups.of(groups.learned).encode() if groups.learned else ""
    replace_file(directory / GROUP_FILE, f"{groups.encode()}{learned}\n")


def remember_groups(directory: Path, *, even_none: bool = False) -> None:
    """Save the active key group rules to shards.groups, unless that file already exists.

    If there are no rules, create the file only if `even_none` is set. Raises OSError.
    """
    if (even_none or active_groups()) and not (directory / GROUP_FILE).exists():
        write_groups(directory, active_groups())
