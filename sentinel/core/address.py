"""The network address of a server or sentinel."""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

PORT_MAX: Final = 65535


@dataclass(slots=True, eq=False)
class Address:
    host: str  # as configured or announced: a hostname or an IP address
    port: int
    ip: str  # the latest resolution of `host`; "" if there is none yet

    def matches(self, other: Address | None) -> bool:
        """Return whether `other` has the same port, and the same IP address or hostname."""
        if other is None or self.port != other.port:
            return False
        return (bool(self.ip) and self.ip == other.ip) or self.host.lower() == other.host.lower()


@lru_cache(maxsize=1024)
def literal_ip(host: str) -> str:
    """Return `host` in canonical form if it is an IP address, and otherwise ""."""
    try:
        return str(ipaddress.ip_address(host))
    except ValueError:
        return ""
