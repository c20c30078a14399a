"""Builds the ROLE reply and INFO's replication section in a worker.

The router publishes the role, and the replicator process reports the replication offsets.
"""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import replace
from typing import Final

from actors.ipc.boot import Boot
from actors.ipc.control import ControlFailure, ControlLink
from actors.ipc.messages import GiveOrder
from actors.ipc.vitals import REPLICATOR
from replication import orders
from replication.primary.request import status_path
from replication.report import RoleState, replication_fields, role_reply
from replication.status import DRAIN_SECONDS_MAX, STATUS_SECONDS_MAX, LinkStatus, Status
from router.common.info import section_text

LOOK_SECONDS: Final = 0.05
"""The interval between checks of whether the replicator is stuck, while waiting for its reply."""
ROUTER_LOOK_SECONDS: Final = 0.005
ROUTER_LOOKS_MAX: Final = 50


def facts_of(status: Status) -> object:
    """Return (link state, replica count, good replica count) from `status`, for comparison.

    The replication process notifies the router whenever one of these changes.
    """
    return status.link.state, len(status.replicas), status.good_replicas


class RoleView:
    """A worker's view of the server's replication role, read without asking the router.

    The role comes from shared memory. Only `status` can involve a wait, because it queries the
    replicator process if there is one.
    """

    def __init__(self, boot: Boot) -> None:
        self._bulletin = boot.status_board.role
        self._directory = boot.directory
        self._health = boot.health
        self._version = 0
        self._state: RoleState | None = None
        self._reply = self._section = b""  # cached for `state.status`; empty until rendered
        self._link: ControlLink[GiveOrder] | None = None
        self._epoch = 0  # the linked replicator's epoch
        self._connecting = asyncio.Lock()
        self._unheeded: object = None  # the last `facts_of` that the router did not publish in time
        self._last: Status | None = None  # the last status received from the replicator

    @property
    def state(self) -> RoleState | None:
        """The server's replication role and status, or None if the router has published none.

        The router publishes them in shared memory. The result is also None if they do not fit.
        """
        if self._bulletin.version[0] != self._version:
            self._version, fields = self._bulletin.read()
            self._state = fields and RoleState.decode(fields)
            self._reply = self._section = b""
        return self._state

    @property
    def confirmed_state(self) -> RoleState | None:
        """Like `state`, but also None while a process may still treat writes by the previous role.

        Only this state may be shown to clients. Without it, the router must answer.
        """
        state = self.state
        return state if state is not None and state.is_confirmed else None

    def reply(self, state: RoleState, status: Status) -> bytes:
        """Return the reply to ROLE."""
        if status is not state.status:
            return role_reply(state, status)
        self._reply = self._reply or role_reply(state, status)
        return self._reply

    def section(self, state: RoleState, status: Status) -> bytes:
        """Return INFO's replication section."""
        is_constant = status is state.status and not state.has_replicator
        if not is_constant or status.follower_seen_ms or self._health.culprit is not None:
            return section_text("replication", replication_fields(state, status, self._health))
        if not self._section:
            fields = replication_fields(state, status, self._health)
            self._section = section_text("replication", fields)
        return self._section

    async def status(self) -> Status:
        """Return the current replication status, such as the link state and the offset.

        The offset covers all acknowledged writes, unless a process is stuck. Raises OSError or
        ControlFailure if the status is unavailable here; the caller should then ask the router.
        """
        before = self.state
        status = await self._ask(before) if before is not None and before.replicator else None
        if status is not None:
            await self._let_router_act(status)
        state = self.state
        if before is None or state is None:
            raise ControlFailure("the role is not published")
        if status is None:
            status, last = state.status, self._last
            if last is not None and state.replicator == self._epoch:
                status = max(status, last, key=lambda one: one.version)
        if not (before.is_settled and state.is_settled):  # it may describe the previous primary
            return replace(status, link=LinkStatus())
        return status

    async def _let_router_act(self, status: Status) -> None:
        """Wait briefly until the router has seen the link state and replica counts in `status`.

        The router accepts or refuses commands based on them. Without the wait, INFO could show a
        replication link as up while commands are still refused because it was down.
        """
        facts = facts_of(status)
        for _ in range(ROUTER_LOOKS_MAX):
            state = self.state
            if state is None or facts in (facts_of(state.status), self._unheeded):
                return
            await asyncio.sleep(ROUTER_LOOK_SECONDS)
        self._unheeded = facts

    async def _ask(self, state: RoleState) -> Status | None:
        if self._is_futile():
            return None
        link = await self._connect(state.replicator)
        drain_seconds = DRAIN_SECONDS_MAX if state.shards_respond else 0
        answer = link.start_request(orders.Describe(drain_seconds).encode())
        for _ in range(round(STATUS_SECONDS_MAX / LOOK_SECONDS)):
            await asyncio.wait([answer], timeout=LOOK_SECONDS)
            if answer.done():
                with contextlib.suppress(ConnectionError):
                    self._last = Status.decode(answer.result())
                    return self._last
            if answer.done() or self._is_futile():
                break
        answer.cancel()
        return None

    def _is_futile(self) -> bool:
        state = self.state
        is_silent = self._health.vitals.silent_ms(REPLICATOR) > STATUS_SECONDS_MAX * 1000
        return state is None or state.is_replicator_stuck or is_silent

    async def _connect(self, epoch: int) -> ControlLink[GiveOrder]:
        async with self._connecting:
            if self._link is None or self._link.closed or epoch != self._epoch:
                if self._link is not None:
                    self._link.close()
                self._link = self._last = None
                loop, path = asyncio.get_running_loop(), status_path(self._directory, epoch)
                _, self._link = await loop.create_unix_connection(ControlLink[GiveOrder], path)
                self._epoch = epoch
            return self._link
