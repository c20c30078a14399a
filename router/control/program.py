"""Defines `Program`, which holds the entry points of the child processes and the command table."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from actors.ipc.boot import Boot
from actors.ipc.messages import SectionsRequest
from protocol.commands import CommandTable
from router.common.info import Sections
from router.control.components import Components
from router.control.supervisor.child import Child

AnswerSections = Callable[[Child, SectionsRequest], Awaitable[Sections]]


@dataclass(frozen=True, slots=True)
class Program:
    """Bundles the main functions of the router's child processes, and the command table.

    Tests substitute small stand-ins. `info_sections` builds the function that answers a worker's
    request for INFO sections.
    """

    worker_main: Callable[[Boot], None]
    shard_main: Callable[[Boot], None]
    table: CommandTable
    replicator_main: Callable[[Boot], None] | None = None
    info_sections: Callable[[Components], AnswerSections] | None = None
