"""shardctl upgrade: the installed version of the server takes the place of the one that runs."""

from __future__ import annotations

import json
import time
from typing import Any

import click

from shardctl.admin import call_admin
from shardctl.client import Client, ServerError, Target
from shardctl.options import EXIT_NO, print_json, server_command
from shardctl.restart import GRACE, LOOK_SECONDS

LOST_SECONDS_MAX = 30.0
"""After so long without anybody who even accepts connections, there is no server any more."""


@click.command()
@GRACE
@server_command
def upgrade(target: Target, as_json: bool, grace: int) -> None:
    """Have the installed version take over from the server that runs.

    Install the new version first, in the same place. The server's command line is run again; new
    connections wait until it serves with all data. If it can't, the old version goes on.
    """
    with Client(target) as client:
        before = json.loads(call_admin(client, "UPGRADE-STATUS"))
        call_admin(client, "UPGRADE", str(grace))
    try:
        found = _finished(target)
    except ServerError as error:  # the new configuration may have other credentials
        raise ServerError(f"{error} (the upgrade was started; see the server log)") from None
    if as_json:
        print_json({**found, "version_before": before["version"]})
    elif found["state"] == "done":
        click.echo(
            f"version {found['version']} serves as process {found['pid']}, instead of "
            f"{before['version']} as {before['pid']}; nobody was served for "
            f"{found['pause_ms']:.0f} ms"
        )
    else:
        click.echo(f"version {found['version']} goes on: {found['error']}", err=True)
    click.get_current_context().exit(0 if found["state"] == "done" else EXIT_NO)


def _finished(target: Target) -> dict[str, Any]:
    """How it went, by whoever serves then. Raises OSError when nobody does."""
    seen = time.monotonic()
    while True:
        try:
            with Client(target) as client:
                while True:
                    found = json.loads(call_admin(client, "UPGRADE-STATUS"))
                    seen = time.monotonic()
                    if found["state"] in ("done", "failed"):
                        return dict(found)
                    time.sleep(LOOK_SECONDS)
        except TimeoutError:
            seen = time.monotonic()  # it is connected, and waits for who will serve it
        except OSError:
            if time.monotonic() - seen > LOST_SECONDS_MAX:
                raise
            time.sleep(LOOK_SECONDS)
