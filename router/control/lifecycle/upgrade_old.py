"""Runs the old server's side of a live upgrade. upgrade_new.py runs the new side.

A live upgrade replaces the running server with the installed version. The listening sockets stay
open, so new connections wait instead of being refused. The exception is a sentinel group's
`primary-port`, which closes so that clients use the group's other servers.

1. Prepare: start the new server with the same command line, and send it the listening sockets.
   Keep serving clients until it has checked its configuration and imported its code.
2. End service: disconnect each client between two commands, put all data on disk, and stop the
   workers and shards.
3. Hand over: wait until the new server serves clients, then notify the init system and exit.

If the new server fails in step 3, this process restarts its workers and shards from the old code,
which it still has in memory. That fallback is why the upgrade starts a second process instead of
calling exec, which would keep the PID.

Clients must reconnect. Handing over their connections would require both versions to agree on all
session state.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import socket
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import batched
from typing import Any, Final, Unpack

from actors.ipc.listening import LISTENERS_MAX, Listener
from actors.system.container import memory_bytes, spare_memory
from actors.system.disk_queue import DATA_DISK
from actors.system.disk_space import free_bytes
from actors.system.footprint import ROUTER_BYTES, upgrade_bytes
from actors.system.memory_file import memory_file
from protocol.settings.cluster_mode import has_shard_ports
from protocol.version import OLDEST_PEER, SHARDIS_VERSION, is_too_old
from router.acl.users import Acl
from router.common.listeners import Listeners
from router.common.log import logger
from router.config import Config, names_in
from router.config.auto_memory import lent_bytes
from router.control.durability.aof.rewriting import Rewriter
from router.control.durability.errors import SaveError
from router.control.durability.snapshots.saving import Saver
from router.control.lifecycle.hidden_arguments import same_command
from router.control.lifecycle.restart_resize import Resources, RestartPlan, plan_restart
from router.control.lifecycle.restarting import Restarts
from router.control.lifecycle.runtime_state import RuntimeState, as_text
from router.control.lifecycle.script_cache import collect_scripts, restore_scripts
from router.control.lifecycle.shutdown import Shutdown
from router.control.lifecycle.upgrade_new import (
    DATA,
    GO_ON,
    PACKET_BYTES_MAX,
    REPLACED,
    STARTED_IN,
    VARIABLE,
    Packet,
    Predecessor,
    UpgradeError,
    is_transient,
    pack,
    unpack,
)
from router.control.maintenance.scheduler import Operation, Scheduler
from router.control.process.container import waiting_init
from router.control.process.supervision import Supervision
from router.control.stats.cache_limit import reserved
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.shard_ports.shard_nodes import ShardNodes

PREPARE_SECONDS_MAX: Final = 60.0
"""How long the new program may take to start and import its modules."""
REPLICAS_SECONDS_MAX: Final = 2.0
"""How long clients are paused for replicas to catch up. Slower replicas need a full sync later."""
KILLED_SECONDS: Final = 0.1
"""How long to wait for a failed new server's children to die before using the data again."""


class Successor:
    """The old server's handle on the new server process of a live upgrade.

    The new process outlives this one, so it is not started as a child.
    """

    def __init__(self, sockets: Sequence[Listener], *, hides_arguments: bool = True) -> None:
        """Start the new server process, and send it the listening `sockets`. Raises OSError."""
        self._channel, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            _start_program(theirs, hides_arguments)
        self._channel.setblocking(False)
        for some in batched(sockets, LISTENERS_MAX, strict=False):
            kinds = pack(listeners=[listener.kind for listener in some])
            socket.send_fds(self._channel, [kinds], [listener.fileno() for listener in some])
        self._channel.send(pack(listeners=[], has_state=True))
        self.pid = 0

    async def receive(self) -> dict[str, Any]:
        """Receive the new server's next message, or {} if it has exited."""
        try:
            packet = await asyncio.get_running_loop().sock_recv(self._channel, PACKET_BYTES_MAX)
        except OSError:
            return {}
        message = unpack(packet)
        self.pid = message.get("pid", self.pid)
        return message

    def send_file(self, content: bytes, **message: Unpack[Packet]) -> None:
        """Send a message with `content` attached as a memory file.

        A memory file is used because the content may not fit in a packet, and may hold passwords
        that must stay off the disk.
        """
        with open(memory_file("runtime-state"), "wb") as file:
            file.write(content)
            file.flush()
            file.seek(0)
            socket.send_fds(self._channel, [pack(**message)], [file.fileno()])

    def send(self, **message: Unpack[Packet]) -> None:
        with contextlib.suppress(OSError):  # it has exited, which `receive` reports
            self._channel.send(pack(**message))

    def leave(self) -> None:
        """Close the channel to the new process, which exits if it is still waiting to take over."""
        self._channel.close()


def _start_program(channel: socket.socket, hides_arguments: bool) -> None:
    """Run this program's command line again, in a double-forked process that inherits `channel`.

    The process is reparented to the init system, such as systemd, which can then see it exit.
    """
    environment = {**os.environ, VARIABLE: str(channel.fileno())}
    between = os.fork()
    if between:
        os.waitpid(between, 0)
        return
    try:
        if os.fork():
            os._exit(0)
        os.set_inheritable(channel.fileno(), True)
        # Relative paths must fail rather than lead into the data directory.
        os.chdir(STARTED_IN if os.path.isdir(STARTED_IN) else "/")
        command = same_command(hides=hides_arguments)
        os.execve(command[0], command, environment)
    except OSError as error:
        # Exiting with unread packets would reset the connection, and the error would be lost.
        _discard_input(channel)
        channel.send(pack(error=f"can't start the new process: {error}"))
    finally:
        os._exit(1)  # the old server sees the channel close


def _discard_input(channel: socket.socket) -> None:
    """Read and discard the old server's opening messages, which list its listening sockets."""
    while unpack(channel.recv(PACKET_BYTES_MAX)).get("listeners"):
        pass


@dataclass(eq=False, repr=False)
class Upgrade:
    """Runs a live upgrade, and keeps the result of the last one."""

    _config: Config
    _supervisor: Supervisor
    _scheduler: Scheduler
    _saver: Saver
    _rewriter: Rewriter
    _shutdown: Shutdown
    _restarts: Restarts
    _listeners: Listeners
    _members: ShardNodes
    _supervision: Supervision
    predecessor: Predecessor
    _go_on: Callable[[], None]  # reacquires the data directory and ports if the upgrade fails
    _acl: Acl
    _close_primary_port: Callable[[], Awaitable[None]]

    def __post_init__(self) -> None:
        self._successor: Successor | None = None
        self._task: asyncio.Task[None] | None = None
        self._since = 0.0
        self._saver.files.is_transient = self.predecessor.is_transient
        # The cached scripts to restore when the shards next start. None except during an upgrade.
        self._scripts = self.predecessor.scripts
        self.state = "none"  # "preparing", "ending", "failed"
        self.error = ""

    def figures(self) -> dict[str, Any]:
        """Return the upgrade's status for shardctl."""
        pause = self.predecessor.pause_seconds
        return {
            "state": "done" if pause and self.state == "none" else self.state,
            "error": self.error,
            "is_taking_over": self.predecessor.lives,
            # Without this, the shardctl of 0.10.0 would ask the sentinels for a second failover.
            "hands_over": True,
            "pid": os.getpid(),
            "version": SHARDIS_VERSION,
            "pause_ms": round(pause * 1000, 1),
        }

    def resumption(self) -> Callable[[], Awaitable[None]] | None:
        """Return a function that restores the cached scripts, to run before clients are served.

        Return None unless this start follows an upgrade or its rollback.
        """
        scripts, self._scripts, self.predecessor.scripts = self._scripts, None, None
        return None if scripts is None else partial(restore_scripts, self._supervisor, scripts)

    def begin(self, grace_seconds: float, shards: int = 0) -> None:
        """Start an upgrade in the background; `figures` reports progress. Raises UpgradeError.

        Clients that are blocked, subscribed or in a transaction get `grace_seconds` to finish. A
        nonzero `shards` is the new server's shard count.
        """
        self._require_settled()
        self._require_replaceable()
        self.state, self.error = "preparing", ""
        self._task = asyncio.get_running_loop().create_task(self._run(grace_seconds, shards))

    async def plan_resize(self, count: int, growth: int) -> RestartPlan:
        """Plan a restart with `count` shards, which take `growth` more. Raises UpgradeError."""
        self._require_settled()
        config, page, obstacle = self._config, self._supervisor.plan.page, ""
        try:
            self._require_replaceable()
        except UpgradeError as error:
            obstacle = f"the server cannot restart in place ({error})"
        if has_shard_ports(config.values):
            obstacle = "a server with shard ports cannot be resized by a restart in place"
        directory = self._rewriter.place.base if config["appendonly"] else config["dir"]
        disk = await DATA_DISK.run(free_bytes, str(directory))
        # The page can be a tick behind, and a refused operator may just have deleted keys.
        shards = await self._supervisor.ask(self._supervisor.shards, {"op": "stats"})
        if None in shards:
            raise UpgradeError("a shard is not responding")
        keys, used = page.total("keys"), sum(shard["used_memory"] for shard in shards)
        changes = RuntimeState.capture(config, self._acl)
        unsaved = sorted(changes.directives.keys() - {"shards"})
        unsaved += ["ACL users"] if changes.users else []
        saved = page.compression_saving()
        if saved and not config["compress-strings"]:  # the restart would load them plain
            used, saved = used + saved, 0
        resources = Resources(keys, used, growth, memory_bytes(), disk, saved)
        return plan_restart(config, count, resources, obstacle, unsaved)

    def _require_settled(self) -> None:
        if self.state in ("preparing", "ending"):
            raise UpgradeError("an upgrade is already in progress")
        if self._supervisor.is_loading:
            raise UpgradeError("the dataset is still loading")

    def _require_replaceable(self) -> None:
        if os.getpid() == 1:
            raise UpgradeError(
                "can't upgrade a server running as PID 1; start a new container instead"
            )
        # Skip this check if an upgrade started this process: it is an orphan that nothing awaits.
        if not self.predecessor.pause_seconds and (init := waiting_init()):
            raise UpgradeError(
                f"can't upgrade under {init}, which would exit with the old process; start a new "
                "container instead"
            )
        if "-" in sys.argv:
            raise UpgradeError("can't upgrade a server that read its configuration from stdin")
        used = self._supervisor.plan.page.total("used_memory")
        needed = upgrade_bytes(used, len(self._supervisor.shards))
        if needed > spare_memory() + lent_bytes(self._config, used):
            raise UpgradeError(
                f"an upgrade needs {needed >> 20} MB of free memory; restart the server instead"
            )
        saved = self._supervisor.plan.page.compression_saving()
        if saved and not self._config["compress-strings"] and not self._has_room(used, saved):
            raise UpgradeError(
                f"compress-strings is off, so the data would grow by {saved >> 20} MB when it is "
                "loaded, and no longer fit; set compress-strings yes, or raise the limits"
            )

    def _has_room(self, used: int, growth: int) -> bool:
        return growth <= spare_memory() and not 0 < self._config["maxmemory"] < used + growth

    async def _run(self, grace_seconds: float, shards: int = 0) -> None:
        successor: Successor | None = None
        try:
            async with self._scheduler.run(Operation.UPGRADE):
                if not self._rewriter.is_whole.is_set():
                    async with self._rewriter.when_complete(Operation.CHECK_AOF):
                        pass
                step_aside = self._restarts.step_aside
                if step_aside is not None and (refusal := await step_aside()):
                    raise UpgradeError(refusal)
                before = self._settings()
                state = RuntimeState.capture(self._config, self._acl)
                if shards:
                    loaded = as_text("shards", self._config.loaded["shards"])
                    state.directives["shards"] = loaded, str(shards)
                lent = lent_bytes(self._config, self._supervisor.plan.page.total("used_memory"))
                async with reserved(min(lent, ROUTER_BYTES)):
                    successor = await self._prepared(state)
                self.state = "ending"
                await self._close_primary_port()  # clients can use the group's other servers
                await self._end_clients(grace_seconds)
                if self._settings() != before:
                    await self._supervisor.hand_listeners(self._supervisor.client_holders)
                    raise UpgradeError("the configuration or ACL changed meanwhile; try again")
                await self._shutdown.continuity.wait_for_replicas(
                    REPLICAS_SECONDS_MAX, asyncio.Event()
                )
                scripts = await collect_scripts(self._supervisor)
                await self._save()
        except Exception as error:
            self._shutdown.continuity.cancel()
            if successor is not None:
                successor.leave()
            if not isinstance(error, UpgradeError | SaveError):
                logger.exception("The upgrade failed")
            self._fail(str(error) or "internal error, see the log")
            return
        self._successor, self._scripts = successor, scripts
        self._shutdown.begun.set()

    def _settings(self) -> object:
        """Return the directive values and ACL users, to detect changes during the upgrade."""
        config = self._config
        # Use configured values such as "auto", so that an automatic resize is not a change.
        return config.requested_values(names_in(config.values)), self._acl.definitions()

    def _fail(self, reason: str) -> None:
        self.state, self.error = "failed", reason
        logger.warning("Upgrade aborted: %s", reason)

    # Prepare

    async def _prepared(self, state: RuntimeState) -> Successor:
        groups = self._listeners, *self._members.listeners
        try:
            sockets = [one for group in groups for one in group.sockets]
            successor = Successor(sockets, hides_arguments=self._config["set-proc-title"])
        except OSError as error:
            raise UpgradeError(f"can't start the new process: {error.strerror}") from None
        try:
            async with asyncio.timeout(PREPARE_SECONDS_MAX):
                message = await successor.receive()
                if "wants_state" in message:
                    successor.send_file(state.encode(), state=True)
                    message = await successor.receive()
            if "error" in message:
                raise UpgradeError(message["error"])
            if not message:
                raise UpgradeError("the new process exited during startup; see the server log")
            if is_too_old(message["version"]):
                raise UpgradeError(
                    f"the installed version is older than {OLDEST_PEER}; restart the server instead"
                )
            for name in DATA:
                here, there = self._config.show(name), message["data"][name]
                if here != there:
                    raise UpgradeError(
                        f"{name} would change from {here!r} to {there!r}; run CONFIG REWRITE first"
                    )
        except TimeoutError:
            successor.leave()
            raise UpgradeError("timed out waiting for the new process") from None
        except (OSError, UpgradeError) as error:
            successor.leave()
            if os.path.isdir(STARTED_IN):  # noqa: ASYNC240
                raise
            raise UpgradeError(
                f"{error}. The server was started in {STARTED_IN}, which no longer exists; "
                "recreate it if the command line or configuration has relative paths"
            ) from None
        logger.info("Upgrading to version %s (pid %d)", message["version"], successor.pid)
        return successor

    # End

    async def _end_clients(self, grace_seconds: float) -> None:
        """Stop accepting connections, and disconnect each client between two commands.

        Clients that are blocked, subscribed or in a transaction get `grace_seconds` to finish.
        """
        began = time.monotonic()
        holders = self._supervisor.client_holders
        answers = await self._restarts.drain(holders, grace_seconds, alone=True)
        self._since = max((answer["since"] for answer in answers), default=began)

    async def _save(self) -> None:
        try:
            if self._config["appendonly"]:  # the shards fsync their AOFs on exit
                await self._saver.barrier.ask_all({"op": "settle-log"})
                if not self._rewriter.is_whole.is_set():
                    raise SaveError("AOF fsync failed")
                await self._rewriter.require_loadable()
            else:
                was_transient = await DATA_DISK.run(is_transient, self._config)
                await self._saver.save_final(self._shutdown.stop_others)
                self._saver.files.is_transient = was_transient
        except SaveError as error:
            await self._supervisor.hand_listeners(self._supervisor.client_holders)
            raise UpgradeError(f"the data can't be saved: {error}") from None

    # Hand over

    @property
    def is_due(self) -> bool:
        """Whether the server is stopping for an upgrade."""
        return self._successor is not None

    async def hand_over(self) -> int:
        """Stop all child processes, and let the new server take over.

        Return one of:
        - REPLACED: the new server is serving, so this one must exit.
        - GO_ON: the new server failed, so this one must resume serving.
        - 0: a shutdown was requested meanwhile. The new server has been told to stop too.
        """
        successor, self._successor = self._successor, None
        assert successor is not None
        await self._shutdown.continuity.stop_processes(self._shutdown.timeout_seconds)
        await DATA_DISK.drain()  # finish all writes before the new server opens the files
        self._shutdown.note_children_stopped()
        if self._members.file is not None:
            self._members.file.close()
        self._rewriter.place.let_go()
        message = Packet(since=self._since, is_transient=self._saver.files.is_transient)
        try:
            successor.send_file(self._scripts or b"", **message)
        except OSError:  # the upgrade can do without the scripts
            successor.send(**message)
        serves = asyncio.ensure_future(successor.receive())
        told_to_end = asyncio.ensure_future(self._shutdown.begun.wait())
        await asyncio.wait([serves, told_to_end], return_when=asyncio.FIRST_COMPLETED)
        told_to_end.cancel()
        if not serves.done():
            serves.cancel()
            with contextlib.suppress(ProcessLookupError):
                os.kill(successor.pid, signal.SIGTERM)
            successor.leave()
            return 0
        if serves.result():
            self._supervision.hand_over(successor.pid)
            successor.send(relieved=True)
            successor.leave()
            logger.warning("The new process (pid %d) has taken over; exiting", successor.pid)
            return REPLACED
        successor.leave()
        await self._rewriter.place.take_back()
        await asyncio.sleep(KILLED_SECONDS)
        self._fail("the new process exited before it was ready; see the server log")
        self._shutdown.resume()
        self._supervisor.revive()
        self._go_on()
        return GO_ON
