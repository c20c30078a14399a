"""Applies a sentinel group's shared ACL users, settings and scripts to this server's processes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from typing import Any, Final

from actors.ipc.messages import ChangeUsers, Clients, LoadScripts
from protocol.settings.words import bytes_of
from router.common.log import logger
from router.config import SetError, scopes
from router.control.group.shared_config.state import SharedState
from router.control.supervisor.supervisor import Supervisor

LINK_SPACING_SECONDS: Final = 1.5
"""The delay between disconnecting two replicas.

It lets the first one reconnect, so that min-replicas-to-write does not stop writes.
"""
ASK_SECONDS_MAX: Final = 5.0

Pairs = list[tuple[bytes, bytes]]


@dataclass(eq=False, repr=False)
class Applier:
    """Applies a sentinel group's shared ACL users, settings and scripts to this server."""

    _state: SharedState
    _supervisor: Supervisor
    _send_users: Callable[[ChangeUsers], Awaitable[None]]  # to this server's other processes
    configure: Callable[[Pairs], Awaitable[None]]  # runs CONFIG SET; raises SetError

    def __post_init__(self) -> None:
        self.rejected: set[str] = set()  # the group's settings that this server cannot apply
        self._settings_lock = asyncio.Lock()
        self._scripts_lock = asyncio.Lock()
        self._shards: set[tuple[int, int]] = set()  # (index, epoch) of shards that have all scripts
        self._dropping: asyncio.Task[None] | None = None
        self._has_revoked_links = False

    async def apply_users(self, caller: int, *, was_stale: bool) -> None:
        """Apply the sentinel group's ACL changes, and disconnect clients with revoked passwords.

        `was_stale` means that this server's ACL may have been out of date, so all clients of the
        changed users are disconnected. The client with ID `caller` (0 for none) is spared,
        unless it has lost its user or a subscribed channel.
        """
        if (message := self._state.adopt_users()) is None:
            return
        await self._send_users({**message, "caller": caller})
        await self.close_revoked_sessions(caller)
        for _, name, *_ in message["changed"] if was_stale else ():
            filters = {"user": name, "skipme": True}
            await self._ask_holders({"op": "kill", "filters": filters, "caller": caller})

    async def close_revoked_sessions(self, caller: int) -> dict[int, str]:
        """Disconnect the clients that logged in with a password that has since been revoked.

        Replicas and the client with ID `caller` stay connected. Return {client ID: address} for the
        replicas that used a revoked password.
        """
        answers = await self._ask_holders({"op": "revoke", "caller": caller})
        links = {client: address for answer in answers for client, address in answer or ()}
        self._has_revoked_links |= bool(links)
        return links

    def drop_revoked_links(self, members: Collection[str]) -> None:
        """Start disconnecting the replicas that logged in with a password that is now revoked.

        Replicas that connect from an address in `members`, the sentinel group's own servers, stay
        connected.
        """
        is_idle = self._dropping is None or self._dropping.done()
        # A member behind NAT is not recognized, so it is disconnected and must log in again. To
        # avoid locking it out, do nothing while the ACL rejects masteruser and masterauth.
        if self._has_revoked_links and is_idle and self._state.accepts(self._state.login):
            self._dropping = asyncio.ensure_future(self._drop_links(members))

    async def _drop_links(self, members: Collection[str]) -> None:
        links = await self.close_revoked_sessions(0)
        self._has_revoked_links = False
        for client, address in links.items():
            if address not in members:
                await self._ask_holders({"op": "kill", "filters": {"id": client}, "caller": 0})
                await asyncio.sleep(LINK_SPACING_SECONDS)

    async def _ask_holders(self, request: Clients) -> list[Any]:
        supervisor = self._supervisor
        return await supervisor.ask(supervisor.client_holders, request, patient=False)

    async def apply_settings(self) -> None:
        """Apply the sentinel group's shared settings that are still pending on this server.

        A setting that fails stays pending, and does not block the others.
        """
        async with self._settings_lock:
            due = self._state.due_settings()
            self.rejected &= due.keys()
            fresh = {name: text for name, text in due.items() if name not in self.rejected}
            if fresh and await self._apply(fresh):
                fresh = {}
            for name in due.keys() - fresh.keys():
                if error := await self._apply({name: due[name]}):
                    if name not in self.rejected:
                        shown = "" if name in scopes.LOGIN else f": {error}"
                        logger.warning("Cannot apply the group's value of %s%s", name, shown)
                    self.rejected.add(name)
                else:
                    self.rejected.discard(name)

    async def _apply(self, settings: dict[str, str]) -> str:
        """Apply these settings with CONFIG SET. Return the error, or "" on success."""
        try:
            await self.configure([(bytes_of(a), bytes_of(b)) for a, b in settings.items()])
        except SetError as error:
            return str(error)
        logger.info("Applied the group's value of %s", ", ".join(sorted(settings)))
        self._state.note_applied(settings)
        return ""

    def has_applied(self, key: str) -> bool:
        """Whether every shard has the script with this ledger key."""
        due, shards = self._state.due, self._supervisor.shards
        if due.flush or key in due.scripts or self._scripts_lock.locked():
            return False
        is_current = all(one.ready and (one.index, one.epoch) in self._shards for one in shards)
        return is_current and key in self._state.ledger.entries

    async def apply_scripts(self) -> None:
        """Send script changes to the shards, or all scripts if a shard is new or has restarted."""
        async with self._scripts_lock:
            state, supervisor = self._state, self._supervisor
            due, shards = state.due, [one for one in supervisor.shards if one.ready]
            running = {(one.index, one.epoch) for one in shards}
            flush, is_partial = due.flush, not due.flush and running <= self._shards
            if is_partial and not due.scripts:
                return
            texts = [x for key, x in state.scripts.items() if key in due.scripts or not is_partial]
            due.scripts, due.flush, self._shards = {}, False, running
            if texts or flush:
                request = LoadScripts(op="load-scripts", flush=flush, texts=[*map(bytes_of, texts)])
                await supervisor.ask(shards, request, ASK_SECONDS_MAX, patient=False)
