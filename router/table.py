"""Builds the table of all commands, whether they run in a worker, a shard or the router."""

from __future__ import annotations

from dataclasses import replace

from protocol.commands import Command, CommandTable, F
from router.control.commands import MODULES as ADMIN_COMMANDS
from sessions.commands import MODULES as SESSION_COMMANDS
from shards.commands import FAMILIES
from shards.modules import FAMILIES as MODULE_FAMILIES


def full_table() -> CommandTable:
    """Build the table of all commands. Raises DeclarationError."""
    return CommandTable.from_modules(
        [*SESSION_COMMANDS, *ADMIN_COMMANDS, *FAMILIES, *MODULE_FAMILIES]
    )


def as_of_74(command: Command) -> Command:
    """Return `command` with the flag changes that Redis 7.4 made to older commands.

    Those commands are declared with the flags of Redis 7.2.
    """
    if command.name in ("WAIT", "WAITAOF"):
        return replace(command, flags=command.flags & ~F.NOSCRIPT | F.BLOCKING)
    if command.name == "SINTERSTORE":
        target, sources = command.keys
        return replace(command, keys=(replace(target, flags="OW update"), sources))
    return command


def as_before_8(command: Command) -> Command:
    """Return `command` with the flags that it had before Redis 8.

    Commands that Redis 7.4 added are declared with Redis 8's flags. Only HEXPIRE and its variants
    are affected: they had DENYOOM in Redis 7.4.
    """
    if command.name in ("HEXPIRE", "HPEXPIRE", "HEXPIREAT", "HPEXPIREAT"):
        return replace(command, flags=command.flags | F.DENYOOM)
    return command
