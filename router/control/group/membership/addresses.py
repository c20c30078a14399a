"""Checks a CONFIG SET of the addresses of a group's sentinels and servers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, Literal

from router.config import Config, set_failed
from router.config.endpoints import replacement_problem

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

LISTS: Final[tuple[Literal["sentinel-addresses", "sentinel-servers"], ...]] = (
    "sentinel-addresses",
    "sentinel-servers",
)


def check_addresses(
    config: Config, changes: ConfigValues, running: Sequence[tuple[str, int]]
) -> None:
    """Raise SetError if a list cannot be replaced while the servers in `running` are up."""
    for name in LISTS:
        if name in changes and (why := replacement_problem(config[name], changes[name], running)):
            raise set_failed(name, why)
