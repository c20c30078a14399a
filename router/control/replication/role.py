"""Switches the server between primary and replica, and decides which commands it must refuse.

For example, a replica refuses writes with READONLY, and a primary with too few replicas refuses
them with NOREPLICAS.

`follow` (REPLICAOF host port) and `promote` (REPLICAOF NO ONE) do not wait for the switch, so they
are safe inside EXEC. They record the new role and pause writes. A background task does the rest:

- To become a replica, it finishes the commands in flight, unblocks clients and stops key expiry. It
  then waits for all writes to reach the replication stream, and connects to the new primary.
- To become a primary, it finishes applying the current batch of replicated commands. It then
  changes the replication ID, starts its own replication stream, and resumes key expiry.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from actors.ipc.control import ControlClosed, ControlFailure
from actors.ipc.messages import SetConfig, SyncStep
from protocol.errors import NO_REPLICAS, READ_ONLY
from protocol.settings.cluster_mode import is_cluster_node
from replication import orders
from replication.history import Position
from replication.report import RoleState
from replication.status import DRAIN_SECONDS_MAX, LinkStatus, Status
from router.common.log import logger
from router.config import Config
from router.control.clients.busy_scripts import raise_if_busy
from router.control.clients.client_pause import ClientPause
from router.control.clients.refusals import Refusals, Restrictions
from router.control.replication.handle import ReplicatorHandle
from router.control.replication.lost_replicas import LostReplicas
from router.control.replication.markers import Damage, Replicated
from router.control.replication.write_pause import WritePause
from router.control.supervisor.child import Child, Role
from router.control.supervisor.supervisor import Supervisor

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

TICK_SECONDS: Final = 0.1
DRAIN_IN_EXEC_SECONDS: Final = 0.01
SETTLE_SECONDS_MAX: Final = 5.0
"""The limit for waits that could otherwise deadlock or hang.

For example, a snapshot goes ahead without a replication position after this long, because the
replicator may be applying commands that are themselves waiting for the snapshot.
"""
ROLE_CHANGE: Final = "role change"
LINK_DOWN: Final = (
    b"MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'."
)
DAMAGED: Final = (
    b"DAMAGED A shard has lost its data. Sync from another server with REPLICAOF, or run "
    b"'shardctl accept-loss'"
)
ASKING: Final = b"NOPRIMARY This server is waiting for the sentinels to assign its role."
AWAITS_GROUP: Final = b"NOPRIMARY This server is waiting for the configuration of its group."
UNKNOWN_PRIMARY: Final = ("?", 0)
"""A placeholder for the primary's address, until the sentinels assign this server a role.

Meanwhile the server is a replica that connects to no primary, so its data cannot change.
"""

Address = tuple[str, int]


def _as_directive(primary: Address | None) -> str:
    return "" if primary is None else f"{primary[0]} {primary[1]}"


@dataclass(eq=False, repr=False)
class Replication:
    """Manages the server's replication role.

    `on_role` is called on each role change, with True if the server is now a replica.
    """

    _config: Config
    _supervisor: Supervisor
    _refusals: Refusals
    _pause: ClientPause
    _on_role: Callable[[bool], None]
    _member_fields: Callable[[], list[tuple[str, str]]] = list  # for INFO

    def __post_init__(self) -> None:
        self.replicator = ReplicatorHandle(self._supervisor, self._status_changed)
        self.writes = WritePause(self._supervisor, self._pause, self.replicator)
        self.damage = Damage(self._config)
        self.lost_replicas = LostReplicas()
        host, _, port = self._config["replicaof"].rpartition(" ")
        self.primary: Address | None = (host, int(port)) if port else None
        self.on_update: Callable[[], None] = lambda: None  # `is_replicated` may have changed
        # Callbacks for the elections of min-sync-replicas (group/membership/elections.py).
        self.on_demotion: Callable[[], None] = lambda: None
        self.on_loss: Callable[[], None] = lambda: None  # data may have been lost
        self.on_configure: Callable[[], None] = lambda: None
        self.awaits_catch_up = False  # this server must catch up before it counts in an election
        self.awaits_group = False  # this server may lack changes to the group's users or scripts
        # Clients may take this replica for the primary, which it was, or which the sentinels named.
        self.has_primary_clients = False
        self.term = 0  # the number of promotions so far
        self.crashes = 0  # the number of shard crashes and forced full syncs so far
        self._has_sentinels = bool(self._config["sentinel-group"])
        self._awaits_sync = self.primary is not None  # no sync since startup or the last demotion
        # True once this server has been the primary or has synced. A full sync resets it.
        self._has_joined = self.primary is None
        self.is_nominated = False  # this replica has the newest data, so it needs no sync
        self.loaded_at: Position | None = None  # the position of the files loaded at startup
        self.is_leaving = False  # this server is in a sentinel group, and is shutting down
        self.is_isolated = False  # cut off from the sentinel group, so primary-port is closed
        self.has_extra_databases = False  # every other member of its group has fewer
        self._was_writable = False  # as a replica in a group, so its data may have diverged
        self.awaits_port = False  # primary-port has yet to open for the first time
        self.is_blank = True  # this replica has no keys, and has not synced with its primary
        self._counting: asyncio.Task[None] | None = None
        self._in_force = self.primary  # the primary last announced to the workers and shards
        self._is_failover = False
        self._link_has_stopped = False  # bad input stopped replication, and it has not resumed
        self._has_served = False  # a replica has connected to this server at some time
        self._marker = Replicated(self._config)
        self._expects_replicas = self._marker.is_set
        self._primary_since = time.monotonic()
        self._resume_at: Position | None = None
        self._is_serving = False
        self._is_stale = False  # the latest role has yet to be applied
        self._settled = asyncio.Event()
        self._settled.set()
        self._changing: asyncio.Task[None] | None = None
        self._confirming: asyncio.Task[None] | None = None

    @property
    def damaged(self) -> bool:
        return bool(self.damage.reason)

    @property
    def is_electable(self) -> bool:
        is_barred = (self._has_sentinels and self._awaits_sync) or self.has_extra_databases
        return (self.is_nominated or not is_barred) and not self.is_failing

    @property
    def is_failing(self) -> bool:
        """Whether a fault or a shutdown makes this server unfit to be promoted.

        For example, a replica with an AOF write error may be missing writes even though its link is
        up.
        """
        ignores_disk = self._config["replica-ignore-disk-write-errors"]
        awaits_disk = self._refusals.has_aof_error and not ignores_disk
        is_leaving = self._has_sentinels and self.is_leaving
        return is_leaving or self.damaged or self._link_has_stopped or awaits_disk

    @property
    def is_asking(self) -> bool:
        return self._has_sentinels and self.primary == UNKNOWN_PRIMARY

    @property
    def _sentinel_state(self) -> str:
        if not self._has_sentinels:
            return ""
        if self.is_leaving:
            return "leaving"
        if self.is_asking:
            return "asking"
        is_waiting = self.awaits_port or self.awaits_catch_up or self.awaits_group
        is_ready = self._has_joined and not is_waiting
        return "isolated" if self.is_isolated else "ready" if is_ready else "syncing"

    @property
    def is_replicated(self) -> bool:
        """Whether this server is a replica, has had a replica since startup, or expects replicas.

        After a promotion or restart, it expects replicas to reconnect within repl-backlog-ttl.
        After `forget_replicas`, neither past nor expected replicas count.
        """
        if self.primary is not None or self._has_served:
            return True
        ttl = self._config["repl-backlog-ttl"]
        waited = time.monotonic() - self._primary_since if self._is_serving else 0
        return self._expects_replicas and not 0 < ttl < waited

    @property
    def boot_settings(self) -> ConfigValues:
        """Return the replication settings for a process that is about to be forked."""
        return {
            "replicaof": _as_directive(self._in_force),
            "replication": self.replicator.status.encode(),
            "replication-next-start": self.replicator.next_start,
            "replication-checkpoint": self.replicator.checkpoint,
        }

    def describe(self, failover_state: str) -> RoleState:
        config, child = self._config, self.replicator.child
        is_blank = self.is_blank and not self.is_nominated
        return RoleState(
            primary=self.primary,
            priority=config["replica-priority"] if self.is_electable and not is_blank else 0,
            is_read_only=bool(config["replica-read-only"]),
            is_announced=bool(config["replica-announced"]),
            counts_good_replicas=bool(
                config["min-replicas-to-write"] and config["min-replicas-max-lag"]
            ),
            backlog_size=config["repl-backlog-size"],
            failover_state=failover_state,
            damage=self.damage.reason,
            is_confirmed=self._confirming is None or self._confirming.done(),
            is_settled=self._settled.is_set(),
            shards_respond=self._shards_respond,
            has_replicator=child is not None,
            replicator=child.epoch if child is not None and child.ready else 0,
            is_replicator_stuck=child is not None and child.is_stuck,
            lost_replicas=" ".join(self.lost_replicas.addresses),
            group_size=len(config["sentinel-servers"].split()),
            serves_stale_data=bool(config["replica-serve-stale-data"]),
            sentinel_state=self._sentinel_state,
            member_fields=self._member_fields(),
            status=self.replicator.status,
        )

    async def status(self, *, drain: bool = True) -> Status:
        """Return the current replication status.

        With `drain`, first wait until the replication offset includes all acknowledged writes,
        unless a shard is stalled.
        """
        status = await self.replicator.refresh(
            DRAIN_SECONDS_MAX if drain and self._shards_respond else 0
        )
        if not self._settled.is_set():  # `status.link` may still describe the previous primary
            return replace(status, link=LinkStatus())
        return status

    async def acks(self, *, in_exec: bool) -> Status:
        """Return the replication status, including the acknowledgement counts that WAIT needs.

        First wait for the writes already executed to enter the replication stream. Inside EXEC or a
        script (`in_exec`), wait only briefly.
        """
        if in_exec:  # the caller itself may be holding up the stream
            return await self.replicator.refresh(DRAIN_IN_EXEC_SECONDS)
        await self.settled()
        return await self.status()

    @property
    def _shards_respond(self) -> bool:
        return all(one.ready and one.health == "up" for one in self._supervisor.joined_shards)

    # Startup

    def forget_role(self) -> None:
        """Discard the configured role, and wait as a replica until the sentinels assign one.

        Call this at startup, before `prepare` and the loading of the dataset.
        """
        self.primary, self._awaits_sync, self._has_joined = UNKNOWN_PRIMARY, True, False
        self._config.commit({"replicaof": _as_directive(UNKNOWN_PRIMARY)})

    def prepare(self, position: Position | None) -> None:
        """Reset the replication state before the dataset is loaded. Call before the first fork.

        `position` is the replication ID and offset stored with the data, or None if there is none.
        """
        self._is_serving = self.writes.is_frozen = False
        self._pause.holds.clear()
        self._in_force, self._resume_at, self.loaded_at = self.primary, position, position
        if self.primary is not None or position is not None:
            self._supervisor.add_replicator()
            self._change_role()
        self.update_refusals()

    async def begin_serving(self) -> None:
        """Start acting as a primary or replica, and wait until that has taken effect.

        Call this once the dataset is loaded. Role changes are deferred until then.
        """
        self._is_serving, self._primary_since = True, time.monotonic()
        if self._is_stale:
            self._change_role()
        await self.settled()

    async def run(self) -> None:
        """Loop forever, updating which commands are paused or refused because of replication.

        For example, writes are refused while min-replicas-to-write is not met. The loop also stops
        the replication process (the replicator) once it is no longer needed.
        """
        while True:
            if self.replicator.child is None and not self.is_replicated:
                await self.replicator.ready.wait()
            await asyncio.sleep(TICK_SECONDS)
            self.update_refusals()
            self._discard_local_writes()
            if self._pause.holds and self._pause.is_outdated:
                self.writes.announce()
            self.writes.update_freeze()
            if self.replicator.status.is_unused:
                await self.replicator.stop_if_unused(self._needs_replicator)

    @property
    def needs_full_sync(self) -> bool:
        """Whether this replica may have local writes, which min-sync-replicas must not promote."""
        return bool(self._was_writable and self.primary and self._config["min-sync-replicas"])

    def _discard_local_writes(self) -> None:
        if self.needs_full_sync and self._config["replica-read-only"] and self.is_link_up:
            logger.warning("This replica was writable, so min-sync-replicas needs a full sync")
            self._was_writable = False
            self._end_history()

    def _needs_replicator(self) -> bool:
        """Return whether the replication process must keep running even with no replicas."""
        # `holds` are the write pauses of operations such as a failover, shutdown or upgrade.
        is_changing = bool(self._pause.holds) or not self._settled.is_set()
        return self.primary is not None or is_changing or self._supervisor.stopping

    # Role changes

    def follow(self, host: str, port: int, *, failover: bool = False) -> None:
        self._is_failover = failover
        self._set_primary((host, port))

    def restart_stopped_link(self) -> None:
        """Begin a full sync if this replica has stopped because its primary sent invalid data."""
        if self.primary is not None and self.replicator.status.link.stopped:
            self.follow(*self.primary)

    async def catch_up(self) -> None:
        """Apply what the primary has sent so far, which `promote` would drop.

        Raises CommandError once a script is busy. An EXEC pauses the stream, so it must call this
        before it begins.
        """
        if not self.is_link_up:
            return
        applied = asyncio.gather(self.replicator.order(orders.CatchUp()), return_exceptions=True)
        while not applied.done():
            raise_if_busy(self._supervisor.plan.page)
            await asyncio.wait([applied], timeout=TICK_SECONDS)

    def promote(self) -> None:
        if self.primary is not None:
            self._expects_replicas, self._primary_since = True, time.monotonic()
            self.term += 1
            self._set_primary(None)

    async def confirmed(self) -> None:
        """Wait until every process accepts or refuses commands by the latest role and links.

        Await this before showing those, or a client that reads "master" could get READONLY.
        A stuck process is not waited for.
        """
        while self._confirming is not None and not self._confirming.done():
            await asyncio.wait([self._confirming])

    async def settled(self) -> None:
        """Wait until the latest switch between primary and replica has taken effect.

        Inside EXEC this could deadlock, so use `settled_in_exec` there.
        """
        await self._settled.wait()

    async def settled_in_exec(self) -> None:
        """Wait for a pending switch between primary and replica, as far as is safe inside EXEC.

        The switch may still be unfinished on return.
        """
        if self.primary is not None and self._in_force != self.primary:
            # A demotion cannot finish until the EXEC ends, so only disconnect blocked clients.
            await self._supervisor.ask(self._supervisor.client_holders, {"op": "demoted"})
        elif self.primary is None and self._in_force is not None:
            with contextlib.suppress(TimeoutError):  # a full sync may need this EXEC's locks
                async with asyncio.timeout(SETTLE_SECONDS_MAX):
                    await self.settled()

    def _request_confirmation(self) -> None:
        """Hold back INFO and ROLE until the processes have read the messages about to be sent.

        Call this before sending them, because any message publishes the new state.
        """
        self._confirming = asyncio.ensure_future(self.writes.confirm())

    def _set_primary(self, primary: Address | None) -> None:
        self._request_confirmation()
        self.is_blank |= self.primary is None  # assume no keys until they are counted
        self._awaits_sync |= self.primary is None
        self._has_joined |= primary is None
        self.has_primary_clients |= self._has_sentinels and self.primary is None
        self.primary = primary
        if primary is not None:
            self.on_demotion()
        if not is_cluster_node(self._config.values):  # a cluster node's role is in nodes.conf
            self._config.commit({"replicaof": _as_directive(primary)})
        self._pause.hold(ROLE_CHANGE)
        self.writes.announce()
        self._change_role()
        self.update_refusals()

    def _change_role(self) -> None:
        self._on_role(self.primary is not None)
        self._is_stale = True
        self._settled.clear()
        if self._is_serving and self._changing is None:
            self._changing = asyncio.ensure_future(self._apply_latest_role())

    async def _apply_latest_role(self) -> None:
        while self._is_stale:
            self._is_stale = False
            await self.replicator.start()
            try:
                await self._apply(self.primary)
            except (ControlClosed, ControlFailure) as error:
                if isinstance(error, ControlFailure) and self.replicator.child is not None:
                    self._supervisor.kill_child(self.replicator.child)
                self._is_stale = True
                await asyncio.sleep(TICK_SECONDS)
        self._changing = None
        self._settled.set()
        self._status_changed()
        self.writes.release(ROLE_CHANGE)

    async def _apply(self, primary: Address | None) -> None:
        position, self._resume_at = self._resume_at, None
        if position is not None:
            await self.replicator.order(orders.Resume(*position))
        if primary is None:
            await self.replicator.order(orders.Promote())
            await self._announce_role(None)
            return
        was_primary = self._in_force is None
        if was_primary:
            await self.writes.finish_in_flight()
        if self._in_force != primary:
            await self._supervisor.ask(self._supervisor.client_holders, {"op": "demoted"})
        if self.has_primary_clients and primary != UNKNOWN_PRIMARY:
            # Sentinel sends CLIENT KILL only to a server that it has reconfigured itself.
            await self._supervisor.ask(self._supervisor.client_holders, {"op": "deposed"})
            self.has_primary_clients = False
            self.update_refusals()
        await self._announce_role(primary)
        await self._check_blank()
        if self._has_sentinels and primary == UNKNOWN_PRIMARY:
            if self._config["min-sync-replicas"]:
                await self.replicator.order(orders.Detach())
            return
        failover, self._is_failover = self._is_failover, False
        await self.replicator.order(orders.Follow(*primary, failover, was_primary))

    async def _check_blank(self) -> None:
        """Update `is_blank`: whether this replica has neither keys nor a link to its primary.

        Promoting a blank replica would empty every server that then syncs from it.
        """
        request: SyncStep = {"op": "resync", "step": "count"}
        shards, page = list(self._supervisor.shards), self._supervisor.plan.page
        answers = await self._supervisor.ask(
            shards, request, SETTLE_SECONDS_MAX, late=lambda *_: self._recount()
        )
        # For a shard that did not answer, use the last count that it wrote to shared memory.
        counts = [
            page.shard(shard.index, "keys") if answer is None else answer
            for shard, answer in zip(shards, answers, strict=True)
        ]
        if self.is_link_up:  # a shard crash may just have closed the replication link
            await self.replicator.refresh()
        self.is_blank = not (any(counts) or self.is_link_up)

    def _recount(self) -> None:
        """If this replica is believed to be empty (`is_blank`), check again in the background.

        The belief may be wrong if a shard did not report its number of keys in time.
        """
        if self.is_blank and self.primary is not None and self._is_serving:
            self._counting = asyncio.ensure_future(self._check_blank())

    async def _announce_role(self, primary: Address | None) -> None:
        if self._in_force != primary:
            self._in_force = primary
            message: SetConfig = {"op": "config", "changes": {"replicaof": _as_directive(primary)}}
            await self._supervisor.ask(self._supervisor.everyone, message)

    async def position(self) -> Position | None:
        """Return the dataset's replication ID, offset and database, or None if they are unknown.

        All shards must be paused.
        """
        child = self.replicator.child
        if child is None or not child.ready:
            return None
        (answer,) = await self._supervisor.ask(
            [child], orders.Settle().encode(), SETTLE_SECONDS_MAX
        )
        return None if answer is None else self.position_of(Status.decode(answer))

    def position_of(self, status: Status) -> Position | None:
        if not status.has_backlog or status.crashes != self.crashes:
            return None
        return Position(status.replid, status.offset, status.database)

    # Refusals

    @property
    def is_settled(self) -> bool:
        return self._settled.is_set()

    @property
    def is_link_up(self) -> bool:
        return self._settled.is_set() and self.replicator.status.link.state == "connected"

    def update_refusals(self) -> None:
        self._marker.update(self.is_replicated)
        config, writes, data, ping = self._config, b"", b"", b""
        if self.primary is not None:
            writes = READ_ONLY if config["replica-read-only"] else b""
            self._was_writable |= self._has_sentinels and not writes
            data = b"" if self.is_link_up or config["replica-serve-stale-data"] else LINK_DOWN
        elif config["min-replicas-max-lag"]:
            has_enough = self.replicator.status.good_replicas >= config["min-replicas-to-write"]
            writes = b"" if has_enough else NO_REPLICAS
        if self.awaits_group:
            writes = data = AWAITS_GROUP
        if self.has_primary_clients and self.primary and self._in_force == UNKNOWN_PRIMARY:
            writes = data = ASKING  # until those clients have been disconnected
        if self.is_asking:
            writes = data = ping = ASKING
        if self.damaged:
            writes = data = ping = DAMAGED
        restrictions = Restrictions(writes, data, ping, saving=self.damaged)
        if self._is_serving and restrictions != self._refusals.restrictions:
            self._request_confirmation()
        self._refusals.restrict(restrictions)
        self.on_update()

    async def reconfigure(self) -> None:
        """After a CONFIG SET, refresh the replication status and decide which commands to refuse.

        For example, a change of min-replicas-to-write may block or allow writes.
        """
        self.on_configure()
        await self.replicator.refresh()
        self.update_refusals()
        await self._refusals.tell()

    def _status_changed(self) -> None:
        status = self.replicator.status
        self._has_served |= any(replica.acknowledges for replica in status.replicas)
        self.is_blank &= not self.is_link_up
        if self.is_link_up:
            self._awaits_sync, self._has_joined = False, True
        elif self.primary is not None and status.link.state == "sync":
            self._has_joined = False
        if self.primary is None:
            self.lost_replicas.observe(status.replicas)
        else:
            self.lost_replicas.clear()
        if self.primary is None or status.link.state == "connected":
            self._link_has_stopped = False
        elif status.link.stopped:
            self._link_has_stopped = True
        self.update_refusals()

    # Crashes

    def accept_unsynced(self) -> bool:
        """Let the sentinels promote this replica although it has not synced yet.

        Return False, and do nothing, unless this is a replica that is barred from promotion until
        it syncs.
        """
        was_barred = self._has_sentinels and self._awaits_sync and self.primary is not None
        if was_barred:
            logger.warning("Possible data loss accepted: this replica is eligible without a sync")
            self._awaits_sync = False
        return was_barred

    def forget_replicas(self) -> Awaitable[None]:
        """Stop expecting disconnected replicas to return, so that `is_replicated` ignores them.

        Await the result to wait until the workers and shards have applied the change.
        """
        self._expects_replicas = self._has_served = False
        self._status_changed()
        return self._refusals.tell()

    def process_ready(self, child: Child) -> None:
        if child.role is Role.REPLICATOR:
            self.replicator.ready.set()
        elif child.role is Role.SHARD:
            self._recount()

    def process_exited(self, child: Child, planned: bool) -> None:
        """Update the replication state after a child process exits, before it is restarted.

        `planned` is False if the child crashed.
        """
        if child.role is Role.REPLICATOR:
            self.writes.is_frozen = False
            self.replicator.died(self.crashes)
            if self.primary is not None and not self._supervisor.stopping:
                self._change_role()  # reconnect to the primary
        elif child.role is Role.SHARD and child.joined and not planned:
            self._end_history()  # rule out partial resyncs

    def _end_history(self) -> None:
        self.crashes += 1
        self._resume_at = None
        self.on_loss()
        if self.replicator.child is None or self.replicator.child.link is None:
            self.replicator.status.crashes = self.crashes
        self.replicator.end_history(self.crashes)

    def note_loss(self) -> None:
        """Report that this server may have lost keys, which affects whether it can be promoted."""
        self.on_loss()
        if self.primary is not None and self._is_serving:
            # A replica that is now empty must not be promoted.
            self._counting = asyncio.ensure_future(self._check_blank())
