"""Runs an EXEC that contains admin commands (an "admin block") while nothing else runs.

Admin commands change or read state that key locks do not cover. So before such an EXEC takes its
locks, the router suspends all other clients, key expiry and the replication stream from the
primary. It then waits for the commands in flight.

The EXEC may change CLIENT PAUSE, the role, ACLs or the configuration. So each suspended command is
checked again afterwards, to see whether it may still run. The processes that serve clients do their
part in sessions/host/admin_blocks.

An EXEC whose admin commands only read state, such as one from a monitoring client, must not delay
other clients much. The router therefore enforces a gap between such EXECs, and resumes the other
clients early if a process is slow.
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
OBSERVING: Final = frozenset(
    {"INFO", "ROLE", "LASTSAVE", "LOLWUT", "CONFIG|GET", "CLIENT|LIST", "FUNCTION|STATS"}
    | {"ACL|CAT", "ACL|DRYRUN", "ACL|GENPASS", "ACL|GETUSER", "ACL|LIST", "ACL|LOG", "ACL|USERS"}
    | {"CLUSTER|GETSLOTMIGRATIONS", "CLUSTER|SLOT-STATS", "MODULE|LIST", "OBJECT|HOTKEYS"}
    | {"SHARDIS|KEY-GROUPS", "SHARDIS|MOVES", "SHARDIS|SHARDS", "SHARDIS|SLOT-KEYS"}
    | {"SHARDIS|RESTARTS", "SHARDIS|UPGRADE-STATUS", "LATENCY", "MEMORY", "SLOWLOG"}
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

    Only one such EXEC runs at a time. The constructor takes three callbacks:

    - `_drain_stream` waits until all writes so far are in the replication stream.
    - `_check_scripts` raises CommandError if a script is running past busy-reply-threshold.
    - `_is_configuring` returns whether a CONFIG SET is in progress. That CONFIG SET may itself be
      waiting for the EXEC.
    """

    _supervisor: Supervisor
    _pause: ClientPause
    _drain_stream: Callable[[], Awaitable[object]]
    _check_scripts: Callable[[], None]
    _is_configuring: Callable[[], bool]

    def __post_init__(self) -> None:
        self._block: Block | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._next_observer_at = 0.0

    async def begin(self, process: Child, names: Collection[str]) -> Grant:
        """Try to suspend all other clients for an EXEC that contains the admin commands `names`.

        `process` is the process that serves the EXEC's client. The EXEC may run if the result's
        `granted` is true. Otherwise, `error` is the error to send to the client. An empty `error`
        means "retry", since requests are never queued. Before it retries, `process` must check
        again that the EXEC is allowed.
        """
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
        return not CONFIGURING.isdisjoint(names) and self._is_configuring()

    async def _settle(self, block: Block, *, must: bool) -> None:
        """Pause all other clients before the EXEC `block` runs, and wait for commands in flight.

        If `must` is false, stop waiting and return on a timeout, or as soon as a process is stuck.
        A failover sends REPLICAOF in an EXEC, which has to run even on a stuck server.

        If `must` is true, never return early, and raise CommandError on a timeout. This is for an
        EXEC with CLIENT PAUSE, after which no write may complete.

        In both cases, raise CommandError if a script is running past busy-reply-threshold.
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
            if not must and (is_late or any(one.is_stuck for one in supervisor.everyone)):
                return
            await asyncio.wait([settled], timeout=POLL_SECONDS)
        await self._drain_stream()  # so that the replication offset includes those commands

    def _watch(self, block: Block) -> None:
        """Check periodically whether the other clients must stay paused for the EXEC `block`.

        An EXEC with admin commands pauses all other clients. If the process that runs it has died,
        end the pause. If any script or process is busy or stuck, relax the pause, so that PING,
        SCRIPT KILL and reads from healthy shards get through. Writes then resume too, but only if
        all of the EXEC's admin commands are read-only.
        """
        if block.process.epoch != block.epoch or block.process.link is None:
            self._release(block)
            return
        if self._pause.for_block == EXCLUSIVE and self._is_held_up():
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
