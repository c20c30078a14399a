"""Disconnects a process's clients gracefully before a planned restart.

Each connection is closed right after a reply, so that the client notices before it sends more.
Requests that were already read are answered. Later ones never run, so the client can safely retry
them on a new connection.

A client that is in a transaction, blocked or subscribed gets a grace period first. When that ends,
its transaction is discarded, or its blocked command ends without consuming any data.

Replicas stay connected until the process exits, so that they get the last writes.
"""

from __future__ import annotations

import asyncio
import fcntl
import struct
import termios
import time
from collections.abc import Callable, Container
from typing import TYPE_CHECKING, Final

from sessions.host.clients import sessions_of

if TYPE_CHECKING:
    from sessions.core.session import Session
    from sessions.net.connections import Connections

LOOK_SECONDS: Final = 0.002
REST: Final = 9
"""After each scan of the clients, sleep this many times its duration, so that they are served."""
QUIET_SECONDS: Final = 0.1
"""How long to wait for an idle client's next command, in order to close it right after a reply."""
FAREWELL_SECONDS: Final = 1.0
"""The extra time for clients that are slow to read their last replies."""


async def drain(
    connections: Connections,
    grace_seconds: float,
    *,
    alone: bool,
    pipelining: Callable[[], Container[Session]] = set,
) -> dict[str, float]:
    """Stop accepting connections, and close each client's connection between two commands.

    Busy clients get `grace_seconds` to finish, and FAREWELL_SECONDS more to read their replies.
    Pass `alone` if no other process accepts connections. `pipelining()` returns additional sessions
    to treat as busy.

    Return {"since": monotonic time when accepting stopped, "late": number of clients cut off}.
    """
    dispatcher = connections.dispatcher
    deadline = time.monotonic() + grace_seconds
    # If we are alone, the outage begins when we stop accepting. To keep it short, first let blocked
    # and subscribed clients use up their grace period.
    # Poll, because an event would add work to the hot path for a rare case.
    while alone and time.monotonic() < deadline and _any_lasts(connections):  # noqa: ASYNC110
        await asyncio.sleep(LOOK_SECONDS)
    connections.listen(())
    since = now = time.monotonic()
    quiet = now + QUIET_SECONDS
    # If we kept accepting, blocked and subscribed clients have used up their grace period. Other
    # clients get a new one, because they may have just begun a transaction.
    lasting_until, deadline = deadline, max(deadline, now + grace_seconds if alone else 0.0)
    late = 0
    while (now := time.monotonic()) < deadline + FAREWELL_SECONDS:
        left = [one for one in sessions_of(dispatcher) if not one.closing and not one.is_link]
        # A session in a cross-shard batch may still have to run what the batch leaves undone.
        unfinished = pipelining()
        for session in left:
            if _is_between(session) and session not in unfinished:
                if session.unanswered or now >= min(quiet, deadline):
                    session.close_after_reply()
            elif now >= (lasting_until if _lasts(session) else deadline):
                late += 1
                session.end_input()
                session.close_after_reply()
        connections.schedule_flush()
        if not has_clients(connections):
            break
        await asyncio.sleep(max(LOOK_SECONDS, REST * (time.monotonic() - now)))
    return {"since": since, "late": late}


def has_clients(connections: Connections) -> bool:
    """Whether any connection is left that is not a replication link."""
    links = 0
    for session in sessions_of(connections.dispatcher):
        if not session.is_link:
            return True
        links += 1
    return sum(connections.admission.connections.values()) > links


def _any_lasts(connections: Connections) -> bool:
    return any(map(_lasts, sessions_of(connections.dispatcher)))


def _lasts(session: Session) -> bool:
    """Whether the client is blocked, subscribed or in MONITOR, and so may never finish."""
    return (
        session.blocked
        or session.waits_for_keys
        or session.subscribes
        or session.monitoring is not None
    )


def _is_between(session: Session) -> bool:
    """Whether the client is between requests, and can be closed after its pending replies."""
    return not (
        _lasts(session)
        or _is_new(session)
        or session.in_multi
        or session.watched
        or session.input_bytes
        or _has_more(session.descriptor)
    )


def _is_new(session: Session) -> bool:
    """Whether the client has just connected and sent no command yet.

    Draining should not close such a client yet, because it may have reconnected in order to retry
    an unanswered request.
    """
    age_seconds = time.time() - session.created_ms / 1000
    return session.last_command_name == "NULL" and 0 <= age_seconds < QUIET_SECONDS


def _has_more(descriptor: int) -> bool:
    """Whether the socket has unread input."""
    if descriptor < 0:
        return False
    (count,) = struct.unpack("i", fcntl.ioctl(descriptor, termios.FIONREAD, b"\0\0\0\0"))
    return bool(count)
