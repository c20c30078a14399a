"""Decides when a worker holds its replies for the replicas' sake.

With min-sync-replicas, they wait until replicas confirm the writes. This module says for how long,
and when to refuse commands because replicas are missing or silent. On any other primary with a
replication stream, a write's reply waits only until the stream may pass it. The waiting replies are
kept in sessions/net/held, and the confirmations arrive through actors/ipc/confirmations.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from sessions.net.held import HeldReplies

if TYPE_CHECKING:
    from actors.ipc.health import Health
    from actors.ipc.rounds import Rounds
    from protocol.settings.typed import ConfigValues
    from sessions.host.barriers import Barriers

WATCH_SECONDS: Final = 0.05
"""The polling interval for held replies, in case the replicator is down and sends no wake-up."""
ORDER_POLL_SECONDS: Final = 0.001
"""No shard announces that another worker's pipeline has run, so an idle worker polls."""

logger = logging.getLogger("shardis")


class Holding:
    """Holds back a worker's replies for min-sync-replicas, or for the order of the stream.

    It also tells the worker when to refuse commands, through `refuses_writes` and `refuses_reads`.
    `worker` is the worker's index, and `settings` is the live configuration.
    """

    def __init__(
        self, host: Barriers, health: Health, rounds: Rounds, worker: int, settings: ConfigValues
    ) -> None:
        self._host = host
        self._rounds = rounds
        self._health = health
        self._faults = health.faults
        board = self._board = health.confirmations
        self._settings = settings
        self._was_primary = False
        self._grace_until_us = 0
        # Called when the replicas' status changes, and periodically while replies are held. The
        # owner replaces it with a function that calls `refresh`, then applies `refuses_writes` and
        # `refuses_reads`.
        self.on_change: Callable[[], None] = self.refresh
        self.replies = HeldReplies(
            board, worker, host.dispatcher, self._watch_later, host.acks.nudge
        )
        self.replies.on_unordered = self._poll_later
        host.acks.report_confirmations(worker, self._woken)

    @property
    def refuses_writes(self) -> bool:
        return self.replies.is_on and (not self._board.replicas or self.refuses_reads)

    @property
    def refuses_reads(self) -> bool:
        board = self._board
        if not self.replies.is_on or board.has_lease:
            return False
        return not (board.replicas and board.now_us() < self._grace_until_us)

    @property
    def stats(self) -> dict[str, int]:
        replies = self.replies
        return {
            "held_clients": replies.clients,
            "held_bytes": replies.bytes,
            "held_replies": replies.waits,
            "held_us": replies.wait_us,
            "held_timeouts": replies.timeouts,
        }

    def reset_stats(self) -> None:
        self.replies.waits = self.replies.wait_us = self.replies.timeouts = 0

    @property
    def _timeout_us(self) -> int:
        return int(self._settings["sync-replicas-timeout"]) * 1000

    def refresh(self) -> None:
        """Send the replies that replicas have confirmed, and disconnect clients that timed out.

        Also turn the holding of replies on or off. It is on while this server is a primary with
        min-sync-replicas set.
        """
        replies, host, settings = self.replies, self._host, self._settings
        is_wanted, is_primary = bool(settings["min-sync-replicas"]), not settings["replicaof"]
        was_primary, self._was_primary = self._was_primary, is_primary
        if is_wanted and (self._board.replicas or settings.get("has-replicator")):
            host.acks.ensure_link()
            host.acks.read_directly(host.reactor)
        if is_wanted and is_primary and not replies.is_on:
            # After CONFIG SET, commands wait for the replicas' first confirmation (which grants the
            # lease) instead of being refused.
            self._grace_until_us = self._board.now_us() + self._timeout_us if was_primary else 0
            replies.turn_on()
            host.reactor.held = replies
            host.acks.nudge()
        if keeps_order := is_primary and settings.get("has-replicator"):
            replies.rounds, host.reactor.held = self._rounds, replies
        was_empty = replies.is_empty
        self._release()
        if host.reactor.held is None:
            return
        if not is_primary:
            self._abandon(in_flight=replies.is_on and not replies.is_confirmed)
        # The lease lasts while a replica is receiving, however long a large write takes.
        if not self._board.has_lease and (count := replies.expire(self._timeout_us)):
            logger.warning("Disconnected %d clients whose replies no replica confirmed", count)
        if not keeps_order:
            replies.rounds = None
        if not (is_wanted and is_primary):
            replies.turn_off()
            # By then, the last held replies have been flushed.
            if not keeps_order and replies.is_empty and was_empty:
                host.reactor.held = None
        if not was_empty:
            host.schedule_flush()

    def _release(self) -> None:
        faults, self._faults = self._faults, self._health.faults
        if faults != self._faults:
            self._abandon(in_flight=False)
        self.replies.release()

    def _abandon(self, *, in_flight: bool) -> None:
        """Disconnect the clients with unconfirmed replies, because a failover may be under way.

        With `in_flight`, also disconnect those whose running commands might read unconfirmed
        writes.
        """
        if count := self.replies.abandon(in_flight=in_flight):
            logger.warning("Disconnected %d clients with unconfirmed replies", count)
            self._host.schedule_flush()

    def _woken(self, has_changed: bool) -> None:
        if has_changed:
            self.on_change()
        else:
            self._release()

    def _poll_later(self) -> None:
        self._host.loop.call_later(ORDER_POLL_SECONDS, self._poll)

    def _poll(self) -> None:
        self._release()
        self._host.schedule_flush()
        self.replies.is_polled = not (self.replies.is_empty or self.replies.is_on)
        if self.replies.is_polled:
            self._poll_later()

    def _watch_later(self) -> None:
        self._host.loop.call_later(WATCH_SECONDS, self._watch)

    def _watch(self) -> None:
        self.on_change()
        self.replies.is_watched = not self.replies.is_empty
        if self.replies.is_watched:
            self._watch_later()
