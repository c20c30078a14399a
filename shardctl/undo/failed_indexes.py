"""Leaves the search indexes and fields that did not fit in memory out of an undo.

One that is created before the keys arrive would grow with them, and no limit could stop it.
"""

from __future__ import annotations

import shlex
from dataclasses import replace
from typing import TYPE_CHECKING

import click

from protocol.settings.words import bytes_of, text_of
from shardctl.common.client import Client, ServerError
from shardctl.common.escaping import printable
from shardctl.migrate.search import pairs
from shards.modules.search.schema.parser import create_command, parse_create

if TYPE_CHECKING:
    from shards.lane.context import Context


def without_failed(context: Context, commands: list[list[str]]) -> list[list[str]]:
    """Return the `commands` that define a backup's indexes, without what its server gave up."""
    for name, index in context.search.indexes.items():
        if (kept := index.verdict.kept_fields) is None:
            continue
        label, whole = text_of(name), [*map(text_of, create_command(index.definition))]
        part = "its added fields are" if kept else "it is"
        note = f"Warning: the index {label!r} did not fit in memory, so {part} left out:"
        click.echo(printable(f"{note} {shlex.join(whole)}"), err=True)
        if kept:
            commands = [_first_fields(one, kept) if one == whole else one for one in commands]
        else:
            commands = [one for one in commands if one[1 + (one[0] == "FT.ALIASADD")] != label]
    return commands


def working_part(client: Client, command: list[str]) -> list[str] | None:
    """Return the FT.CREATE `command` of a server's index without the fields that it has given up.

    Return None if it has given up the whole index.
    """
    name = command[1]
    if "OOM failure" not in pairs(client.call("FT.INFO", name)).get("Index Errors", ()):
        return command
    for kept, field in enumerate(parse_create([*map(bytes_of, command)]).fields):
        try:
            client.call(
                "FT.SEARCH", name, "*", "RETURN", "1", text_of(field.name), "LIMIT", "0", "0"
            )
        except ServerError as error:
            if str(error).startswith("OOM"):
                return _first_fields(command, kept) if kept else None
    return command


def _first_fields(command: list[str], count: int) -> list[str]:
    definition = parse_create([*map(bytes_of, command)])
    return [*map(text_of, create_command(replace(definition, fields=definition.fields[:count])))]
