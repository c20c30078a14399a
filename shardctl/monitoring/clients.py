"""shardctl clients: lists and kills client connections."""

from __future__ import annotations

from fnmatch import fnmatchcase
from typing import Any, Final

import click

from shardctl.common import render
from shardctl.common.client import Client, ProtocolError, Target
from shardctl.common.options import EXIT_NO, count_option, print_json, server_command
from shardctl.common.quantities import Duration
from shardctl.common.status import parse_clients

ORDERS: Final = {"idle": "idle", "age": "age", "memory": "tot-mem"}
NUMBERS: Final = ("id", "age", "idle", "db", "tot-mem")


def connected(client: Client) -> list[dict[str, Any]]:
    """Return CLIENT LIST without this client. Raises ProtocolError, ServerError."""
    own = client.call("CLIENT", "ID")
    text = client.call("CLIENT", "LIST")
    if not isinstance(text, str):
        raise ProtocolError("unexpected reply to CLIENT LIST")
    found = []
    for line in parse_clients(text):
        fields: dict[str, Any] = {}
        for name, value in line.items():
            fields[name] = int(value) if name in NUMBERS and value.isdecimal() else value
        if fields.get("id") != own:
            found.append(fields)
    return found


@click.command()
@click.option("--addr", default="*", metavar="PATTERN", help="Filter by address, e.g. '10.1.*'.")
@click.option("--name", default="*", metavar="PATTERN", help="Filter by client name.")
@click.option("--acl-user", default="*", metavar="PATTERN", help="Filter by ACL username.")
@click.option("--command", default="*", metavar="PATTERN", help="Filter by last command.")
@click.option("--idle", default=0, type=Duration(whole=True), help="Minimum idle time in seconds.")
@click.option("--sort", type=click.Choice(list(ORDERS)), help="Sort by this field, highest first.")
@count_option(0, click.IntRange(0), "Clients to show; 0 for all.")
@click.option("--kill", is_flag=True, help="Kill the listed connections (asks for confirmation).")
@click.option("--yes", is_flag=True, help="Skip the confirmation for --kill.")
@server_command
def clients(
    target: Target,
    as_json: bool,
    addr: str,
    name: str,
    acl_user: str,
    command: str,
    idle: int,
    sort: str | None,
    count: int,
    kill: bool,
    yes: bool,
) -> None:
    """List or kill client connections.

    Exits with 1 if no client matches.
    """
    patterns = {"addr": addr, "name": name, "user": acl_user, "cmd": command.lower()}
    with Client(target, exact=not as_json) as client:
        found = [
            one
            for one in connected(client)
            if one.get("idle", 0) >= idle
            and all(fnmatchcase(one.get(field, ""), text) for field, text in patterns.items())
        ]
        if sort:
            found.sort(key=lambda one: -one.get(ORDERS[sort], 0))
        found = found[: count or None]
        if as_json:
            print_json(found)
        else:
            columns = ("id >", "addr", "name", "user", "db >", "age >", "idle >", "memory >", "cmd")
            render.show(render.table(columns, [_cells(one) for one in found]))
        if found and kill:
            if not yes:
                click.confirm(f"Kill {len(found)} connection(s)?", abort=True, err=True)
            for one in found:
                client.call("CLIENT", "KILL", "ID", str(one["id"]))
    click.get_current_context().exit(0 if found else EXIT_NO)


def _cells(one: dict[str, Any]) -> list[str]:
    return [
        *(str(one.get(field, "")) for field in ("id", "addr", "name", "user", "db")),
        *(render.duration(one.get(field, 0)) for field in ("age", "idle")),
        render.human(one.get("tot-mem", 0)),
        str(one.get("cmd", "")),
    ]
