"""Implements rename-command, by mapping the names that clients use to the original command names.

All names are in upper case. The original name of a renamed or disabled command maps to b"", unless
another command has taken that name.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from protocol import unsupported
from protocol.commands import CommandTable, F
from protocol.table import NativeTable

Renames = dict[bytes, bytes]


class RenameError(Exception):
    """A rename-command directive is invalid."""


def renames_of(lines: Sequence[Sequence[str]], table: CommandTable) -> Renames:
    """Apply rename-command lines in order, and return {name that clients use: original name}.

    Each line is (old name, new name). The result has only the names that have changed, and a name
    that clients can no longer use maps to b"". Raises RenameError.
    """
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
    """Mark in `table` the commands that rename-command has renamed or disabled.

    `renames` maps each new name to the command's original name, and each name that no longer works
    to b"". Return a copy of `renames`, or None if it is empty.
    """
    names = {name.decode() for pair in renames.items() for name in pair}
    table.set_renamed(name for name in names if name in table.table)
    return dict(renames) or None
