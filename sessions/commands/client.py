"""Handles the CLIENT subcommands about the current connection.

Subcommands about other connections run in the router.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from protocol.commands import F, Place, Request, Response, command
from protocol.errors import SYNTAX, CommandError, unknown_subcommand
from protocol.strategies import Local
from sessions.commands.connection import BAD_NAME, is_printable

if TYPE_CHECKING:
    from protocol.reply import Reply
    from sessions.core.session import Session

BAD_ATTRIBUTE = b"ERR %s cannot contain spaces, newlines or special characters."
BAD_OPTION = b"ERR Unrecognized option '%s'"

CONNECTION: dict[str, Any] = {
    "group": "connection",
    "place": Place.SESSION,
}
ALWAYS = F.LOADING | F.STALE
OWN = F.NOSCRIPT | ALWAYS
ALL_NODES: dict[str, Any] = {"request": Request.ALL_NODES, "response": Response.ALL_SUCCEEDED}

HELP = (
    b"CLIENT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    b"CACHING (YES|NO)",
    b"    Track (OPTIN mode) or skip (OPTOUT mode) the keys read by the next command.",
    b"CAPA <capability> [<capability> ...]",
    b"    Declare capabilities. REDIRECT: a replica redirects writes to its primary.",
    b"GETNAME",
    b"    Show the name of this connection.",
    b"GETREDIR",
    b"    Show the ID of the client that receives this connection's invalidation messages.",
    b"ID",
    b"    Show the ID of this connection.",
    b"INFO",
    b"    Describe this connection.",
    b"KILL <ip:port>",
    b"    Close the connection from the given address.",
    b"KILL <option> <value> [<option> <value> ...]",
    b"    Close all connections that match every filter, and return their count. Filters:",
    b"    * ADDR (<ip:port>|<unixsocket>:0), LADDR (<ip:port>|<unixsocket>:0)",
    b"      Match the client's address (ADDR) or the server's local address (LADDR).",
    b"    * ID <client-id>, USER <username>, TYPE (NORMAL|MASTER|REPLICA|PUBSUB)",
    b"    * MAXAGE <seconds>",
    b"      Match connections that are at least this old.",
    b"    * SKIPME (YES|NO)",
    b"      Skip the calling connection (default: YES).",
    b"LIST [TYPE (NORMAL|MASTER|REPLICA|PUBSUB) | ID <client-id> ...]",
    b"    List client connections, optionally filtered.",
    b"NO-EVICT (ON|OFF)",
    b"    Exempt this connection from client eviction.",
    b"NO-TOUCH (ON|OFF)",
    b"    Stop this connection's commands from updating LRU/LFU data.",
    b"PAUSE <milliseconds> [WRITE|ALL]",
    b"    Suspend all commands, or only writes, for <timeout> milliseconds.",
    b"REPLY (ON|OFF|SKIP)",
    b"    Turn replies on or off, or skip the reply to the next command.",
    b"SETINFO <option> <value>",
    b"    Set the client library's name (LIB-NAME) or version (LIB-VER).",
    b"SETNAME <name>",
    b"    Name this connection; an empty name removes it.",
    b"TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> [...]]",
    b"         [OPTIN] [OPTOUT] [NOLOOP]",
    b"    Enable or disable invalidation messages for client-side caching.",
    b"TRACKINGINFO",
    b"    Show this connection's tracking settings.",
    b"UNBLOCK <client-id> [TIMEOUT|ERROR]",
    b"    Unblock a client that is waiting in a blocking command.",
    b"UNPAUSE",
    b"    Resume clients suspended by CLIENT PAUSE.",
    b"HELP",
    b"    Print this help.",
)


@command(
    "CLIENT",
    arity=-2,
    group="connection",
    place=Place.SESSION,
)
def client(session: Session, args: list[bytes], reply: Reply) -> None:
    """Reject an unknown CLIENT subcommand."""
    raise unknown_subcommand(args)


@command("CLIENT|ID", arity=2, cross=Local(), flags=OWN, **CONNECTION)
def client_id(session: Session, args: list[bytes], reply: Reply) -> None:
    """Return the ID of this connection. O(1)."""
    reply.integer(session.id)


@command(
    "CLIENT|INFO",
    arity=2,
    flags=OWN,
    tips=("nondeterministic_output",),
    **CONNECTION,
)
def client_info(session: Session, args: list[bytes], reply: Reply) -> None:
    """Describe this connection, as CLIENT LIST does. O(1)."""
    reply.verbatim(session.describe() + b"\n", b"txt")


@command("CLIENT|GETNAME", arity=2, cross=Local(), flags=OWN, **CONNECTION)
def client_getname(session: Session, args: list[bytes], reply: Reply) -> None:
    """Show the name of this connection. O(1)."""
    reply.bulk_or_null(session.name or None)


@command("CLIENT|SETNAME", arity=3, cross=Local(), flags=OWN, **ALL_NODES, **CONNECTION)
def client_setname(session: Session, args: list[bytes], reply: Reply) -> None:
    """Name this connection; an empty name removes it. O(1)."""
    if not is_printable(args[2]):
        raise CommandError(BAD_NAME)
    session.name = args[2]
    reply.ok()


@command("CLIENT|SETINFO", arity=4, cross=Local(), flags=OWN, **ALL_NODES, **CONNECTION)
def client_setinfo(session: Session, args: list[bytes], reply: Reply) -> None:
    """Set the name or version of the client's library. O(1)."""
    option = args[2].lower()
    if option not in (b"lib-name", b"lib-ver"):
        raise CommandError(BAD_OPTION % args[2])
    if not is_printable(args[3]):
        raise CommandError(BAD_ATTRIBUTE % args[2])
    if option == b"lib-name":
        session.library_name = args[3]
    else:
        session.library_version = args[3]
    reply.ok()


@command("CLIENT|REPLY", arity=3, flags=OWN, **CONNECTION)
def client_reply(session: Session, args: list[bytes], reply: Reply) -> None:
    """Turn replies on or off, or skip the next one. O(1).

    CLIENT REPLY ON replies with OK. OFF and SKIP send no reply.
    """
    match args[2].lower():
        case b"on":
            session.set_replies(True)
            reply.ok()
        case b"off":
            session.set_replies(False)
        case b"skip":
            session.skip_next_reply()
        case _:
            raise CommandError(SYNTAX)


@command("CLIENT|NO-EVICT", arity=3, flags=F.ADMIN | OWN, **CONNECTION)
def client_no_evict(session: Session, args: list[bytes], reply: Reply) -> None:
    """Set whether this connection is exempt from client eviction. O(1)."""
    session.no_evict = _on_or_off(args[2])
    reply.ok()


@command("CLIENT|NO-TOUCH", arity=3, flags=OWN, **CONNECTION)
def client_no_touch(session: Session, args: list[bytes], reply: Reply) -> None:
    """Set whether this connection's reads leave the keys' LRU and LFU data unchanged. O(1)."""
    session.no_touch = _on_or_off(args[2])
    reply.ok()


@command("CLIENT|CAPA", arity=-3, flags=OWN | F.ALLOW_BUSY, **CONNECTION)
def client_capa(session: Session, args: list[bytes], reply: Reply) -> None:
    """Declare capabilities. Unknown ones are ignored, as in Valkey. O(N)."""
    if b"redirect" in map(bytes.lower, args[2:]):
        session.follows_redirects = True
    reply.ok()


@command("CLIENT|HELP", arity=2, flags=ALWAYS, **CONNECTION)
def client_help(session: Session, args: list[bytes], reply: Reply) -> None:
    """List the subcommands of CLIENT. O(1)."""
    reply.array(len(HELP))
    for line in HELP:
        reply.status(line)


def _on_or_off(word: bytes) -> bool:
    """Parse ON or OFF. Raises CommandError."""
    if word.lower() not in (b"on", b"off"):
        raise CommandError(SYNTAX)
    return word.lower() == b"on"
