"""The console script shardis-server: the router process.

    arguments and file -> log -> listening sockets -> page, directory -> shards, workers -> serve

It imports everything once, so that the processes it forks are ready within milliseconds, and it
neither starts a thread nor touches ZeroMQ, so that it can fork again whenever one of them dies.
The listening sockets come before the expensive imports: a port in use is said at once.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import socket
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from actors.system.descriptors import DIRECTIVES as DESCRIPTORS
from actors.system.descriptors import TooFewDescriptors, allow_clients, clients_at_start
from actors.system.diagnosis import apply_diagnosis, keep_crash_reports
from cluster.slot_map import Slots, first_slots, write_anew
from persistence.files.layout import LayoutError
from protocol.version import REDIS_VERSION, SHARDIS_VERSION
from router.command_line import Finished, read_command_line
from router.common import log
from router.common.directory import private_directory
from router.common.listeners import ListenError, Listeners, check_backlog, describe
from router.common.log import logger
from router.common.system import LOGGED_ELSEWHERE, warnings
from router.config import Config, set_failed
from router.config.directives import BY_NAME
from router.config.sizing import resolve_sizing
from router.control.durability.log_place import LogPlace
from router.control.lifecycle.shutdown import Shutdown
from router.control.lifecycle.succession import GO_ON, REPLACED, Predecessor
from router.control.process.oom import OomScore
from router.control.process.supervision import READY, STATUS_READY, STOPPING, Supervision
from router.control.process.titles import TemplateError, child_title, expand, name_router
from router.control.topology.members import Members
from router.control.topology.stored import stored_shards

if TYPE_CHECKING:
    from actors.ipc.boot import Boot
    from actors.ipc.listening import Listener
    from protocol.commands import CommandTable
    from router.control.admin import Admin
    from router.control.process.dashboard import Dashboard
    from router.control.supervisor.supervisor import Child, Supervisor

DEFAULT_PIDFILE: Final = "/var/run/redis.pid"
"""Of a daemon that is not told another, as redis-server's: who replaces it looks there."""
LONG_START_SECONDS: Final = 2.0
"""After so long the dashboard starts, too, and shows how far the data are."""


@dataclass(frozen=True, slots=True)
class Program:
    """What the processes run; tests put small mains in its place."""

    worker_main: Callable[[Boot], None]
    shard_main: Callable[[Boot], None]
    table: CommandTable


def load_program() -> Program:
    """The server itself. Imports everything that workers and shards will need."""
    from protocol.table import NativeTable
    from router.table import full_table
    from router.worker.worker import worker_main
    from shards.process.main import shard_main

    table = full_table()
    native = NativeTable(table)
    return Program(partial(worker_main, table=native), partial(shard_main, table=native), table)


def main(arguments: Sequence[str] | None = None, load: Callable[[], Program] = load_program) -> int:
    """Run the server until it is told to stop; the exit code."""
    try:
        config = read_command_line(sys.argv[1:] if arguments is None else arguments)
    except Finished as finished:
        return finished.show()
    return run(config, load)


def run(config: Config, load: Callable[[], Program]) -> int:
    """Everything after the configuration is known; the exit code."""
    try:
        handler = log.set_up(config["logfile"])
    except OSError as error:
        print(f"Can't open the log file: {error.strerror}", file=sys.stderr)
        return 1
    early: list[signal.Signals] = []  # signals from before there is a loop to handle them
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda received, _: early.append(signal.Signals(received)))
    supervision = Supervision(config.show("supervised"))
    background = config["daemonize"] and not supervision
    if background:
        _become_daemon()
        handler = log.set_up(config["logfile"])  # the daemon, not its parent, is the M of the log
    if config["syslog-enabled"]:
        log.add_syslog(config["syslog-ident"], config.show("syslog-facility"))
    kept = keep_crash_reports(config["logfile"])
    apply_diagnosis(config.values)
    logger.info("oO0OoO0OoO0Oo shardis is starting oO0OoO0OoO0Oo")
    logger.info(
        "shardis version=%s, Redis version=%s, bits=64, pid=%d, just started",
        SHARDIS_VERSION,
        REDIS_VERSION,
        os.getpid(),
    )
    for remark in config.remarks:
        logger.warning("%s", remark)
    if config.file or len(sys.argv) > 1:
        logger.info("Configuration loaded")
    else:
        logger.warning(
            "Warning: no config file specified, using the defaults. Give one with %s "
            "/path/to/shardis.conf",
            sys.argv[0],
        )
    for name, problem in warnings(config.values):
        if name not in LOGGED_ELSEWHERE:
            logger.warning("WARNING %s (ignore-warnings %s)", problem, name)
    for name in config.accepted:
        logger.warning("%s is accepted, but has no effect in this version", name)
    name_router(config, config["proc-title-template"])
    _show_logo(config, handler)
    predecessor = Predecessor.found()
    listeners = Listeners(predecessor.sockets)
    members = Members(inherited=predecessor.sockets)
    try:
        config.values["maxclients"] = clients_at_start(config["maxclients"], config.values)
        context = _tls_context(config)
        check_backlog(config["tcp-backlog"])
        listeners.open(config.values)
        load = predecessor.wait_for_turn(load, config)
        place = LogPlace(config)
        place.find()
        _keep_stored_shards(config, place)
        slots = first_slots(place.path, config["shards"])
        members.open(config, slots)
        predecessor.forget_unused([listeners, *members.listeners])
    except (TooFewDescriptors, ListenError):
        members.close()
        return 1
    except (OSError, LayoutError) as error:
        logger.critical("The data can't be found: %s", error)
        members.close()
        return 1
    # The listening sockets come first: a server that cannot have its port must not take the pid
    # file of the one that has it.
    pidfile = config["pidfile"] or (DEFAULT_PIDFILE if background else "")
    pidfile = _write_pidfile(pidfile)
    code = 1
    try:
        program = load()
        with contextlib.ExitStack() as stack:
            try:
                directory = stack.enter_context(private_directory())
            except OSError as error:
                logger.critical("There can be no directory for the processes' sockets: %s", error)
                return 1
            code = asyncio.run(
                _serve(
                    config,
                    program,
                    listeners,
                    members,
                    place,
                    slots,
                    context,
                    directory,
                    kept,
                    supervision,
                    early,
                    predecessor,
                    pidfile,
                )
            )
    finally:
        members.close()
        # Else the pid file and the unix socket are those of the other server.
        has_names = code != REPLACED and not predecessor.lives
        if pidfile and has_names:
            if code == 0:
                logger.info("Removing the pid file.")
            with contextlib.suppress(OSError):
                os.unlink(pidfile)
        listeners.close(config.values if has_names else {"unixsocket": ""})
    if code == REPLACED:
        return 0
    if code == 0:
        logger.warning("shardis is now ready to exit, bye bye...")
    return code


def _keep_stored_shards(config: Config, place: LogPlace) -> None:
    """With `shards 0`, use the count of the data directory. Raises TooFewDescriptors."""
    default = config["shards"]
    resolve_sizing(config, stored_shards(config, place))
    if config["shards"] != default:
        logger.info("Keeping the shard count of the data directory: %d", config["shards"])
        config.values["maxclients"] = clients_at_start(config["maxclients"], config.values)


async def _serve(
    config: Config,
    program: Program,
    listeners: Listeners,
    members: Members,
    place: LogPlace,
    slots: Slots,
    context: Any,
    directory: str,
    descriptors: frozenset[int],
    supervision: Supervision,
    early_signals: list[signal.Signals],
    predecessor: Predecessor,
    pidfile: str,
) -> int:
    from actors.ipc.control import Message
    from actors.ipc.notes import Notes
    from actors.ipc.page import ROOM_FOR_SHARDS, ROOM_FOR_WORKERS, SharedPage
    from router.acl.users import UsersError
    from router.control.admin import Admin
    from router.control.clients.refusals import Refusals, log_failure
    from router.control.durability.libraries import libraries_beside
    from router.control.durability.recovery import OPERATIONS, Recovery
    from router.control.durability.rewriting import Rewriter
    from router.control.durability.saving import Saver
    from router.control.lifecycle.endpoint import Endpoint
    from router.control.lifecycle.upgrading import Upgrade
    from router.control.process.dashboard import Dashboard
    from router.control.supervisor.supervisor import Plan, Role, Supervisor
    from router.control.topology.growth import Growth
    from router.control.topology.moves import Moves
    from router.control.topology.uniting import Uniting
    from sessions.acl.renames import RenameError, renames_of

    def requested(child: Child, message: Message) -> Any:
        if message.get("op") == "admin":
            message["caller"]["process"] = child
            return supervisor.to_its_end(admin.dispatch(message))
        if message.get("op") == "move-keys":
            return supervisor.to_its_end(admin.open_slots.move_keys(message))
        if message.get("op") == "others-keys":
            return admin.open_slots.others_keys(child.index, message)
        if message.get("op") == "find-client":
            return admin.redirections.find(message["id"])
        if message.get("op") == "redirect":
            admin.redirections.send(child, message)
            return None
        if message.get("op") == "feed-due":
            admin.feed.due.set()
            return None
        if message.get("op") == "unite":
            uniting.unite(message["slots"], message["shard"])
            return None
        if message.get("op") == "libraries":
            return libraries_beside(supervisor, child)
        if message.get("op") in OPERATIONS:
            return recovery.answer(child, message)
        if message.get("op") == "flushed":
            saver.flushed(child, message["changes"])
            return None
        if message.get("op") == "save-flushed":
            return saver.save_flushed(patiently=child.role is Role.WORKER)
        if message.get("op") == "log-lost":
            rewriter.distrust()
            return None
        if message.get("op") == "log-problem":
            return refusals.refuse_writes(f"aof {child.index}", log_failure(message["error"]))
        raise ValueError(f"{child.name} asks for {message.get('op')!r}")

    try:
        renames = renames_of(config.lines.get("rename-command", []), program.table)
    except RenameError as error:
        logger.critical("The configuration can't be followed: %s", error)
        return 1
    shards, workers = config["shards"], config["io-workers"]
    recovery = Recovery(shards)
    refusals = Refusals()
    supervisor = Supervisor(
        Plan(
            directory=directory,
            page=SharedPage(workers, shards),
            notes=Notes(ROOM_FOR_WORKERS + ROOM_FOR_SHARDS),
            hash_seed=os.urandom(16),
            run_id=os.urandom(20).hex(),
            slots=slots,
            workers=workers,
            shards=shards,
            worker_main=program.worker_main,
            shard_main=program.shard_main,
            listeners=listeners.sockets,
            tls=context,
            configuration=lambda: {
                **config.snapshot(),
                "appendonly": config["appendonly"] and rewriter.has_base,
                "log-place": str(place.path),
                "saved-in": [str(saver.saved_in[0]), saver.saved_in[1]],
                "client-pause": admin.pause.state,
                "monitored": admin.feed.on,
                "held-slots": moves.holds.held,
                "users": admin.acl.snapshot(),
                "renames": renames,
                "refusals": refusals.state,
                "open-slots": admin.open_slots.state,
                "closing-slot": admin.open_slots.closing,
                "dropped-slots": admin.claims.state,
            },
            on_request=requested,
            on_doubt=recovery.begin_anew,
            on_shard_ready=recovery.shard_ready,
            keep_descriptors=descriptors,
            title=partial(child_title, config),
            shard_listeners={
                index: listening.sockets for index, listening in enumerate(members.listeners)
            },
            nodes=members.nodes,
        )
    )
    recovery.settlement = supervisor.settlement
    refusals.supervisor = supervisor
    saver = Saver(config, supervisor, refusals)
    moves = Moves(config, supervisor, saver, place)
    uniting = Uniting(config, moves)
    rewriter = Rewriter(config, supervisor, saver, recovery, place)
    growth = Growth(config, supervisor, saver, rewriter, recovery, moves, members)

    async def end_others() -> None:
        rewriter.abandon()
        await growth.stop()
        await moves.stop()

    saver.before_end = end_others
    shutdown = Shutdown(config, saver, rewriter)
    dashboard = Dashboard(config)
    dashboard.open()
    router = RouterSettings(config, supervisor, dashboard)
    endpoint = Endpoint(listeners, members, supervisor, config)
    try:
        admin = Admin(
            config,
            program.table,
            supervisor,
            router.apply,
            shutdown,
            endpoint,
            saver,
            rewriter,
            moves,
            growth,
        )
    except UsersError as error:
        logger.critical("Aborting the start because of ACL errors: %s", error)
        return 1
    if members.file is not None:
        admin.claims.keep_in(members.file)

    def go_on() -> None:
        """No other server has taken over: have again what it was to have."""
        plan = supervisor.plan
        with contextlib.suppress(OSError, LayoutError):  # the start will say so
            place.find()
            write_anew(place.path, plan.slots, len(supervisor.shards), plan.shards)
        plan.shards = len(supervisor.shards)  # the logs are named by it from now on
        members.go_on(config, supervisor.plan.slots)
        dashboard.open()
        _write_pidfile(pidfile)

    admin.upgrade = Upgrade(
        config,
        supervisor,
        saver,
        rewriter,
        shutdown,
        admin.restarts,
        listeners,
        members,
        supervision,
        predecessor,
        go_on,
    )
    _handle_signals(shutdown)
    for number in early_signals:
        shutdown.signalled(number)
    with contextlib.suppress(OSError):  # logged; a server that cannot be adjusted serves
        router.adjust_oom_score(config.values)
    try:
        code = GO_ON
        while code == GO_ON:
            code = await _run_until(
                shutdown, config, supervisor, admin, dashboard, listeners.sockets, supervision
            )
        return code
    finally:
        supervisor.kill()  # children ignore SIGTERM: none may be left to be waited for at exit


async def _run_until(
    shutdown: Shutdown,
    config: Config,
    supervisor: Supervisor,
    admin: Admin,
    dashboard: Dashboard,
    listeners: list[Listener],
    supervision: Supervision,
) -> int:
    from router.control.supervisor.supervisor import LoadFailed, StartError
    from router.control.supervisor.watchdog import Watchdog
    from router.control.topology.rebalancing import Rebalancing

    logger.info("Server initialized")
    try:
        logged = admin.rewriter.settle()
        admin.saver.settle(admin.rewriter.place.path, logged=logged)
    except (OSError, LayoutError) as error:
        logger.critical("Fatal error loading the DB: %s. Exiting.", error)
        return 1
    starting = asyncio.ensure_future(supervisor.start())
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
            return 1  # the shard has said why, as redis-server does, in its last line
        except StartError as error:
            logger.critical("The server cannot start: %s", error)
            return 1
        admin.rewriter.begin_serving()
        await admin.saver.begin()
        _say_ready(listeners, config["shards"], config["io-workers"])
        await admin.upgrade.predecessor.relieve()
        supervision.tell(STATUS_READY, READY)
        watchdog = Watchdog(supervisor, lambda: stuck_timeouts(config))
        upkeep = (
            admin.sample(),
            watchdog.run(),
            admin.saver.run(),
            admin.rewriter.run(),
            Rebalancing(config, supervisor, admin.moves).run(),
        )
        tasks = [showing, *map(asyncio.ensure_future, upkeep)]
        await stopping
        for task in tasks:
            task.cancel()
    else:
        showing.cancel()
        starting.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await starting
    if admin.upgrade.is_due:
        return await admin.upgrade.hand_over()
    supervision.tell(STOPPING)
    logger.info("Ending the processes: clients first, then workers, then shards")
    for listener in listeners:  # whoever comes now is refused, and does not wait for nothing
        listener.close()
    at_once = (shutdown.gives_up and supervisor.end_scripts()) or shutdown.saved
    await supervisor.stop(shutdown.timeout_seconds, at_once=at_once)
    return 0


class RouterSettings:
    """What the router itself does about its directives."""

    def __init__(self, config: Config, supervisor: Supervisor, dashboard: Dashboard) -> None:
        self._config = config
        self._supervisor = supervisor
        self._dashboard = dashboard
        self._oom_score = OomScore()

    def apply(self, changes: dict[str, Any]) -> None:
        """Act on changed directives, all or none of them. Raises SetError."""
        causes = [name for name in changes if name in DESCRIPTORS]
        if causes:
            settings = {**self._config.values, **changes}
            allowed = allow_clients(settings["maxclients"], settings)
            if settings["maxclients"] > allowed:
                raise set_failed(
                    causes[0],
                    "The operating system is not able to handle the specified number of clients, "
                    f"try with {allowed}",
                )
        if "proc-title-template" in changes:
            try:
                expand(changes["proc-title-template"], self._config, "")
            except TemplateError:
                raise set_failed(
                    "proc-title-template",
                    "template format is invalid or contains unknown variables",
                ) from None
        adjusted = [name for name in ("oom-score-adj", "oom-score-adj-values") if name in changes]
        if adjusted:
            try:
                self.adjust_oom_score({**self._config.values, **changes})
            except OSError:
                with contextlib.suppress(OSError):
                    self.adjust_oom_score(self._config.values)
                raise set_failed(
                    adjusted[0], "Failed to set current oom_score_adj. Check server logs."
                ) from None
        self._dashboard.apply(changes)
        # From here on nothing fails.
        if "proc-title-template" in changes:
            name_router(self._config, changes["proc-title-template"])
        apply_diagnosis(changes)

    def adjust_oom_score(self, values: dict[str, Any]) -> None:
        """Apply `oom-score-adj` to all processes. Raises OSError, having logged it."""
        mode, numbers = (
            BY_NAME[name].kind.show(values[name])
            for name in ("oom-score-adj", "oom-score-adj-values")
        )
        self._oom_score.apply(mode, numbers, [os.getpid(), *self._supervisor.pids()])


def stuck_timeouts(config: Config) -> dict[str, int]:
    """After how many seconds a stuck process is killed, by its role; 0: never."""
    return {role: int(config[f"{role}-stuck-timeout"]) for role in ("worker", "shard")}


def _say_ready(listeners: list[Listener], shards: int, workers: int) -> None:
    endpoints = [describe(listener) for listener in listeners]
    for kind in dict.fromkeys(one.kind for one in listeners):
        logger.info("Ready to accept connections %s", kind)
    first = listeners[0]
    if first.family == socket.AF_UNIX:
        how = f"redis-cli -s {endpoints[0]}"
    else:
        host, port = first.getsockname()[:2]
        reach = "" if host in ("127.0.0.1", "0.0.0.0", "::") else f"-h {host} "
        how = f"redis-cli {reach}-p {port}" + " --tls" * (first.kind == "tls")
    logger.info(
        "%d shard%s and %d I/O worker%s behind %s; connect with: %s",
        shards,
        "s" * (shards != 1),
        workers,
        "s" * (workers != 1),
        ", ".join(endpoints),
        how,
    )


def _handle_signals(shutdown: Shutdown) -> None:
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, shutdown.signalled, number)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    signal.signal(signal.SIGPIPE, signal.SIG_IGN)


def _tls_context(config: Config) -> Any:
    """The context of tls-port, or None without one. Raises ListenError."""
    if not config["tls-port"]:
        return None
    from sessions.net.tls_context import TlsError, server_context

    try:
        return server_context(config.values)
    except TlsError:
        logger.warning("Failed to configure TLS. Check logs for more info.")
        raise ListenError("tls") from None


LOGO: Final = r"""
         __
   _____/ /_
  / ___/ __ \    {version} (Redis {redis}), 64 bit
 (__  ) / / /
/____/_/ /_/     Running in {mode} mode
   ardis         Port: {port}
                 PID: {pid}

"""


def _show_logo(config: Config, handler: log.LineHandler) -> None:
    """A logo where a person looks on, or where it is asked for; else a line of the log."""
    mode = "cluster" if config.values.get("cluster-enabled") else "standalone"
    port = config["port"] or config.values.get("tls-port", 0)
    watched = not config["syslog-enabled"] and not config["logfile"] and os.isatty(1)
    if not (config["always-show-logo"] or watched):
        logger.info("Running mode=%s, port=%d.", mode, port)
    elif logger.isEnabledFor(logging.INFO):
        handler.write(
            LOGO.format(
                version=SHARDIS_VERSION,
                redis=REDIS_VERSION,
                mode=mode,
                port=port,
                pid=os.getpid(),
            )
        )


def _become_daemon() -> None:
    if os.fork():
        os._exit(0)
    os.setsid()
    null = os.open(os.devnull, os.O_RDWR)
    for descriptor in (0, 1, 2):
        os.dup2(null, descriptor)
    if null > 2:
        os.close(null)


def _write_pidfile(path: str) -> str:
    """Write the pid file; its absolute path, or "" if there is none to remove."""
    if not path:
        return ""
    try:
        Path(path).write_text(f"{os.getpid()}\n")
    except OSError as error:
        logger.warning("Failed to write PID file: %s", error.strerror)
        return ""
    return os.path.abspath(path)


if __name__ == "__main__":
    sys.exit(main())
