"""Defines the `@command` decorator, and the table of all commands that it declares.

`@command` attaches a command's name, arity, flags and key positions to its handler function. An
invalid declaration raises at import time. `CommandTable.from_modules` then collects the
declarations. COMMAND, key extraction, routing and the Cython request scanner all rely on that
table.

The text for COMMAND DOCS is kept separately, in protocol/introspection/docs.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from types import ModuleType
from typing import Any

from protocol.declaration import Command as Command
from protocol.declaration import DeclarationError as DeclarationError
from protocol.declaration import F as F
from protocol.declaration import Keys as Keys
from protocol.declaration import Place as Place
from protocol.declaration import ScriptBy as ScriptBy
from protocol.declaration import has_several
from protocol.strategies import Compute, FanOut, PerKey, Strategy
from protocol.strategies import Request as Request
from protocol.strategies import Response as Response
from protocol.strategy_rules import check_references, check_strategy

NO_FLAGS = F(0)


def command[Handler: Callable[..., Any]](
    name: str,
    *,
    arity: int,
    flags: F = NO_FLAGS,
    keys: Keys | tuple[Keys, ...] = (),
    place: Place = Place.SHARD,
    request: Request = Request.DEFAULT,
    response: Response = Response.DEFAULT,
    tips: tuple[str, ...] = (),
    acl: tuple[str, ...] = (),
    route_at: int = 0,
    verbatim: bool = False,
    group: str = "",
    cross: Strategy | None = None,
    extended: bool = False,
    script: ScriptBy | None = None,
) -> Callable[[Handler], Handler]:
    """Declare the decorated function as the handler of the command `name`.

    The parameters are described on the fields of `Command`. Stack the decorator to handle several
    commands with one function. The handler of a container command, such as CONFIG, runs only if the
    subcommand is missing or unknown.
    """
    specs = (keys,) if isinstance(keys, Keys) else tuple(keys)
    is_exempt = place is not Place.SHARD or flags & (F.INTERNAL | F.NO_MANDATORY_KEYS | F.LINKED)
    if cross is None and has_several(specs) and not is_exempt:
        if F.WRITE in flags:
            raise DeclarationError(f"{name}: a multi-key write needs a strategy (cross=...)")
        cross = Compute()
    if isinstance(cross, PerKey) and specs and specs[0].last_index == -1:
        # These tips let clients split the command, which works only if it ends with its keys.
        request, response = Request.MULTI_SHARD, cross.merge
    if isinstance(cross, FanOut):
        place, request = Place.FANOUT, cross.request
        if response is Response.DEFAULT:
            response = cross.merge if isinstance(cross.merge, Response) else Response.SPECIAL

    def declare(handler: Handler) -> Handler:
        if not handler.__doc__ and sys.flags.optimize < 2:  # -OO strips docstrings
            raise DeclarationError(f"{name}: the handler has no docstring")
        if name != name.upper():
            raise DeclarationError(f"{name}: command names must be upper case")
        if F.WRITE in flags and F.READONLY in flags:
            raise DeclarationError(f"{name}: cannot be both READONLY and WRITE")
        if arity == 0:
            raise DeclarationError(f"{name}: arity must not be 0")
        declared = Command(
            name=name,
            arity=arity,
            flags=flags,
            keys=specs,
            place=place,
            request=request,
            response=response,
            tips=tips,
            acl=acl,
            group=group or handler.__module__.rpartition(".")[2],
            handler=handler,
            route_at=route_at,
            verbatim=verbatim,
            cross=cross,
            extended=extended,
            script=script,
        )
        check_strategy(declared)
        declarations = getattr(handler, "commands", ())
        handler.commands = (*declarations, declared)  # type: ignore[attr-defined]
        return handler

    return declare


def is_reversible(command: Command) -> bool:
    """Whether a rollback undoes all of a command's effects.

    If so, an EXEC or script that contains the command can safely be retried.
    """
    if command.place is Place.FANOUT:  # DEBUG and SCRIPT FLUSH have neither flag
        return F.READONLY in command.flags or F.WRITE in command.flags
    return command.name == "INFO" or (command.place is Place.SHARD and command.name != "MIGRATE")


_INSPECTIONS = {
    "": "COMMAND ECHO LASTSAVE LOLWUT PING ROLE TIME WAIT WAITAOF",
    "ACL|": "CAT DRYRUN GENPASS GETUSER LIST USERS WHOAMI",
    "CLIENT|": "GETNAME GETREDIR ID INFO LIST TRACKINGINFO",
    "CLUSTER|": "COUNT-FAILURE-REPORTS COUNTKEYSINSLOT GETKEYSINSLOT GETSLOTMIGRATIONS INFO "
    "KEYSLOT LINKS MYID MYSHARDID NODES REPLICAS SHARDS SLAVES SLOT-STATS SLOTS",
    "COMMAND|": "COUNT DOCS GETKEYS GETKEYSANDFLAGS INFO LIST",
    "CONFIG|": "GET",
    "FUNCTION|": "STATS",
    "LATENCY|": "DOCTOR GRAPH HISTOGRAM HISTORY LATEST",
    "MEMORY|": "BIGKEYS DOCTOR MALLOC-STATS PURGE STATS",
    "MODULE|": "LIST",
    "OBJECT|": "HOTKEYS",
    "SCRIPT|": "EXISTS SHOW",
    "SHARDIS|": "KEY-GROUPS MOVES RESTARTS SHARDS SLOT-KEYS UPGRADE-STATUS",
    "SLOWLOG|": "GET LEN",
}
INSPECTIONS = frozenset(
    container + name for container, names in _INSPECTIONS.items() for name in names.split()
)
"""Commands that change nothing, but run outside the shards or lack the READONLY flag."""


def allows_rollback(command: Command) -> bool:
    """Whether a script can be stopped and rolled back after it, or its EXEC, has run a command.

    Unlike `is_reversible`, which also decides what is locked, this depends only on what the command
    changes. A rollback restores the selected database, and UNWATCH does nothing in an EXEC.
    """
    return (
        is_reversible(command)
        or command.name in INSPECTIONS
        or command.name in ("SELECT", "UNWATCH")
        or command.name.endswith("|HELP")
    )


class CommandTable:
    """All commands, by name and by ID.

    IDs are assigned in order of name, so they are the same in every process of one build.
    """

    def __init__(self, commands: Iterable[Command]) -> None:
        by_name: dict[str, Command] = {}
        for declared in commands:
            if declared.name in by_name:
                raise DeclarationError(f"{declared.name}: declared twice")
            by_name[declared.name] = declared
        ordered = enumerate(by_name[name] for name in sorted(by_name))
        # `replace` is slow enough to delay the start, so skip it where nothing changes.
        numbered = [one if one.id == index else replace(one, id=index) for index, one in ordered]
        children: dict[str, list[Command]] = {}
        for declared in numbered:
            if declared.container is not None:
                if declared.container not in by_name:
                    raise DeclarationError(f"{declared.name}: its container is not declared")
                children.setdefault(declared.container, []).append(declared)
        self.by_id: list[Command] = [
            replace(declared, subcommands=tuple(children.get(declared.name, ())))
            if declared.subcommands or declared.name in children
            else declared
            for declared in numbered
        ]
        self.by_name: dict[str, Command] = {declared.name: declared for declared in self.by_id}

    @classmethod
    def from_modules(cls, modules: Iterable[ModuleType]) -> CommandTable:
        """Build the table from the handlers defined in these modules. Raises DeclarationError."""
        table = cls(
            declared
            for module in modules
            for value in vars(module).values()
            if callable(value) and getattr(value, "__module__", None) == module.__name__
            for declared in getattr(value, "commands", ())
        )
        for declared in table:
            check_references(declared, table.by_name)
        return table

    def __iter__(self) -> Iterator[Command]:
        return iter(self.by_id)

    def __len__(self) -> int:
        return len(self.by_id)

    def __getitem__(self, name: str) -> Command:
        return self.by_name[name]

    def __contains__(self, name: str) -> bool:
        return name in self.by_name
