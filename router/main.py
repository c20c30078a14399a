"""The entry point of shardis-server. This process becomes the router, which forks all others.

1. Read the arguments and the config file, and open the log.
2. Bind the listening sockets. Doing this early reports a port conflict without delay.
3. Import the workers' and shards' code. That is slow, but lets a forked child start in
   milliseconds. Features that most servers do not use are imported where they are set up.
4. Create the shared memory and the directory for IPC sockets.
5. Fork the shards and workers, and run until shutdown.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import signal
import sys
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from actors.system.collation import accepts_locale
from actors.system.container import STATED, has_memory_limit, memory_bytes
from actors.system.descriptors import (
    TooFewDescriptors,
    clients_at_start,
    reserved_descriptors,
    router_descriptors,
)
from actors.system.diagnosis import apply_diagnosis, keep_crash_reports
from actors.system.immortal import immortalize
from actors.system.process import disable_huge_pages, use_one_arena
from cluster.slot_map import first_slots
from persistence.files.layout import LayoutError
from persistence.files.mode_file import Mode
from persistence.files.ownership import DirectoryInUse
from protocol.commands import Command, CommandTable
from protocol.settings.cluster_mode import is_cluster_node
from protocol.version import REPORTED
from router.acl.users import Acl, UsersError
from router.command_line import Finished, read_command_line
from router.common import log
from router.common.daemon import become_daemon, write_pidfile
from router.common.directory import private_directory
from router.common.ignored_password import ignored_password
from router.common.listeners import ListenError, Listeners, check_backlog
from router.common.log import logger
from router.common.system import startup_obstacle, unwritable_directory
from router.config import Config
from router.config.auto_memory import (
    TooLittleMemory,
    automatic_maxmemory,
    is_automatic,
    log_automatic_maxmemory,
)
from router.config.image import FLAVOR, IS_DROP_IN
from router.config.sizing import default_shards
from router.control.bus.striping import stripe_new_node
from router.control.durability.aof.location import AofLocation
from router.control.lifecycle.runtime_state import RuntimeState
from router.control.lifecycle.upgrade_new import REPLACED, VARIABLE, Predecessor, UpgradeError
from router.control.process.banner import log_startup, show_logo
from router.control.process.supervision import Supervision
from router.control.process.titles import name_router
from router.control.program import Program
from router.control.shape.mode import ShardMode
from router.control.topology.key_groups.startup import choose_key_groups
from router.control.topology.shard_ports.shard_nodes import ShardNodes
from sessions.net.tls_reload import CertificateWatcher

if TYPE_CHECKING:
    from actors.ipc.boot import Boot
    from protocol.table import NativeTable

DEFAULT_PIDFILE: Final = "/var/run/redis.pid"
"""The default pid file of a daemon. It is redis-server's, so existing init scripts find it."""


def load_program(config: Config) -> Program:
    """Import the child processes' code, and return their entry points and the command table."""
    from protocol.table import NativeTable
    from router.control.commands.membership import routed_to_bus
    from router.control.commands.sharing import routed_to_group
    from router.control.info.rendering import InfoSections
    from router.table import as_before_8, as_of_74, full_table
    from router.worker.worker import worker_main
    from shards.process.main import shard_main

    table = full_table()
    if REPORTED.has_74:
        table = CommandTable(map(as_of_74, table))
    if REPORTED.is_74:
        table = CommandTable(map(as_before_8, table))
    if is_cluster_node(config.values):
        table = routed_to_bus(table)
    native = for_clients = NativeTable(table)
    if config["sentinel-group"]:
        table = routed_to_group(table)
        for_clients = NativeTable(table)
    return Program(
        partial(worker_main, table=for_clients),
        partial(shard_main, table=native),
        table,
        partial(_replicator_main, table=native),
        InfoSections,
    )


def _replicator_main(boot: Boot, table: NativeTable) -> None:
    """Import the replicator in its own process, because most servers never start one."""
    from router.replicator.replicator import replicator_main

    replicator_main(boot, table)


def pin_program() -> None:
    """Copy or map into memory the code and data files that the server loads on demand.

    Installing another version then does not affect the running server. See
    router/common/pinned_code.py.
    """
    import router.control.server  # noqa: F401
    from protocol.introspection.docs_files import docs_by_group
    from router.common.pinned_code import SERVER_LIBRARIES, SERVER_PACKAGES, pin

    docs_by_group()
    pin(SERVER_PACKAGES, SERVER_LIBRARIES)


def main(
    arguments: Sequence[str] | None = None, load: Callable[[Config], Program] = load_program
) -> int:
    """Run the server until shutdown, and return the exit code."""
    try:
        config = read_command_line(sys.argv[1:] if arguments is None else arguments)
    except Finished as finished:
        return finished.show()
    return run(config, load)


def run(config: Config, load: Callable[[Config], Program]) -> int:
    """Run the server with a loaded configuration, and return the exit code.

    `load` imports the server's code, and returns its entry points and command table.
    """
    use_one_arena()
    try:
        handler = log.set_up(config["logfile"])
    except OSError as error:
        print(f"Can't open the log file: {error.strerror}", file=sys.stderr)
        return 1
    STATED.size = config["memory-limit"]
    if config["disable-thp"] and not disable_huge_pages():
        logger.warning("Ignoring 'disable-thp yes': the kernel does not permit it")
    is_successor = VARIABLE in os.environ
    place = AofLocation(config, is_successor=is_successor)
    try:
        # Lock the data directory first: a server that is using it may also share our pid file and
        # Unix socket.
        if not is_successor:
            place.claim()
    except (DirectoryInUse, OSError) as error:
        is_busy = isinstance(error, DirectoryInUse)
        advice = "Stop it" if is_busy else f"Give user {os.geteuid()} access to it"
        message = f"Can't open the data directory: {error}. {advice}, or choose another --dir"
        logger.critical("%s", message)
        if config["logfile"]:
            print(message, file=sys.stderr)
        return 1
    early: list[signal.Signals] = []  # signals received before the event loop starts
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda received, _: early.append(signal.Signals(received)))
    supervision = Supervision(config.show("supervised"))
    background = config["daemonize"] and not supervision
    if background:
        become_daemon()
        handler = log.set_up(config["logfile"])  # log lines must mark the daemon as role M
    if config["syslog-enabled"]:
        log.add_syslog(config["syslog-ident"], config.show("syslog-facility"))
    kept = keep_crash_reports(config["logfile"])
    apply_diagnosis(config.values)
    REPORTED.set(config["redis-version"])
    if obstacle := startup_obstacle():
        logger.critical("%s", obstacle)
        return 1
    if not accepts_locale(config["locale-collate"]):
        logger.critical("Failed to configure LOCALE for invalid locale name.")
        return 1
    if problem := unwritable_directory(config.values):
        if os.environ.get("SHARDIS_REQUIRE_WRITABLE_DIR") == "1":  # as in the Docker image
            logger.critical("%s", problem)
            return 1
        logger.warning("%s", problem)
    log_startup(config)
    if config["cluster-member"] == "server" and not config["cluster-enabled"]:
        logger.warning(
            "Ignoring 'cluster-member server' and running standalone. Set 'cluster-enabled yes' "
            "to run as a cluster node."
        )
    predecessor = Predecessor.found()
    try:
        inherited = _inherit(config, load, predecessor) if predecessor.lives else None
    except (UpgradeError, UsersError) as error:
        predecessor.refuse(str(error))
        return 1
    name_router(config, config["proc-title-template"])
    show_logo(config, handler)
    listeners = Listeners(predecessor.sockets)
    members = ShardNodes(inherited=predecessor.sockets)
    try:
        config.values["maxclients"] = clients_at_start(config["maxclients"], config.values)
        certificates = CertificateWatcher(config.values)
        context = _tls_context(config)
        check_backlog(config["tcp-backlog"])
        listeners.open(config.values)
        predecessor.wait_for_turn(config)
        place.find()
        choose_key_groups(config, place)
        mode = _choose_shape(config, place)
        stripe_new_node(config, place)
        slots = first_slots(place.path, config["shards"])
        members.open(config, slots)
        predecessor.forget_unused([listeners, *members.listeners])
    except TooLittleMemory as error:
        logger.critical("%s", error)
        members.close()
        return 1
    except TooFewDescriptors, ListenError:
        members.close()
        return 1
    except (OSError, LayoutError) as error:
        logger.critical("Can't open the data directory: %s", error)
        members.close()
        return 1
    # Bind first: a server that cannot get its port must not overwrite the pid file of the server
    # that has it.
    pidfile = config["pidfile"] or (DEFAULT_PIDFILE if background else "")
    pidfile = write_pidfile(pidfile)
    code = 1
    try:
        gc.disable()  # the imports leave little garbage, and are collected before the first fork
        from router.control.assembly import Startup
        from router.control.server import serve

        try:
            program, acl = inherited or _load(config, load)
        except UsersError as error:
            logger.critical("Aborting startup because of ACL errors: %s", error)
            return 1
        finally:
            gc.enable()
        if (
            FLAVOR
            and acl.default.nopass
            and acl.default.enabled
            and (problem := ignored_password(os.environ))
        ):
            if IS_DROP_IN:
                logger.critical("%s", problem)
                return 1
            logger.warning("WARNING %s", problem)
        with contextlib.ExitStack() as stack:
            try:
                directory = stack.enter_context(private_directory())
            except OSError as error:
                logger.critical("Can't create the IPC socket directory: %s", error)
                return 1
            startup = Startup(
                listeners,
                members,
                place,
                slots,
                context,
                certificates,
                directory,
                kept,
                supervision,
                early,
                predecessor,
                pidfile,
                mode,
            )
            code = asyncio.run(serve(config, program, acl, startup))
    finally:
        members.close()
        # In a live upgrade, the pid file and the Unix socket belong to the surviving server.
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


def _load(config: Config, load: Callable[[Config], Program]) -> tuple[Program, Acl]:
    """Call `load` to import the server's code, and load the configured ACL users.

    Return both. The `Program` holds the command table and the child processes' main functions.
    Raises UsersError.
    """
    program = load(config)
    pin_program()
    immortalize(Command)
    return program, Acl(config, program.table)


def _inherit(
    config: Config, load: Callable[[Config], Program], predecessor: Predecessor
) -> tuple[Program, Acl]:
    """In a live upgrade, load the code and ACL users, and take over the old server's settings.

    Changes made at run time on `predecessor`, such as by CONFIG SET, are applied to `config` and to
    the returned ACL. Raises UpgradeError, UsersError.
    """
    program, acl = _load(config, load)
    RuntimeState.decode(predecessor.fetch_state()).restore(config, acl)
    apply_diagnosis(config.values)
    return program, acl


def _choose_shape(config: Config, place: AofLocation) -> ShardMode:
    """Choose the shard count from the settings and the data on disk, and set it in `config`.

    Also derive an automatic maxmemory, and lower maxclients if too few file descriptors would be
    left. The returned object says whether the count is automatic or fixed. Raises OSError,
    TooFewDescriptors, TooLittleMemory.
    """
    before = reserved_descriptors(config.values), router_descriptors(config.values)
    mode = ShardMode(config, place)
    mode.choose()
    if is_automatic(config):
        may_split = mode.current is Mode.AUTO
        advice = automatic_maxmemory(config.values, memory_bytes(), may_split=may_split)
        config.derive("maxmemory", advice)
        log_automatic_maxmemory(advice, memory_bytes(), is_limited=has_memory_limit())
    settings = config.snapshot()
    if mode.current is Mode.AUTO:  # adding shards later must not have to lower maxclients
        settings["shards"] = max(config["shards"], default_shards())
    if (reserved_descriptors(settings), router_descriptors(settings)) != before:
        config.values["maxclients"] = clients_at_start(config["maxclients"], settings)
    return mode


def _tls_context(config: Config) -> Any:
    """Check the TLS files, and return the context for tls-port, if any. Raises ListenError."""
    if not (config["tls-port"] or config["tls-replication"] or config["tls-cluster"]):
        return None
    from sessions.net.tls_context import TlsError, check_outgoing, server_context

    try:
        check_outgoing(config.values)
        return server_context(config.values) if config["tls-port"] else None
    except TlsError:
        logger.warning("Failed to configure TLS. Check logs for more info.")
        raise ListenError("tls") from None


if __name__ == "__main__":
    sys.exit(main())
