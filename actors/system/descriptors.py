"""Raises the open file limit to fit `maxclients`, or lowers `maxclients` to fit the limit.

All clients may end up on the same worker process, so each process must be able to hold `maxclients`
sockets. The limit must also suit the router, which has no clients but has sockets to every other
process.
"""

from __future__ import annotations

import contextlib
import logging
import resource
from typing import TYPE_CHECKING, Final

from protocol.settings.cluster_mode import has_shard_ports

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues, DirectiveName

OWN_DESCRIPTORS: Final = 64
"""Descriptors for libraries, the server log, the connection to the router and listeners."""
LINK_DESCRIPTORS: Final = 5
"""Descriptors for the two connections between a worker and a shard.

Includes a spare, because old descriptors may still be open when the peer restarts.
"""
CHILD_DESCRIPTORS: Final = 5
"""The router's descriptors for each child process, including a spare for the child's restart."""
RESERVED_CLIENTS: Final = 32
"""Connections beyond maxclients that each worker reserves for replicas and sentinels.

Applies only with `primary-port` or `sentinel-group`. See sessions/net/reserve.py.
"""

DIRECTIVES: Final[frozenset[DirectiveName]] = frozenset({"maxclients", "shards", "io-workers"})
"""The directives that can change the required limit at run time."""

logger = logging.getLogger("shardis")


class TooFewDescriptors(Exception):
    """The open file limit is too low to serve even one client. The reason has been logged."""


def has_reserve(settings: ConfigValues) -> bool:
    return bool(settings.get("primary-port") or settings.get("sentinel-group"))


def reserved_descriptors(settings: ConfigValues) -> int:
    """Return how many file descriptors a worker or shard needs, apart from client sockets."""
    peers: int = max(settings["shards"], settings["io-workers"])
    return OWN_DESCRIPTORS + LINK_DESCRIPTORS * peers + RESERVED_CLIENTS * has_reserve(settings)


def router_descriptors(settings: ConfigValues) -> int:
    """Return how many file descriptors the router needs, including any shard port listeners."""
    children: int = settings["shards"] + settings["io-workers"]
    listeners: int = 0
    if has_shard_ports(settings):
        ports = bool(settings["port"]) + bool(settings["tls-port"])
        listeners = ports * len(settings["bind"].split()) * settings["shards"]
    return OWN_DESCRIPTORS + CHILD_DESCRIPTORS * children + listeners


def descriptors_per_client(settings: ConfigValues) -> int:
    """Return how many file descriptors each client needs.

    That is normally 1. It is 2 if `primary-port` is set, because that port forwards each client to
    the primary over a second socket.
    """
    return 2 if settings.get("primary-port") else 1


def needed_descriptors(clients: int, settings: ConfigValues) -> int:
    """Return an open file limit that lets every process run with this many clients."""
    sockets = clients * descriptors_per_client(settings)
    return max(sockets + reserved_descriptors(settings), router_descriptors(settings))


def allow_clients(clients: int, settings: ConfigValues) -> int:
    """Try to raise the open file limit enough for `clients` clients.

    Return how many clients the resulting limit allows, at most `clients`.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = needed_descriptors(clients, settings)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        # Raise the hard limit too if we are privileged; otherwise go up to it.
        for limits in ((wanted, max(wanted, hard)), (min(wanted, hard), hard)):
            with contextlib.suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, limits)
                break
        soft = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    if soft == resource.RLIM_INFINITY:
        return clients
    if soft < router_descriptors(settings):
        return 0
    return min(clients, (soft - reserved_descriptors(settings)) // descriptors_per_client(settings))


def clients_ceiling(settings: ConfigValues) -> int:
    """Return the highest maxclients that the hard open file limit allows, or 0 without a limit."""
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    return max((hard - reserved_descriptors(settings)) // descriptors_per_client(settings), 0)


def fit_maxclients(changes: ConfigValues, current: ConfigValues) -> None:
    """Add a lower maxclients to `changes` if more shards or workers leave too few descriptors.

    `changes` has the directives about to be set, and `current` the settings in force. Does nothing
    if `changes` already sets maxclients.
    """
    if "maxclients" in changes or DIRECTIVES.isdisjoint(changes):
        return
    allowed = allow_clients(current["maxclients"], {**current, **changes})
    if 0 < allowed < current["maxclients"]:
        logger.warning("Reducing maxclients to %d to compensate for low ulimit.", allowed)
        changes["maxclients"] = allowed


def clients_at_start(maxclients: int, settings: ConfigValues) -> int:
    """Raise the open file limit and return the usable maxclients, logging as redis-server does.

    Raises TooFewDescriptors.
    """
    before = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    allowed = allow_clients(maxclients, settings)
    now = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    wanted = needed_descriptors(maxclients, settings)
    if allowed < 1:
        logger.warning(
            "Your current 'ulimit -n' of %d is not enough for the server to start. Please increase "
            "your open file limit to at least %d. Exiting.",
            before,
            wanted,
        )
        raise TooFewDescriptors
    if allowed < maxclients:
        logger.warning(
            "You requested maxclients of %d requiring at least %d max file descriptors.",
            maxclients,
            wanted,
        )
        logger.warning(
            "Server can't set maximum open files to %d because of OS error: %s.",
            wanted,
            "Operation not permitted",
        )
        logger.warning(
            "Current maximum open files is %d. maxclients has been reduced to %d to compensate for "
            "low ulimit. If you need higher maxclients increase 'ulimit -n'.",
            now,
            allowed,
        )
    elif now != before:
        logger.info(
            "Increased maximum number of open files to %d (it was originally set to %d).",
            now,
            before,
        )
    return allowed
