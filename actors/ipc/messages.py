"""Defines the control messages between the router and its workers, shards and replicator.

A message is a map with an "op", sent over a `ControlLink`. `ToChild` and `ToRouter` list all of
them, grouped by the component that handles them. "->" marks the reply. Send a dict literal, and
receive with `match message["op"]`: mypy checks the fields at both ends.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cache
from typing import (
    TYPE_CHECKING,
    Any,
    Generic,
    Literal,
    NotRequired,
    TypedDict,
    TypeGuard,
    TypeVar,
    get_args,
)

if TYPE_CHECKING:
    from typing_extensions import TypeForm

T = TypeVar("T")
Published = tuple[bytes, bytes, bool]  # channel, payload, and whether it is a shard channel


class Op(TypedDict, Generic[T]):
    op: T


@cache
def operations(kind: Any) -> frozenset[str]:
    """Return the message names that a message type, or a union of such types, allows.

    A message's name is the string in its "op" field, such as "config".
    """
    parts = get_args(kind) or vars(kind).get("__orig_bases__", ())
    return frozenset().union(*({x} if isinstance(x, str) else operations(x) for x in parts))


def is_a(message: Mapping[str, object], kind: TypeForm[T]) -> TypeGuard[T]:
    """Return whether `message` has the message type `kind`, judging by its "op" field.

    Call this in an `if`, not in the guard of a `case`, where it slows mypy down by a second.
    """
    return message["op"] in operations(kind)  # type: ignore[arg-type]


# To any process


class SetTopology(Op[Literal["topology"]]):  # the fields of actors.ipc.boot.Topology
    version: int
    shards: list[Any]
    workers: list[Any]
    slots: list[Any]
    nodes: list[list[Any]]


class SetConfig(Op[Literal["config"]]):
    changes: dict[str, Any]


class ChangeUsers(Op[Literal["users"]]):  # see sessions/acl/accounts.py
    changed: list[list[Any]]
    removed: list[int]
    caller: NotRequired[int]


class Refused(TypedDict):  # see Dispatcher.set_refusals
    loading: bool
    writes: bytes
    data: bytes
    ping: bytes
    loads_async: bool
    loads_briefly: bool


class Refuse(Op[Literal["refuse"]], Refused): ...


class SetListeners(Op[Literal["listeners"]]):  # see actors/ipc/listening.py
    kinds: list[str]


class Relink(Op[Literal["links"]]):  # a shard binds new links, then the worker reconnects
    worker: NotRequired[int]  # to the shard
    shard: NotRequired[int]  # to the worker
    epoch: int
    turn: int


class SetOpenSlots(Op[Literal["open-slots"]]):
    slots: Sequence[Sequence[int]]  # node, slot, other node, gives
    closing: int


class ViewChanged(Op[Literal["cluster-view"]]):  # -> whether a shard has keys in the lost slots
    before: list[Any]  # the previous ClusterView
    lost_slots: list[int]


class PauseCron(Op[Literal["pause-cron"]]):
    paused: bool


class Drain(Op[Literal["drain"]]):  # see sessions/host/draining.py
    grace: float
    alone: bool


class Exit(Op[Literal["shutdown"]]):
    at_once: bool  # without finishing the admitted requests


class ResetLatency(Op[Literal["latency-reset"]]):
    events: list[str]


class SetMonitored(Op[Literal["monitored"]]):
    on: bool


class ShowFeed(Op[Literal["feed-show"]]):  # -> the number of MONITOR clients
    lines: bytes
    cut: bool  # more chunks follow


class SlowlogQuery(Op[Literal["slowlog", "slowlog-reset", "latency"]]): ...


class FeedQuery(Op[Literal["feed-take", "feed-rest", "feed-lost"]]): ...


class Stats(Op[Literal["stats", "histograms", "histogram", "malloc", "resetstat"]]): ...


class Query(Op[Literal["heartbeat", "load", "denials"]]): ...


Slowlog = ResetLatency | SlowlogQuery
Monitor = SetMonitored | ShowFeed | FeedQuery
_Settings = SetTopology | SetConfig | ChangeUsers | Refuse | SetListeners | SetOpenSlots | PauseCron

# To any process that has clients (sessions/host/clients.py)


class ListClients(Op[Literal["clients"]]):  # -> [[id, line], ...]
    kind: str | None
    ids: list[int] | None


class Kill(Op[Literal["kill"]]):  # -> the number of clients closed
    filters: dict[str, Any]
    caller: int


class Revoke(Op[Literal["revoke"]]):  # -> [id, address] of replicas, which stay connected
    caller: int  # the other clients whose password is revoked are closed


class Unblock(Op[Literal["unblock"]]):  # -> whether the client was blocked here
    id: int
    error: bool


class Pause(Op[Literal["pause"]]):  # -> once no command that the pause forbids is running
    mode: str
    until: float
    at_once: NotRequired[bool]  # do not wait
    for_block: NotRequired[bool]  # do not wait for commands that ask to run an admin block


class HoldSlots(Op[Literal["hold-slots"]]):  # -> True once no running command may need them
    slots: bytes | None  # a mask; None resumes. With WRITES_HELD the reply is immediate
    shard: int  # their shard, or -1 for several


class HandoverStep(Op[Literal["handover"]]):  # see router/worker/blocking/handover.py
    step: Literal["idle", "count", "awaited", "watch", "requeue", "resume", "leave"]
    slots: NotRequired[bytes]
    shard: NotRequired[int]
    shards: NotRequired[list[int]]


class Regroup(Op[Literal["regroup"]]):  # -> like "settle", after switching to these key groups
    groups: str
    generation: int


class LeaveShard(Op[Literal["leave-shard"]]):  # -> once nothing is outstanding on it
    shard: int


class RedirectTo(Op[Literal["redirect-to"]]):  # -> its invalidation socket; None if not here
    id: int
    directory: str


class ClientEvent(Op[Literal["settle", "demoted"]]): ...


_Pauses = Pause | HoldSlots | HandoverStep | Regroup | LeaveShard
Clients = _Pauses | ListClients | Kill | Revoke | Unblock | RedirectTo | ClientEvent

# To workers, and to the replicator


class Resolve(Op[Literal["resolve"]]):  # -> IP addresses
    host: str


class SetStuck(Op[Literal["stuck"]]):
    shards: list[int]


class Leave(Op[Literal["leave"]]):  # exit after the last client, unless "stay" follows
    seconds: float


class MoveKeys(Op[Literal["move-keys"]]):  # -> MIGRATE's raw reply; b"" if not migrating there
    keys: list[bytes]
    source: int
    target: int
    replace: bool


class GatherSlot(Op[Literal["gather-slot"]]):  # -> False if a shard is down
    slot: int
    source: int
    target: int
    most: int | None


class DeleteSlots(Op[Literal["cluster-delete"]]):  # -> True when done
    slots: list[int] | None  # None: all


class GiveOrder(Op[Literal["replication-order"]]):  # see replication/orders.py
    order: str
    fields: dict[str, Any]


class Cut(Op[Literal["stream-cut"]]):  # with all shards paused -> the position; None: cancelled
    path: str


class WorkerTask(Op[Literal["stay", "end-commits", "queue-wait", "idle-indexes"]]): ...


_Worker = Resolve | SetStuck | Leave | MoveKeys | GatherSlot | DeleteSlots | GiveOrder | Cut

# To shards: snapshots (shards/durability/saving.py)


class Hold(Op[Literal["hold"]]):  # -> once writes are paused, with no transaction half done
    alone: bool  # reads too
    position: NotRequired[int]  # in the global order; "seek-hold" follows once it is taken


class Release(Op[Literal["release"]]):
    abandon: bool  # also abort a save in progress


class Save(Op[Literal["save"]]):  # -> {"changes", "keys", "slots"} at the snapshot point
    path: str
    keep: bool  # stay paused while the file is written
    position: NotRequired[tuple[str, int, int] | None]
    id: NotRequired[str]  # with the next three, for a file of a snapshot set
    index: NotRequired[int]
    shards: NotRequired[int]
    directory: NotRequired[str]


class Export(Op[Literal["export"]]):  # the same for a full sync, to the socket at `path`
    path: str
    position: tuple[str, int, int] | None  # for the one shard that sends aux fields and functions
    only_functions: bool


class Reload(Op[Literal["reload"]]):  # DEBUG RELOAD, while paused -> {"error"}
    sources: list[Any]
    flush: bool
    replace: bool


class SaveStep(Op[Literal["seek-hold", "hold-progress", "saved", "changes"]]):
    """A request to a shard about a snapshot. None of these ops takes arguments.

    "seek-hold": advance to the point at which to pause, even if no more commands arrive.
    "hold-progress": return a value that changes while the shard makes progress towards that pause.
    "saved": wait for the snapshot to finish, and return {"error", "bytes", "copied"}.
    "changes": return the dirty counter.
    """


Snapshots = Hold | Release | Save | Export | Reload | SaveStep

# To shards: the AOF (shards/process/aof_control.py)


class AofRenamed(Op[Literal["log-renamed"]]):
    old: str
    new: str


class DelayAof(Op[Literal["log-pause"]]):
    microseconds: int


class PrepareRewrite(Op[Literal["rewrite-prepare"]]):
    log: bool
    directory: str


class CutRewrite(Op[Literal["rewrite-cut"]]):
    generation: Sequence[Any] | None
    second: int
    base: bool
    save: str


class LinkAof(Op[Literal["link-log"]]):
    target: str
    shards: int


class SyncAof(Op[Literal["flush-log", "sync-log", "sync-all-logs", "settle-log"]]): ...


class AofQuery(Op[Literal["log-positions", "log-sizes", "reload-log"]]): ...


class RewriteStep(Op[Literal["rewrite-finish", "rewrite-commit", "rewrite-forget"]]): ...


Aof = (
    AofRenamed | DelayAof | PrepareRewrite | CutRewrite | LinkAof | SyncAof | AofQuery | RewriteStep
)

# To shards: slot migration (shards/migration/moving.py)


class OnSlots(Op[Literal["slots-await", "slots-size", "slots-drop", "slots-charge"]]):
    slots: NotRequired[list[int]]  # "slots-charge" needs none


class OnMask(Op[Literal["slots-awaited", "slots-blocked"]]):
    slots: bytes


class FitSlots(Op[Literal["slots-fit"]]):
    slots: list[int]
    bytes: int
    indivisible: int


class LeaveSlots(Op[Literal["slots-leave"]]):
    slots: list[int]
    keys: int


class ReadSlots(Op[Literal["slots-read"]]):
    place: int
    bytes: NotRequired[int]
    seals: NotRequired[bool]
    until: NotRequired[float]


class PutSlots(Op[Literal["slots-put"]]):
    place: int
    bytes: int
    cut: bool
    sealed: bool
    indexed: bool
    until: NotRequired[float]


class Credit(Op[Literal["slots-credit"]]):
    bytes: int


class CountKeys(Op[Literal["slots-count"]]):
    database: int | None
    slots: NotRequired[list[int] | None]


class HaveKeys(Op[Literal["slots-have"]]):
    keys: list[bytes]


class MoveStep(Op[Literal["slots-left", "slots-unseal", "slots-stay", "slots-received"]]): ...


_Transfer = LeaveSlots | ReadSlots | PutSlots | Credit | MoveStep
Migration = OnSlots | OnMask | FitSlots | CountKeys | HaveKeys | _Transfer

# To shards: the rest


class Fence(Op[Literal["fence"]]):  # see router/control/supervisor/fence.py
    worker: int
    epoch: int
    parts: list[tuple[int, bytes]]


class Complete(Op[Literal["complete"]]):  # execute the held parts of these transactions
    transactions: list[tuple[int, int]]  # ID, number
    times: list[tuple[int, int]]  # ID, ms


class EndTransactions(Op[Literal["end-transactions"]]):  # release their locks
    transactions: list[int]


class BeginRegroup(Op[Literal["regroup-begin"]]):  # -> "" once it has switched, or the error
    groups: str
    generation: int


class DropSlots(Op[Literal["dropped-slots"]]):
    slots: bytes | None


class Deliver(Op[Literal["cluster-deliver"]]):  # from other nodes, for local subscribers
    messages: list[Published]


class Survey(Op[Literal["survey"]]):  # -> router.control.stats.stats.SurveyFigures
    slots: bool


class TakeSample(Op[Literal["sample"]]):  # -> the recent requests, and this many random keys
    keys: int
    tick: float


class ExportScripts(Op[Literal["cached-scripts"]]):
    bytes: int


class CacheScripts(Op[Literal["cache-scripts"]]):
    scripts: Sequence[tuple[bytes, bool]]  # text, is evictable


class LoadScripts(Op[Literal["load-scripts"]]):  # -> (digest, error) for each
    texts: list[bytes]
    flush: bool


class Switch(Op[Literal["stream-switch"]]):  # start or stop recording; relayed from the replicator
    on: bool


SyncStage = Literal["count", "begin", "flush", "stop-log", "commit", "abort"]


class SyncStep(Op[Literal["resync"]]):  # -> the number of keys
    step: SyncStage
    libraries: NotRequired[list[bytes]]  # and search indexes: see persistence/rdb/definitions


class Rebind(Op[Literal["rebind"]]): ...


class RegroupStep(Op[Literal["regroup-step"]]): ...  # -> the relinked keys; None until done


class ShardTask(Op[Literal["join", "hand-back", "purge", "libraries", "has-definitions"]]): ...


Links = Relink | Fence | Rebind
Regrouping = BeginRegroup | RegroupStep
_Scripts = ExportScripts | CacheScripts | LoadScripts
_Data = (
    Snapshots | Aof | Migration | Regrouping | SyncStep | Switch | DropSlots | Deliver | _Scripts
)
_Shard = _Data | Complete | EndTransactions | Survey | TakeSample | ShardTask
_Common = (
    _Settings | Slowlog | Monitor | Stats | Query | Clients | Links | ViewChanged | Drain | Exit
)
ToChild = _Common | _Worker | WorkerTask | _Shard

# To the router (router/control/requests.py)

Caller = TypedDict(
    "Caller",
    {
        "id": int,
        "name": bytes,
        "address": str,
        "database": int,
        "resp": int,
        "user": bytes,
        "monitors": bool,
        "exec": bool,  # an EXEC or a script, which holds locks
        "script": bool,
        "tls": bool,
        "node": int,  # the shard whose own port the client is on
        "primary-port": bool,
        "relayed": bool,
        "replica": bool,
        "process": Any,  # the sender, which the router adds
    },
    total=False,
)


class RunAdmin(Op[Literal["admin"]]):  # -> {"reply": RESP bytes}
    caller: Caller
    args: list[bytes]


class BeginBlock(Op[Literal["begin-admin-block"]]):  # -> sessions.host.admin_blocks.Grant
    names: list[str]


class SectionsRequest(Op[Literal["info"]]):  # -> router.common.info.Sections
    sections: list[str]
    since: int  # stats must not predate this, in monotonic ns
    shards_since: int  # applies to shards that have answered a command since then
    own_since: int  # applies to the requesting worker


class FindClient(Op[Literal["find-client"]]):  # -> as for "redirect-to"
    id: int


class Broken(Op[Literal["broken"]]):  # a worker has left this live shard, which sent invalid data
    shard: int


class SlotSamples(Op[Literal["slot-samples"]]):
    samples: list[list[int]]


class OthersKeys(Op[Literal["others-keys"]]):  # -> which the open slot's other node has
    slot: int
    keys: list[bytes]


class Relay(Op[Literal["cluster-relay"]]):  # for other nodes
    messages: list[tuple[int, Published]]  # each with its monotonic time in ns


class Flushed(Op[Literal["flushed"]]):
    changes: int


class AofProblem(Op[Literal["log-problem"]]):
    error: str  # "" once it is over


class RecoveryResult(Op[Literal["recovered"]]):  # from shard 0 -> the outcome
    generation: Sequence[Any]
    released: bool
    serial: int
    debtors: list[int]


class Together(Op[Literal["together"]]):  # -> once all shards have finished the step
    step: str


class ReportStatus(Op[Literal["replication-report"]]):  # a change that the router acts on
    status: dict[str, Any]  # replication.status.Status


class AdmitPrimary(Op[Literal["admit-primary"]]):  # -> why not to follow it, or ""
    primary: list[Any]  # host, port
    resync: NotRequired[list[Any]]  # after PSYNC: is full, replication ID, offset
    at: NotRequired[list[Any]]  # likewise: the replica's own ID and offset


class Notices(Op[Literal["cluster-notices"]]):  # see cluster/bus/commands/replicated.py
    notices: list[list[bytes]]


ResyncStep = Literal[
    "is-empty", "begin", "flush", "progress", "commit", "abort", "fsync", "has-aof-error", "damage"
]


class ResyncRequest(Op[Literal["resync"]]):  # -> ResyncAnswer
    step: ResyncStep
    serves_reads: NotRequired[bool]  # begin
    libraries: NotRequired[list[bytes]]  # commit
    path: NotRequired[str]  # commit: the RDB file to keep as the snapshot, or ""
    loaded_bytes: NotRequired[int]  # progress
    total_bytes: NotRequired[int]  # progress; 0: unknown


class ResyncAnswer(TypedDict):
    error: str
    result: bool  # is-empty, fsync, has-aof-error


class SnapshotRequest(Op[Literal["stream-snapshot"]]):  # -> endpoint.SnapshotReply
    path: str  # the socket that the shards send it to
    diskless: bool
    only_functions: bool
    starts_stream: bool


class Recover(Op[Literal["recover"]]): ...


class Startup(Op[Literal["loading", "libraries", "ready", "locate-replicator"]]): ...


class Event(
    Op[Literal["end-admin-block", "feed-due", "idle-indexes", "save-flushed", "log-lost"]]
): ...


Recovering = Recover | RecoveryResult | Together
_Sessions = RunAdmin | BeginBlock | SectionsRequest | FindClient
_Keys = SlotSamples | MoveKeys | OthersKeys | Relay | Flushed | AofProblem
_Replication = ReportStatus | Switch | SnapshotRequest | AdmitPrimary | Notices | ResyncRequest
ToRouter = Startup | Event | Broken | Recovering | _Sessions | _Keys | _Replication
