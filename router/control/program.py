"""The code that the control process runs in its children."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from actors.ipc.boot import Boot
from protocol.commands import CommandTable


@dataclass(frozen=True, slots=True)
class Program:
    """What the processes run; tests put small mains in its place."""

    worker_main: Callable[[Boot], None]
    shard_main: Callable[[Boot], None]
    table: CommandTable
    replicator_main: Callable[[Boot], None] | None = None
