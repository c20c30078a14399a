"""Clients leave a process that is restarted on purpose, each between two commands: `drain`.

A connection ends right after a reply: then its client sees that before it says anything else. What
has been read of it is answered; what comes later is never executed, so that it can be said again
on another connection.

Clients that are within a transaction, wait for keys or listen to channels have a grace time to end
that. Afterwards a transaction is forgotten, and a command that waits ends with nothing taken.
Replicas stay until the process exits, so that they get the last writes.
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
"""It rests for so many times as long as it looks: those who have time left are still served."""
QUIET_SECONDS: Final = 0.1
"""After so long it does not matter any more whether a client has just been answered."""
FAREWELL_SECONDS: Final = 1.0
"""For clients that do not read their last replies."""


async def drain(
    connections: Connections,
    grace_seconds: float,
    *,
    alone: bool,
    pipelining: Callable[[], Container[Session]] = set,
) -> dict[str, float]:
    """Accept nobody any more, and return when no client is left.

    "since" is when that began (time.monotonic), "late" how many clients did not end in time.

    alone: whoever wants to connect waits for this process's successor. So it goes on accepting
    while clients that wait or listen have their grace time.
    pipelining: returns the sessions that have unanswered commands outside their input buffer.
    """
    dispatcher = connections.dispatcher
    deadline = time.monotonic() + grace_seconds
    # An event would have to be set on the hot path, for something that happens seldom.
    while alone and time.monotonic() < deadline and _any_lasts(connections):  # noqa: ASYNC110
        await asyncio.sleep(LOOK_SECONDS)
    connections.listen(())
    since = now = time.monotonic()
    quiet = now + QUIET_SECONDS
    # The time of those that last is over. A transaction is short, but it may have just begun.
    lasting_until, deadline = deadline, max(deadline, now + grace_seconds if alone else 0.0)
    late = 0
    while (now := time.monotonic()) < deadline + FAREWELL_SECONDS:
        left = [one for one in sessions_of(dispatcher) if not one.closing and not one.is_link]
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
    """Whether it is in a state that may last for ever."""
    return (
        session.blocked
        or session.waits_for_keys
        or session.subscribes
        or session.monitoring is not None
    )


def _is_between(session: Session) -> bool:
    """Whether its client expects nothing more than the replies to what has been read."""
    return not (
        _lasts(session)
        or _is_new(session)
        or session.in_multi
        or session.watched
        or session.input_bytes
        or _has_more(session.descriptor)
    )


def _is_new(session: Session) -> bool:
    """Whether its client has just connected, maybe to repeat what had no answer elsewhere."""
    age_seconds = time.time() - session.created_ms / 1000
    return session.last_command_name == "NULL" and 0 <= age_seconds < QUIET_SECONDS


def _has_more(descriptor: int) -> bool:
    """Whether something has arrived that has not been read."""
    if descriptor < 0:
        return False
    (count,) = struct.unpack("i", fcntl.ioctl(descriptor, termios.FIONREAD, b"\0\0\0\0"))
    return bool(count)
