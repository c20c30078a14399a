"""Handles CLIENT TRACKING and related commands, which configure client-side caching.

See sessions/push/tracking.pxd. `Barriers.track` (sessions/host/barriers) locates the REDIRECT
client before the handler runs, and notifies the shards afterwards.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from protocol.commands import F, Place, command
from protocol.errors import NOT_INTEGER, SYNTAX, CommandError
from protocol.numbers import parse_int64
from sessions.core.push_state import Tracker

if TYPE_CHECKING:
    from protocol.reply import Reply
    from sessions.core.session import Session

NOT_TRACKING: Final = -1
OPTIONS: Final = (b"bcast", b"optin", b"optout", b"noloop")

TWO_REDIRECTIONS = b"ERR A client can only redirect to a single other client"
NO_SUCH_CLIENT = b"ERR The client ID you want redirect to does not exist"
PREFIX_ALONE = b"ERR PREFIX option requires BCAST mode to be enabled"
OTHER_BCAST = (
    b"ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then "
    b"re-enabling it with a different mode."
)
BCAST_AND_OPTION = b"ERR OPTIN and OPTOUT are not compatible with BCAST"
BOTH_OPTIONS = b"ERR You can't specify both OPTIN mode and OPTOUT mode"
OTHER_OPTION = (
    b"ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then "
    b"re-enabling it with a different mode."
)
OVERLAPS_OLD = (
    b"ERR Prefix '%b' overlaps with an existing prefix '%b'. Prefixes for a single client must not "
    b"overlap."
)
OVERLAPS_NEW = (
    b"ERR Prefix '%b' overlaps with another provided prefix '%b'. Prefixes for a single client "
    b"must not overlap."
)
NO_CACHING = (
    b"ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or "
    b"OPTOUT mode enabled"
)
NOT_OPTIN = b"ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."
NOT_OPTOUT = b"ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."

CONNECTION: dict[str, Any] = {"group": "connection"}
OWN = F.NOSCRIPT | F.LOADING | F.STALE


def redirections(args: Sequence[bytes]) -> list[int]:
    """Return the client IDs that follow REDIRECT in the arguments of a CLIENT TRACKING.

    These clients may be in other processes, so the caller finds them before it runs the command.
    """
    numbers = (
        parse_int64(args[at + 1])
        for at in range(3, len(args) - 1)
        if args[at].lower() == b"redirect"
    )
    return [number for number in numbers if number]


@command("CLIENT|TRACKING", arity=-3, flags=OWN, place=Place.HOST, **CONNECTION)
def client_tracking(session: Session, args: list[bytes], reply: Reply) -> None:
    """Turn invalidation messages on or off, for this connection or a REDIRECT target.

    All options are validated, in Redis's order, before anything is changed. O(prefixes)
    """
    trackers = session.trackers
    redirect, send = 0, None
    options: set[str] = set()
    prefixes: list[bytes] = []
    at = 3
    while at < len(args):
        option, has_more = args[at].lower(), at + 1 < len(args)
        if option == b"redirect" and has_more:
            at += 1
            if redirect:
                raise CommandError(TWO_REDIRECTIONS)
            number = parse_int64(args[at])
            if number is None:
                raise CommandError(NOT_INTEGER)
            redirect, send = number, trackers.routes.get(number)
            if send is None:
                raise CommandError(NO_SUCH_CLIENT)
        elif option in OPTIONS:
            options.add(option.decode())
        elif option == b"prefix" and has_more:
            at += 1
            prefixes.append(args[at])
        else:
            raise CommandError(SYNTAX)
        at += 1
    match args[2].lower():
        case b"on":
            _require_fitting(session, options, prefixes)
            if "bcast" in options:
                known = session.tracker.prefixes if session.tracker is not None else []
                prefixes = sorted({*known, *(prefixes or [b""])})
            trackers.set(session, options, Tracker(redirect, send, prefixes))
        case b"off":
            trackers.stop(session)
        case _:
            raise CommandError(SYNTAX)
    reply.ok()


def _require_fitting(session: Session, options: set[str], prefixes: list[bytes]) -> None:
    """Raise CommandError if the CLIENT TRACKING options conflict.

    They may conflict with each other, or with the tracking mode that the client is already in.
    """
    now = session.trackers.flags_of(session)
    if prefixes and "bcast" not in options:
        raise CommandError(PREFIX_ALONE)
    if "on" in now and ("bcast" in now) != ("bcast" in options):
        raise CommandError(OTHER_BCAST)
    if "bcast" in options and options & {"optin", "optout"}:
        raise CommandError(BCAST_AND_OPTION)
    if {"optin", "optout"} <= options:
        raise CommandError(BOTH_OPTIONS)
    if ("optin" in options and "optout" in now) or ("optout" in options and "optin" in now):
        raise CommandError(OTHER_OPTION)
    if "bcast" in options:
        _require_apart(session, prefixes)


def _require_apart(session: Session, prefixes: list[bytes]) -> None:
    known = sorted(session.tracker.prefixes) if session.tracker is not None else []
    for at, prefix in enumerate(prefixes):
        for other in known:
            if prefix.startswith(other) or other.startswith(prefix):
                raise CommandError(OVERLAPS_OLD % (_shown(prefix), _shown(other)))
        for other in prefixes[at + 1 :]:
            if prefix.startswith(other) or other.startswith(prefix):
                raise CommandError(OVERLAPS_NEW % (_shown(prefix), _shown(other)))


def _shown(prefix: bytes) -> bytes:
    # Redis prints it as a C string: up to the first NUL.
    return prefix.partition(b"\0")[0]


@command("CLIENT|CACHING", arity=3, flags=OWN, place=Place.SESSION, **CONNECTION)
def client_caching(session: Session, args: list[bytes], reply: Reply) -> None:
    """Track the next command's reads in OPTIN mode, or skip them in OPTOUT mode. O(1)."""
    now = session.trackers.flags_of(session)
    if "on" not in now:
        raise CommandError(NO_CACHING)
    match args[2].lower():
        case b"yes":
            if "optin" not in now:
                raise CommandError(NOT_OPTIN)
        case b"no":
            if "optout" not in now:
                raise CommandError(NOT_OPTOUT)
        case _:
            raise CommandError(SYNTAX)
    session.trackers.cache_next(session)
    reply.ok()


@command("CLIENT|GETREDIR", arity=2, flags=OWN, place=Place.SESSION, **CONNECTION)
def client_getredir(session: Session, args: list[bytes], reply: Reply) -> None:
    """Show which client gets the invalidation messages of this one. O(1)."""
    reply.integer(redirection_of(session))


@command("CLIENT|TRACKINGINFO", arity=2, flags=OWN, place=Place.SESSION, **CONNECTION)
def client_trackinginfo(session: Session, args: list[bytes], reply: Reply) -> None:
    """Show how invalidation messages are set up for this connection. O(1)."""
    flags = session.trackers.flags_of(session)
    if "caching" in flags:
        at = flags.index("caching")
        flags[at] = "caching-yes" if "optin" in flags else "caching-no"
    reply.map(3)
    reply.bulk(b"flags")
    reply.set(len(flags) or 1)
    for flag in flags or ["off"]:
        reply.bulk(flag.encode())
    reply.bulk(b"redirect")
    reply.integer(redirection_of(session))
    reply.bulk(b"prefixes")
    prefixes = session.tracker.prefixes if session.tracker is not None else []
    reply.array(len(prefixes))
    for prefix in prefixes:
        reply.bulk(prefix)


def redirection_of(session: Session) -> int:
    """Return the REDIRECT client's ID, 0 without a redirect, or -1 if tracking is off."""
    if session.tracker is None or "on" not in session.trackers.flags_of(session):
        return NOT_TRACKING
    return session.tracker.redirect
