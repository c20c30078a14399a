"""Runs the components of the control process, from startup until shutdown or upgrade."""

from __future__ import annotations

import asyncio
import contextlib
import signal
from collections.abc import Awaitable, Iterable
from functools import partial
from pathlib import Path
from typing import Final

from actors.system.disk_queue import CONFIG_DISK, DATA_DISK
from actors.system.orphans import reap_orphans
from persistence.directory import Names, stored_dataset
from persistence.files.identity import use_dataset
from persistence.files.layout import LayoutError
from persistence.files.unloaded import RDB
from router.acl.users import Acl
from router.common.log import logger
from router.config import Config
from router.control.assembly import Assembly, Startup
from router.control.durability.errors import SaveError
from router.control.durability.snapshots.save_points import SavePoints
from router.control.durability.startup import release_space
from router.control.group.membership.stalls import StallFence
from router.control.group.membership.standing import StandingQuery
from router.control.group.membership.stepping_down import StepDown
from router.control.lifecycle.shutdown import Shutdown
from router.control.lifecycle.upgrade_new import GO_ON
from router.control.process.banner import say_ready
from router.control.process.supervision import READY, STATUS_READY, STOPPING
from router.control.program import Program
from router.control.shape.driver import Driver
from router.control.shape.following import Following
from router.control.supervisor.process import ChildProcess
from router.control.supervisor.supervisor import LoadFailed, StartError
from router.control.supervisor.watchdog import Watchdog
from router.control.topology.retry import MoveError
from router.control.topology.slot_migration.rebalancing import Rebalancing
from sessions.acl.renames import RenameError, renames_of
from shards.series_tables.label_weights import renew_weights
from shards.series_tables.links import renew_marks

DRAIN_SECONDS_MAX: Final = 10.0
"""How long an exiting router waits for its pending file operations."""
STUCK_REPLICATOR_SECONDS: Final = 3
"""How long the replicator of a sentinel group's primary may be stuck before it is killed.

The limit is short, so that a new replicator sends the pending writes before a failover loses them.
"""
LONG_START_SECONDS: Final = 2.0
"""If startup takes this long, the dashboard starts early to show the loading progress."""


async def serve(config: Config, program: Program, acl: Acl, startup: Startup) -> int:
    """Run the server. Return the exit code, or REPLACED if an upgraded server has taken over."""
    try:
        renames = renames_of(config.lines.get("rename-command", []), program.table)
    except RenameError as error:
        logger.critical("Invalid configuration: %s", error)
        return 1
    sharing = None
    if config["sentinel-group"]:
        from router.control.group.shared_config.sharing import ForeignRecord, Sharing

        sharing = Sharing(config, acl)
        try:
            await sharing.open(is_upgrade=startup.predecessor.lives)
        except ForeignRecord as error:
            logger.critical("Cannot start: %s", error)
            return 1
    use_dataset(stored_dataset(startup.place.path, Path(config["dir"]), Names.of(config.values)))
    renew_marks()  # the launching process may have started other servers
    renew_weights()
    server = Assembly(config, program, acl, startup, renames, sharing)
    _handle_signals(server.shutdown)
    for number in startup.early_signals:
        server.shutdown.signalled(number)
    with contextlib.suppress(OSError):  # already logged, and not fatal
        server.settings.adjust_oom_score(config.values)
    try:
        while (code := await _run(server)) == GO_ON:
            pass  # an upgrade has failed, so start again
        return code
    finally:
        await server.supervisor.close()
        if server.bus is not None:
            await server.bus.stop()
        await asyncio.gather(*(disk.drain(DRAIN_SECONDS_MAX) for disk in (DATA_DISK, CONFIG_DISK)))


async def _run(server: Assembly) -> int:
    """Start the child processes, serve clients until a shutdown or upgrade, and stop them.

    Return the exit code, or REPLACED after a successful upgrade, or GO_ON after a failed one.
    """
    config, startup, supervisor = server.config, server.startup, server.supervisor
    logger.info("Server initialized")
    if not await _prepare(server):
        return 1
    supervisor.plan.directory.set_loading(config["port"])
    starting = asyncio.ensure_future(
        supervisor.start(server.upgrade.resumption(), partial(_store_loaded, server))
    )
    stopping = asyncio.ensure_future(server.shutdown.begun.wait())
    await asyncio.wait(
        [starting, stopping], timeout=LONG_START_SECONDS, return_when=asyncio.FIRST_COMPLETED
    )
    showing = asyncio.ensure_future(server.dashboard.run())
    await asyncio.wait([starting, stopping], return_when=asyncio.FIRST_COMPLETED)
    if starting.done():
        try:
            starting.result()
        except LoadFailed:
            return 1  # the shard has logged the reason as the last line, as Redis does
        except StartError as error:
            logger.critical("The server cannot start: %s", error)
            return 1
        server.rewriter.begin_serving()
        supervisor.plan.directory.set_loading(None)
        # Clients are already being served, so a busy script can block this step. Run it as a task
        # that a shutdown can cancel.
        starting = asyncio.ensure_future(_begin_serving(server))
        await asyncio.wait([starting, stopping], return_when=asyncio.FIRST_COMPLETED)
    if starting.done():
        starting.result()
        say_ready(startup.listeners.sockets, config["shards"], config["io-workers"])
        await startup.predecessor.relieve()
        server.saver.files.discard_transient()
        startup.supervision.tell(STATUS_READY, READY)
        tasks = [showing, *map(asyncio.ensure_future, _background_loops(server))]
        await stopping
        for task in tasks:
            task.cancel()
        server.saver.files.copy.cancel()
    else:
        showing.cancel()
        starting.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await starting
    return await _stop(server)


async def _prepare(server: Assembly) -> bool:
    """Start the cluster bus, and prepare the data files for loading.

    On failure, log the reason and return False.
    """
    rewriter, shards = server.rewriter, server.supervisor.shards
    try:
        if server.bus is not None:
            await server.bus.start(server.startup.predecessor.since)
    except StartError as error:
        logger.critical("The server cannot start: %s", error)
        return False
    server.audit.begin_start()
    try:
        logged = rewriter.settle()
        server.shutdown.continuity.read_marker()
        server.saver.files.settle(rewriter.place.path, logged=logged)
        if len(shards) == 1:
            rewriter.place.unnest()
        server.shutdown.continuity.restore(from_aof=logged)
    except (OSError, LayoutError) as error:
        logger.critical("Fatal error loading the DB: %s. Exiting.", error)
        return False
    if rewriter.is_on and not logged and len(shards) > 1:
        with contextlib.suppress(MoveError):  # the first slot move retries
            await server.moves.ownership.keep_map()  # for the AOF that is about to be created
    return True


async def _store_loaded(server: Assembly) -> None:
    """Write the loaded data in the form that `appendonly` selects, if it came from the other."""
    try:
        await server.rewriter.finish_restore()
    except SaveError as error:
        raise StartError(
            f"cannot store the restored data ({error}). The restored AOF is intact. "
            f"Check the free space and permissions in {server.config['dir']}"
        ) from None
    try:
        await server.rewriter.write_first()
    except SaveError as error:
        await DATA_DISK.run(release_space, server.rewriter.place.path, server.config)
        raise StartError(
            f"cannot create the AOF from the snapshot ({error}). The snapshot is intact. Check the "
            f"free space and permissions in {server.config['dir']}, or start with --appendonly no"
        ) from None


async def _begin_serving(server: Assembly) -> None:
    await server.saver.files.loaded(skipped=server.rewriter.place.unloaded == RDB)
    await server.replication.begin_serving()
    if server.bus is not None:
        await server.bus.loaded()
    await server.saver.begin()


def _background_loops(server: Assembly) -> Iterable[Awaitable[None]]:
    """Return the background coroutines that run for as long as the server serves clients."""
    config, supervisor, replication = server.config, server.supervisor, server.replication
    holds, shape = server.moves.holds, (server.reshaper, server.regrouping)
    # Components are built here, not in `Assembly`, so that they cannot act while the data is
    # loading, and start afresh after a failed upgrade.
    watchdog = Watchdog(
        supervisor,
        lambda: stuck_timeouts(config),
        lambda: config["health-grace-period"],
        lambda: holds.held is not None,
        lambda: replication.is_replicated,
    )
    replication.on_update = watchdog.configure_health
    ask = None
    if server.member is not None:
        standing = StandingQuery(server.member.queries, replication)
        ask = standing.ask
        replication.replicator.defers_end = StepDown(
            config, supervisor, replication, standing
        ).begin
    fence = StallFence(
        config, supervisor, replication, server.pause, lambda: holds.awaits_shard, ask
    )
    server.refusals.on_recovery = fence.confirm_role
    return (
        server.stats.sample(),
        server.memory.run(),
        server.auto_maxmemory.run(),
        watchdog.run(),
        reap_orphans(lambda pid: pid in ChildProcess.unreaped or pid == server.dashboard.pid),
        SavePoints(*server.core, server.refusals, server.saver).run(),
        replication.run(),
        fence.run(),
        server.health_monitor.run(),
        *(one.run() for one in (server.member, server.gate, server.sharing) if one is not None),
        server.rewriter.run(),
        server.startup.certificates.run(server.configurator.reload_certificates),
        Rebalancing(config, supervisor, server.moves).run(),
        server.reshaper.run(),
        Following(config, supervisor, replication, *shape).run(),
        Driver(config, server.meter, server.placement, *shape).run(),
    )


async def _stop(server: Assembly) -> int:
    shutdown = server.shutdown
    if server.bus is not None:
        await server.bus.stop()
    if server.upgrade.is_due:
        return await server.upgrade.hand_over()
    server.startup.supervision.tell(STOPPING)
    logger.info("Closing client connections, then stopping workers and shards")
    # Refuse new clients, which would otherwise hang in the listen backlog.
    for listener in server.startup.listeners.sockets:
        listener.close()
    at_once = (shutdown.gives_up and server.supervisor.end_scripts()) or shutdown.saved
    await shutdown.continuity.stop_processes(shutdown.timeout_seconds, at_once=at_once)
    return 0


def stuck_timeouts(config: Config) -> dict[str, int]:
    """Return, by role, the seconds after which a stuck process is killed; 0 means never."""
    seconds = {"worker": config["worker-stuck-timeout"], "shard": config["shard-stuck-timeout"]}
    if config["sentinel-group"] and not config["replicaof"]:
        return {**seconds, "replicator": min(seconds["worker"], STUCK_REPLICATOR_SECONDS)}
    return {**seconds, "replicator": seconds["worker"]}


def _handle_signals(shutdown: Shutdown) -> None:
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, shutdown.signalled, number)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    signal.signal(signal.SIGPIPE, signal.SIG_IGN)
