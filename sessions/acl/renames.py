"""rename-command: the names by which clients know commands.

{name that clients use: our name}, both in upper case; b"" for a name that is none any more
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from protocol import unsupported
from protocol.commands import CommandTable, F
from protocol.table import NativeTable

Renames = dict[bytes, bytes]


class RenameError(Exception):
    """A line of the configuration can't be followed."""


def renames_of(lines: Sequence[Sequence[str]], table: CommandTable) -> Renames:
    """What the lines of a configuration make of the names, one by one. Raises RenameError."""
    originals = {
        command.name: command.name
        for command in table
        if command.container is None and F.INTERNAL not in command.flags
    }
    known = dict(originals)
    for old, new in lines:
        name = known.pop(old.upper(), None)
        if name is None and old.lower() in unsupported.COMMANDS:
            continue
        if name is None:
            raise RenameError(f"No such command in rename-command: '{old}'")
        if new.upper() in known:
            raise RenameError(f"Target command name already exists: '{new}'")
        if new:
            known[new.upper()] = name
    changed = {new: name for new, name in known.items() if new != name}
    changed.update({name: "" for name in originals if name not in known})
    return {new.encode(): name.encode() for new, name in changed.items()}


def use_renames(table: NativeTable, renames: Mapping[bytes, bytes]) -> Renames | None:
    """Make the table know whose names have changed; what a dispatcher needs, None for nothing."""
    names = {name.decode() for pair in renames.items() for name in pair}
    table.set_renamed(name for name in names if name in table.table)
    return dict(renames) or None
