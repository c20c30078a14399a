"""Implements HELLO, ROLE, ACL LOG and SHUTDOWN, which behave differently on a sentinel."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from protocol.errors import SYNTAX, CommandError, bad_subcommand
from protocol.replies import elements
from protocol.reply import Reply
from protocol.settings.words import bytes_of
from router.control.commands.acl import reply_with_log
from router.control.commands.shutdown import NOT_IN_PROGRESS, WORDS
from sentinel.commands.common import Caller
from sentinel.runtime.service import Service
from sessions.commands import connection
from sessions.core.session import Session
from sessions.host.barriers import Unanswerable


def hello(session: Session, args: list[bytes], reply: Reply) -> None:
    """Handle HELLO as the server does, but reply with the mode `sentinel` and without a role."""
    connection.hello(session, args, reply)
    raw = elements(reply.take()) or []
    fields = dict(zip(raw[::2], raw[1::2], strict=True))
    fields[b"$4\r\nmode\r\n"] = b"$8\r\nsentinel\r\n"
    fields[b"$7\r\nmodules\r\n"] = b"*0\r\n"
    del fields[b"$4\r\nrole\r\n"]
    reply.map(len(fields))
    for name, value in fields.items():
        reply.raw(name + value)


async def role(service: Service, caller: Caller, args: list[bytes], reply: Reply) -> None:
    reply.array(2)
    reply.bulk(b"sentinel")
    reply.bulks(list(map(bytes_of, service.state.groups)))


async def acl_log(service: Service, caller: Caller, args: list[bytes], reply: Reply) -> None:
    if len(args) > 3:
        raise bad_subcommand(args)
    denials = service.dispatcher.accounts.denials.take()
    service.acl.log.gather([denials], service.config["acllog-max-len"])
    reply_with_log(service.acl.log, args, reply)


async def shutdown(service: Service, caller: Caller, args: list[bytes], reply: Reply) -> None:
    words = {word.upper() for word in args[1:]}
    if words == {b"ABORT"}:
        raise CommandError(NOT_IN_PROGRESS)
    if not words <= WORDS - {b"ABORT"} or {b"SAVE", b"NOSAVE"} <= words:
        raise CommandError(SYNTAX)
    service.stopping = True
    raise Unanswerable  # closes the connection without a reply


HANDLERS: Final[dict[str, Callable[..., Any]]] = {
    "HELLO": hello,
    "ROLE": role,
    "ACL|LOG": acl_log,
    "SHUTDOWN": shutdown,
}
