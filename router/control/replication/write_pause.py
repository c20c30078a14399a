"""Pauses writes for a role change, failover, shutdown or upgrade."""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import dataclass
from typing import Final

from actors.ipc.control import ControlClosed, ControlFailure
from replication import orders
from replication.status import Status
from router.control.clients.client_pause import ClientPause
from router.control.replication.handle import ReplicatorHandle
from router.control.supervisor.supervisor import Supervisor

CONFIRM_SECONDS_MAX: Final = 5.0


@dataclass(eq=False, repr=False)
class WritePause:
    """Pauses writes for named reasons, and resumes them once every reason has been released."""

    _supervisor: Supervisor
    _pause: ClientPause
    _replicator: ReplicatorHandle
    is_frozen: bool = False  # the replicator was told to keep PING and GETACK out of the stream

    def hold(self, reason: str, seconds: float | None = None) -> None:
        """Pause new writes, key expiry and replication PINGs until `release(reason)`.

        If `seconds` is given, the pause also ends after that long.
        """
        self._pause.hold(reason, seconds)
        self.announce()
        self.update_freeze()

    def release(self, reason: str) -> None:
        if self._pause.holds.pop(reason, None) is not None:
            self.announce()
            self.update_freeze()

    async def confirm(self) -> None:
        """Wait until the processes that serve clients have applied the current write pause.

        Give up on a process that does not respond. Writes that have already started may still be
        running; `finish_in_flight` waits for those.
        """
        # Control messages arrive in order, so the replies also confirm all earlier messages, such
        # as an order to refuse writes.
        holders, message = self._supervisor.client_holders, self._pause.announcement(at_once=True)
        await self._supervisor.ask(holders, message, CONFIRM_SECONDS_MAX, patient=False)

    async def final_status(self) -> Status:
        """Wait for writes in flight, and return a replication status whose offset covers them all.

        Call this after `hold`.
        """
        await self.finish_in_flight()
        with contextlib.suppress(ControlClosed, ControlFailure):
            return await self._replicator.order(orders.Settle())
        return Status(offset=self._replicator.status.offset)

    async def finish_in_flight(self) -> None:
        """Wait until all writes in flight have finished.

        This waits even for a process that has stopped responding, because that process may recover
        and send a write.
        """
        message, everyone = self._pause.announcement(), self._supervisor.everyone
        asked = [one.link.start_request(message) for one in everyone if one.link is not None]
        await asyncio.gather(*asked, return_exceptions=True)
        await self._supervisor.settlement.over()

    def announce(self) -> None:
        self._supervisor.notify(self._supervisor.everyone, self._pause.announcement(at_once=True))

    def update_freeze(self) -> None:
        if self.is_frozen != self._pause.is_held:
            self.is_frozen = not self.is_frozen
            self._replicator.tell(orders.Freeze(self.is_frozen))
