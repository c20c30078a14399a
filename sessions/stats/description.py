"""A connection in words: the line of CLIENT LIST and CLIENT INFO."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from protocol.version import REPORTED

if TYPE_CHECKING:
    from sessions.stats.client_info import ClientInfo


def describe(session: ClientInfo, command: str | None = None) -> bytes:
    """One client, as CLIENT LIST shows it, without the line's end. O(blocks of its output).

    `command`: what it runs now, where the session itself has not noted that yet.
    """
    buffers = session.buffer_figures()
    redirection = -1
    if session.tracker is not None and "on" in session.trackers.flags_of(session):
        redirection = session.tracker.redirect
    subscribed = [0, 0, 0]
    if session.subscribed is not None:
        subscribed = [len(names) for names in session.subscribed.by_kind]
    fields: tuple[tuple[str, object], ...] = (
        ("id", session.id),
        ("addr", session.address),
        ("laddr", session.local_address),
        ("fd", session.descriptor),
        ("name", session.name),
        ("age", max(0, time.time_ns() // 1_000_000 - session.created_ms) // 1000),
        ("idle", session.idle_seconds),
        ("flags", flags_of(session)),
        ("db", session.database),
        ("sub", subscribed[0]),
        ("psub", subscribed[2]),
        ("ssub", subscribed[1]),
        ("multi", session.queued),
        *([("watch", len(session.watched or ()))] if REPORTED.has_74 else []),
        ("qbuf", buffers["qbuf"]),
        ("qbuf-free", buffers["qbuf-free"]),
        ("argv-mem", buffers["argv-mem"]),
        ("multi-mem", buffers["multi-mem"]),
        *((name, buffers[name]) for name in ("rbs", "rbp", "obl", "oll", "omem", "tot-mem")),
        ("events", session.events),
        ("cmd", command or session.last_command_name),
        ("user", session.user),
        ("redir", redirection),
        ("resp", session.resp),
        ("lib-name", session.library_name),
        ("lib-ver", session.library_version),
    )
    return b" ".join(b"%b=%b" % (name.encode(), _text(value)) for name, value in fields)


def flags_of(session: ClientInfo) -> str:
    """The letters of Redis for the states that a client is in; N for none."""
    tracking = session.trackers.flags_of(session) if session.tracker is not None else []
    letters = (
        ("O", session.monitoring is not None),
        ("S", session.kind == "replica"),
        ("M", session.kind == "master"),
        ("P", session.subscribes),
        ("x", session.in_multi),
        ("b", session.paused or session.blocked or session.waits_for_keys),
        ("t", "on" in tracking),
        ("R", "broken_redirect" in tracking),
        ("B", "bcast" in tracking),
        ("d", session.watched_changed),
        ("c", session.closing),
        ("U", session.transport == "unix"),
        ("r", session.reads_replica),
        ("e", session.no_evict and not session.is_link),
        ("T", session.no_touch),
    )
    return "".join(letter for letter, holds in letters if holds) or "N"


def _text(value: object) -> bytes:
    if isinstance(value, bytes):
        return value
    return str(value).encode("utf-8", "surrogateescape")
