"""Serves a sentinel's clients, by running shardis-server's session layer without shards."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import itertools
import os
import time
from types import SimpleNamespace
from typing import Any, Final

from actors.ipc.messages import ChangeUsers, Clients
from protocol.errors import CommandError
from protocol.glob import match
from protocol.reply import Reply
from protocol.settings.words import bytes_of
from protocol.table import NativeTable
from router.control.clients.client_pause import ClientPause
from sentinel.runtime.system import System
from sessions.acl.accounts import PATTERNS
from sessions.acl.renames import renames_of, use_renames
from sessions.core.dispatcher import Dispatcher
from sessions.core.session import Session
from sessions.host.barriers import Barriers
from sessions.host.clients import ClientControl
from sessions.net.admission import Admission
from sessions.net.connections import Connections
from sessions.net.reactor import Reactor
from sessions.push.subscriptions import Subscriptions
from sessions.push.tracking import Trackers

CHANNELS: Final = 0
"""The index of channel subscriptions, as opposed to patterns, in `Subscriptions.by_kind`."""


class LocalDispatcher(Dispatcher):
    def hearing_shards(self) -> tuple[int, ...]:
        return ()


class Service(Barriers):
    """Accepts the sentinel's client connections, and runs their commands.

    Command handlers get this object as their first argument. The ACL and CLIENT handlers are shared
    with shardis-server, so this class also imitates the parts of the server that they call.
    """

    def __init__(self, system: System) -> None:
        """Prepare to serve clients. Raises RenameError for an invalid `rename-command` line."""
        super().__init__(asyncio.get_running_loop())
        self.system, self.state = system, system.state
        self.config, self.settings = system.config, system.config.values
        self.acl, self.table = system.acl, system.acl.table
        self.run_id = os.urandom(20).hex()
        self.started = time.time()
        self.components = SimpleNamespace(
            **{"config": self.config, "table": self.table, "acl": self.acl, "pause": ClientPause()},
            **dict.fromkeys(("fanout", "users", "stats"), self),
            **dict.fromkeys(("supervisor", "replication", "sharing")),
        )
        self.stopping = False
        self._admitted = 0
        self._native = NativeTable(self.table)

        dispatcher = self.dispatcher = LocalDispatcher(self._native)
        dispatcher.host = self
        dispatcher.subscriptions = self.subscriptions = Subscriptions(dispatcher)
        dispatcher.trackers = Trackers(dispatcher, 1)
        dispatcher.change_users(self.acl.snapshot())
        renames = renames_of(self.config.lines.get("rename-command", []), self.table)
        dispatcher.renames = use_renames(self._native, renames)

        next_id, flush = itertools.count(1).__next__, self.schedule_flush
        admission = Admission(
            self.settings, self._admit, self._release, next_id, dispatcher.accounts
        )
        self.reactor = Reactor(dispatcher, admission.accept)
        self.clients = ClientControl(dispatcher, self.loop, flush)
        self.connections = Connections(
            dispatcher, self.reactor, admission, self.settings, self.loop, flush
        )
        self.connections.apply({})
        self.loop.add_reader(self.reactor.fileno(), self.reactor.tick)
        system.on_event = self.publish

    def publish(self, event: str, text: str) -> None:
        """Deliver an event to its subscribers. O(patterns + receivers)"""
        channel, message = bytes_of(event), bytes_of(text)
        self._deliver(CHANNELS, channel, [b"message", channel, message])
        for pattern in list(self.subscriptions.by_kind[PATTERNS]):
            if match(pattern, channel):
                self._deliver(PATTERNS, pattern, [b"pmessage", pattern, channel, message])
        self.schedule_flush()

    def _deliver(self, kind: int, name: bytes, words: list[bytes]) -> None:
        for session in list(self.subscriptions.by_kind[kind].get(name, ())):
            if session.subscribed and name in session.subscribed.by_kind[kind]:
                push = Reply(session.resp)
                push.push(len(words))
                for word in words:
                    push.bulk(word)
                session.show(push.take())

    # Called by the session layer

    async def ask_router(
        self, session: Session, args: list[bytes], *, in_exec: bool = False, resp: int = 0
    ) -> bytes:
        command, reply = self.table.by_id[self._native.lookup(args)], Reply(session.resp)
        assert command.handler is not None
        # "exec" keeps CLIENT PAUSE from waiting for shards, which a sentinel does not have.
        caller = {"id": session.id, "user": session.user, "exec": True}
        try:
            await command.handler(self, caller, args, reply)
        except CommandError as error:
            reply.error(error.message)
        data = reply.take()
        self.dispatcher.count_call(session, command.id, 0, args, data)
        return data

    def closed(self, session: Session) -> None:
        self.connections.admission.closed(session)

    async def find_client(self, client: int) -> None:
        """Return None: a sentinel is one process, so there are no others to search for `client`."""

    async def tell_wanted(self) -> None:
        """Do nothing. In a server, this tells the shards which invalidations clients need.

        A sentinel accepts CLIENT TRACKING, as in Redis, but has no keys to track.
        """

    def tracking_ended(self, gone: int, wanted: bool) -> None:
        """Ignore the end of a client's CLIENT TRACKING: a sentinel has no keys to track."""

    def _admit(self) -> int:
        self._admitted += 1
        return self._admitted

    def _release(self) -> None:
        self._admitted -= 1

    # Called by the ACL and CLIENT handlers

    def group_change(self, caller: object, passwords: object = ()) -> contextlib.nullcontext[None]:
        return contextlib.nullcontext()

    def writing_files(self) -> contextlib.nullcontext[None]:
        return contextlib.nullcontext()

    def shared_rules(self, user: bytes, rules: list[bytes]) -> list[bytes]:
        return []

    def require_known_commands(self, rules: object) -> None:
        """A sentinel shares its users with nobody."""

    async def send_users(self, message: ChangeUsers) -> None:
        self.dispatcher.change_users(message)

    async def publish_users(self, message: ChangeUsers, named: object = ()) -> None:
        self.dispatcher.change_users(message)

    async def ask_client_holders(self, request: Clients, node: None = None) -> list[Any]:
        answer = self.clients.answer(request)
        return [await answer if inspect.isawaitable(answer) else answer]

    async def broadcast(self, request: Clients) -> None:
        await self.ask_client_holders(request)
