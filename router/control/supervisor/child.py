"""Defines the supervisor's record of one worker, shard or replicator process."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum

from actors.ipc.control import ControlLink
from actors.ipc.messages import ToChild
from actors.ipc.vitals import FIRST_SHARD
from router.control.supervisor.process import ChildProcess


class Role(Enum):
    WORKER = "worker"
    SHARD = "shard"
    REPLICATOR = "replicator"


@dataclass(slots=True, eq=False)
class Child:
    """A worker, a shard or the replication process, tracked across restarts.

    `epoch` increases each time the process exits, so each run of the process has its own epoch.
    """

    role: Role
    index: int
    epoch: int = 1
    ready: bool = False
    loading: bool = False  # the shard has started, and is loading its data
    unloadable: bool = False  # exited while loading, and logged the reason
    joined: bool = True  # False while a shard is outside the topology during a resize
    leaving: bool = False  # being removed; it exits once it has no clients or slots left
    restarting: bool = False  # its replacement is about to be forked
    health: str = "up"  # while ready: "up", "busy" or "stuck" (see watchdog.py)
    pid: int = 0  # 0 if no process is running
    restarts: int = 0  # restarts after a crash
    retires: bool = False  # the router is replacing it, so its exit is not a crash
    failures: int = 0  # consecutive crashes within STABLE_SECONDS of starting
    exits_since_ready: int = 0
    started: float = 0.0
    process: ChildProcess | None = None
    link: ControlLink[ToChild] | None = None
    descriptors: socket.socket | None = None  # the router's socket for passing it listeners
    # Set when the process starts loading, becomes ready or exits.
    changed: asyncio.Event = field(default_factory=asyncio.Event)

    async def until(self, condition: Callable[[], bool]) -> None:
        """Wait until `condition()` is true, rechecking it whenever `changed` is set."""
        while not condition():
            self.changed.clear()
            await self.changed.wait()

    @property
    def name(self) -> str:
        if self.role is Role.REPLICATOR:
            return "replicator"
        return f"{self.role.value} {self.index}"

    @property
    def number(self) -> int:
        """The child's index among all processes in the health table (actors/ipc/vitals)."""
        return FIRST_SHARD + self.index if self.role is Role.SHARD else self.index

    @property
    def state(self) -> str:
        """The process's state as shown in INFO: "up", "busy", "stuck", "leaving" or "down".

        "leaving" means that it is healthy, but is being removed from the server.
        """
        if not self.ready:
            return "down"
        return "leaving" if self.leaving and self.health == "up" else self.health

    @property
    def has_successor(self) -> bool:
        """Whether the process needs a replacement if it dies.

        A worker that is being removed does not. A shard always does, because it may still own
        slots.
        """
        return self.role is Role.SHARD or not self.leaving

    @property
    def is_stuck(self) -> bool:
        return self.ready and self.health == "stuck"
