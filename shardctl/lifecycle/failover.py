"""shardctl failover: switches to another primary in a planned failover, through Sentinel."""

from __future__ import annotations

import contextlib
import time
from dataclasses import replace
from typing import Final

import click

from shardctl.common.client import Client, ServerError, Target, as_dict, config_of
from shardctl.common.escaping import printable
from shardctl.common.options import print_result, refuse, server_command
from shardctl.common.status import parse_info, require_supported

POLL_SECONDS: Final = 0.1
REPORTS_SECONDS_MAX: Final = 2.0
"""Our sentinels poll a server with sentinel-group every second. Slower polls are not awaited."""


@click.command()
@click.argument("group", default="")
@server_command
def failover(target: Target, as_json: bool, group: str) -> None:
    """Switch the primary without losing a write.

    Connect to a sentinel, or to any server that has sentinel-group set. GROUP is needed only if
    the sentinel monitors several. Returns when the replicas follow the new primary.
    """
    group, old, new = _switch(target, group)
    text = printable(f"The primary of {group} is now {new} (was {old}).")
    print_result(as_json, {"group": group, "old_primary": old, "primary": new}, text)


def announce_restart(target: Target) -> None:
    """Before a restart or upgrade, print a notice if `target` will first hand over to a replica.

    Raises ProtocolError if the server is too old.
    """
    with Client(target) as client:
        require_supported(parse_info(client.optional("INFO", "server") or ""))
        if leads_group(client):
            click.echo(
                "This is the primary of its group, so it hands over first. "
                "The pause that follows affects only this server.",
                err=True,
            )


def leads_group(client: Client) -> bool:
    try:
        lines = client.call("INFO", "replication").split()
    except ServerError:
        return False
    has_replicas = "role:master" in lines and "connected_slaves:0" not in lines
    return has_replicas and any(line.startswith("sentinel_state:") for line in lines)


def _switch(target: Target, group: str) -> tuple[str, str, str]:
    """Have Sentinel fail over, and return (group name, old primary's address, new one's address).

    `group` is Sentinel's name for the primary, or "" to detect it. Exit with an error if the
    primary has not changed.
    """
    sentinel, own_group = _connect_to_sentinel(target)
    with sentinel:
        group = group or own_group or _only_group(sentinel)
        old = _address(_primary(sentinel, group))
        if (current := _address(_await_reports(sentinel, group))) != old:
            refuse(
                f"No switch was made: the sentinel has just learned that {current} replaced {old}."
            )
        sentinel.call("SENTINEL", "FAILOVER", group, "COORDINATED")
        # This loop ends, because the sentinel limits each stage to failover-timeout.
        while "failover-state" in (after := _primary(sentinel, group)):
            time.sleep(POLL_SECONDS)
    if (new := _address(after)) == old:
        refuse(
            f"Failover aborted: {old} is still the primary, unless another sentinel is replacing "
            f"it. See the log of {sentinel.target}."
        )
    return group, old, new


def _await_reports(sentinel: Client, group: str) -> dict[str, str]:
    """Wait for the sentinel's next INFO from each server, and return its state of the primary.

    A sentinel judges a request by its latest reports, which may predate a change that the operator
    has just made. The wait ends early if a failover starts, or after REPORTS_SECONDS_MAX.
    """
    started = time.monotonic()
    while True:
        elapsed = time.monotonic() - started
        primary = _primary(sentinel, group)
        if "failover-state" in primary or elapsed >= REPORTS_SECONDS_MAX:
            return primary
        with contextlib.suppress(ServerError):  # an ACL user may lack SENTINEL REPLICAS
            servers = primary, *map(as_dict, sentinel.call("SENTINEL", "REPLICAS", group))
            # The age is 0 until a server's first report.
            if all(0 < int(one["info-refresh"]) < 1000 * elapsed for one in servers):
                return primary
        time.sleep(POLL_SECONDS)


def _primary(sentinel: Client, group: str) -> dict[str, str]:
    return as_dict(sentinel.call("SENTINEL", "MASTER", group))


def _address(server: dict[str, str]) -> str:
    return f"{server['ip']}:{server['port']}"


def _connect_to_sentinel(target: Target) -> tuple[Client, str]:
    """Return a connection to a sentinel that monitors `target`, and `target`'s sentinel-group.

    If `target` is itself a sentinel, connect to it and return "" as the group.
    """
    from router.config.endpoints import endpoints_of  # lazy: it needs the compiled extensions

    with Client(target, exact=True) as client:
        if "_mode:sentinel" in client.call("INFO", "server"):
            return Client(target), ""
        settings = config_of(client, "sentinel-*", "sentinel-auth-pass", "tls-replication")
    if not settings.get("sentinel-group"):
        refuse(f"{target} has no sentinel-group. Pass the address of a sentinel with -h and -p.")
    login = replace(
        target,
        path="",
        user=settings["sentinel-auth-user"],
        password=settings["sentinel-auth-pass"],
        tls=settings["tls-replication"] == "yes",
    )
    errors = []
    for host, port in endpoints_of(settings["sentinel-addresses"]):
        try:
            return Client(replace(login, host=host, port=port)), settings["sentinel-group"]
        except OSError as error:
            errors.append(f"{host}:{port}: {error}")
    raise ConnectionError(f"no sentinel is reachable ({'; '.join(errors)})")


def _only_group(sentinel: Client) -> str:
    names: list[str] = [as_dict(one)["name"] for one in sentinel.call("SENTINEL", "MASTERS")]
    if len(names) != 1:
        monitored = printable(", ".join(names)) or "none"
        raise click.UsageError(f"Name a group. The sentinel monitors: {monitored}")
    return names[0]
