"""Defines the parameters with which the router (the supervisor) starts workers and shards."""

from __future__ import annotations

import socket
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from actors.ipc.accept_board import AcceptBoard
from actors.ipc.aof_records import AofRecord
from actors.ipc.eviction_board import EvictionBoard
from actors.ipc.health import Health
from actors.ipc.listening import Listener
from actors.ipc.messages import SetTopology
from actors.ipc.notes import Notes
from actors.ipc.passage import Passage
from actors.ipc.rounds import Rounds
from actors.ipc.status_board import StatusBoard

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

REPLICATOR: Final = 1023
"""The worker index that the replicator uses: the highest that fits in a transaction ID."""


def coordinator(worker: int, epoch: int) -> int:
    """Return the 24-bit prefix of the transaction IDs that a worker process issues.

    `epoch` tells the process apart from earlier ones with the same worker index.
    """
    return (epoch & 0x3FFF) << 10 | worker


def link_path(
    directory: str, shard: int, shard_epoch: int, worker: int, worker_epoch: int, turn: int = 0
) -> str:
    """Return the ZeroMQ address that a shard binds and a worker connects to.

    Each epoch is a number that changes when that process restarts. `turn` is how many times the
    two processes have reconnected.
    """
    again = f".{turn}" if turn else ""
    # Without the epochs, ZeroMQ would deliver a dead process's messages to its replacement.
    return f"ipc://{directory}/s{shard}.{shard_epoch}-w{worker}.{worker_epoch}{again}"


@dataclass(slots=True)
class Topology:
    """Lists the server's shards and workers, and which shard owns each slot.

    Each process has an epoch, a number that changes whenever the process is restarted.
    """

    version: int
    shards: list[tuple[int, int, bool]]  # (index, epoch, up)
    workers: list[tuple[int, int]]  # (index, epoch)
    slots: list[tuple[int, int, int]]  # (first, last, shard), both ends included
    nodes: list[list[Any]] = field(default_factory=list)  # cluster mode: each shard's node fields

    def message(self) -> SetTopology:
        """Encode the topology as a control message."""
        return {
            "op": "topology",
            "version": self.version,
            "shards": [list(shard) for shard in self.shards],
            "workers": [list(worker) for worker in self.workers],
            "slots": [list(slots) for slots in self.slots],
            "nodes": self.nodes,
        }

    @classmethod
    def of(cls, message: SetTopology) -> Topology:
        """Decode a topology from a control message."""
        return cls(
            message["version"],
            [tuple(shard) for shard in message["shards"]],
            [tuple(worker) for worker in message["workers"]],
            [tuple(slots) for slots in message["slots"]],
            message["nodes"],
        )


@dataclass(slots=True)
class Boot:
    """The parameters with which the router starts a worker or shard process.

    The process inherits them through fork, so they are never pickled.
    """

    index: int
    epoch: int
    directory: str  # private, mode 0700; ipc endpoints live here
    control: socket.socket  # this process's end of its connection to the router
    page: Any  # actors.ipc.page.SharedPage
    notes: Notes  # each process's status note, in shared memory
    passage: Passage
    config: ConfigValues  # a snapshot: directive -> parsed value
    hash_seed: bytes  # 16 bytes, the same in all of the server's processes
    run_id: str  # 40 hex digits
    topology: Topology
    rounds: Rounds = field(default_factory=Rounds)
    eviction_board: EvictionBoard = field(default_factory=EvictionBoard)
    aof_record: AofRecord | None = None  # shards only
    health: Health = field(default_factory=Health)
    status_board: StatusBoard = field(default_factory=StatusBoard)
    listeners: list[Listener] = field(default_factory=list)  # bound and listening
    accept_board: AcceptBoard = field(default_factory=AcceptBoard)
    descriptors: socket.socket | None = None  # receives listeners opened after startup
    journal: Any = None  # a worker's intent log (persistence.commit.journal.Journal)
    debts: Any = None  # a worker's pending transaction outcomes (persistence.commit.debts.Debts)
    tls: Any = None  # the current ssl.SSLContext, or None
    # The path of a dump left by this shard's previous process, or "" to load the usual data files.
    snapshot: str = ""
    shards_at_start: int = 1  # the shard count in AOF names (persistence/aof/log_layout)
    joins: bool = False  # the shard starts empty and joins a running server
