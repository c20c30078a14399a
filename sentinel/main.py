"""Runs the sentinel process: start-up, the periodic timer loop and shutdown."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import sys
from collections.abc import Sequence

import uvloop

from actors.system.descriptors import TooFewDescriptors, clients_at_start
from actors.system.diagnosis import apply_diagnosis, keep_crash_reports
from actors.system.orphans import reap_orphans
from protocol.introspection.docs_files import docs_by_group
from protocol.version import SHARDIS_VERSION
from router.acl.users import UsersError
from router.command_line import Finished
from router.common import log
from router.common.daemon import become_daemon, write_pidfile
from router.common.listeners import ListenError, Listeners, describe
from router.common.log import logger
from router.common.pinned_code import pin
from router.config import Config, ConfigError
from router.config.image import IS_DROP_IN
from router.control.process.supervision import READY, STATUS_READY, STOPPING, Supervision
from router.control.process.titles import name_sentinel
from sentinel.command_line import read_command_line
from sentinel.commands import sentinel_table
from sentinel.core.events import notify
from sentinel.core.machine import tick
from sentinel.runtime.disk_watch import watch_disk
from sentinel.runtime.service import Service
from sentinel.runtime.system import System
from sessions.acl.renames import RenameError
from sessions.net.tls_context import TlsError, server_context


class SentinelFormatter(log.LineFormatter):
    """Formats log lines with the role X, as Redis does for a sentinel."""

    def format(self, record: logging.LogRecord) -> str:
        return f"{os.getpid()}:X {super().format(record).partition(' ')[2]}"


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a sentinel until shutdown, and return the exit code."""
    try:
        path, overrides = read_command_line(sys.argv[1:] if arguments is None else arguments)
        return _run(System(path, overrides, sentinel_table()))
    except Finished as finished:
        return finished.show()
    except (ConfigError, OSError, RenameError, UsersError) as error:
        return Finished(1, f"{error}\n", error=True).show()
    except ListenError, TlsError, TooFewDescriptors:
        return 1  # already logged


def _run(system: System) -> int:
    config = system.config
    _set_up_log(config)
    docs_by_group()
    pin(("protocol", "sessions"))
    supervision = Supervision(config.show("supervised"))
    config.values["maxclients"] = clients_at_start(config["maxclients"], config.values)
    with contextlib.ExitStack() as cleanup:
        # Bind first: a second process started on the same file must fail before it writes.
        listeners = Listeners()
        listeners.open(config.values)
        cleanup.callback(listeners.close, config.values)
        name_sentinel(config)
        if not system.state.save():
            return 1
        if config["daemonize"] and not supervision:
            become_daemon()
        if pidfile := write_pidfile(config["pidfile"]):
            cleanup.callback(_remove, pidfile)
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            runner.run(_serve(system, listeners, supervision))
    logger.warning("Sentinel is now ready to exit, bye bye...")
    return 0


async def _serve(system: System, listeners: Listeners, supervision: Supervision) -> None:
    state, service = system.state, Service(system)
    for number in (signal.SIGTERM, signal.SIGINT):
        service.loop.add_signal_handler(number, setattr, service, "stopping", True)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)

    async def load_tls() -> None:
        context = server_context(service.settings) if system.config["tls-port"] else None
        system.load_tls()
        service.connections.tls.context = context

    await load_tls()
    reloading = asyncio.create_task(system.certificates.run(load_tls))
    watching = asyncio.create_task(watch_disk(state, system.config.file))
    reaping = asyncio.create_task(reap_orphans(system.scripts.is_running))
    await system.resolver.start()
    service.connections.listen(listeners.sockets)
    logger.info("Sentinel ID is %s", state.id)
    logger.info("Ready to accept connections on %s", ", ".join(map(describe, listeners.sockets)))
    supervision.tell(STATUS_READY, READY)
    for group in state.groups.values():
        notify(state, group, "+monitor", detail=f"quorum {group.policy.quorum}")
    while not service.stopping:
        delay_ms = tick(state)
        system.scripts.tick()
        service.connections.sweep()
        await asyncio.sleep(delay_ms / 1000)
    reloading.cancel()
    watching.cancel()
    reaping.cancel()
    supervision.tell(STOPPING)
    if state.dirty:
        state.save()


def _set_up_log(config: Config) -> None:
    log.set_up(config["logfile"]).setFormatter(SentinelFormatter())
    if config["syslog-enabled"]:
        log.add_syslog(config["syslog-ident"], config.show("syslog-facility"))
    keep_crash_reports(config["logfile"])
    apply_diagnosis(config.values)
    port = config["port"] or config["tls-port"]
    logger.info("shardis %s, running mode=sentinel, port=%d", SHARDIS_VERSION, port)
    if "bind" not in config.given and not IS_DROP_IN:
        logger.warning("Listening on loopback only. Set 'bind' so that other hosts can connect.")


def _remove(path: str) -> None:
    with contextlib.suppress(OSError):
        os.unlink(path)


if __name__ == "__main__":
    sys.exit(main())
