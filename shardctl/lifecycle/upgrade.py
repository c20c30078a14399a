"""shardctl upgrade: replaces the running server with the installed version."""

from __future__ import annotations

import json
import time
from typing import Any, Final

import click

from shardctl.common.client import Client, ServerError, Target
from shardctl.common.options import EXIT_NO, print_json, server_command
from shardctl.lifecycle.failover import announce_restart
from shardctl.lifecycle.restart import GRACE, LOOK_SECONDS

LOST_SECONDS_MAX = 30.0
"""The server counts as lost if nothing accepts connections for this long."""
INTERRUPTED: Final = "the server exited and was restarted; see the server log"


@click.command()
@GRACE
@server_command
def upgrade(target: Target, as_json: bool, grace: int) -> None:
    """Replace the running server with the installed version.

    First install the new version in the same location. The server reruns its command line and
    rereads its config file, keeping settings and ACL users changed at run time. Clients are
    disconnected, and new connections wait until the data is loaded. If the new version fails to
    start, the old one resumes. The primary of a group first hands over to a replica.
    """
    announce_restart(target)
    with Client(target) as client:
        before = json.loads(client.call("SHARDIS", "UPGRADE-STATUS"))
        client.call("SHARDIS", "UPGRADE", str(grace))
    try:
        found = wait_for_upgrade(target)
    except ServerError as error:  # the new configuration may have other credentials
        raise ServerError(f"{error} (the upgrade was started; see the server log)") from None
    if as_json:
        print_json({**found, "version_before": before["version"]})
    elif found["state"] == "done":
        click.echo(
            f"Upgraded from {before['version']} (pid {before['pid']}) to {found['version']} (pid "
            f"{found['pid']}); clients paused for {found['pause_ms']:.0f} ms"
        )
    else:
        running = "Still running" if found["state"] == "failed" else "Now running"
        click.echo(f"Upgrade aborted: {found['error']}. {running} {found['version']}.", err=True)
    click.get_current_context().exit(0 if found["state"] == "done" else EXIT_NO)


def wait_for_upgrade(target: Target) -> dict[str, Any]:
    """Wait for an upgrade to end, and return the server's last reply to SHARDIS UPGRADE-STATUS.

    Its "state" is "done", "failed", or "interrupted" if the server exited and was restarted. Raises
    OSError if the server does not come back.
    """
    seen = time.monotonic()
    while True:
        try:
            with Client(target) as client:
                while True:
                    found = json.loads(client.call("SHARDIS", "UPGRADE-STATUS"))
                    seen = time.monotonic()
                    if found["state"] in ("done", "failed"):
                        return dict(found)
                    # "none" means a fresh start, unless the new process is still taking over.
                    if found["state"] == "none" and found.get("is_taking_over") is False:
                        return {**found, "state": "interrupted", "error": INTERRUPTED}
                    time.sleep(LOOK_SECONDS)
        except TimeoutError:
            seen = time.monotonic()  # connected, but no server is serving yet
        except OSError:
            if time.monotonic() - seen > LOST_SECONDS_MAX:
                raise
            time.sleep(LOOK_SECONDS)
