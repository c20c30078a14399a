"""The commands of a sentinel: its own, and those it shares with the server."""

from dataclasses import replace
from typing import Final

from protocol.commands import CommandTable, F
from router.table import full_table
from sentinel.commands import actions, configuration, queries, server
from sentinel.commands.info import info

SHARED: Final = {
    *("ACL", "AUTH", "CLIENT", "COMMAND", "HELLO", "INFO", "PING", "ROLE", "SHUTDOWN"),
    *("SUBSCRIBE", "UNSUBSCRIBE", "PSUBSCRIBE", "PUNSUBSCRIBE"),
}
EXCLUDED: Final = {"CLIENT|CAPA", "CLIENT|NO-TOUCH"}


def sentinel_table() -> CommandTable:
    """Shared commands keep the server's declaration; a few get another handler."""
    handlers = {"INFO": info, **server.HANDLERS}
    shared = [
        replace(command, handler=handlers.get(command.name, command.handler))
        for command in full_table()
        if (command.container or command.name) in SHARED
        if command.name not in EXCLUDED and F.INTERNAL not in command.flags
    ]
    return CommandTable([*shared, *CommandTable.from_modules([actions, configuration, queries])])
