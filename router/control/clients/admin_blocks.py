"""Runs an EXEC that contains admin commands (an "admin block") while nothing else runs.

Key locks isolate an ordinary EXEC. They do not cover the state that admin commands such as CONFIG
SET use, so the router pauses the whole server instead:

1. The client's process (sessions/host/admin_blocks) asks the router for permission.
2. The router suspends all other clients, key expiry and the stream from the primary. It then waits
   for the commands in flight.
3. The EXEC takes its locks and runs.
4. The other clients resume. Their waiting commands are checked again, because the EXEC may have
   changed CLIENT PAUSE, the role, ACLs or the configuration.

Monitoring clients often send an EXEC whose admin commands only read state, such as INFO. To keep
these from delaying other clients much, the router enforces a gap between them. It also resumes the
other clients early if a process is slow.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from typing import Final

from actors.ipc.messages import Pause
from protocol.errors import CommandError
from router.control.clients.client_pause import ClientPause
from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor
from sessions.host.admin_blocks import Grant
from sessions.host.clients import EXCLUSIVE

POLL_SECONDS: Final = 0.05
RETRY_SECONDS: Final = 0.01
SETTLE_SECONDS_MAX: Final = 30.0
CONFIGURING: Final = frozenset({"CONFIG|SET", "FT.CONFIG", "SHARDIS|REMOVE-SHARD"})
PROMOTING: Final = frozenset({"REPLICAOF", "SLAVEOF"})
OBSERVING: Final = frozenset(
    {"INFO", "ROLE", "LASTSAVE", "LOLWUT", "CONFIG|GET", "CLIENT|LIST", "FUNCTION|STATS"}
    | {"ACL|CAT", "ACL|DRYRUN", "ACL|GENPASS", "ACL|GETUSER", "ACL|LIST", "ACL|LOG", "ACL|USERS"}
    | {"CLUSTER|GETSLOTMIGRATIONS", "CLUSTER|SLOT-STATS", "MODULE|LIST", "OBJECT|HOTKEYS"}
    | {"SHARDIS|KEY-GROUPS", "SHARDIS|MOVES", "SHARDIS|SHARDS", "SHARDIS|SLOT-KEYS"}
    | {"SHARDIS|RESTARTS", "SHARDIS|SLOT-MEMORY", "SHARDIS|UPGRADE-STATUS"}
    | {"LATENCY", "MEMORY", "SLOWLOG"}
)
"""The "observing" admin commands, which change nothing but stats.

A container command, such as LATENCY, stands for all of its subcommands.
"""
SPACING_FACTOR: Final = 4
SPACING_SECONDS_MAX: Final = 1.0
"""The longest gap enforced between two EXECs whose admin commands are all in OBSERVING.

Below this limit, the gap is SPACING_FACTOR times the duration of the first EXEC.
"""
NOT_SETTLED: Final = b"TRYAGAIN Timed out waiting for commands in flight"


def _only_observes(name: str) -> bool:
    container, _, subcommand = name.partition("|")
    return name in OBSERVING or container in OBSERVING or subcommand == "HELP"


@dataclass(frozen=True, slots=True, eq=False)
class Block:
    process: Child
    epoch: int
    observes: bool
    began_at: float


@dataclass(eq=False, repr=False)
class AdminBlocks:
    """Suspends all other clients while an EXEC that contains admin commands runs.

    Only one such EXEC runs at a time.
    """

    _supervisor: Supervisor
    _pause: ClientPause
    _drain_stream: Callable[[], Awaitable[object]]  # waits for all writes to reach the stream
    _catch_up: Callable[[], Awaitable[None]]  # see Replication.catch_up
    _check_scripts: Callable[[], None]  # raises CommandError if a script is busy for too long
    _is_configuring: Callable[[], bool]  # whether a CONFIG SET is in progress

    def __post_init__(self) -> None:
        self._block: Block | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._next_observer_at = 0.0

    async def begin(self, process: Child, names: Collection[str]) -> Grant:
        """Try to suspend all other clients for an EXEC that contains the admin commands `names`.

        `process` serves the EXEC's client. The result tells it to run the EXEC (`granted`), to fail
        it (`error`), or, if neither is set, to retry. Requests are never queued.
        """
        if not PROMOTING.isdisjoint(names):
            try:
                await self._catch_up()
            except CommandError as error:
                return Grant(granted=False, error=error.message)
        observes, now = all(map(_only_observes, names)), self._pause.clock()
        is_early = observes and now < self._next_observer_at
        if self._block is not None or is_early or self._awaits_config(names):
            if self._pause.for_block != EXCLUSIVE:  # the client is not paused, so slow its retries
                await asyncio.sleep(RETRY_SECONDS)
            return Grant(granted=False, error=b"")
        block = self._block = Block(process, process.epoch, observes, now)
        self._pause.for_block = EXCLUSIVE
        grant = Grant(granted=False, error=b"")
        try:
            # No write may complete after CLIENT PAUSE, so it cannot skip the wait.
            await self._settle(block, must="CLIENT|PAUSE" in names)
            grant["granted"] = self._block is block and not self._awaits_config(names)
        except CommandError as error:
            grant["error"] = error.message
        finally:
            if not grant["granted"]:
                self._release(block)
        return grant

    def end(self, process: Child) -> None:
        if self._block is not None and self._block.process is process:
            self._release(self._block)

    def _awaits_config(self, names: Collection[str]) -> bool:
        # Such an EXEC must retry, because the CONFIG SET in progress may itself be waiting for it.
        return not CONFIGURING.isdisjoint(names) and self._is_configuring()

    async def _settle(self, block: Block, *, must: bool) -> None:
        """Pause all other clients for the EXEC `block`, and wait for their commands in flight.

        With `must`, a timeout raises CommandError. Without it, just stop waiting on a timeout or if
        a process is stuck. Either way, a script that runs past busy-reply-threshold raises
        CommandError.
        """
        supervisor, deadline = self._supervisor, time.monotonic() + SETTLE_SECONDS_MAX
        message: Pause = {**self._pause.announcement(), "for_block": True}
        links = [one.link for one in supervisor.everyone if one.link is not None]
        asked = [link.start_request(message) for link in links]
        settled = asyncio.gather(*asked, return_exceptions=True)
        self._watch(block)
        while not settled.done() and self._block is block:
            self._check_scripts()
            if not self._pause.for_block:
                return
            is_late = time.monotonic() > deadline
            if must and is_late:
                raise CommandError(NOT_SETTLED)
            # A failover sends REPLICAOF in an EXEC, which has to run even on a stuck server.
            if not must and (is_late or any(one.is_stuck for one in supervisor.everyone)):
                return
            await asyncio.wait([settled], timeout=POLL_SECONDS)
        await self._drain_stream()  # so that the replication offset includes those commands

    def _watch(self, block: Block) -> None:
        """Periodically check on the EXEC `block`, for which all other clients are paused.

        End the pause if the EXEC's process has died. Relax it if any script or process is busy or
        stuck.
        """
        if block.process.epoch != block.epoch or block.process.link is None:
            self._release(block)
            return
        if self._pause.for_block == EXCLUSIVE and self._is_held_up():
            # Let PING, SCRIPT KILL and reads through. If the EXEC `observes`, allow writes too.
            self._suspend("" if block.observes else "write")
        self._timer = asyncio.get_running_loop().call_later(POLL_SECONDS, self._watch, block)

    def _is_held_up(self) -> bool:
        try:
            self._check_scripts()
        except CommandError:
            return True
        return any(one.state in ("busy", "stuck") for one in self._supervisor.everyone)

    def _release(self, block: Block) -> None:
        if self._block is block:
            self._block = None
            if self._timer is not None:
                self._timer.cancel()
            if block.observes:
                now = self._pause.clock()
                spacing = min((now - block.began_at) * SPACING_FACTOR, SPACING_SECONDS_MAX)
                self._next_observer_at = now + spacing
            self._suspend("")

    def _suspend(self, mode: str) -> None:
        self._pause.for_block = mode
        if not mode:
            self._pause.block_ended.set()
        self._supervisor.notify(self._supervisor.everyone, self._pause.announcement(at_once=True))
