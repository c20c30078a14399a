"""Builds a sentinel's command table from its own commands and those it shares with the server."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final

from protocol.commands import Command, CommandTable, F, Place
from router.control.admin import Call
from router.control.components import inject
from router.table import full_table
from sentinel.commands import actions, configuration, queries, server
from sentinel.commands.info import info

SHARED: Final = {
    *("ACL", "AUTH", "CLIENT", "COMMAND", "HELLO", "INFO", "PING", "ROLE", "SHUTDOWN"),
    *("SUBSCRIBE", "UNSUBSCRIBE", "PSUBSCRIBE", "PUNSUBSCRIBE"),
}
EXCLUDED: Final = {"CLIENT|CAPA", "CLIENT|NO-TOUCH"}


def _adapted(command: Command) -> Callable[..., Any] | None:
    """Return a server command's handler, adapted for a sentinel, or None if it has none."""
    if (handler := command.handler) is None or command.place is not Place.ADMIN:
        return handler
    # An admin handler takes its dependencies as keyword arguments. In a server, the router supplies
    # them. Here, they come from the sentinel's components.
    return lambda service, caller, args, reply: inject(
        handler, service.components, call=Call(caller, args, reply)
    )


def sentinel_table() -> CommandTable:
    """Build the sentinel's command table.

    Commands that the server has too, such as PING and CLIENT, reuse the server's declarations. A
    few of them, such as INFO, get a different handler.
    """
    handlers = {"INFO": info, **server.HANDLERS}
    shared = [
        replace(command, handler=handlers.get(command.name) or _adapted(command))
        for command in full_table()
        if (command.container or command.name) in SHARED
        if command.name not in EXCLUDED and F.INTERNAL not in command.flags
    ]
    return CommandTable([*shared, *CommandTable.from_modules([actions, configuration, queries])])
