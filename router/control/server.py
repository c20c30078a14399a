"""The control process: assembles its components, then runs them until shutdown."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

from actors.ipc.listening import Listener
from actors.ipc.notes import Notes
from actors.ipc.page import ROOM_FOR_SHARDS, ROOM_FOR_WORKERS, SharedPage
from actors.system.disk_queue import CONFIG_DISK, DATA_DISK
from cluster.slot_map import Slots, write_anew
from persistence.aof.annotations import map_checksum
from persistence.directory import Names, stored_dataset
from persistence.files.identity import use_dataset
from persistence.files.layout import LayoutError
from persistence.files.unloaded import RDB
from protocol.cluster_mode import is_cluster_node
from protocol.links import renew_marks
from router.acl.users import Acl
from router.common.daemon import write_pidfile
from router.common.directory import PrivateDirectory
from router.common.listeners import Listeners
from router.common.log import logger
from router.config import Config
from router.control.admin import Admin
from router.control.bus.node_data import NodeData
from router.control.clients.admin_blocks import AdminBlocks
from router.control.clients.busy_scripts import require_none
from router.control.clients.monitor_stream import MonitorFeed
from router.control.clients.refusals import Refusals
from router.control.components import Components
from router.control.configurator import Configurator
from router.control.data_directory import follow_rename
from router.control.durability.aof.audit import AofAudit
from router.control.durability.aof.location import LogPlace
from router.control.durability.aof.recovery import Recovery
from router.control.durability.aof.rewriting import Rewriter
from router.control.durability.snapshots.save_points import SavePoints
from router.control.durability.snapshots.saving import Saver
from router.control.group.applier import Applier
from router.control.group.sharing import Sharing
from router.control.lifecycle.endpoint import Endpoint
from router.control.lifecycle.restarting import Restarts
from router.control.lifecycle.shutdown import Shutdown
from router.control.lifecycle.upgrade_new import GO_ON, Predecessor
from router.control.lifecycle.upgrade_old import Upgrade
from router.control.lifecycle.workers import Workers
from router.control.process.banner import say_ready
from router.control.process.dashboard import Dashboard
from router.control.process.supervision import READY, STATUS_READY, STOPPING, Supervision
from router.control.process.titles import child_title
from router.control.program import Program
from router.control.publisher import Publisher
from router.control.replication.continuity import Continuity
from router.control.replication.data_loss import DataLoss
from router.control.replication.failover import Failover
from router.control.replication.port_gate import PortGate
from router.control.replication.role import Replication
from router.control.replication.stepping_aside import step_aside
from router.control.replication.sync_target import Resync
from router.control.replication.unloadable import set_aside_unloadable
from router.control.requests import Requests
from router.control.scheduler import Operation, Resource, Scheduler
from router.control.sentinels.guarantee import fields_without_group
from router.control.sentinels.member import Member
from router.control.sentinels.stalls import StallFence
from router.control.sentinels.standing import StandingQuery
from router.control.sentinels.stepping_down import StepDown
from router.control.settings import RouterSettings
from router.control.shape.driver import Driver
from router.control.shape.following import Following
from router.control.shape.meter import Meter
from router.control.shape.mode import ShardMode
from router.control.shape.obstacles import Obstacles
from router.control.shape.reshaper import Reshaper
from router.control.stats.server_stats import ServerStats
from router.control.supervisor.child import Child, Role
from router.control.supervisor.fanout import Fanout, command_waits
from router.control.supervisor.plan import Plan
from router.control.supervisor.supervisor import LoadFailed, StartError, Supervisor
from router.control.supervisor.watchdog import Watchdog
from router.control.topology.key_groups.regrouping import Regrouping
from router.control.topology.resizing.resizer import Growth
from router.control.topology.retry import MoveError
from router.control.topology.shard_ports.open_slots import OpenSlots
from router.control.topology.shard_ports.shard_nodes import Members
from router.control.topology.shard_ports.slot_assignment import Claims
from router.control.topology.slot_migration.colocation import Uniting
from router.control.topology.slot_migration.migrateslots import Migrations
from router.control.topology.slot_migration.mover import Moves
from router.control.topology.slot_migration.rebalancing import Rebalancing
from router.control.user_changes import UserChanges
from sessions.acl.renames import RenameError, renames_of
from sessions.cluster.messages import BOOT_VIEW
from sessions.net.tls_reload import CertificateWatcher

DRAIN_SECONDS_MAX: Final = 10.0
"""How long an exiting router waits for its pending file operations."""
STUCK_REPLICATOR_SECONDS: Final = 3
"""On a group's primary. Its successor delivers the writes that a failover would lose."""
LONG_START_SECONDS: Final = 2.0
"""If startup takes this long, the dashboard starts early to show the loading progress."""


@dataclass(frozen=True, slots=True)
class Startup:
    """The resources that router.main acquires before the event loop starts, and later releases."""

    listeners: Listeners
    members: Members
    place: LogPlace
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


async def serve(config: Config, program: Program, acl: Acl, startup: Startup) -> int:
    """Run the server. Returns the exit code, or REPLACED after an upgrade."""
    listeners, members = startup.listeners, startup.members
    place, supervision = startup.place, startup.supervision
    try:
        renames = renames_of(config.lines.get("rename-command", []), program.table)
    except RenameError as error:
        logger.critical("Invalid configuration: %s", error)
        return 1
    sharing = Sharing(config, acl) if config["sentinel-group"] else None
    if sharing is not None:
        await sharing.open(is_upgrade=startup.predecessor.lives)
    use_dataset(stored_dataset(place.path, Path(config["dir"]), Names.of(config.values)))
    shards, workers = config["shards"], config["io-workers"]
    recovery = Recovery(shards)
    refusals = Refusals()
    renew_marks()  # the launching process may have started other servers
    supervisor = Supervisor(
        Plan(
            directory=startup.directory,
            page=SharedPage(workers, shards),
            notes=Notes(ROOM_FOR_WORKERS + ROOM_FOR_SHARDS),
            hash_seed=os.urandom(16),
            run_id=os.urandom(20).hex(),
            slots=startup.slots,
            workers=workers,
            shards=shards,
            worker_main=program.worker_main,
            shard_main=program.shard_main,
            replicator_main=program.replicator_main,
            listeners=listeners.sockets,
            tls=startup.context,
            configuration=lambda: {
                **config.snapshot(),
                **replication.boot_settings,
                "appendonly": config["appendonly"] and rewriter.has_base,
                "log-place": str(place.path),
                "pinned-logs": {at: str(path) for at, path in rewriter.respawns.pinned.items()},
                "saved-in": [str(saver.files.saved_in[0]), saver.files.saved_in[1]],
                "restored": saver.files.is_restoring,
                "client-pause": pause.state,
                "monitored": feed.on,
                "held-slots": moves.holds.held,
                "users": acl.snapshot(),
                "renames": renames,
                "refusals": refusals.state,
                "open-slots": open_slots.state,
                "closing-slot": open_slots.closing,
                "dropped-slots": claims.state,
                BOOT_VIEW: None if node_data is None else node_data.shared_view,
            },
            on_request=lambda child, message: publisher.answer(child, message),
            on_doubt=recovery.begin_anew,
            keep_descriptors=startup.descriptors,
            title=partial(child_title, config),
            shard_listeners={
                index: listening.sockets for index, listening in enumerate(members.listeners)
            },
            nodes=members.nodes,
        )
    )
    recovery.settlement = supervisor.settlement
    recovery.skip_serials = supervisor.plan.page.skip_serials
    recovery.board = supervisor.plan.aof_board
    recovery.board.set_slot_map(map_checksum(startup.slots))
    recovery.board.may_roll_back = startup.predecessor.lives
    refusals.supervisor = supervisor
    scheduler = Scheduler()
    saver = Saver(config, supervisor, scheduler, refusals)
    moves = Moves(config, supervisor, scheduler, place)
    uniting = Uniting(config, moves)
    rewriter = Rewriter(config, supervisor, scheduler, saver, recovery, place)
    growth = Growth(config, supervisor, scheduler, saver, rewriter, recovery, moves, members)

    async def end_others() -> None:
        rewriter.abandon()
        await growth.stop()
        await moves.stop()

    saver.before_end = end_others
    dashboard = Dashboard(config)
    dashboard.open()
    router = RouterSettings(config, supervisor, dashboard)
    replication: Replication = Replication(
        config,
        supervisor,
        refusals,
        saver.barrier.client_pause,
        router.set_role,
    )
    losses = DataLoss(
        config,
        supervisor,
        refusals,
        replication,
        lambda: rewriter.is_on and rewriter.is_whole.is_set(),
    )
    audit = AofAudit(config, supervisor.plan, rewriter, losses.data_lost, losses.aof_reloaded)

    def process_ready(child: Child) -> None:
        audit.process_ready(child)
        if child.role is Role.SHARD:
            rewriter.respawns.shard_ready(child.index)
        replication.process_ready(child)

    def process_exited(child: Child, planned: bool) -> None:
        audit.process_exited(child)
        replication.process_exited(child, planned)
        losses.process_exited(child, planned)
        set_aside_unloadable(child, config, supervisor.plan, saver, rewriter, replication, losses)

    supervisor.plan.on_ready = process_ready
    supervisor.plan.on_exit = process_exited
    saver.position = replication.position
    continuity = Continuity(config, supervisor, replication, saver, rewriter)
    shutdown = Shutdown(config, saver, rewriter, continuity)
    endpoint = Endpoint(listeners, members, supervisor, config, startup.certificates)
    pause, feed = saver.barrier.client_pause, MonitorFeed(supervisor)
    fanout, users = Fanout(supervisor), UserChanges(supervisor, sharing)
    stats = ServerStats(config, program.table, fanout)
    growth.before_exit = stats.keep_stats_of
    restarts = Restarts(config, supervisor, scheduler, saver, rewriter, moves)
    regrouping = Regrouping(config, supervisor, scheduler, place, shutdown.begun)
    open_slots = OpenSlots(supervisor, moves)
    claims = Claims(supervisor, open_slots)
    moves.ownership.on_owners = claims.heed_owners
    bus = None
    node_data: NodeData | None = None
    if is_cluster_node(config.values):
        from router.control.bus.bus import Bus
        from router.control.bus.role import NodeRole

        node_data = NodeData(supervisor, moves)
        bus = Bus(config, supervisor, NodeRole(node_data, replication))
    blocks = AdminBlocks(
        supervisor,
        pause,
        replication.status,
        lambda: require_none(supervisor.plan.page),
        partial(scheduler.in_use, Resource.CONFIG),
    )
    resync = Resync(
        config,
        supervisor,
        scheduler,
        saver,
        rewriter,
        refusals,
        losses.data_lost,
        losses.data_replaced,
    )
    failover = Failover(replication)
    obstacles = Obstacles(
        config,
        supervisor,
        scheduler,
        saver,
        rewriter,
        refusals,
        moves,
        growth,
        shutdown,
        replication,
        resync,
        failover,
        regrouping,
    )
    reshaper = Reshaper(config, supervisor, scheduler, moves, growth, startup.mode, obstacles)
    configurator = Configurator(
        config,
        supervisor,
        scheduler,
        fanout,
        router,
        stats,
        acl,
        users,
        endpoint,
        Workers(supervisor),
        saver,
        rewriter,
        moves,
        growth,
        reshaper,
        replication,
        resync,
        bus,
    )

    def refresh() -> None:
        publisher.refresh()

    async def set_primary_port(is_open: bool) -> bool:
        async with scheduler.run(Operation.SET_PRIMARY_PORT):  # or drained workers would accept
            return not shutdown.begun.is_set() and await endpoint.set_primary_port(is_open)

    def set_leaving(is_leaving: bool) -> None:
        replication.is_leaving = is_leaving
        publisher.refresh()

    async def close_for_upgrade() -> None:
        if gate is not None:
            await endpoint.set_primary_port(False)
            gate.is_open = False

    member: Member | None = None
    has_gate = config["sentinel-group"] and config["primary-port"]
    gate = PortGate(replication, set_primary_port, refresh) if has_gate else None
    replication.member_fields = lambda: fields_without_group(config.values)
    if sharing is not None:
        set_port = gate.allow if gate else set_primary_port
        member = Member(config, replication, rewriter, supervisor, set_port, refresh)
        configure = partial(configurator.change, keeps_users=True)
        sharing.attach(
            Applier(sharing.state, supervisor, users.send_users, configure),
            replication,
            member.new_queries(),
            supervisor.plan.run_id,
            command_waits,
            refresh,
        )
        member.shared_fields = partial(getattr, sharing, "fields")
        shutdown.on_leaving = set_leaving
        restarts.step_aside = partial(step_aside, config, replication, member.hand_over)
        shutdown.hand_over = member.hand_over if config["handover-on-sigterm"] else None
        if not startup.predecessor.lives:  # an upgrade keeps the role
            replication.forget_role()
    if members.file is not None:
        claims.keep_in(members.file)

    def go_on() -> None:
        """Reacquire the data directory and ports after a failed upgrade."""
        plan = supervisor.plan
        with contextlib.suppress(OSError, LayoutError):  # the restart reports it
            place.find()
            write_anew(place.path, plan.slots, len(supervisor.shards), plan.shards)
        plan.shards = len(supervisor.shards)  # the AOFs are now named for this count
        recovery.begin_anew()  # the successor may have written to the AOFs
        members.go_on(config, supervisor.plan.slots)
        dashboard.open()
        write_pidfile(startup.pidfile)
        refusals.hold_during_load(is_replicated=replication.is_replicated)

    if startup.predecessor.lives:
        refusals.hold_during_load(is_replicated=replication.is_replicated)

    upgrade = Upgrade(
        config,
        supervisor,
        scheduler,
        saver,
        rewriter,
        shutdown,
        restarts,
        listeners,
        members,
        supervision,
        startup.predecessor,
        go_on,
        acl,
    )
    upgrade.close_primary_port = close_for_upgrade
    parts = Components(
        config=config,
        table=program.table,
        supervisor=supervisor,
        scheduler=scheduler,
        fanout=fanout,
        stats=stats,
        configurator=configurator,
        acl=acl,
        users=users,
        pause=pause,
        feed=feed,
        saver=saver,
        rewriter=rewriter,
        moves=moves,
        migrations=Migrations(moves),
        open_slots=open_slots,
        claims=claims,
        growth=growth,
        reshaper=reshaper,
        regrouping=regrouping,
        shutdown=shutdown,
        restarts=restarts,
        upgrade=upgrade,
        replication=replication,
        losses=losses,
        resync=resync,
        failover=failover,
        elections=member.elections if member else None,
        sharing=sharing,
        bus=bus,
        supervised_by=supervision.mode,
    )
    requests = Requests(Admin(parts), parts, recovery, refusals, uniting, node_data, blocks)
    publisher: Publisher = Publisher(parts, program, requests.answer)
    supervisor.plan.before_send = publisher.refresh
    supervisor.plan.locate_files = partial(follow_rename, parts)
    _handle_signals(shutdown)
    for number in startup.early_signals:
        shutdown.signalled(number)
    with contextlib.suppress(OSError):  # already logged, and not fatal
        router.adjust_oom_score(config.values)
    try:
        code = GO_ON
        while code == GO_ON:
            code = await _run_until(
                shutdown,
                config,
                supervisor,
                parts,
                refusals,
                dashboard,
                listeners.sockets,
                supervision,
                member,
                gate,
            )
        return code
    finally:
        await supervisor.close()
        if bus is not None:
            await bus.stop()
        await asyncio.gather(*(disk.drain(DRAIN_SECONDS_MAX) for disk in (DATA_DISK, CONFIG_DISK)))


async def _run_until(
    shutdown: Shutdown,
    config: Config,
    supervisor: Supervisor,
    parts: Components,
    refusals: Refusals,
    dashboard: Dashboard,
    listeners: list[Listener],
    supervision: Supervision,
    member: Member | None,
    gate: PortGate | None,
) -> int:

    logger.info("Server initialized")
    try:
        if parts["bus"] is not None:
            await parts["bus"].start(parts["upgrade"].predecessor.since)
    except StartError as error:
        logger.critical("The server cannot start: %s", error)
        return 1
    try:
        logged = parts["rewriter"].settle()
        shutdown.continuity.read_marker()
        parts["saver"].files.settle(parts["rewriter"].place.path, logged=logged)
        if len(supervisor.shards) == 1:
            parts["rewriter"].place.unnest()
        shutdown.continuity.restore(from_aof=logged)
    except (OSError, LayoutError) as error:
        logger.critical("Fatal error loading the DB: %s. Exiting.", error)
        return 1
    if parts["rewriter"].is_on and not logged and len(supervisor.shards) > 1:
        with contextlib.suppress(MoveError):  # the first slot move retries
            await parts["moves"].ownership.keep_map()  # for the AOF that is about to be created
    supervisor.plan.directory.set_loading(config["port"])
    starting = asyncio.ensure_future(supervisor.start(parts["upgrade"].resumption()))
    stopping = asyncio.ensure_future(shutdown.begun.wait())
    await asyncio.wait(
        [starting, stopping], timeout=LONG_START_SECONDS, return_when=asyncio.FIRST_COMPLETED
    )
    showing = asyncio.ensure_future(dashboard.run())
    await asyncio.wait([starting, stopping], return_when=asyncio.FIRST_COMPLETED)
    if starting.done():
        try:
            starting.result()
        except LoadFailed:
            return 1  # the shard has logged the reason as the last line, as Redis does
        except StartError as error:
            logger.critical("The server cannot start: %s", error)
            return 1
        parts["rewriter"].begin_serving()
        supervisor.plan.directory.set_loading(None)
        # Clients are already being served, so a script may keep a shard from answering this.
        starting = asyncio.ensure_future(_begin_serving(parts))
        await asyncio.wait([starting, stopping], return_when=asyncio.FIRST_COMPLETED)
    if starting.done():
        starting.result()
        say_ready(listeners, config["shards"], config["io-workers"])
        await parts["upgrade"].predecessor.relieve()
        supervisor.plan.aof_board.may_roll_back = False
        supervision.tell(STATUS_READY, READY)
        watchdog = Watchdog(
            supervisor,
            lambda: stuck_timeouts(config),
            lambda: config["health-grace-period"],
            lambda: parts["moves"].holds.held is not None,
            lambda: parts["replication"].is_replicated,
        )
        parts["replication"].on_update = watchdog.configure_health
        standing = None
        if member is not None:
            standing = StandingQuery(member.queries, parts["replication"], supervisor.plan.run_id)
            step_down = StepDown(config, supervisor, parts["replication"], standing)
            parts["replication"].replicator.defers_end = step_down.begin
        fence = StallFence(
            config,
            supervisor,
            parts["replication"],
            parts["pause"],
            lambda: parts["moves"].holds.awaits_shard,
            standing.ask if standing else None,
        )
        refusals.on_recovery = fence.confirm_role
        upkeep = (
            parts["stats"].sample(),
            watchdog.run(),
            SavePoints(config, supervisor, parts["scheduler"], refusals, parts["saver"]).run(),
            parts["replication"].run(),
            fence.run(),
            *(one.run() for one in (member, gate, parts["sharing"]) if one is not None),
            parts["rewriter"].run(),
            parts["configurator"].endpoint.certificates.run(
                parts["configurator"].reload_certificates
            ),
            Rebalancing(config, supervisor, parts["moves"]).run(),
            parts["reshaper"].run(),
            Following(
                config, supervisor, parts["replication"], parts["reshaper"], parts["regrouping"]
            ).run(),
            Driver(
                config, Meter(supervisor, parts["table"]), parts["reshaper"], parts["regrouping"]
            ).run(),
        )
        tasks = [showing, *map(asyncio.ensure_future, upkeep)]
        await stopping
        for task in tasks:
            task.cancel()
        parts["saver"].files.copy.cancel()
    else:
        showing.cancel()
        starting.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await starting
    if parts["bus"] is not None:
        await parts["bus"].stop()
    if parts["upgrade"].is_due:
        return await parts["upgrade"].hand_over()
    supervision.tell(STOPPING)
    logger.info("Closing client connections, then stopping workers and shards")
    for listener in listeners:  # refuse new clients instead of leaving them waiting
        listener.close()
    at_once = (shutdown.gives_up and supervisor.end_scripts()) or shutdown.saved
    await shutdown.continuity.stop_processes(shutdown.timeout_seconds, at_once=at_once)
    return 0


async def _begin_serving(parts: Components) -> None:
    await parts["saver"].files.loaded(skipped=parts["rewriter"].place.unloaded == RDB)
    await parts["replication"].begin_serving()
    if parts["bus"] is not None:
        await parts["bus"].loaded()
    await parts["saver"].begin()


def stuck_timeouts(config: Config) -> dict[str, int]:
    """Return, by role, the seconds after which a stuck process is killed; 0 means never."""
    seconds = {role: int(config[f"{role}-stuck-timeout"]) for role in ("worker", "shard")}
    if config["sentinel-group"] and not config["replicaof"]:
        return {**seconds, "replicator": min(seconds["worker"], STUCK_REPLICATOR_SECONDS)}
    return {**seconds, "replicator": seconds["worker"]}


def _handle_signals(shutdown: Shutdown) -> None:
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, shutdown.signalled, number)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    signal.signal(signal.SIGPIPE, signal.SIG_IGN)
