"""Handles PING, ECHO, SELECT, QUIT, RESET, AUTH, HELLO and ACL WHOAMI."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from protocol.commands import F, Place, Request, Response, command
from protocol.errors import NOT_IN_CLUSTER, NOT_INTEGER, SYNTAX, CommandError, wrong_count
from protocol.modules import write_modules
from protocol.numbers import parse_int64
from protocol.strategies import Local
from protocol.version import REPORTED
from sessions.acl.accounts import DEFAULT_USER
from sessions.acl.denials import DENIED_AUTH, MULTI, TOPLEVEL

if TYPE_CHECKING:
    from protocol.reply import Reply
    from sessions.core.session import Session

INT_MIN: Final = -(2**31)
INT_MAX: Final = 2**31 - 1

DATABASE_RANGE = b"ERR DB index is out of range"
NUMBER_RANGE = b"ERR value is out of range, value must between %d and %d" % (INT_MIN, INT_MAX)
BAD_VERSION = b"ERR Protocol version is not an integer or out of range"
NO_PROTOCOL = b"NOPROTO unsupported protocol version"
HELLO_SYNTAX = b"ERR Syntax error in HELLO option '%s'"
BAD_NAME = b"ERR Client names cannot contain spaces, newlines or special characters."
NO_PASSWORD = (
    b"ERR AUTH <password> called without any password configured for the default user. "
    b"Are you sure your configuration is correct?"
)
WRONG_PASSWORD = b"WRONGPASS invalid username-password pair or user is disabled."
HELLO_NOT_AUTHENTICATED = (
    b"NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO "
    b"<proto> AUTH <user> <pass> option can be used to authenticate the client and select the "
    b"RESP protocol version at the same time"
)

HELLO_VERSIONS: Final = (2, 3)

SESSION: dict[str, Any] = {
    "group": "connection",
    "place": Place.SESSION,
}
ALWAYS = F.LOADING | F.STALE
UNAUTHENTICATED = F.NOSCRIPT | F.LOADING | F.STALE | F.FAST | F.NO_AUTH | F.ALLOW_BUSY


@command(
    "PING",
    arity=-1,
    cross=Local(stateless=True),
    flags=F.FAST,
    request=Request.ALL_SHARDS,
    response=Response.ALL_SUCCEEDED,
    **SESSION,
)
def ping(session: Session, args: list[bytes], reply: Reply) -> None:
    """Return PONG, or the given message. O(1)."""
    if len(args) > 2:
        raise wrong_count(b"ping")
    # In a script, `session` is a ScriptSession (lua/session.py), which never subscribes.
    if getattr(session, "subscribes", False) and session.resp == 2:
        reply.array(2)
        reply.bulk(b"pong")
        reply.bulk(args[1] if len(args) == 2 else b"")
    elif len(args) == 2:
        reply.bulk(args[1])
    else:
        reply.status(b"PONG")


@command("ECHO", arity=2, cross=Local(stateless=True), flags=ALWAYS | F.FAST, **SESSION)
def echo(session: Session, args: list[bytes], reply: Reply) -> None:
    """Return the given message. O(1)."""
    reply.bulk(args[1])


@command("SELECT", arity=2, cross=Local(), flags=ALWAYS | F.FAST, **SESSION)
def select(session: Session, args: list[bytes], reply: Reply) -> None:
    """Choose the database that this connection works on. O(1)."""
    number = parse_int64(args[1])
    if number is None:
        raise CommandError(NOT_INTEGER)
    if not INT_MIN <= number <= INT_MAX:
        raise CommandError(NUMBER_RANGE)
    if number and session.cluster is not None and session.cluster.is_node:
        raise CommandError(NOT_IN_CLUSTER % b"SELECT")
    if not 0 <= number < session.databases:
        raise CommandError(DATABASE_RANGE)
    session.database = number
    reply.ok()


@command("QUIT", arity=-1, flags=UNAUTHENTICATED, **SESSION)
def quit_(session: Session, args: list[bytes], reply: Reply) -> None:
    """Reply, and then close the connection. O(1)."""
    reply.ok()
    session.close_after_reply()


@command("RESET", arity=1, flags=UNAUTHENTICATED, **SESSION)
def reset(session: Session, args: list[bytes], reply: Reply) -> None:
    """Reset the connection to its initial state. O(1)."""
    session.reset()
    reply.resp = session.resp
    reply.status(b"RESET")


@command("AUTH", arity=-2, flags=UNAUTHENTICATED, **SESSION)
def auth(session: Session, args: list[bytes], reply: Reply) -> None:
    """Authenticate the connection with a password and an optional username. O(1)."""
    if len(args) > 3:
        raise CommandError(SYNTAX)
    if len(args) == 2:
        if session.accounts.default.nopass:
            raise CommandError(NO_PASSWORD)
        _authenticate(session, DEFAULT_USER, args[1], args[0])
    else:
        _authenticate(session, args[1], args[2], args[0])
    reply.ok()


@command(
    "ACL|WHOAMI",
    arity=2,
    cross=Local(),
    flags=F.NOSCRIPT | ALWAYS,
    group="server",
    place=Place.SESSION,
)
def acl_whoami(session: Session, args: list[bytes], reply: Reply) -> None:
    """Show the user of this connection. O(1)."""
    reply.bulk(session.user)


@command("HELLO", arity=-1, flags=UNAUTHENTICATED, **SESSION)
def hello(session: Session, args: list[bytes], reply: Reply) -> None:
    """Select the protocol version, and describe the server. O(1).

    All options are validated first, so an invalid client name leaves the protocol unchanged.
    Authentication comes next, so that a wrong password changes nothing either.
    """
    version = session.resp
    if len(args) > 1:
        number = parse_int64(args[1])
        if number is None:
            raise CommandError(BAD_VERSION)
        if number not in HELLO_VERSIONS:
            raise CommandError(NO_PROTOCOL)
        version = number
    credentials: tuple[bytes, bytes] | None = None
    name: bytes | None = None
    at = 2
    while at < len(args):
        option, following = args[at].upper(), len(args) - at - 1
        if option == b"AUTH" and following >= 2:
            credentials = args[at + 1], args[at + 2]
            at += 3
        elif option == b"SETNAME" and following >= 1:
            name = args[at + 1]
            if not is_printable(name):
                raise CommandError(BAD_NAME)
            at += 2
        else:
            raise CommandError(HELLO_SYNTAX % args[at])
    if credentials is not None:
        _authenticate(session, *credentials, args[0])
    if not session.authenticated:
        raise CommandError(HELLO_NOT_AUTHENTICATED)
    if name is not None:
        session.name = name
    session.resp = reply.resp = version
    reply.map(7)
    for key, value in ((b"server", b"redis"), (b"version", REPORTED.text.encode())):
        reply.bulk(key)
        reply.bulk(value)
    reply.bulk(b"proto")
    reply.integer(version)
    reply.bulk(b"id")
    reply.integer(session.id)
    is_node = session.cluster is not None and session.cluster.is_node
    for key, value in (
        (b"mode", b"cluster" if is_node else b"standalone"),
        (b"role", b"replica" if session.settings.get("replicaof") else b"master"),
    ):
        reply.bulk(key)
        reply.bulk(value)
    reply.bulk(b"modules")
    write_modules(reply)


def _authenticate(session: Session, user: bytes, password: bytes, word: bytes) -> None:
    """Log the session in as `user`, or record the failure in the ACL log and raise CommandError.

    `word` is the name of the command, AUTH or HELLO, as the client sent it.
    """
    permissions = session.accounts.authenticate(user, password)
    if permissions is None:
        context = MULTI if session.in_multi else TOPLEVEL
        session.accounts.denials.note(DENIED_AUTH, context, word, user, session)
        raise CommandError(WRONG_PASSWORD)
    session.authenticate(permissions)
    session.accounts.record_login(session.slot, session.id, permissions.number, password)


def is_printable(text: bytes) -> bool:
    """Whether CLIENT LIST can show the text: no spaces, no control characters, only ASCII."""
    return all(0x21 <= byte <= 0x7E for byte in text)
