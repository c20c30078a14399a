"""Parses HOST:PORT lists, and checks `primary-port` and the sentinel directives for conflicts.

For example, `primary-port` must differ from `port`, and is not allowed in cluster mode.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from router.config.kinds import Addresses, ValueRefused

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues, DirectiveName

ENDPOINTS_MAX: Final = 64
_ENDPOINT: Final = re.compile(r"(?:\[([\w:.]{2,64})\]|([\w.-]{1,255})):(\d{1,5})", re.ASCII)


def endpoints_of(value: str) -> list[tuple[str, int]]:
    """Parse a list of host:port addresses. Raises ValueRefused."""
    endpoints = []
    for word in value.split():
        found = _ENDPOINT.fullmatch(word)
        if not found or not 0 < int(found[3]) <= 65535:
            raise ValueRefused("addresses must have the form host:port or [ipv6]:port")
        endpoints.append((found[1] or found[2], int(found[3])))
    return endpoints


@dataclass(frozen=True, slots=True)
class Endpoints(Addresses):
    """Distinct `host:port` addresses, separated by spaces."""

    def parse(self, arguments: Sequence[str], current: Any) -> str:
        value = " ".join(" ".join(arguments).split())
        endpoints = endpoints_of(value)
        if not len(set(endpoints)) == len(endpoints) <= ENDPOINTS_MAX:
            raise ValueRefused(f"expected at most {ENDPOINTS_MAX} addresses, without duplicates")
        return value


def replacement_problem(old: str, new: str, running: Sequence[tuple[str, int]]) -> str:
    """Return why a running server's address list cannot change from `old` to `new`, or "".

    An election is safe only if its voters overlap with the servers that have confirmed writes. So
    one address is replaced at a time, and only after its server has stopped confirming.
    `running` has the members that still answer.
    """
    before, after = set(endpoints_of(old)), set(endpoints_of(new))
    if len(before) != len(after) or len(before - after) > 1:
        return "a running server can only replace one of its addresses with another"
    for host, port in before.intersection(running) - after:
        return f"{host}:{port} still answers. Stop it first"
    return ""


def availability_conflict(values: ConfigValues) -> str:
    """Check `primary-port` and the sentinel directives for conflicts with other settings.

    Return an error message for the first conflict, or "" if there is none.
    """
    name: DirectiveName
    for name in ("primary-port", "sentinel-group"):
        if values[name] and values["cluster-enabled"]:
            return f"{name} is not allowed in cluster mode"
    if values["primary-port"] and values["primary-port"] in (values["port"], values["tls-port"]):
        return "primary-port must differ from port and tls-port"
    if values["sentinel-group"] and not values["sentinel-addresses"]:
        return "sentinel-group requires sentinel-addresses"
    for name in ("sentinel-addresses", "sentinel-servers", "handover-on-sigterm"):
        if values[name] and not values["sentinel-group"]:
            return f"{name} requires sentinel-group"
    return ""
