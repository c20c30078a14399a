"""What the supervisor hands to a worker or shard process when it starts it, and how they talk.

Control messages are msgpack maps in frames over one socket pair per process (`ControlLink`); each
request has an answer. What the router sends:

    {"op": "topology", "version": int, "shards": [[index, epoch, up], ...],
     "workers": [[index, epoch], ...], "slots": [[first, last, shard], ...],
     "nodes": [fields, ...]}
                                    to all, whenever a process starts, is ready, or dies
    {"op": "config", "changes": {directive: value}}
    {"op": "stats"}                 -> a map of figures: see router/control/stats/stats.py
    {"op": "resetstat"}             count these figures anew (CONFIG RESETSTAT)
    {"op": "listeners", "kinds": [kind, ...]}
                                    accept from these only (see actors/ipc/listening.py), then
                                    answer
    {"op": "fence", "worker": int, "epoch": int, "parts": [run, ...]}
                                    (to shards) -> see router/control/supervisor/fence.py
    {"op": "complete", "transactions": [[id, number], ...], "times": [[id, ms], ...]}  (to shards)
                                    execute what is held of these, then answer
    {"op": "end-transactions", "transactions": [id, ...]}       (to shards)
                                    let go of what they have locked
    {"op": "leave", "seconds": float}       (to workers) end with the last client, or after so long
    {"op": "stay"}                  (to workers) don't, after all
    {"op": "end-commits"}           (to workers) wait for those in flight -> is any in doubt?
    {"op": "links", "worker": int, "epoch": int, "turn": int}       (to shards)
                                    be reachable for this worker anew, then answer
    {"op": "links", "shard": int, "epoch": int, "turn": int}        (to workers)
                                    connect to this shard anew
    {"op": "pause-cron", "paused": bool}    periodic work rests (DEBUG PAUSE-CRON)
    {"op": "refuse", ...}           see router/control/clients/refusals.py
    {"op": "open-slots", "slots": [[node, slot, other node, gives], ...]}
                                    see router/control/topology/open_slots.py
    {"op": "slot-size", "slot": int}        (to shards) -> how many keys it has in a slot
    {"op": "join"}                  (to a shard that is new) know what the others do, begin its log
    {"op": "hold"}, {"op": "save"}, ...     (to shards) -> see shards/durability/saving.py
    {"op": "libraries"}             (to shards) -> the codes of all libraries of functions
    {"op": "drain", "grace": seconds, "alone": bool}
                                    (to those with clients) see sessions/host/draining.py
    {"op": "hand-back"}             (to shards) let go who waits for keys; see
                                    router/control/lifecycle/restarting.py
    {"op": "shutdown", "at_once": bool}     finish what was admitted (or not), answer, exit 0

What workers and shards send:

    {"op": "loading"}                               (shards) it loads its data before it is ready
    {"op": "ready"}                                 it serves
    {"op": "libraries"}                             (shards) -> those of another shard that serves,
                                                    or None
    {"op": "broken", "shard": int}                  (workers) it has left this shard, which lives:
                                                    what that sent can't be right
    {"op": "admin", "caller": {...}, "args": [..]}  -> {"reply": RESP bytes}
                                    (for ADMIN commands; a shard names itself as caller["node"])
    {"op": "info", ...}                             (workers) see router/common/info.py
"""

from __future__ import annotations

import socket
from dataclasses import dataclass, field
from typing import Any, Final

from actors.ipc.accept_board import AcceptBoard
from actors.ipc.aof_records import AofRecord
from actors.ipc.eviction_board import EvictionBoard
from actors.ipc.health import Health
from actors.ipc.listening import Listener
from actors.ipc.notes import Notes
from actors.ipc.passage import Passage
from actors.ipc.rounds import Rounds
from actors.ipc.status_board import StatusBoard

REPLICATOR: Final = 1023
"""The replicator's worker index: the highest that a transaction id has room for."""


def coordinator(worker: int, epoch: int) -> int:
    """The number of a worker's incarnation, in 24 bits, which its transactions' ids begin with."""
    return (epoch & 0x3FFF) << 10 | worker


def link_path(
    directory: str, shard: int, shard_epoch: int, worker: int, worker_epoch: int, turn: int = 0
) -> str:
    """The ipc endpoint between one incarnation of a shard and one of a worker; the shard binds.

    Both epochs are in the name: ZeroMQ would otherwise deliver what was queued for a dead process
    to its successor. So is the `turn`, which counts how often the two have begun anew. The bulk
    link is the same path with ".bulk" after it.
    """
    again = f".{turn}" if turn else ""
    return f"ipc://{directory}/s{shard}.{shard_epoch}-w{worker}.{worker_epoch}{again}"


@dataclass(slots=True)
class Topology:
    """Which processes exist, in which incarnation, and who owns which slots."""

    version: int
    shards: list[tuple[int, int, bool]]  # (index, epoch, up)
    workers: list[tuple[int, int]]  # (index, epoch)
    slots: list[tuple[int, int, int]]  # (first, last, shard), both ends included
    nodes: list[list[Any]] = field(default_factory=list)  # cluster mode: fields of each node

    def message(self) -> dict[str, Any]:
        """As it is sent."""
        return {
            "op": "topology",
            "version": self.version,
            "shards": [list(shard) for shard in self.shards],
            "workers": [list(worker) for worker in self.workers],
            "slots": [list(slots) for slots in self.slots],
            "nodes": self.nodes,
        }

    @classmethod
    def of(cls, message: dict[str, Any]) -> Topology:
        """What `message` has made."""
        return cls(
            message["version"],
            [tuple(shard) for shard in message["shards"]],
            [tuple(worker) for worker in message["workers"]],
            [tuple(slots) for slots in message["slots"]],
            message["nodes"],
        )


@dataclass(slots=True)
class Boot:
    """One process's start parameters; inherited through fork, so nothing is pickled."""

    index: int
    epoch: int
    directory: str  # private, mode 0700; ipc endpoints live here
    control: socket.socket  # this process's end of the control link
    page: Any  # actors.page.SharedPage
    notes: Notes  # of all processes
    passage: Passage
    config: dict[str, Any]  # a snapshot: directive -> parsed value
    hash_seed: bytes  # 16 bytes, one for the server instance
    run_id: str  # 40 hex digits
    topology: Topology
    rounds: Rounds = field(default_factory=Rounds)
    eviction_board: EvictionBoard = field(default_factory=EvictionBoard)
    aof_record: AofRecord | None = None  # a shard's
    health: Health = field(default_factory=Health)
    status_board: StatusBoard = field(default_factory=StatusBoard)
    listeners: list[Listener] = field(default_factory=list)  # bound and listening
    accept_board: AcceptBoard = field(default_factory=AcceptBoard)
    descriptors: socket.socket | None = None  # this process's end of what brings later listeners
    journal: Any = None  # a worker's persistence.commit.journal.Journal
    debts: Any = None  # actors.debts.Debts of a worker
    tls: Any = None  # the ssl.SSLContext that is in force, or None
    snapshot: str = ""  # a file with all that the last incarnation of this shard had; "": as saved
    shards_at_start: int = 1  # of the server: logs are named by it (persistence/aof/log_layout)
    joins: bool = False  # a shard that begins empty, beside others that serve
