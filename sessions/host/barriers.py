"""Runs the commands that a process cannot answer by itself, while their clients wait.

Such a command needs the router or several shards, and runs in the background. It is called a
barrier, because the client's next command cannot start until it has finished.

Workers, shards with their own port, and sentinels each have a subclass of `Barriers`.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any

from actors.ipc.control import ControlClosed, ControlFailure, ControlLink
from actors.ipc.messages import Caller, ToRouter
from protocol.client.requests import encode
from protocol.commands import Command, F, Place
from protocol.errors import INTERNAL_ERROR, CommandError
from protocol.run_flags import REPLY_OFF
from sessions.cluster.targets import LoopWaits, Targets
from sessions.commands.tracking import redirections
from sessions.core.dispatcher import Dispatcher
from sessions.core.push_state import Send
from sessions.core.session import Session
from sessions.host.acks import REPLICAS_AT, Acks
from sessions.host.clients import FENCE, ClientControl, Readmit, send_here
from sessions.net.reactor import Reactor
from sessions.push.monitors import Monitors
from sessions.push.redirects import WAIT_SECONDS_MAX, RedirectLinks

logger = logging.getLogger("shardis")

SYNCS = frozenset({"SYNC", "PSYNC"})
"""The router accepts these commands by replying with the path of the replicator's socket."""

ORDER_POLL_SECONDS = 0.001

NOT_INSIDE = b"-ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client\r\n"


class Unanswerable(Exception):
    """A command's outcome is unknown, so its client must not get a reply."""


class Rejected(CommandError):
    """A command was refused before it ran: it counts in rejected_calls, not failed_calls."""


class Barriers:
    """Runs the commands that need the router or several shards.

    These are called barriers, because the client's next command waits until they finish. Subclasses
    set `dispatcher`, `reactor`, `clients`, `monitors` and `control`.
    """

    dispatcher: Dispatcher
    reactor: Reactor
    clients: ClientControl
    monitors: Monitors
    control: ControlLink[ToRouter] | None = None  # to the router
    node: int | None = None  # the shard's index, if this process is a shard with its own port

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.tasks: set[asyncio.Task[Any]] = set()
        self.targets = Targets(LoopWaits(loop), loop.call_later)  # MIGRATE's connections
        self.acks = Acks(loop, self._locate_replicator, lambda: self.reactor.flush_sessions())
        self.redirects = RedirectLinks(loop, self._redirections_broken, self.hear_shards)
        # `ask_shards` may store a command's execution time here, excluding the time spent waiting.
        self.executed_ns: dict[Session, int] = {}
        self.coordination_ns = 0  # how long dependent commands have taken, for `shards auto`
        self.flush_due = False

    async def ask_router(
        self, session: Session, args: list[bytes], *, in_exec: bool = False, resp: int = 0
    ) -> bytes:
        """Have the router run an admin command, such as CONFIG SET, and return its raw reply.

        `in_exec` means that the command is part of an EXEC that already holds its locks. `resp`
        overrides the client's RESP version for this reply, as a script may need.
        """
        caller: Caller = {
            "id": session.id,
            "name": session.name,
            "address": session.address,
            "database": session.database,
            "resp": resp or session.resp,
            "user": session.user,
            "monitors": session.monitoring is not None,
            "exec": in_exec,
            "tls": session.transport == "tls",
        }
        if self.node is not None:
            caller["node"] = self.node
        if (handshake := session.handshake) is not None and handshake.on_primary_port:
            caller["primary-port"] = True
            caller["relayed"] = bool(handshake.relayed_for)
            caller["replica"] = handshake.is_replica
        assert self.control is not None
        try:
            answer = await self.control.request({"op": "admin", "caller": caller, "args": args})
        except ControlClosed, ControlFailure:
            return b"-" + INTERNAL_ERROR + b"\r\n"
        reply: bytes = answer["reply"]
        return reply

    def begin_wait(self, session: Session, command: Command, args: list[bytes]) -> None:
        """Start a WAIT command. The client gets its reply later."""
        # The replicator counts the replicas' acknowledgements, so WAIT normally goes straight
        # there. Use the router if the WAIT may be invalid, or if we are not connected to the
        # replicator yet.
        if not session.settings.get("replicaof") and self.acks.bypass_router(session, args):
            self.dispatcher.count_call(session, command.id, 0, args, b"")
        else:
            self.spawn(self.answer_barrier(session, command, args))

    async def _locate_replicator(self) -> str:
        if self.control is None:
            raise ControlClosed("there is no router")
        return str(await self.control.request({"op": "locate-replicator"}))

    async def serve_replica(self, session: Session, args: list[bytes], path: str) -> bytes:
        """Hand a client that sent SYNC or PSYNC to the replication process, listening at `path`.

        Return b"" once the connection has ended, or an error reply if the sync could not begin.
        """
        raise NotImplementedError

    async def ask_shards(self, session: Session, command: Command, args: list[bytes]) -> bytes:
        """Send a command to the shard or shards that must run it, and return its RESP reply.

        For admin commands, use `ask_router` instead. Raises CommandError, or Unanswerable if the
        command's outcome is unknown.
        """
        raise NotImplementedError

    def declared_flags(self, session: Session, calls: list[list[bytes]]) -> int | None:
        """Return the combined command flags of the scripts that a MULTI block calls.

        Each of `calls` is a queued EVAL, EVALSHA or FCALL. WRITE and DENYOOM are set if any script
        has them, and STALE if all do.

        Return None if the flags must first be fetched from the shards. The caller must then pause
        `session`, which is resumed when they arrive.
        """
        raise NotImplementedError

    def only_reads(self, args: list[bytes]) -> bool:
        """Whether an EVAL, EVALSHA or FCALL may run while writes are paused.

        It may if its script has the no-writes flag. If the flags are not known yet, return False
        and fetch them in the background. The paused command is retried if they include no-writes.
        """
        raise NotImplementedError

    def pause_passes_messages(self) -> bool:
        return self.clients.mode == FENCE

    def run_barrier(self, session: Session, command: Command, args: list[bytes]) -> None:
        """Start a command that needs the router or several shards, while its session waits."""
        if command.name == "WAIT":
            self.begin_wait(session, command, args)
        elif F.PUBSUB in command.flags and command.place is Place.HOST:
            self.subscribe(session, command, args)
        else:
            self.spawn(self.answer_barrier(session, command, args))

    def subscribe(self, session: Session, command: Command, args: list[bytes]) -> None:
        """Run a subscribe or unsubscribe command, and reply once all shards have applied it."""
        subscriptions = self.dispatcher.subscriptions
        reply = session.run_inside(command.id, args)
        if subscriptions is None:
            self.loop.call_soon(session.complete_barrier, reply)
            self.schedule_flush()
            return

        def answer() -> None:
            if "UNSUBSCRIBE" in command.name:
                session.release_pushes()  # no message may follow the confirmation
            subscriptions.confirm(session, reply)
            self.schedule_flush()

        subscriptions.announce(session, answer, is_pipelined=True)
        self.schedule_flush()

    async def subscribe_inside(
        self, session: Session, command: Command, args: list[bytes]
    ) -> bytes:
        """Run a subscribe or unsubscribe command inside an EXEC, and return its raw reply.

        Returns only once all shards have applied the change.
        """
        if command.name == "SSUBSCRIBE":  # as in Redis, other pub/sub commands are allowed
            return NOT_INSIDE
        subscriptions = self.dispatcher.subscriptions
        reply = session.run_inside(command.id, args)
        if subscriptions is None:
            return reply
        known: asyncio.Future[None] = self.loop.create_future()
        subscriptions.announce(session, partial(known.set_result, None))
        self.schedule_flush()
        await known
        if session.closed:  # the client disconnected during its EXEC
            subscriptions.leave(session)
        return reply

    def spawn[T](self, coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run a coroutine as a background task, keeping a reference until it is done."""
        task = self.loop.create_task(coroutine)
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
        return task

    async def answer_barrier(self, session: Session, command: Command, args: list[bytes]) -> None:
        """Run a command that needs the router or several shards, and give the session its reply.

        The session is resumed even if the command fails.
        """
        started = time.perf_counter_ns()
        try:
            if command.name == "MONITOR":
                reply = await self.monitors.begin(session, partial(self.ask_router, session, args))
            elif command.name == "CLIENT|TRACKINGINFO":
                await self.redirects.settle()
                reply = session.run_inside(command.id, args)
            elif command.name == "PING":
                await self._receive_invalidations(session)
                session.release_pushes()
                reply = session.run_inside(command.id, args)
            elif command.name == "CLIENT|TRACKING":
                reply = await self.track(session, command, args)
            elif command.place is Place.SESSION:
                await self._receive_messages()
                session.release_pushes()
                reply = session.run_inside(command.id, args)
            elif command.name in REPLICAS_AT:
                asked_at = self.loop.time()
                request = self.ask_router(session, args)
                is_local = command.name == "WAITAOF" and args[1] == b"1"
                if not is_local or session.settings.get("waitaof-forces-fsync", True):
                    reply = await request
                elif not (reply := await self.acks.block_for_fsync(session, request)):
                    return
                if self.acks.block(session, command.name, args, reply, self.loop.time() - asked_at):
                    self.schedule_flush()
                    return
            elif command.place is Place.ADMIN:
                reply = await self.ask_router(session, args)
                if command.name in SYNCS and not reply.startswith(b"-"):
                    path = os.fsdecode(reply.partition(b"\r\n")[2][:-2])
                    reply = await self.serve_replica(session, args, path)
            else:
                reply = await self.ask_shards(session, command, args)
                elapsed = time.perf_counter_ns() - started
                self.coordination_ns += 0 if command.is_independent else elapsed
                executed = self.executed_ns.pop(session, 0) or elapsed
                self.dispatcher.count_call(
                    session, command.id, executed, args, reply, elapsed_ns=elapsed
                )
        except Readmit:
            self.resubmit(session, args)
            return
        except Exception as error:
            self.fail_barrier(session, command, args, error)
            return
        session.complete_barrier(reply)
        self.schedule_flush()

    async def _receive_messages(self) -> None:
        """Wait until the pub/sub messages that have reached this process are delivered."""
        subscriptions, now_ns = self.dispatcher.subscriptions, time.monotonic_ns()
        assert subscriptions is not None
        while subscriptions.awaits_order(now_ns):  # noqa: ASYNC110
            await asyncio.sleep(ORDER_POLL_SECONDS)

    def resubmit(self, session: Session, args: list[bytes]) -> None:
        """Put an unexecuted command back in the session's input, to be checked and routed again."""
        aliases = {name: alias for alias, name in (session.renames or {}).items()}
        session.put_back(encode([aliases.get(args[0].upper(), args[0]), *args[1:]]))
        if session.run_flags & REPLY_OFF:
            session.skip_next_reply()
        session.complete_barrier(b"")
        self.schedule_flush()

    def fail_barrier(
        self, session: Session, command: Command, args: list[bytes], error: Exception
    ) -> None:
        """Reply to a command that raised `error`, and resume its waiting session.

        If the command's outcome is unknown (Unanswerable), close the connection instead.
        """
        if isinstance(error, Unanswerable):
            # As when redis-server dies, a write may or may not have happened. No reply would be
            # accurate, and the rest of the pipeline must not run.
            session.abort()
            reply = b""
        else:
            message = INTERNAL_ERROR
            if isinstance(error, CommandError):
                message = error.message
            else:  # a bug, but the client must still get a reply
                logger.error("%s failed", command.name, exc_info=error)
            reply = b"-" + message + b"\r\n"
            session.note_error(command.id, message)
            if isinstance(error, Rejected):
                self.dispatcher.counts.count_rejection(command.id, message)
            else:
                self.dispatcher.count_call(session, command.id, 0, args, reply)
        session.complete_barrier(reply)
        self.schedule_flush()

    # Client-side caching

    async def track(
        self,
        session: Session,
        command: Command,
        args: list[bytes],
        tell: Callable[[], Awaitable[None]] | None = None,
    ) -> bytes:
        """Run CLIENT TRACKING and return its raw reply.

        The shards must know which invalidation messages this process's clients need. If the command
        changes that, await `tell()` to inform the shards before returning. `tell` defaults to
        `self.tell_wanted`.
        """
        trackers = self.dispatcher.trackers
        routes = {client: await self.route_to(client, session.id) for client in redirections(args)}
        trackers.routes = {client: send for client, send in routes.items() if send is not None}
        before = trackers.wanted
        reply: bytes = session.run_inside(command.id, args)
        if trackers.wanted != before:
            await (tell or self.tell_wanted)()
        if session.closed:  # the client disconnected meanwhile
            trackers.leave(session, gone=True)
        return reply

    async def hear_shards(self) -> None:
        """Wait for the CLIENT TRACKING invalidations in flight from the shards to this process."""

    async def _receive_invalidations(self, session: Session) -> None:
        """Wait for the CLIENT TRACKING invalidations that are on their way to this client.

        PING calls this, so that they arrive before its reply.
        """
        sources = [self.spawn(self.hear_shards())]
        if session.id in self.dispatcher.trackers.targets:
            sources.append(self.spawn(self.clients.redirect_listener.drain()))
        # Limit the wait, so that PING still works as a liveness check when a process is slow.
        await asyncio.wait(sources, timeout=WAIT_SECONDS_MAX)
        for source in sources:
            source.cancel()

    async def tell_wanted(self) -> None:
        """Tell all shards which invalidation messages this process's clients need.

        That is, whether any of them uses CLIENT TRACKING, and which BCAST prefixes they track.
        """
        raise NotImplementedError

    def tracking_ended(self, gone: int, wanted: bool) -> None:
        """Tell the shards that a client has stopped using CLIENT TRACKING.

        `gone` is the client's ID if it has disconnected, else 0. `wanted` is true if this changes
        which invalidations the process needs, as when the last user of a BCAST prefix leaves.
        """
        raise NotImplementedError

    async def route_to(self, client: int, origin: int) -> Send | None:
        """Return a function that sends invalidations to `client`, or None if it is unreachable.

        Both arguments are client IDs: `origin` has sent CLIENT TRACKING ON REDIRECT `client`.
        """
        trackers = self.dispatcher.trackers
        if (target := self.clients.find(client)) is not None:
            trackers.add_target(target)
            return partial(send_here, trackers, target)
        path = await self.find_client(client)
        link = None if path is None else await self.redirects.connect(path)
        return None if link is None else partial(link.add, client, origin)

    async def find_client(self, client: int) -> str | None:
        """Ask the router for the Unix socket that accepts redirected invalidations for `client`.

        Return the socket's path, or None if no process has a client with this ID.
        """
        assert self.control is not None
        path: str | None = await self.control.request({"op": "find-client", "id": client})
        return path

    def _redirections_broken(self, clients: list[int]) -> None:
        trackers = self.dispatcher.trackers
        for client in clients:
            if (session := trackers.by_id.get(client)) is not None:
                trackers.redirection_broken(session)
        self.schedule_flush()

    def schedule_flush(self) -> None:
        """Schedule one flush of the sessions' queued output, as soon as the event loop is free.

        Call this after queuing output from a task or callback. Output is flushed automatically only
        when socket events are handled.
        """
        if not self.flush_due:
            self.flush_due = True
            self.loop.call_soon(self._flush)

    def _flush(self) -> None:
        self.flush_due = False
        self.reactor.flush_sessions()
