"""Implements rename-command, with a map from the names that clients send to the original names.

For example, `rename-command CONFIG cfg` gives {b"CFG": b"CONFIG", b"CONFIG": b""}. Names are in
upper case, and b"" means that a name no longer works. Unchanged commands are not in the map.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from protocol.commands import CommandTable, F
from protocol.introspection import unsupported
from protocol.table import NativeTable

Renames = dict[bytes, bytes]


class RenameError(Exception):
    """A rename-command directive is invalid."""


def renames_of(lines: Sequence[Sequence[str]], table: CommandTable) -> Renames:
    """Apply rename-command lines in order, and return {name that clients use: original name}.

    For example, [("CONFIG", "cfg")] gives {b"CFG": b"CONFIG", b"CONFIG": b""}, where b"" means that
    the name no longer works. Raises RenameError.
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
    """Flag the commands in `table` that rename-command has renamed or disabled.

    `renames` is the result of `renames_of`. Return a copy of it, or None if it is empty.
    """
    names = {name.decode() for pair in renames.items() for name in pair}
    table.set_renamed(name for name in names if name in table.table)
    return dict(renames) or None
