"""Creates the router's components, such as the supervisor, and connects them to each other.

They are built in dependency order. If a component must notify one that is built later, it gets a
callback method of `Assembly` instead. Those callbacks run only after everything has been built.
"""

from __future__ import annotations

import contextlib
import os
import signal
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from actors.ipc.messages import ToRouter
from actors.ipc.notes import Notes
from actors.ipc.page import ROOM_FOR_SHARDS, ROOM_FOR_WORKERS, SharedPage
from cluster.slot_map import Slots, store_if_unusable
from persistence.aof.annotations import map_checksum
from persistence.files.layout import LayoutError
from protocol.settings.cluster_mode import is_cluster_node
from router.acl.users import Acl
from router.common.daemon import write_pidfile
from router.common.directory import PrivateDirectory
from router.common.listeners import Listeners
from router.config import Config
from router.control.admin import Admin
from router.control.auto_maxmemory import AutoMaxmemory
from router.control.bus.node_data import NodeData
from router.control.clients.admin_blocks import AdminBlocks
from router.control.clients.busy_scripts import raise_if_busy
from router.control.clients.monitor_stream import MonitorFeed
from router.control.clients.refusals import Refusals
from router.control.components import Components
from router.control.config_order import certificates_order, config_set_order
from router.control.configurator import Configurator
from router.control.data_directory import follow_rename
from router.control.durability.aof.audit import AofAudit
from router.control.durability.aof.location import AofLocation
from router.control.durability.aof.recovery import Recovery
from router.control.durability.aof.rewriting import Rewriter
from router.control.durability.barrier import Barrier
from router.control.durability.snapshots.saving import Saver
from router.control.group.membership.guarantee import fields_without_group
from router.control.group.membership.stepping_aside import step_aside
from router.control.health.monitor import HealthMonitor
from router.control.lifecycle.crash_restart import CrashRestart
from router.control.lifecycle.endpoint import Endpoint
from router.control.lifecycle.restarting import Restarts
from router.control.lifecycle.shutdown import Shutdown
from router.control.lifecycle.upgrade_new import Predecessor
from router.control.lifecycle.upgrade_old import Upgrade
from router.control.maintenance.scheduler import Operation, Resource, Scheduler
from router.control.process.dashboard import Dashboard
from router.control.process.supervision import Supervision
from router.control.process.titles import child_title
from router.control.program import Program
from router.control.publisher import Publisher
from router.control.replication.continuity import Continuity
from router.control.replication.data_loss import DataLoss
from router.control.replication.failover import Failover
from router.control.replication.moving_in import MovingIn
from router.control.replication.role import Replication
from router.control.replication.sync_target import SyncTarget
from router.control.replication.unloadable import set_aside_unloadable
from router.control.requests import Requests
from router.control.settings import RouterSettings
from router.control.shape.meter import Meter
from router.control.shape.mode import ShardMode
from router.control.shape.obstacles import Obstacles
from router.control.shape.placement import Placement
from router.control.shape.reshaper import Reshaper
from router.control.stats.memory_monitor import MemoryMonitor
from router.control.stats.server_stats import ServerStats
from router.control.supervisor.child import Child, Role
from router.control.supervisor.fanout import Fanout
from router.control.supervisor.plan import Plan, new_run_id
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.key_groups.regrouping import Regrouping
from router.control.topology.resizing.resizer import Resizer
from router.control.topology.shard_ports.open_slots import OpenSlots
from router.control.topology.shard_ports.shard_nodes import ShardNodes
from router.control.topology.shard_ports.slot_assignment import SlotAssignment
from router.control.topology.slot_migration.colocation import Colocator
from router.control.topology.slot_migration.migrateslots import Migrations
from router.control.topology.slot_migration.mover import SlotMover
from router.control.user_changes import UserChanges
from sessions.cluster.messages import BOOT_VIEW
from sessions.net.tls_reload import CertificateWatcher

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues
    from router.control.bus.bus import Bus
    from router.control.group.membership.elections import Elections
    from router.control.group.membership.member import Member
    from router.control.group.membership.port_gate import PortGate
    from router.control.group.shared_config.sharing import Sharing


@dataclass(frozen=True, slots=True)
class Startup:
    """The resources that router.main acquires before the event loop starts, and later releases."""

    listeners: Listeners
    members: ShardNodes
    place: AofLocation
    slots: Slots
    context: Any
    certificates: CertificateWatcher
    directory: PrivateDirectory
    descriptors: frozenset[int]
    supervision: Supervision
    early_signals: list[signal.Signals]
    predecessor: Predecessor
    pidfile: str
    mode: ShardMode


@dataclass(eq=False, repr=False)
class Assembly(Components):
    config: Config
    program: Program
    acl: Acl
    startup: Startup
    renames: dict[bytes, bytes] | None  # parsed from the rename-command directives
    sharing: Sharing | None  # None unless sentinel-group is set
    member: Member | None = None  # likewise
    elections: Elections | None = None  # likewise
    gate: PortGate | None = None  # None unless both sentinel-group and primary-port are set
    bus: Bus | None = None  # None unless cluster-member is "server"
    node_data: NodeData | None = None  # likewise

    def __post_init__(self) -> None:
        self._build_processes()
        self._build_data()
        self._build_group()
        self._build_lifecycle()
        self._build_administration()
        self._build_requests()

    def _build_processes(self) -> None:
        config, program, startup = self.config, self.program, self.startup
        shards, workers = config["shards"], config["io-workers"]
        self.table, self.supervised_by = program.table, startup.supervision.mode
        plan = Plan(
            directory=startup.directory,
            page=SharedPage(workers, shards),
            notes=Notes(ROOM_FOR_WORKERS + ROOM_FOR_SHARDS),
            hash_seed=os.urandom(16),
            run_id=new_run_id(),
            slots=startup.slots,
            workers=workers,
            shards=shards,
            worker_main=program.worker_main,
            shard_main=program.shard_main,
            replicator_main=program.replicator_main,
            listeners=startup.listeners.sockets,
            tls=startup.context,
            configuration=self._boot_settings,
            on_request=self._answer,
            before_send=self._publish,
            locate_files=partial(follow_rename, self),
            on_doubt=self._recover_together,
            on_ready=self._process_ready,
            on_exit=self._process_exited,
            keep_descriptors=startup.descriptors,
            title=partial(child_title, config),
            shard_listeners={at: one.sockets for at, one in enumerate(startup.members.listeners)},
            nodes=startup.members.nodes,
        )
        plan.aof_board.set_slot_map(map_checksum(startup.slots))
        supervisor = self.supervisor = Supervisor(plan)
        self.scheduler, self.fanout = Scheduler(), Fanout(supervisor)
        self.core = config, supervisor, self.scheduler  # needed by every maintenance operation
        self.refusals, self.feed = Refusals(supervisor), MonitorFeed(supervisor)
        self.stats = ServerStats(config, program.table, self.fanout)
        self.memory = MemoryMonitor(config, supervisor, self.stats)
        self.dashboard = Dashboard(config)
        self.dashboard.open()
        self.settings = RouterSettings(config, supervisor, self.dashboard)
        self.endpoint = Endpoint(
            startup.listeners, startup.members, supervisor, config, startup.certificates
        )

    def _build_data(self) -> None:
        """Build the components for replication, persistence and the placement of slots."""
        config, supervisor, _ = core = self.core
        plan, refusals, place = supervisor.plan, self.refusals, self.startup.place
        barrier = Barrier(supervisor)
        self.pause = barrier.client_pause
        replication = Replication(
            config, supervisor, refusals, self.pause, self.settings.set_role, self._member_fields
        )
        saver = Saver(*core, refusals, barrier, replication.position)
        recovery = Recovery(
            plan.shards, supervisor.settlement, plan.aof_board, plan.page.skip_serials
        )
        rewriter = Rewriter(*core, saver, recovery, place)
        self.replication, self.failover = replication, Failover(replication)
        self.saver, self.recovery, self.rewriter = saver, recovery, rewriter
        self.moving_in = MovingIn(config)
        losses = self.losses = DataLoss(
            *(config, supervisor, refusals, replication, rewriter.has_all_writes),
            CrashRestart(supervisor, rewriter, refusals).begin,
            lambda: 0.0 if rewriter.is_on and rewriter.has_base else saver.snapshot_time,
            rewriter.respawns.abandoned,
        )
        self.audit = AofAudit(config, plan, rewriter, losses.data_lost, losses.aof_reloaded)
        self.resync = SyncTarget(
            *core, saver, rewriter, refusals, losses.data_lost, losses.data_replaced
        )
        moves = self.moves = SlotMover(*core, place, self._owners_changed, rewriter)
        self.migrations = Migrations(moves)
        members, keep_stats = self.startup.members, self.stats.keep_stats_of
        self.resizer = Resizer(*core, saver, rewriter, recovery, moves, members, keep_stats)
        self.open_slots = OpenSlots(supervisor, moves)
        self.claims = SlotAssignment(supervisor, self.open_slots)

    def _build_group(self) -> None:
        """Build the components for membership in a cluster or a sentinel group, if any."""
        config, supervisor, replication = self.config, self.supervisor, self.replication
        if is_cluster_node(config.values):
            from router.control.bus.bus import Bus
            from router.control.bus.role import NodeRole

            self.node_data = NodeData(supervisor, self.moves)
            self.bus = Bus(config, supervisor, NodeRole(self.node_data, replication))
        if self.sharing is None:
            return
        from router.control.group.membership.member import Member
        from router.control.group.membership.port_gate import PortGate

        if config["primary-port"]:
            self.gate = PortGate(
                replication, self._set_primary_port, self._publish, self._stopped_for_election_at
            )
        set_port = self.gate.allow if self.gate else self._set_primary_port
        denial = self.sharing.denial
        self.member = Member(
            config, replication, self.rewriter, supervisor, set_port, self._publish, denial
        )
        self.elections = self.member.elections

    def _build_lifecycle(self) -> None:
        config, startup, replication = self.config, self.startup, self.replication
        data = self.saver, self.rewriter
        queries = self.member.new_queries() if self.member else None
        self.health_monitor = HealthMonitor(
            *(config, replication, queries, self.acl, self.renames or {}),
            *(self._list_subscribers, self._publish),
        )
        hand_over = self.member.hand_over if self.member else None
        self.shutdown = Shutdown(
            config,
            *data,
            Continuity(config, self.supervisor, replication, *data),
            self._stop_maintenance,
            self._set_leaving,
            hand_over if config["handover-on-sigterm"] else None,
        )
        before = partial(step_aside, config, replication, hand_over) if hand_over else None
        self.restarts = Restarts(*self.core, *data, self.moves, before)
        self.upgrade = Upgrade(
            *self.core,
            *data,
            self.shutdown,
            self.restarts,
            startup.listeners,
            startup.members,
            startup.supervision,
            startup.predecessor,
            self._resume_after_upgrade,
            self.acl,
            self._close_primary_port,
        )

    def _build_administration(self) -> None:
        """Build the components that change the configuration, shard count and key groups."""
        core, moves, resizer = self.core, self.moves, self.resizer
        self.regrouping = Regrouping(*core, self.startup.place, self.shutdown.begun)
        obstacles = Obstacles(
            self.supervisor,
            self.scheduler,
            self.saver,
            self.rewriter,
            self.refusals,
            self.moves,
            self.resizer,
            self.shutdown,
            self.replication,
            self.resync,
            self.failover,
        )
        self.reshaper = Reshaper(*core, moves, resizer, self.startup.mode, obstacles)
        self.meter = Meter(self.supervisor, self.program.table)
        self.placement = Placement(self.config, self.supervisor, self.meter, self.regrouping)
        self.users = UserChanges(self.supervisor, self.sharing)
        page, offers = self.supervisor.plan.page, self.supervisor.plan.eviction_board
        self.auto_maxmemory = AutoMaxmemory(
            self.config,
            self.scheduler,
            self.fanout,
            lambda: self.reshaper.active,
            lambda: page.total("limited_memory") - offers.evictable_bytes(page),
        )
        self.configurator = Configurator(
            *core,
            self.acl,
            self.users,
            self.rewriter,
            self.resizer,
            self.reshaper,
            self.placement,
            self.resync,
            config_set_order(self),
            certificates_order(self),
        )
        if self.sharing is not None and self.member is not None:
            from router.control.group.shared_config.applier import Applier

            configure = partial(self.configurator.change, keeps_users=True)
            applier = Applier(self.sharing.state, self.supervisor, self.users.send_users, configure)
            roster = self.member.roster
            self.sharing.identity = lambda: roster.identity
            self.sharing.attach(applier, self.replication, self.member.new_queries(), self._publish)
            if not self.startup.predecessor.lives:  # an upgrade keeps the role
                self.replication.forget_role()
        if self.startup.members.file is not None:
            self.claims.keep_in(self.startup.members.file)
        if self.startup.predecessor.lives:
            self.refusals.hold_during_load(is_replicated=self.replication.is_replicated)

    def _build_requests(self) -> None:
        """Build the components that answer requests from the child processes."""
        blocks = AdminBlocks(
            self.supervisor,
            self.pause,
            self.replication.status,
            self.replication.catch_up,
            partial(raise_if_busy, self.supervisor.plan.page),
            partial(self.scheduler.in_use, Resource.CONFIG),
        )
        colocator = Colocator(self.config, self.moves)
        requests = Requests(Admin(self), self, self.recovery, colocator, self.node_data, blocks)
        self._publisher = Publisher(self, self.program, requests.answer)

    # Callbacks

    def _boot_settings(self) -> ConfigValues:
        """Return the configuration and router state that a child process gets when it is forked."""
        rewriter, files = self.rewriter, self.saver.files
        return {
            **self.config.snapshot(),
            **self.replication.boot_settings,
            "appendonly": self.config["appendonly"] and rewriter.has_base,
            "log-place": str(rewriter.place.path),
            "pinned-logs": {at: str(path) for at, path in rewriter.respawns.pinned.items()},
            "saved-in": [str(files.saved_in[0]), files.saved_in[1]],
            "restored": files.is_restoring,
            "client-pause": self.pause.state,
            "monitored": self.feed.on,
            "held-slots": self.moves.holds.held,
            "users": self.acl.snapshot(),
            "renames": self.renames,
            "refusals": self.refusals.for_new_process(),
            "open-slots": self.open_slots.state,
            "closing-slot": self.open_slots.closing,
            "dropped-slots": self.claims.state,
            BOOT_VIEW: None if self.node_data is None else self.node_data.shared_view,
        }

    async def _list_subscribers(self) -> list[bytes]:
        answers = await self.fanout.ask_client_holders(
            {"op": "clients", "kind": "pubsub", "ids": None}
        )
        return [line for answer in answers for _, line in answer]

    def _stopped_for_election_at(self) -> float:
        assert self.member is not None
        return self.member.elections.stopped_at

    def _member_fields(self) -> list[tuple[str, str]]:
        if self.member is None or self.sharing is None:
            return fields_without_group(self.config.values)
        return self.member.fields([*self.sharing.fields, *self.health_monitor.member_fields])

    def _answer(self, child: Child, message: ToRouter) -> Any:
        return self._publisher.answer(child, message)

    def _publish(self) -> None:
        self._publisher.refresh()

    async def _owners_changed(self) -> None:
        await self.claims.owners_changed()

    def _recover_together(self) -> None:
        self.recovery.begin_anew()

    def _process_ready(self, child: Child) -> None:
        self.audit.process_ready(child)
        if child.role is Role.SHARD:
            self.rewriter.respawns.shard_ready(child.index)
            self.losses.shard_ready()
        self.replication.process_ready(child)

    def _process_exited(self, child: Child, planned: bool) -> None:
        self.audit.process_exited(child)
        self.replication.process_exited(child, planned)
        self.losses.process_exited(child, planned)
        data = self.saver, self.rewriter, self.replication, self.losses
        set_aside_unloadable(child, self.config, self.supervisor.plan, *data)

    async def _stop_maintenance(self) -> None:
        """Stop any AOF rewrite, resize or slot move, which would delay the save at shutdown."""
        self.rewriter.abandon()
        await self.resizer.stop()
        await self.moves.stop()

    def _set_leaving(self, is_leaving: bool) -> None:
        if self.member is not None:
            self.replication.is_leaving = is_leaving
            self._publish()

    async def _set_primary_port(self, is_open: bool) -> bool:
        # Wait for any restart or upgrade, so that drained workers do not accept clients again.
        async with self.scheduler.run(Operation.SET_PRIMARY_PORT):
            is_stopping = self.shutdown.begun.is_set()
            return not is_stopping and await self.endpoint.set_primary_port(is_open)

    async def _close_primary_port(self) -> None:
        if self.gate is not None:
            await self.endpoint.set_primary_port(False)
            self.gate.is_open = False

    def _resume_after_upgrade(self) -> None:
        """Reacquire the data directory and ports after a failed upgrade."""
        plan, shards, place = self.supervisor.plan, len(self.supervisor.shards), self.startup.place
        with contextlib.suppress(OSError, LayoutError):  # the next start reports the error
            place.find()
            store_if_unusable(place.path, plan.slots, shards, plan.shards)
        plan.shards = shards  # the AOFs are now named for this count
        self.recovery.begin_anew()  # the new version may have written to the AOFs
        self.startup.members.go_on(self.config, plan.slots)
        self.dashboard.open()
        write_pidfile(self.startup.pidfile)
        self.refusals.hold_during_load(is_replicated=self.replication.is_replicated)
