"""Defines a sentinel's settings and their defaults.

Each field is named after its directive. Periods are in milliseconds.
"""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(slots=True)
class Timings:
    """The parameters of SENTINEL DEBUG, in the order of its reply."""

    info_period: int = 10_000
    ping_period: int = 1000
    ask_period: int = 1000
    publish_period: int = 2000
    default_down_after: int = 30_000
    default_failover_timeout: int = 180_000
    tilt_trigger: int = 2000
    tilt_period: int = 30_000
    slave_reconf_timeout: int = 10_000
    min_link_reconnect_period: int = 15_000
    election_timeout: int = 10_000
    script_max_runtime: int = 60_000
    script_retry_delay: int = 30_000


@dataclass(slots=True)
class Settings:
    """The settings that apply to the whole sentinel, not to one monitored primary."""

    resolve_hostnames: bool = False
    announce_hostnames: bool = False
    announce_ip: str = ""
    announce_port: int = 0
    sentinel_user: str = ""
    sentinel_pass: str = ""
    deny_scripts_reconfig: bool = True
    loglevel: str = "notice"
    port: int = 0  # announced unless announce_port is set
    requirepass: str = ""  # sent to peers unless sentinel_pass is set


@dataclass(slots=True)
class Policy:
    """The settings of one monitored primary and its replicas."""

    quorum: int
    down_after_milliseconds: int = Timings().default_down_after
    failover_timeout: int = Timings().default_failover_timeout
    parallel_syncs: int = 1
    master_reboot_down_after_period: int = 0
    notification_script: str = ""
    client_reconfig_script: str = ""
    auth_user: str = ""
    auth_pass: str = ""
    renames: dict[str, str] = field(default_factory=dict)  # keyed by the upper-case command


def field_of(directive: str) -> str:
    return directive.replace("-", "_")
