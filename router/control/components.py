"""Passes the router's components to admin commands and INFO sections, by parameter name.

A handler names the components that it needs as parameters, and `inject` supplies them. For example,
this one receives `Components.saver`:

    async def last_save(call: Call, saver: Saver) -> None: ...

A unit test checks that the names and types of such parameters match `Components`.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from protocol.commands import CommandTable
    from router.acl.users import Acl
    from router.config import Config
    from router.control.auto_maxmemory import AutoMaxmemory
    from router.control.bus.bus import Bus
    from router.control.clients.client_pause import ClientPause
    from router.control.clients.monitor_stream import MonitorFeed
    from router.control.clients.refusals import Refusals
    from router.control.configurator import Configurator
    from router.control.durability.aof.rewriting import Rewriter
    from router.control.durability.snapshots.saving import Saver
    from router.control.group.membership.elections import Elections
    from router.control.group.membership.member import Member
    from router.control.group.shared_config.sharing import Sharing
    from router.control.health.monitor import HealthMonitor
    from router.control.lifecycle.endpoint import Endpoint
    from router.control.lifecycle.restarting import Restarts
    from router.control.lifecycle.shutdown import Shutdown
    from router.control.lifecycle.upgrade_old import Upgrade
    from router.control.maintenance.scheduler import Scheduler
    from router.control.replication.data_loss import DataLoss
    from router.control.replication.failover import Failover
    from router.control.replication.moving_in import MovingIn
    from router.control.replication.role import Replication
    from router.control.replication.sync_target import SyncTarget
    from router.control.settings import RouterSettings
    from router.control.shape.placement import Placement
    from router.control.shape.reshaper import Reshaper
    from router.control.stats.memory_monitor import MemoryMonitor
    from router.control.stats.server_stats import ServerStats
    from router.control.supervisor.fanout import Fanout
    from router.control.supervisor.supervisor import Supervisor
    from router.control.topology.key_groups.regrouping import Regrouping
    from router.control.topology.resizing.resizer import Resizer
    from router.control.topology.shard_ports.open_slots import OpenSlots
    from router.control.topology.shard_ports.slot_assignment import SlotAssignment
    from router.control.topology.slot_migration.migrateslots import Migrations
    from router.control.topology.slot_migration.mover import SlotMover
    from router.control.user_changes import UserChanges


class Components:
    config: Config
    settings: RouterSettings
    endpoint: Endpoint
    refusals: Refusals
    table: CommandTable
    supervisor: Supervisor
    scheduler: Scheduler
    fanout: Fanout
    stats: ServerStats
    memory: MemoryMonitor
    auto_maxmemory: AutoMaxmemory
    configurator: Configurator
    acl: Acl
    users: UserChanges
    pause: ClientPause
    feed: MonitorFeed
    saver: Saver
    rewriter: Rewriter
    moves: SlotMover
    migrations: Migrations
    open_slots: OpenSlots
    claims: SlotAssignment
    resizer: Resizer
    reshaper: Reshaper
    placement: Placement
    regrouping: Regrouping
    shutdown: Shutdown
    restarts: Restarts
    upgrade: Upgrade
    replication: Replication
    losses: DataLoss
    moving_in: MovingIn
    resync: SyncTarget
    failover: Failover
    health_monitor: HealthMonitor
    elections: Elections | None  # None unless sentinel-group is set
    member: Member | None  # likewise
    sharing: Sharing | None  # likewise
    bus: Bus | None  # None unless cluster-member is "server"
    supervised_by: str  # the init system that supervises the server, or "no"


def inject[T](function: Callable[..., T], components: object, **given: object) -> T:
    """Call `function` with arguments chosen by parameter name, and return its result.

    For example, a parameter named `saver` gets `given["saver"]`, or else `components.saver`. A
    parameter named `components` gets that object itself.
    """
    given["components"], names = components, _parameters(function)
    return function(*(given[x] if x in given else getattr(components, x) for x in names))


@cache
def _parameters(function: Callable[..., object]) -> tuple[str, ...]:
    return tuple(inspect.signature(function).parameters)
