"""Collects the config directives that the cluster bus protocol depends on."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from cluster.bus.core.codec import sanitize
from cluster.bus.core.packets import Address
from sessions.cluster.cluster import BUS_PORT_DISTANCE, PORT_MAX

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

IP_BYTES_MAX: Final = 45
LEASE_MS_MIN: Final = 500
"""The minimum lease, which is how long the server may serve keys without a renewal from the bus.

This minimum is safe, because no automatic election starts sooner than this after a failure.
"""


def listening_port(values: ConfigValues) -> int:
    base = values["tls-port" if values["tls-cluster"] else "port"]
    return int(values["cluster-port"] or base + BUS_PORT_DISTANCE)


@dataclass(frozen=True, slots=True)
class Settings:
    address: Address
    hostname: str = ""
    name: str = ""
    endpoint_type: str = "ip"
    tls: bool = False
    tls_replication: bool = False
    node_timeout_ms: int = 15000
    ping_interval_ms: int = 0
    replication_ping_ms: int = 10000
    validity_factor: int = 10
    migration_barrier: int = 1
    allow_migration: bool = True
    require_full_coverage: bool = True
    no_failover: bool = False
    send_buffer_bytes_max: int = 0

    @classmethod
    def from_directives(cls, values: ConfigValues) -> Settings:
        plain = values["cluster-announce-port"] or values["port"]
        secure = values["cluster-announce-tls-port"] or values["tls-port"]
        tls = bool(values["tls-cluster"])
        return cls(
            Address(
                sanitize(values["cluster-announce-ip"] or "")[:IP_BYTES_MAX],
                secure if tls else plain,
                plain if tls else secure,
                values["cluster-announce-bus-port"] or min(listening_port(values), PORT_MAX),
            ),
            hostname=sanitize(values["cluster-announce-hostname"] or ""),
            name=sanitize(values["cluster-announce-human-nodename"] or ""),
            endpoint_type=values["cluster-preferred-endpoint-type"],
            tls=tls,
            tls_replication=bool(values["tls-replication"]),
            node_timeout_ms=values["cluster-node-timeout"],
            ping_interval_ms=values["cluster-ping-interval"],
            replication_ping_ms=values["repl-ping-replica-period"] * 1000,
            validity_factor=values["cluster-replica-validity-factor"],
            migration_barrier=values["cluster-migration-barrier"],
            allow_migration=values["cluster-allow-replica-migration"],
            require_full_coverage=values["cluster-require-full-coverage"],
            no_failover=values["cluster-replica-no-failover"],
            send_buffer_bytes_max=values["cluster-link-sendbuf-limit"],
        )

    @property
    def lease_ms(self) -> int:
        return max(self.node_timeout_ms // 2, LEASE_MS_MIN)

    def client_port(self, address: Address, *, tls: bool) -> int:
        return address.port if tls == self.tls else address.other_port
