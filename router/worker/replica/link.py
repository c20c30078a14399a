"""A replica's link to its primary: connect, handshake, sync, apply the stream, and reconnect."""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Callable, Generator
from typing import TYPE_CHECKING, Final

from actors.ipc.messages import AdmitPrimary
from protocol.settings.cluster_mode import is_cluster_node
from replication.replica import handshake
from replication.replica.connection import Connection
from replication.replica.errors import BadData, LinkError, PartlyApplied
from replication.replica.tasks import uninterrupted
from replication.status import LinkState, LinkStatus
from router.worker.replica.acks import Acks
from router.worker.replica.applier import Applier
from router.worker.replica.full_sync import PREFIX, FullSync
from router.worker.replica.loading import ask_router

if TYPE_CHECKING:
    from actors.ipc.health import Health
    from replication.history import History
    from router.worker.host import Host

TICK_SECONDS: Final = 1.0
RETRY_SECONDS: Final = 1.0
RECONNECT_SECONDS: Final = 0.1
RECEIPT_SECONDS: Final = 0.025
POLL_SECONDS: Final = 0.005
BLOCKED_SECONDS_MAX: Final = 1.0
"""How long `stop` waits for promised input that cannot be applied, as during a pause."""
FIRST_ACKS_SECONDS: Final = 0.01
"""The first interval between ACKs after a sync, which then doubles.

After a diskless sync, a Redis primary waits for an ACK before it streams writes. It ignores those
that arrive before its RDB child process has exited.
"""
SHARD_RESTARTED: Final = "A shard restarted during the handshake, a full sync is needed"

logger = logging.getLogger("shardis")


class PrimaryLink:
    """Replicates from the primary at `address`, and reconnects after a failure.

    `failover` adds the FAILOVER option to the first PSYNC. `was_primary` means that this server has
    just been demoted. `on_change` is called after updates to the link's `status.state` or
    `status.primary_port`.
    """

    def __init__(
        self,
        host: Host,
        history: History,
        address: tuple[str, int],
        *,
        failover: bool,
        was_primary: bool,
        on_change: Callable[[], None],
        health: Health,
    ) -> None:
        self._health = health
        self._host = host
        self._history = history
        self._address = address
        self._failover = failover
        self._was_primary = was_primary
        self._is_stopping = False
        self._on_change = on_change
        self._relay_id = os.urandom(8).hex()
        self.status = LinkStatus(read_offset=history.offset)
        self.asleep_until = 0.0  # set by DEBUG SLEEP: do not reconnect before this time
        self._connection = Connection(self.status)
        self._task: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._applier: Applier | None = None
        self._acks: Acks | None = None

    def start(self) -> None:
        self._task = self._host.spawn(self._run())

    async def stop(self) -> None:
        """Stop replicating, once the current batch of commands or RDB load has finished.

        Input that has not been applied is dropped, unless a receipt has promised it.
        """
        self._connection.close()
        self._is_stopping, patience = True, BLOCKED_SECONDS_MAX
        while self._applier and self._acks and self._acks.is_ahead and patience > 0:
            offset = self._history.offset
            await self._applier.between_rounds()
            await asyncio.sleep(POLL_SECONDS)
            patience -= POLL_SECONDS if self._history.offset == offset else 0
        if self._task is not None:
            if not self._task.cancelling():
                self._task.cancel()
            await asyncio.wait([self._task])

    async def catch_up(self) -> None:
        """Wait until the input that has arrived so far is applied, unless it is held back."""
        received = self.status.read_offset
        while (applier := self._applier) and self._history.offset < received:
            if applier.awaits_input or not applier.is_working:
                return
            await asyncio.sleep(POLL_SECONDS)

    def disconnect(self) -> bool:
        """Close an established connection to the primary, which makes the replica reconnect.

        Return False, and do nothing, if the link was not up.
        """
        was_up = self.status.state == "connected" and not self._connection.failure
        if was_up:
            self._connection.close()
        return was_up

    async def between_rounds(self) -> None:
        """Wait until the shards have applied the batch of replicated commands in flight, if any.

        The replication offset then matches the dataset. Pause writes first, or the next batch could
        start right away.
        """
        if self._applier is not None:
            await self._applier.between_rounds()

    async def _run(self) -> None:
        status = self.status
        while not status.stopped:
            # Do not connect while this server is unhealthy. The primary would count it for
            # min-replicas-to-write at once, even without an ACK.
            while self._health.fault:  # noqa: ASYNC110
                await asyncio.sleep(RECONNECT_SECONDS)
            started = time.monotonic()
            try:
                await self._attempt()
            except BadData as error:
                if isinstance(error, PartlyApplied):
                    await uninterrupted(ask_router(self._host, {"op": "resync", "step": "damage"}))
                source = "RDB file" if status.state == "sync" else "stream"
                status.error = f"Bad {source} from MASTER: {error}"
                status.stopped = True
                is_node = is_cluster_node(self._host.settings)
                remedy = "CLUSTER REPLICATE" if is_node else "REPLICAOF"
                logger.warning("%s. Replication stopped; run %s to retry.", status.error, remedy)
            except LinkError as error:
                status.error = str(error)
                logger.warning("%s", error)
            except Exception:
                status.error = "Internal error, check the server log"
                logger.exception("The link to the master failed")
            if self._is_stopping:
                return
            was_up = status.state == "connected"
            if was_up:
                status.down_since = time.monotonic()
            self._set_state("connect")
            retry_in = 0 if was_up else started + RETRY_SECONDS - time.monotonic()
            await asyncio.sleep(max(RECONNECT_SECONDS, retry_in))
            await asyncio.sleep(self.asleep_until - time.monotonic())

    async def _attempt(self) -> None:
        connection = self._connection = Connection(self.status)
        try:
            logger.info("Connecting to MASTER %s:%d", *self._address)
            logger.info("MASTER <-> REPLICA sync started")
            self._set_state("connecting")
            await connection.open(self._address, self._host.settings)
            logger.info("Non blocking connect for SYNC fired the event.")
            self._set_state("handshake")
            self._tick(TICK_SECONDS)
            self.status.json_rules = await self._converse(handshake.greet(self._host.settings))
            await self._seek_admission(None)  # before any client is relayed to that server
            if self._host.settings.get("primary-port"):
                self.status.relay_id = await self._converse(handshake.relay_id(self._relay_id))
                question = handshake.primary_port(self._host.settings)
                self.status.primary_port = await self._converse(question)
                self._on_change()
            resync = await self._psync()
            await self._seek_admission(resync)
            self.status.json_rules |= resync.json_rules
            self._history.use_json_rules(self.status.json_rules)
            if resync.is_full:
                self.status.sync_total_bytes, self.status.sync_read_bytes = -1, 0
                self._set_state("sync")
                await FullSync(self._host, self._history, connection, self.status, resync).run()
            else:
                self._history.continue_as(resync.replid)
                logger.info("%s Master accepted a Partial Resynchronization.", PREFIX)
            await self._follow()
        finally:
            connection.close()
            # Commands that were acknowledged early may not have run, for example on a busy shard.
            # An election must not trust this replica's position then.
            is_drained = self._applier is None or self._applier.is_drained
            if self._acks is not None and self._acks.is_ahead and not is_drained:
                self._history.invalidate()
            self._applier = self._acks = None
            if self._timer is not None:
                self._timer.cancel()

    async def _seek_admission(self, resync: handshake.Resync | None) -> None:
        """Ask the router whether this server may follow the primary. Raises LinkError if not.

        Call it before PSYNC with None, and again afterwards with the primary's answer.
        """
        host, history = self._host, self._history
        is_due = resync is None or host.settings.get("min-sync-replicas")
        is_member = bool(host.settings.get("sentinel-group"))
        if not (is_due if is_member else resync is not None):
            return
        assert host.control is not None
        request: AdmitPrimary = {"op": "admit-primary", "primary": list(self._address)}
        if resync is not None:
            request |= {"resync": list(resync[:3]), "at": [history.replid, history.offset]}
        # Before PSYNC, the router checks the primary's group, and syncs the shared configuration.
        # Under min-sync-replicas, it checks both times that the primary has won an election.
        # Outside a group, it protects a migration's copy. A retry would make the source fork again.
        if reason := await host.control.request(request):
            self.status.primary_port, self.status.stopped = 0, not is_member
            raise LinkError(f"Not following the master: {reason}")
        if resync is not None and not resync.is_full and not history.resumable:
            raise LinkError(SHARD_RESTARTED)

    async def _converse[T](self, dialog: Generator[bytes, bytes, T]) -> T:
        request = next(dialog)
        while True:
            self._connection.send(request)
            reply = await self._connection.read_line()
            try:
                request = dialog.send(reply)
            except StopIteration as end:
                result: T = end.value
                return result

    async def _psync(self) -> handshake.Resync:
        # As in Redis, a demoted primary tries a partial resync even without a backlog. The new
        # primary counts the failure in INFO's sync_partial_err.
        offers_id = self._history.resumable or self._was_primary
        position = self._history.position if offers_id else None
        failover, self._failover, self._was_primary = self._failover, False, False
        try:
            resync = await self._converse(handshake.psync(position, failover=failover))
        except LinkError:
            if failover:
                self.status.failover = "rejected"
            raise
        if failover:
            self.status.failover = "accepted"
        if not resync.is_full and not self._history.resumable:
            raise LinkError(SHARD_RESTARTED)
        return resync

    async def _follow(self) -> None:
        connection, status = self._connection, self.status
        self._acks = Acks(self._host, self._history, connection, self._health)
        self._applier = Applier(self._host, self._history, status, connection, self._acks.send)
        self._applier.on_handover = self._acks.send_ahead
        status.read_offset = self._history.offset + connection.unread_bytes
        status.error, status.down_since = "", None
        self._set_state("connected")
        self._tick(FIRST_ACKS_SECONDS)
        self._send_receipts(self._applier, self._acks)
        await self._applier.run()

    def _send_receipts(self, applier: Applier, acks: Acks) -> None:
        if applier is not self._applier:
            return
        is_on = self._host.settings.get("min-sync-replicas")
        if is_on and applier.is_working:
            acks.send_receipt(self.status)
        delay = RECEIPT_SECONDS if is_on else TICK_SECONDS
        self._host.loop.call_later(delay, self._send_receipts, applier, acks)

    def _tick(self, delay: float) -> None:
        """Check repl-timeout, send the primary a keepalive, and run again in `delay` seconds.

        The delay doubles each time, up to TICK_SECONDS.
        """
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._host.loop.call_later(delay, self._tick, min(2 * delay, TICK_SECONDS))
        self._connection.check_timeout(self._host.settings["repl-timeout"])
        if self._acks is not None and self._applier is not None:
            self._host.spawn(self._applier.check_disk())
            self._acks.send(periodic=True)
            if self._host.settings.get("min-sync-replicas"):
                self._connection.read_directly(self._host.reactor)
        elif self.status.state == "sync":
            self._connection.send(b"\n")

    def _set_state(self, state: LinkState) -> None:
        self.status.state = state
        self._on_change()
