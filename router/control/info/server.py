"""Builds INFO's server, clients, replication, cluster and modules sections."""

from __future__ import annotations

import hashlib
import os
import platform
import re
import struct
import sys
import time
from typing import TYPE_CHECKING, Final

from protocol.modules import MODULES
from protocol.settings.cluster_mode import is_cluster_node
from protocol.slots import active_groups
from protocol.version import REPORTED, SHARDIS_VERSION
from replication.report import replication_fields
from router.common import listeners
from router.common.info import Fields
from router.control.info.figures import Figures
from router.control.stats.stats import largest, total

if TYPE_CHECKING:
    from router.config import Config
    from router.control.bus.bus import Bus
    from router.control.lifecycle.shutdown import Shutdown
    from router.control.replication.failover import Failover
    from router.control.replication.role import Replication
    from router.control.stats.server_stats import ServerStats
    from router.control.supervisor.supervisor import Supervisor


DAY_SECONDS: Final = 86400
GCC_VERSION: Final = "".join(re.findall(r"GCC ([0-9.]+)", platform.python_compiler())) or "0.0.0"
BUILD_ID: Final = hashlib.sha1(SHARDIS_VERSION.encode()).hexdigest()[:16]


def _key_groups(figures: Figures) -> Fields:
    groups = active_groups()
    if figures.names_keys or not groups.learned:
        return [("shardis_key_groups", groups.encode())]
    shown = groups.with_learned(()).encode()
    return [("shardis_key_groups", shown), ("shardis_key_groups_hidden", len(groups.learned))]


def _health(supervisor: Supervisor, replication: Replication) -> str:
    if replication.damaged:
        return "damaged"
    return "stuck" if supervisor.plan.health.fault else "ok"


def server(
    figures: Figures,
    config: Config,
    supervisor: Supervisor,
    stats: ServerStats,
    shutdown: Shutdown,
    replication: Replication,
    supervised_by: str,
) -> Fields:
    now = time.time()
    offset = None if figures.node is None else supervisor.plan.nodes[figures.node][3]
    own = listeners.of_node(config.values, offset)
    system = os.uname()
    uptime = int(now - stats.started)
    is_node = figures.node is not None or is_cluster_node(config.values)
    pid = os.getpid() if figures.node is None else supervisor.shards[figures.node].pid
    return [
        ("redis_version", REPORTED.text),
        ("redis_git_sha1", "00000000"),
        ("redis_git_dirty", 0),
        ("redis_build_id", BUILD_ID),
        ("redis_mode", "cluster" if is_node else "standalone"),
        ("shardis_version", SHARDIS_VERSION),
        ("shardis_health", _health(supervisor, replication)),
        *_key_groups(figures),
        ("os", f"{system.sysname} {system.release} {system.machine}"),
        ("arch_bits", struct.calcsize("P") * 8),
        ("monotonic_clock", "X86 TSC" if system.machine == "x86_64" else "ARM CNTVCT"),
        ("multiplexing_api", "epoll"),
        ("atomicvar_api", "c11-builtin"),
        ("gcc_version", GCC_VERSION),
        ("python_version", ".".join(map(str, sys.version_info[:3]))),
        ("process_id", pid),
        ("process_supervised", supervised_by),
        ("run_id", supervisor.plan.run_id),
        ("tcp_port", own["port"] or own["tls-port"]),
        ("server_time_usec", int(now * 1e6)),
        ("uptime_in_seconds", uptime),
        ("uptime_in_days", uptime // DAY_SECONDS),
        ("hz", config["hz"]),
        ("configured_hz", config["hz"]),
        ("lru_clock", int(now) & ((1 << 24) - 1)),
        ("executable", os.path.abspath(sys.argv[0])),
        ("config_file", config.file),
        ("io_threads_active", 0),
        *shutdown_progress(shutdown.continuity.deadline),
        *((f"listener{index}", text) for index, text in enumerate(listeners.fields(own))),
    ]


def shutdown_progress(deadline: float | None) -> Fields:
    if deadline is None:
        return []
    return [("shutdown_in_milliseconds", max(int((deadline - time.monotonic()) * 1000), 0))]


def clients(
    figures: Figures, config: Config, supervisor: Supervisor, shutdown: Shutdown, bus: Bus | None
) -> Fields:
    connected = total(figures.clients, "connections")
    if figures.node is None:  # as in Redis, count the link to the primary, but not replicas
        status = figures.replication
        connected += (status.link.state == "connected") - len(status.replicas)
    blocked = total([*figures.shards, *figures.workers], "blocked_clients")
    blocked += total(figures.clients, "paused_clients") + shutdown.blocked_clients
    relays: Fields = [
        ("relayed_clients", total(figures.workers, "relayed_clients")),
        ("clients_waiting_for_primary", total(figures.workers, "waiting_clients")),
    ]
    return [
        ("connected_clients", max(connected, 0)),
        ("cluster_connections", bus.status.connections if bus else 0),
        ("maxclients", config["maxclients"]),
        ("client_recent_max_input_buffer", largest(figures.clients, "query_buffer_bytes_max")),
        ("client_recent_max_output_buffer", largest(figures.clients, "output_buffer_bytes_max")),
        ("blocked_clients", blocked),
        ("tracking_clients", total(figures.clients, "tracking_clients")),
        ("pubsub_clients", total(figures.clients, "pubsub_clients")),
        ("watching_clients", total(figures.clients, "watching_clients")),
        ("clients_in_timeout_table", 0),
        ("total_watched_keys", total(figures.shards, "watched_keys")),
        ("total_blocking_keys", total(figures.shards, "blocking_keys")),
        ("total_blocking_keys_on_nokey", total(figures.shards, "blocking_keys_on_nokey")),
        *(relays if config["primary-port"] else ()),
        *(held_replies(figures, supervisor) if config["min-sync-replicas"] else ()),
    ]


def held_replies(figures: Figures, supervisor: Supervisor) -> Fields:
    board = supervisor.plan.health.confirmations
    return [
        ("held_clients", total(figures.workers, "held_clients")),
        ("held_bytes", total(figures.workers, "held_bytes")),
        ("total_held_replies", total(figures.workers, "held_replies")),
        ("total_held_usec", total(figures.workers, "held_us")),
        ("total_held_timeouts", total(figures.workers, "held_timeouts")),
        ("sync_replicas", board.replicas),
        ("sync_lease", int(board.has_lease)),
    ]


def replication_state(
    figures: Figures, supervisor: Supervisor, replication: Replication, failover: Failover
) -> Fields:
    state = replication.describe(failover.state)
    fields = replication_fields(state, figures.replication, supervisor.plan.health)
    if figures.names_keys or not figures.replication.link.stopped:
        return fields
    # The reason for a stopped link can quote the primary's data.
    hidden = {"master_link_error": "Bad data from MASTER, check the server log"}
    return [(name, hidden.get(name, value)) for name, value in fields]


def cluster(config: Config, bus: Bus | None) -> Fields:
    if bus is not None:
        return [
            ("cluster_enabled", 1),
            ("cluster_member", "server"),
            ("cluster_down", int(not bus.data.view.ok)),
            ("cluster_bus_pid", bus.process.pid),
            ("cluster_bus_restarts", bus.process.restarts),
        ]
    return [("cluster_enabled", int(config["cluster-enabled"]))]


def modules() -> Fields:
    rest = "api=1,filters=0,usedby=[],using=[],options=[]"
    return [("module", f"name={one.name},ver={one.version},{rest}") for one in MODULES]
