"""Calls SHARDIS admin subcommands, even on an older server that predates the SHARDIS command."""

from __future__ import annotations

from typing import Any

from protocol.introspection.admin_aliases import ALIASES
from shardctl.common.client import Client, ServerError


def call_admin(client: Client, subcommand: str, *args: str, patiently: bool = False) -> Any:
    """Run `SHARDIS subcommand args` and return the reply. `patiently` disables the timeout.

    If the server does not know SHARDIS, send the subcommand's older spelling instead. Raises
    ServerError, ProtocolError, OSError.
    """
    call = client.call_patiently if patiently else client.call
    try:
        return call("SHARDIS", subcommand, *args)
    except ServerError as error:
        if not str(error).startswith("ERR unknown command"):
            raise
    return call(*ALIASES[subcommand].words.split(), *args)
