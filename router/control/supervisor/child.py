"""The supervisor's record of one worker or shard process."""

from __future__ import annotations

import asyncio
import socket
from dataclasses import dataclass, field
from enum import Enum

from actors.ipc.control import ControlLink
from actors.ipc.vitals import FIRST_SHARD
from router.control.supervisor.process import ChildProcess


class Role(Enum):
    WORKER = "worker"
    SHARD = "shard"
    REPLICATOR = "replicator"


@dataclass(slots=True, eq=False)
class Child:
    """One worker or shard, through all its incarnations."""

    role: Role
    index: int
    epoch: int = 1
    ready: bool = False
    loading: bool = False  # it has begun, and is ready when it has its data
    unloadable: bool = False  # it has ended by itself while loading, and said why
    joined: bool = True  # a shard that the topology names
    leaving: bool = False  # it ends with its last client, or slot
    restarting: bool = False  # its successor is about to be forked
    health: str = (
        "up"  # while it is ready: "up", "busy" or "stuck" (router/control/supervisor/watchdog)
    )
    pid: int = 0  # 0: no process at the moment
    restarts: int = 0  # after it has died
    retires: bool = False  # it has been told to end, for a successor: that is no death
    failures: int = 0  # deaths in a row before STABLE_SECONDS
    exits_since_ready: int = 0
    started: float = 0.0
    process: ChildProcess | None = None
    link: ControlLink | None = None
    descriptors: socket.socket | None = None  # our end of what brings it listeners
    changed: asyncio.Event = field(default_factory=asyncio.Event)  # ready, or dead

    @property
    def name(self) -> str:
        if self.role is Role.REPLICATOR:
            return "replicator"
        return f"{self.role.value} {self.index}"

    @property
    def number(self) -> int:
        """Among all processes, as actors/ipc/vitals counts them."""
        return FIRST_SHARD + self.index if self.role is Role.SHARD else self.index

    @property
    def state(self) -> str:
        """As INFO has it: "down", or its health."""
        if not self.ready:
            return "down"
        return "leaving" if self.leaving and self.health == "up" else self.health

    @property
    def has_successor(self) -> bool:
        """Whether it is started again when it dies; a shard always, as it has slots."""
        return self.role is Role.SHARD or not self.leaving

    @property
    def is_stuck(self) -> bool:
        return self.ready and self.health == "stuck"
