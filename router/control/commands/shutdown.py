"""SHUTDOWN: the end of the server, asked for by a client."""

from __future__ import annotations

import asyncio
import json
from typing import TYPE_CHECKING

from protocol.commands import F, Place, command
from protocol.errors import SYNTAX, CommandError
from router.control.lifecycle.shutdown import ShutdownRefused
from router.control.lifecycle.succession import UpgradeError

if TYPE_CHECKING:
    from protocol.reply import Reply
    from router.control.admin import Admin, Caller

NOT_IN_PROGRESS = b"ERR No shutdown in progress."
TOO_LATE = b"ERR The shutdown has begun and can't be aborted any more."
NOT_SAVED = b"ERR Errors trying to SHUTDOWN. Check logs."
WORDS = {b"SAVE", b"NOSAVE", b"NOW", b"FORCE", b"ABORT"}


def restart(admin: Admin, args: list[bytes], reply: Reply) -> None:
    """What shardctl asks of processes that are restarted one by one
    (router/control/lifecycle/restarting).

    RESTART grace name ...      begin: its number; names as "worker 0". Clients have so many seconds
                                to end a transaction, or to wait for keys
    RESTARTS                    all of them, as JSON
    """
    supervisor = admin.supervisor
    known = {child.name.encode(): child for child in (*supervisor.workers, *supervisor.shards)}
    match args[1].upper(), *args[2:]:
        case (b"RESTARTS",):
            reply.bulk(json.dumps([job.figures() for job in admin.restarts.jobs]).encode())
        case b"RESTART", grace, first, *more if grace.isdigit():
            for name in (first, *more):
                if name not in known:
                    raise CommandError(b"ERR there is no %b" % name)
            wanted = [known[name] for name in (first, *more)]
            reply.integer(admin.restarts.begin(wanted, int(grace)).id)
        case _:
            raise CommandError(SYNTAX)


def upgrade(admin: Admin, args: list[bytes], reply: Reply) -> None:
    """What shardctl asks of another version that takes over (router/control/lifecycle/upgrading).

    UPGRADE grace       begin; clients have so many seconds, as above
    UPGRADE             how it goes, or went, as JSON
    """
    match args[2:]:
        case []:
            reply.bulk(json.dumps(admin.upgrade.figures()).encode())
        case [grace] if grace.isdigit():
            try:
                admin.upgrade.begin(int(grace))
            except UpgradeError as error:
                raise CommandError(b"ERR %b" % str(error).encode()) from None
            reply.ok()
        case _:
            raise CommandError(SYNTAX)


@command(
    "SHUTDOWN",
    arity=-1,
    flags=F.ADMIN | F.NOSCRIPT | F.LOADING | F.STALE | F.NO_MULTI | F.ALLOW_BUSY,
    place=Place.ADMIN,
    group="server",
)
async def shutdown(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """End the server, after saving when that is configured.

    A shutdown has no reply: what the client sent after it is not executed, and it sees the
    connection end. With NOW, commands that are under way are not waited for. RESTART, RESTARTS and
    UPGRADE are for shardctl, see below.
    """
    if args[1:] and args[1].upper() in (b"RESTART", b"RESTARTS"):
        restart(admin, args, reply)
        return
    if args[1:] and args[1].upper() == b"UPGRADE":
        upgrade(admin, args, reply)
        return
    words = {word.partition(b"\0")[0].upper() for word in args[1:]}
    if (
        not words <= WORDS
        or (b"ABORT" in words and len(words) > 1)
        or {b"SAVE", b"NOSAVE"} <= words
    ):
        raise CommandError(SYNTAX)
    if b"ABORT" in words:
        if not admin.shutdown.abort():
            raise CommandError(TOO_LATE if admin.shutdown.begun.is_set() else NOT_IN_PROGRESS)
        reply.ok()
        return
    try:
        await admin.shutdown.begin({word.decode().lower() for word in words})
    except ShutdownRefused:
        raise CommandError(NOT_SAVED) from None
    await asyncio.Event().wait()  # until the process ends
