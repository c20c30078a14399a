"""Defines the control messages between the router and its child processes.

A message is a dict whose "op" field names it, such as {"op": "pause-cron", "paused": True}. Send it
as a dict literal and receive it with `match message["op"]`, so that mypy checks the fields at both
ends. The unions `ToChild` and `ToRouter` list the messages in each direction.

In the comments below, "-> x" means that the reply is x, and "-> once ..." says when it is sent.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cache
from typing import (
    TYPE_CHECKING,
    Any,
    Literal,
    NotRequired,
    TypedDict,
    TypeGuard,
    get_args,
)

if TYPE_CHECKING:
    from typing_extensions import TypeForm

Published = tuple[bytes, bytes, bool]  # channel, payload, and whether it is a shard channel


class Op[T](TypedDict):
    op: T


@cache
def operations(kind: Any) -> frozenset[str]:
    """Return the message names that a message type, or a union of such types, allows.

    A message's name is the string in its "op" field, such as "config".
    """
    parts = get_args(kind) or vars(kind).get("__orig_bases__", ())
    return frozenset().union(*({x} if isinstance(x, str) else operations(x) for x in parts))


def is_a[T](message: Mapping[str, object], kind: TypeForm[T]) -> TypeGuard[T]:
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
    changes: Any  # ConfigValues, which does not exist at run time


class ChangeUsers(Op[Literal["users"]]):  # see sessions/acl/accounts.py
    changed: list[list[Any]]
    removed: list[int]
    caller: NotRequired[int]


# The commands to refuse, and their errors. See Dispatcher.set_refusals.
class Refused(TypedDict):
    loading: bool
    writes: bytes
    data: bytes
    ping: bytes
    loads_async: bool
    loads_briefly: bool


class Refuse(Op[Literal["refuse"]], Refused): ...


class SetListeners(Op[Literal["listeners"]]):  # see actors/ipc/listening.py
    kinds: list[str]


# Replace the broken connection between a worker and a shard. The shard binds new sockets first, and
# then the worker reconnects.
class Relink(Op[Literal["links"]]):
    worker: NotRequired[int]  # set in the message to the shard
    shard: NotRequired[int]  # set in the message to the worker
    epoch: int
    turn: int


class SetOpenSlots(Op[Literal["open-slots"]]):
    slots: Sequence[Sequence[int]]  # [node, slot, other node, 1 if migrating or 0 if importing]
    closing: int


# The cluster configuration has changed. -> from a shard, whether it has keys in `lost_slots`
class ViewChanged(Op[Literal["cluster-view"]]):
    before: list[Any]  # the previous ClusterView
    lost_slots: list[int]


class PauseCron(Op[Literal["pause-cron"]]):
    paused: bool


class Drain(Op[Literal["drain"]]):  # see sessions/host/draining.py
    grace: float
    alone: bool


class Exit(Op[Literal["shutdown"]]):
    at_once: bool  # do not wait for the commands in flight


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


class ListClients(Op[Literal["clients"]]):  # -> [[client ID, CLIENT LIST line], ...]
    kind: str | None
    ids: list[int] | None


class Kill(Op[Literal["kill"]]):  # -> the number of clients closed
    filters: dict[str, Any]
    caller: int


# Disconnect the clients that logged in with a password that is no longer valid, except replicas.
# -> the [client ID, address] of each such replica
class Revoke(Op[Literal["revoke"]]):
    caller: int  # the ID of a client that must stay connected


class Unblock(Op[Literal["unblock"]]):  # -> whether this process had that blocked client
    id: int
    error: bool


class Pause(Op[Literal["pause"]]):  # -> once no command that the pause forbids is running
    mode: str
    until: float
    at_once: NotRequired[bool]  # reply without waiting for the commands in flight
    for_block: NotRequired[bool]  # do not wait for other EXECs that contain admin commands


# Pause the commands on some slots, for a slot migration. -> True once no running command may need
# those slots, or at once if only writes are paused (WRITES_HELD)
class HoldSlots(Op[Literal["hold-slots"]]):
    slots: bytes | None  # one byte per slot, non-zero if it is paused; None resumes all slots
    shard: int  # the shard that owns the slots, or -1 for several shards


class HandoverStep(Op[Literal["handover"]]):  # see router/worker/blocking/handover.py
    step: Literal["idle", "count", "awaited", "watch", "requeue", "resume", "leave"]
    slots: NotRequired[bytes]
    shard: NotRequired[int]
    shards: NotRequired[list[int]]


# Switch to these key groups. -> True once the commands in flight have finished
class Regroup(Op[Literal["regroup"]]):
    groups: str
    generation: int


class LeaveShard(Op[Literal["leave-shard"]]):  # -> once this process awaits no reply from `shard`
    shard: int


# Find the client that CLIENT TRACKING REDIRECT names. -> the path of the socket on which this
# process receives invalidations, or None if the client is not connected to this process
class RedirectTo(Op[Literal["redirect-to"]]):
    id: int
    directory: str


class ClientEvent(Op[Literal["settle", "demoted", "deposed"]]): ...


_Pauses = Pause | HoldSlots | HandoverStep | Regroup | LeaveShard
Clients = _Pauses | ListClients | Kill | Revoke | Unblock | RedirectTo | ClientEvent

# To workers, and to the replicator


class Resolve(Op[Literal["resolve"]]):  # -> IP addresses
    host: str


class SetStuck(Op[Literal["stuck"]]):
    shards: list[int]


# Stop accepting clients. Exit when the last one has disconnected, or disconnect the rest after
# `seconds`. A "stay" message cancels this.
class Leave(Op[Literal["leave"]]):
    seconds: float


# Move keys between shards. -> MIGRATE's raw reply, or b"" if their slots are not migrating from
# `source` to `target`
class MoveKeys(Op[Literal["move-keys"]]):
    keys: list[bytes]
    source: int
    target: int
    replace: bool


# Move a slot's keys between shards. Stop after about `most` keys, unless that is None.
# -> False on an error, or if a shard is down
class GatherSlot(Op[Literal["gather-slot"]]):
    slot: int
    source: int
    target: int
    most: int | None


class DeleteSlots(Op[Literal["cluster-delete"]]):  # -> whether the slots' keys were deleted
    slots: list[int] | None  # None deletes all keys


class GiveOrder(Op[Literal["replication-order"]]):  # see replication/orders.py
    order: str
    fields: dict[str, Any]


# Tell the replicator that all shards are paused for the snapshot that goes to the socket at `path`.
# -> (replication ID, offset, selected database), or None if that snapshot is unknown or has failed
class Cut(Op[Literal["stream-cut"]]):
    path: str


class WorkerTask(Op[Literal["stay", "end-commits", "queue-wait", "idle-indexes"]]): ...


_Worker = Resolve | SetStuck | Leave | MoveKeys | GatherSlot | DeleteSlots | GiveOrder | Cut

# To shards: snapshots (shards/durability/saving.py)


# Pause writes for a snapshot. -> once they are paused, and no transaction is partly applied
class Hold(Op[Literal["hold"]]):
    alone: bool  # pause reads too
    # Pause at this position in the request order that all shards share. The router sends
    # "seek-hold" once that order has reached it.
    position: NotRequired[int]


class Release(Op[Literal["release"]]):
    abandon: bool  # also abort a save in progress


class Save(Op[Literal["save"]]):  # -> {"changes", "keys", "slots"} at the snapshot point
    path: str
    keep: bool  # stay paused while the file is written
    position: NotRequired[tuple[str, int, int] | None]
    id: NotRequired[str]  # this and the next three fields identify the file within a snapshot
    index: NotRequired[int]
    shards: NotRequired[int]
    directory: NotRequired[str]


# Stream a snapshot to the socket at `path`, for a full sync.
# -> (database, keys, keys with a TTL) for each database that has keys to send
class Export(Op[Literal["export"]]):
    path: str
    # The replication position. It is None for all shards but the one that also sends the RDB aux
    # fields and the functions.
    position: tuple[str, int, int] | None
    only_functions: bool


class Reload(Op[Literal["reload"]]):  # DEBUG RELOAD, while paused -> {"error"}
    sources: list[Any]
    flush: bool
    replace: bool


# "seek-hold": run the requests up to `Hold.position` and pause, even if no more commands arrive.
# "hold-progress": -> a value that keeps changing while the shard works towards that pause
# "saved": -> {"error", "bytes", "copied" (copy-on-write bytes)}, once the snapshot is written
# "changes": -> the shard's count of changes (Redis's dirty counter)
class SaveStep(Op[Literal["seek-hold", "hold-progress", "saved", "changes"]]):
    """The snapshot-related requests from the router to a shard that take no arguments."""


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


class OnSlots(
    Op[Literal["slots-await", "slots-size", "slots-drop", "slots-charge", "slots-pinned"]]
):
    slots: NotRequired[list[int]]  # may be omitted for "slots-charge"


class OnMask(Op[Literal["slots-awaited", "slots-blocked"]]):
    slots: bytes


class MeasureSlots(Op[Literal["slots-measure"]]):
    slots: list[int]
    bytes: int
    largest: int
    streams: bool
    pieces: bool


class ShardMemory(TypedDict):  # the reply to "slots-memory", in bytes
    slack: int  # resident memory that holds no data
    indexes: int
    databases: int  # their fixed arrays, which every shard with keys in them needs
    arrays: list[int]  # which those are: twice the database number, plus 1 for the TTLs
    maximum: int  # maxmemory, or 0 if this shard does not enforce it
    room: int  # below that limit, for the whole server


class Compact(Op[Literal["slots-compact"]]):
    slack: int
    spare: int


class LeaveSlots(Op[Literal["slots-leave"]]):
    slots: list[int]
    keys: int
    piece: NotRequired[int]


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


class MoveStep(
    Op[Literal["slots-left", "slots-unseal", "slots-stay", "slots-received", "slots-memory"]]
): ...


_Transfer = LeaveSlots | ReadSlots | PutSlots | Credit | MoveStep
Migration = OnSlots | OnMask | MeasureSlots | Compact | CountKeys | HaveKeys | _Transfer

# To shards: other messages


# Disconnect a worker that has died, or whose connection has failed.
# See router/control/supervisor/fence.py.
class Fence(Op[Literal["fence"]]):
    worker: int
    epoch: int
    parts: list[tuple[int, bytes]]


# Execute this shard's pending parts of transactions whose coordinating worker has died.
class Complete(Op[Literal["complete"]]):
    transactions: list[tuple[int, int]]  # (transaction ID, transaction number)
    times: list[tuple[int, int]]  # (transaction ID, commit time in ms on the other shards)


class EndTransactions(Op[Literal["end-transactions"]]):  # release these transactions' locks
    transactions: list[int]


# Switch to these key groups. -> "" on success, or an error message
class BeginRegroup(Op[Literal["regroup-begin"]]):
    groups: str
    generation: int


class DropSlots(Op[Literal["dropped-slots"]]):
    slots: bytes | None


# Deliver pub/sub messages from other cluster nodes to this server's subscribers.
class Deliver(Op[Literal["cluster-deliver"]]):
    messages: list[Published]


class Survey(Op[Literal["survey"]]):  # -> router.control.stats.stats.SurveyFigures
    slots: bool


class TakeSample(Op[Literal["sample"]]):  # -> a sample of recent requests, and `keys` random keys
    keys: int
    tick: float


class SampleBytes(Op[Literal["sample-bytes"]]):  # -> about `keys` keys, drawn by their size
    keys: int


class ExportScripts(Op[Literal["cached-scripts"]]):
    bytes: int


class CacheScripts(Op[Literal["cache-scripts"]]):
    scripts: Sequence[tuple[bytes, bool]]  # (source, whether the script may be evicted)


class LoadScripts(Op[Literal["load-scripts"]]):  # -> (SHA1, b"") or (b"", error) for each script
    texts: list[bytes]
    flush: bool


# Start or stop recording writes for the replication stream. The replicator sends this message to
# the router, which relays it to the shards.
class Switch(Op[Literal["stream-switch"]]):
    on: bool


SyncStage = Literal["count", "begin", "flush", "stop-log", "commit", "abort"]


class SyncStep(Op[Literal["resync"]]):  # one step of a replica's full sync -> the number of keys
    step: SyncStage
    # Function libraries and search index definitions (persistence/rdb/definitions).
    libraries: NotRequired[list[bytes]]


class Rebind(Op[Literal["rebind"]]): ...


# Move keys to their slots under the new key groups, until that is done or has to wait.
# -> None until all is done, and then the number of keys moved
class RegroupStep(Op[Literal["regroup-step"]]): ...


class ShardTask(
    Op[Literal["join", "hand-back", "purge", "libraries", "stateful-libraries", "has-definitions"]]
): ...


Links = Relink | Fence | Rebind
Regrouping = BeginRegroup | RegroupStep
_Scripts = ExportScripts | CacheScripts | LoadScripts
_Data = (
    Snapshots | Aof | Migration | Regrouping | SyncStep | Switch | DropSlots | Deliver | _Scripts
)
_Shard = _Data | Complete | EndTransactions | Survey | TakeSample | SampleBytes | ShardTask
_Common = (
    _Settings | Slowlog | Monitor | Stats | Query | Clients | Links | ViewChanged | Drain | Exit
)


# An index build has run out of memory. The router passes this to all shards, and then replies.
class AbandonIndex(Op[Literal["abandon-index"]]):
    # FT.CREATE, the fields to give up ([] means all), and `Index.built_fields`
    builds: list[tuple[list[bytes], list[bytes], int | None]]
    maxmemory: int
    needed: int  # the free bytes per shard at which to try again; 0 if maxmemory was the limit
    at: float  # the monotonic time of sending


class ResumeIndexes(Op[Literal["resume-indexes"]]):
    pass


ToChild = _Common | _Worker | WorkerTask | _Shard | AbandonIndex | ResumeIndexes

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
        "exec": bool,  # the command comes from an EXEC or a script, which holds locks
        "script": bool,
        "tls": bool,
        "node": int,  # the shard's index, if the client is connected to a shard's own port
        "primary-port": bool,
        "relayed": bool,
        "replica": bool,
        "process": Any,  # the Child that sent the request; the router adds this field
    },
    total=False,
)


class RunAdmin(Op[Literal["admin"]]):  # -> {"reply": RESP bytes}
    caller: Caller
    args: list[bytes]


# Suspend all other clients for an EXEC that contains the admin commands `names`.
# -> sessions.host.admin_blocks.Grant
class BeginBlock(Op[Literal["begin-admin-block"]]):
    names: list[str]


# Share the changes that this client's EXEC has made with the sentinel group. -> an error, or b""
class ConfirmBlock(Op[Literal["confirm-block"]]):
    client: int


class SectionsRequest(Op[Literal["info"]]):  # -> router.common.info.Sections
    sections: list[str]
    since: int  # the stats must not be older than this time, in monotonic ns
    shards_since: int  # a further limit for shards that have sent replies since their last stats
    own_since: int  # a further limit for the stats of the requesting worker


class FindClient(Op[Literal["find-client"]]):  # -> the "redirect-to" reply of the client's process
    id: int


# A worker has disconnected from a running shard that sent it a malformed message.
class Broken(Op[Literal["broken"]]):
    shard: int


class SlotSamples(Op[Literal["slot-samples"]]):
    samples: list[list[int]]


# Ask about keys of a migrating slot. -> one byte per key: 1 if the migration's other node has it
class OthersKeys(Op[Literal["others-keys"]]):
    slot: int
    keys: list[bytes]


class Relay(Op[Literal["cluster-relay"]]):  # pub/sub messages to send to other cluster nodes
    messages: list[tuple[int, Published]]  # each with its monotonic time in ns


class Flushed(Op[Literal["flushed"]]):
    changes: int


class AofProblem(Op[Literal["log-problem"]]):
    error: str  # "" once the AOF can be written again


# Shard 0 has recovered all AOFs. -> the same reply that the other shards get to "recover"
class RecoveryResult(Op[Literal["recovered"]]):
    generation: Sequence[Any]
    released: bool
    serial: int
    debtors: list[int]


class Together(Op[Literal["together"]]):  # -> once all shards have finished the step
    step: str


# The replicator reports a status change that the router must act on.
class ReportStatus(Op[Literal["replication-report"]]):
    status: dict[str, Any]  # replication.status.Status


# Ask whether this replica may replicate `primary`. -> the reason to refuse, or "" if it may
class AdmitPrimary(Op[Literal["admit-primary"]]):
    primary: list[Any]  # host, port
    resync: NotRequired[list[Any]]  # only after PSYNC: [is a full sync, replication ID, offset]
    at: NotRequired[list[Any]]  # only after PSYNC: this replica's own [replication ID, offset]


class Notices(Op[Literal["cluster-notices"]]):  # see cluster/bus/commands/replicated.py
    notices: list[list[bytes]]


ResyncStep = Literal[
    "is-empty", "begin", "flush", "progress", "commit", "abort", "fsync", "has-aof-error", "damage"
]


class ResyncRequest(Op[Literal["resync"]]):  # -> ResyncAnswer
    step: ResyncStep
    serves_reads: NotRequired[bool]  # for "begin"
    libraries: NotRequired[list[bytes]]  # for "commit"
    path: NotRequired[str]  # for "commit": the RDB file to keep as the snapshot, or ""
    loaded_bytes: NotRequired[int]  # for "progress"
    total_bytes: NotRequired[int]  # for "progress"; 0 if unknown


class ResyncAnswer(TypedDict):
    error: str
    result: bool  # for the steps "is-empty", "fsync" and "has-aof-error"


# Request a snapshot for a full sync. -> replication.stream.endpoint.SnapshotReply
class SnapshotRequest(Op[Literal["stream-snapshot"]]):
    path: str  # the socket that the shards send the snapshot to
    diskless: bool
    only_functions: bool
    starts_stream: bool


class Recover(Op[Literal["recover"]]): ...


class Startup(Op[Literal["loading", "libraries", "ready", "locate-replicator"]]): ...


class Event(
    Op[Literal["end-admin-block", "feed-due", "idle-indexes", "save-flushed", "log-lost"]]
): ...


Recovering = Recover | RecoveryResult | Together
_Sessions = RunAdmin | BeginBlock | ConfirmBlock | SectionsRequest | FindClient
_Keys = SlotSamples | MoveKeys | OthersKeys | Relay | Flushed | AofProblem
_Replication = ReportStatus | Switch | SnapshotRequest | AdmitPrimary | Notices | ResyncRequest
ToRouter = Startup | Event | Broken | Recovering | _Sessions | _Keys | _Replication | AbandonIndex
