"""Lists the commands with which the dashboard polls the server, so that they can be hidden.

These polls are left out of the slow log, where they would displace real entries, and out of the
dashboard's list of busiest commands.

Never list a command that accesses keys or changes state. The dashboard is recognized only by its
client name, so any client could take that name to keep the command out of the slow log.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

DASHBOARD_CLIENT_NAME: Final = b"shardis-dashboard"
POLLS: Final[dict[tuple[bytes, ...], str]] = {
    (b"HELLO",): "hello",
    (b"INFO",): "info",
    (b"ACL", b"DRYRUN"): "acl|dryrun",
    (b"ACL", b"GETUSER"): "acl|getuser",
    (b"CLIENT", b"LIST"): "client|list",
    (b"CLUSTER", b"INFO"): "cluster|info",
    (b"CLUSTER", b"NODES"): "cluster|nodes",
    (b"CONFIG", b"GET"): "config|get",
    (b"LATENCY", b"HISTOGRAM"): "latency|histogram",
    (b"LATENCY", b"LATEST"): "latency|latest",
    (b"SHARDIS", b"MOVES"): "shardis|moves",
    (b"SLOWLOG", b"GET"): "slowlog|get",
    (b"SLOWLOG", b"LEN"): "slowlog|len",
}
"""Maps a poll's leading arguments, as the dashboard spells them, to its commandstats name."""


def poll_name(args: Sequence[bytes]) -> str | None:
    """If the dashboard polls with this command, return its name in INFO commandstats, else None."""
    return POLLS.get(tuple(args[:1])) or POLLS.get(tuple(args[:2]))
