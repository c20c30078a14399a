"""Defines `Plan`: how many child processes to run, and the state and callbacks they start with."""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from actors.ipc.accept_board import AcceptBoard
from actors.ipc.aof_board import AofBoard
from actors.ipc.boot import Boot
from actors.ipc.eviction_board import EvictionBoard
from actors.ipc.health import Health
from actors.ipc.listening import Listener
from actors.ipc.messages import ToRouter
from actors.ipc.notes import Notes
from actors.ipc.page import SharedPage
from actors.ipc.passage import Passage
from actors.ipc.rounds import Rounds
from actors.ipc.status_board import StatusBoard
from router.common.directory import PrivateDirectory
from router.control.supervisor.child import Child

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues


def new_run_id() -> str:
    return os.urandom(20).hex()


@dataclass(slots=True)
class Plan:
    """The process counts, shared state and callbacks that the supervisor starts children with."""

    directory: PrivateDirectory
    page: SharedPage
    notes: Notes  # a status note per process in shared memory: workers first, then shards
    hash_seed: bytes
    run_id: str  # changes when a crash restarts all processes
    slots: list[tuple[int, int, int]]
    workers: int  # this and the counts below are the values at startup
    shards: int
    worker_main: Callable[[Boot], None]
    shard_main: Callable[[Boot], None]
    listeners: list[Listener]  # shared by all workers
    configuration: Callable[[], ConfigValues]  # returns the settings that a new process gets
    # Answers all requests from children except "ready", "loading" and "broken".
    on_request: Callable[[Child, ToRouter], Any]
    before_send: Callable[[], None] = lambda: None  # called before any message to a child
    locate_files: Callable[[], None] = lambda: None  # checks for a renamed data directory
    on_doubt: Callable[[], None] = lambda: None  # called before all shards reload their AOFs
    replicator_main: Callable[[Boot], None] | None = None
    on_ready: Callable[[Child], None] = lambda child: None
    # Called when a child exits, before it is restarted. `planned` means a clean, requested exit.
    on_exit: Callable[[Child, bool], None] = lambda child, planned: None
    keep_descriptors: frozenset[int] = frozenset()  # open in every child, e.g. for crash reports
    title: Callable[[str, int], bytes] = lambda role, index: b""  # for ps; b"" keeps the router's
    shard_listeners: dict[int, list[Listener]] = field(default_factory=dict)  # by shard index
    snapshots: dict[int, str] = field(default_factory=dict)  # by shard index; see Boot.snapshot
    tls: Any = None  # the ssl.SSLContext for new processes
    passage: Passage = field(default_factory=Passage)
    rounds: Rounds = field(default_factory=Rounds)
    accept_board: AcceptBoard = field(default_factory=AcceptBoard)
    eviction_board: EvictionBoard = field(default_factory=EvictionBoard)
    status_board: StatusBoard = field(default_factory=StatusBoard)
    health: Health = field(default_factory=Health)
    nodes: list[list[Any]] = field(default_factory=list)  # cluster mode: fields of each node

    @property
    def aof_board(self) -> AofBoard:
        return self.status_board.aof_board
