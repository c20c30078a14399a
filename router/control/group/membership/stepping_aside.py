"""Fails over to a replica before an operation that would stall a sentinel group's primary."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from router.common.log import logger
from router.config import Config
from router.control.replication.role import Replication

NO_HANDOVER: Final = (
    "this is the primary of its group, and it could not hand over to a replica; see the server log"
)


def could_be_deposed(config: Config, replication: Replication) -> bool:
    """Return whether sentinels would fail over if this server stalled.

    They would if this server is a primary, has replicas, and has `sentinel-group` configured.
    """
    has_replicas = bool(replication.replicator.status.replicas)
    return bool(config["sentinel-group"]) and replication.primary is None and has_replicas


async def step_aside(
    config: Config, replication: Replication, hand_over: Callable[[], Awaitable[None]]
) -> str:
    """Hand the primary role to a replica before a restart or upgrade stalls this server.

    Call `hand_over` only if this is a primary with replicas and sentinels. Return an error message
    if it is still such a primary afterwards, and otherwise "".
    """
    if could_be_deposed(config, replication):
        logger.info("Handing over to a replica first")
        await hand_over()
    return NO_HANDOVER if could_be_deposed(config, replication) else ""
