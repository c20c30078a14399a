"""Lists the read-only commands with which the dashboard polls the server.

The dashboard's polls are left out of the slow log, where they would displace real entries, and out
of its own list of busiest commands. The slow log recognizes the dashboard by its client name, which
any client could take in order to hide commands. So never list a command here that accesses keys or
changes state.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

DASHBOARD_CLIENT_NAME: Final = b"shardis-dashboard"
POLLS: Final[dict[tuple[bytes, ...], str]] = {
    (b"HELLO",): "hello",
    (b"INFO",): "info",
    (b"ACL", b"DRYRUN"): "acl|dryrun",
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
